/**
 * SchemaCodec validates the values of a view with a Standard Schema, and upgrades stored values as they are read.
 *
 * Invariants:
 * 1. Only the schema's output is stored, and only if a read returns it unchanged.
 * 2. A write that is derived from a stored value drops no field of it, and converts none a second time.
 */
import { toBytes } from '../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { SchemaIssue, SchemaOptions, StandardSchema, ValueCodec } from './types.js'
import { containsCurrentTime, letClockAdvance, synchronous } from './user-functions.js'
import { findDifference, findStripped, hasPrivateFields, leavesOf, textOfLeaf } from './value-contents.js'

export interface SchemaDeclaration<Value> extends SchemaOptions {
  readonly schema: StandardSchema<unknown, Value>
  /** The conversion of `withInput`, which only writes go through. */
  readonly convertInput?: Validate
}

/** Takes the stored value from which a new one was derived. Throws InvalidArgumentError `INVALID_VALUE`. */
export type UpdateCheck = (current: Uint8Array | undefined) => void

export interface Encoded {
  readonly bytes: Uint8Array
  /** Present if the view has a schema. */
  readonly checkUpdate?: UpdateCheck
}

/** The schemas that have returned the current time, and have still returned the same a millisecond later. */
const clockFreeSchemas = new WeakSet<object>()

export class SchemaCodec<Value> implements ValueCodec<Value> {
  readonly codec: ValueCodec<unknown>
  readonly declaration: SchemaDeclaration<Value>
  readonly #validate: Validate<Value>

  /** If `codec` has a schema, the new one replaces it. */
  constructor(codec: ValueCodec<unknown>, declaration: SchemaDeclaration<Value>) {
    this.#validate = validatorOf(declaration.schema)
    this.codec = codec instanceof SchemaCodec ? codec.codec : codec
    this.declaration = declaration
  }

  decode(bytes: Uint8Array): Value {
    return this.#validate(this.#upgraded(bytes))
  }

  encode(input: unknown): Uint8Array {
    return this.prepare(input).bytes
  }

  prepare(input: unknown): Encoded {
    const { convertInput } = this.declaration
    // This comes first, because a conversion may modify its argument.
    const given = convertInput && leafTextsOf(input)
    const converted = convertInput ? convertInput(input) : input
    const bytes = this.#serialize(converted, this.#validate(converted))
    return { bytes, checkUpdate: (current) => current && this.#checkUpdate(current, bytes, given) }
  }

  #upgraded(bytes: Uint8Array): unknown {
    const { upgrade } = this.declaration
    const stored = synchronous(this.codec.decode(bytes), "the codec's `decode`")
    return upgrade === undefined ? stored : synchronous(upgrade(stored), '`upgrade`')
  }

  /** Returns the bytes to store. They are a copy, because a codec may reuse its buffer. */
  #serialize(input: unknown, output: Value): Buffer {
    const { schema } = this.declaration
    const isChanged = findDifference(input, output) !== undefined
    const mayReadClock = isChanged && !clockFreeSchemas.has(schema) && containsCurrentTime(output)
    if (mayReadClock) letClockAdvance()
    try {
      const bytes = Buffer.from(toBytes(synchronous(this.codec.encode(output), "the codec's `encode`")))
      // A codec may modify the buffer that it decodes.
      const changed = findDifference(output, this.decode(Buffer.from(bytes)))
      if (changed !== undefined) throw new TypeError(`${changed} would change`)
      const hidden = isChanged && hasPrivateFields(output) && findStripped(input, this.#upgraded(Buffer.from(bytes)))
      if (hidden) throw new TypeError(`${hidden} is not stored, but may be in a private field`)
      if (mayReadClock) clockFreeSchemas.add(schema)
      return bytes
    } catch (error) {
      throw new InvalidArgumentError(
        `The value is valid, but the schema's output would not be read back unchanged: ${messageOf(error)}. Every read runs the schema, so move a conversion such as hashing to \`withInput\`. Dates, bytes and bigints need the codec 'msgpack', and \`upgrade\` must leave a current value as it is`,
        'INVALID_VALUE',
      )
    }
  }

  /** `given` has the leaves of the input, if it has been converted. */
  #checkUpdate(stored: Uint8Array, written: Uint8Array, given: ReadonlyMap<string, string> | undefined): void {
    let current: Value
    try {
      current = this.decode(Buffer.from(stored))
    } catch {
      // Nothing can have been derived from an unreadable value.
      return
    }
    // It is decoded again, because a schema may modify its argument.
    const stripped = findStripped(this.#upgraded(Buffer.from(stored)), current)
    if (stripped !== undefined)
      throw new InvalidArgumentError(
        `The update would drop the stored field ${stripped}, which the schema strips. Keep unknown fields, as \`looseObject\` does, or remove the field in \`upgrade\` if it is obsolete`,
        'INVALID_VALUE',
      )
    if (given === undefined) return
    const after = leafTextsOf(this.decode(Buffer.from(written)))
    for (const [leaf, path] of leafTextsOf(current))
      if (given.has(leaf) && !after.has(leaf))
        throw new InvalidArgumentError(
          `The update has ${path} as it is stored, and the conversion would change it: convert the fields that you change yourself, and make the update through the view without \`withInput\``,
          'INVALID_VALUE',
        )
  }
}

/** Maps each leaf of a value, together with its path, to that path. */
const leafTextsOf = (value: unknown): ReadonlyMap<string, string> =>
  new Map(leavesOf(value).map(([path, leaf]) => [`${path}\0${textOfLeaf(leaf)}`, path]))

/** Returns the schema's output. Throws InvalidArgumentError `INVALID_VALUE`, or what the schema throws. */
export type Validate<Output = unknown> = (input: unknown) => Output

const maxShownIssues = 5

/** Throws InvalidArgumentError if the argument is no Standard Schema. */
export function validatorOf<Output>(schema: StandardSchema<unknown, Output>): Validate<Output> {
  const standard = schema?.['~standard']
  if (standard?.version !== 1 || typeof standard.validate !== 'function')
    throw new InvalidArgumentError(
      `Expected \`schema\` to be a Standard Schema, such as one of zod, Valibot or ArkType, got ${describe(schema)}`,
    )
  return (input) => {
    // zod also returns a promise if a function of a synchronous schema throws.
    const result = synchronous<{ readonly value?: Output; readonly issues?: readonly SchemaIssue[] | undefined }>(
      standard.validate(input),
      'a function of the schema has thrown, or the schema',
    )
    if (!result.issues) return result.value as Output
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
