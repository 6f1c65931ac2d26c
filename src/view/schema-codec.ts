/**
 * SchemaCodec validates the values of a view with a Standard Schema, and upgrades stored values as they are read.
 *
 * Invariants:
 * 1. Only the schema's output is stored, and only if a read returns it unchanged.
 * 2. A write that is derived from a stored value drops no field of it, and converts none a second time.
 * 3. The only exception to 1 are the unknown fields that an update passes on. They never change what a read returns.
 * 4. No message or enumerable property of a refusal contains a value, which may be a secret.
 */
import { toBytes } from '../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { SchemaIssue, SchemaOptions, StandardSchema, ValueCodec } from './types.js'
import {
  findMissing,
  type KeptFields,
  type Origin,
  pathsOf,
  takeMarkers,
  withFields,
  withMarkers,
} from './unknown-fields.js'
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

  /** Like `decode`, for a value that may be passed on to `prepare` with the same origin. */
  decodeForUpdate(bytes: Uint8Array, origin: Origin): Value {
    const stored = this.#upgraded(bytes)
    return withMarkers(this.#validate(stored), stored, origin)
  }

  encode(input: unknown): Uint8Array {
    return this.prepare(input).bytes
  }

  prepare(marked: unknown, origin?: Origin): Encoded {
    const { convertInput } = this.declaration
    const { value: input, kept } = takeMarkers(marked, origin)
    // This comes first, because a conversion may modify its argument.
    const given = convertInput && leafTextsOf(input)
    const converted = convertInput ? convertInput(input) : input
    const known = this.#serialize(converted, this.#validate(converted))
    const bytes = kept.length === 0 ? known : this.#withUnknownFields(known, kept)
    return { bytes, checkUpdate: (current) => current && this.#checkUpdate(current, bytes, kept, given) }
  }

  #encode(value: unknown): Buffer {
    // A codec may reuse its buffer.
    return Buffer.from(toBytes(synchronous(this.codec.encode(value), "the codec's `encode`")))
  }

  /** A field that `upgrade` or a conversion reads only seems unknown, and would override what the update has changed. */
  #withUnknownFields(known: Buffer, kept: readonly KeptFields[]): Buffer {
    try {
      const whole = withFields(this.codec.decode(Buffer.from(known)), kept)
      const bytes = this.#encode(whole)
      const stored = this.codec.decode(Buffer.from(bytes))
      const changed =
        findDifference(whole, stored) ??
        findMissing(stored, kept) ??
        findDifference(this.decode(Buffer.from(known)), this.decode(Buffer.from(bytes)))
      if (changed !== undefined) throw new TypeError(`${changed} would change`)
      return bytes
    } catch (error) {
      throw new InvalidArgumentError(
        `The update cannot keep the stored fields that the schema strips (${pathsOf(kept).join(', ')}): ${messageOf(error)}. Remove them in \`upgrade\` if they are obsolete`,
        'INVALID_VALUE',
      )
    }
  }

  #upgraded(bytes: Uint8Array): unknown {
    const { upgrade } = this.declaration
    const stored = synchronous(this.codec.decode(bytes), "the codec's `decode`")
    return upgrade === undefined ? stored : synchronous(upgrade(stored), '`upgrade`')
  }

  #serialize(input: unknown, output: Value): Buffer {
    const { schema } = this.declaration
    const isChanged = findDifference(input, output) !== undefined
    const mayReadClock = isChanged && !clockFreeSchemas.has(schema) && containsCurrentTime(output)
    if (mayReadClock) letClockAdvance()
    try {
      const bytes = this.#encode(output)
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
  #checkUpdate(
    stored: Uint8Array,
    written: Uint8Array,
    kept: readonly KeptFields[],
    given: ReadonlyMap<string, string> | undefined,
  ): void {
    let current: Value
    try {
      current = this.decode(Buffer.from(stored))
    } catch {
      // Nothing can have been derived from an unreadable value.
      return
    }
    // It is decoded again, because a schema may modify its argument.
    const stripped = findStripped(this.#upgraded(Buffer.from(stored)), withFields(current, kept))
    if (stripped !== undefined)
      throw new InvalidArgumentError(
        `The update would drop the stored field ${stripped}, which the schema strips. Outside of arrays, \`update\` and transactions keep it if you pass on the object that they have read, as in \`{ ...value }\`. Otherwise keep unknown fields, as \`looseObject\` does, or remove the field in \`upgrade\` if it is obsolete`,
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
    // The issues quote the value, so a log that prints the error with its cause must not reach them.
    const cause = Object.defineProperty({}, 'issues', { value: issues })
    throw new InvalidArgumentError(
      `The value does not match the schema (${shown}). The error's \`cause.issues\` has the details`,
      'INVALID_VALUE',
      { cause },
    )
  }
}

/** Members that are not in the standard. Libraries take them from the schema, except for the names in `keys`. */
type IssueDetails = { readonly [Name in 'expected' | 'code' | 'keys']?: unknown }

/** An issue's `message` may quote the value, so it is not used. */
function describeIssue({ path = [], expected, code, keys }: SchemaIssue & IssueDetails): string {
  const names = Array.from(path, (segment) => String(typeof segment === 'object' ? segment.key : segment))
  const rule = `${typeof code === 'string' ? code : 'invalid'}${Array.isArray(keys) ? ` ${keys.join(', ')}` : ''}`
  const problem = typeof expected === 'string' ? `expected ${expected}` : rule
  return names.length === 0 ? problem : `${names.join('.')}: ${problem}`
}
