/**
 * SchemaCodec validates the values of a view with a Standard Schema, and upgrades stored values as they are read.
 *
 * Invariant: a value is stored only in a form that this codec reads back as the schema's output for it.
 */
import { isDeepStrictEqual } from 'node:util'
import { asBuffer, toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { SchemaIssue, SchemaOptions, StandardSchema, ValueCodec } from './types.js'

const maxShownIssues = 5

export class SchemaCodec<Value> implements ValueCodec<Value> {
  readonly codec: ValueCodec<unknown>
  readonly #schema: StandardSchema<unknown, Value>['~standard']
  readonly #upgrade: (stored: unknown) => unknown

  /** If `codec` has a schema, the new one replaces it. */
  constructor(codec: ValueCodec<unknown>, schema: StandardSchema<unknown, Value>, { upgrade }: SchemaOptions) {
    if (schema?.['~standard']?.version !== 1 || typeof schema['~standard'].validate !== 'function')
      throw new InvalidArgumentError(
        `Expected \`schema\` to be a Standard Schema, such as one of zod, Valibot or ArkType, got ${describe(schema)}`,
      )
    this.codec = codec instanceof SchemaCodec ? codec.codec : codec
    this.#schema = schema['~standard']
    this.#upgrade = upgrade ?? ((stored) => stored)
  }

  decode(bytes: Uint8Array): Value {
    return this.#validate(this.#upgrade(this.codec.decode(bytes)))
  }

  /** Stores the output, with its defaults and without unknown fields. A schema that converts needs its input instead. */
  encode(input: unknown): Uint8Array {
    const output = this.#validate(input)
    let problem = 'the schema or `upgrade` changes it again'
    for (const form of [output, input]) {
      try {
        const bytes = toBytes(this.codec.encode(form))
        const read = this.decode(Buffer.from(bytes))
        if (isDeepStrictEqual(read, output) || isDeepStrictEqual(this.#storedForm(read), this.#storedForm(output)))
          return bytes
      } catch (error) {
        problem = messageOf(error)
      }
    }
    throw new InvalidArgumentError(
      `The value is valid, but would not be read back (${problem}). \`upgrade\` must leave a current value as it is, and dates, bytes and bigints need the codec 'msgpack'`,
      'INVALID_VALUE',
    )
  }

  /** Removes what no view keeps, such as an undefined property. */
  #storedForm(value: unknown): unknown {
    return this.codec.decode(asBuffer(toBytes(this.codec.encode(value))))
  }

  #validate(value: unknown): Value {
    const result = this.#schema.validate(value)
    if ('then' in result) {
      result.catch(() => {})
      throw new TypeError(
        'the schema is asynchronous, or one of its functions has thrown: a view validates synchronously',
      )
    }
    if (!result.issues) return result.value
    const issues = Array.from(result.issues)
    const shown = issues.slice(0, maxShownIssues).map(describeIssue).join('; ')
    throw new InvalidArgumentError(`The value does not match the schema: ${shown}`, 'INVALID_VALUE', {
      cause: { issues },
    })
  }
}

function describeIssue({ message, path = [] }: SchemaIssue): string {
  const names = Array.from(path, (segment) => String(typeof segment === 'object' ? segment.key : segment))
  return names.length === 0 ? message : `${names.join('.')}: ${message}`
}
