/**
 * SchemaCodec validates the values of a view with a Standard Schema, upgrades stored values as they are read, and
 * chooses the form in which a value is stored. Every read runs the schema, so that is not always the schema's output.
 *
 * Invariants:
 * 1. A value is stored only in a form that has been read back with the whole content of the schema's output.
 * 2. A form that is not the output, or that is read back with other types, causes a warning.
 */
import { toBytes } from '../../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../../base/errors.js'
import { warnOnce } from '../../../base/warn-once.js'
import type { SchemaOptions, StandardSchema, ValueCodec } from '../types.js'
import { containsCurrentTime, letClockAdvance, synchronous, withEarlierTimes } from '../user-functions.js'
import { findLoss, hasHiddenContent, isSame, leavesOf } from '../value-contents.js'
import { type InputReader, StoredInput } from './stored-input.js'
import { findAlteredField } from './untouched-fields.js'
import { holds, type Validate, validatorOf } from './validation.js'

export interface SchemaDeclaration<Value> extends SchemaOptions {
  readonly schema: StandardSchema<unknown, Value>
  /** The conversion of `withInput`, which only writes go through. */
  readonly convertInput?: Validate
  /** The prefix of the view, for warnings. */
  readonly prefix: string
}

/**
 * Takes the stored value from which a new one was derived. Throws InvalidArgumentError `INVALID_VALUE` if the write
 * would alter a field that it has copied from there.
 */
export type UpdateCheck = (current: Uint8Array | undefined) => void

export interface Encoded {
  readonly bytes: Uint8Array
  /** Present if the schema has changed the value in any way. */
  readonly checkUpdate?: UpdateCheck
  /** Whether it would change its own output too. The check is then worth an additional read. */
  readonly isConverted?: boolean
}

/** A form that can be stored. It is exact if a read returns the same types too. */
interface Candidate {
  readonly bytes: Uint8Array
  readonly isExact: boolean
}

const warnings = {
  input:
    'converts values at each read, so their unconverted input is stored, and a value that was read must not be written back. To convert once, on writing, move the conversion to `withInput`',
  clock:
    'seems to insert the current time at each read. Store the time under the name that the schema reads, or set it in `withInput`',
  inexact:
    "has accepted a value that is read back in another form, as a date is in JSON. Convert it before you write it, or declare the field's type",
}
const warnedSchemas = { input: new WeakSet<object>(), clock: new WeakSet<object>(), inexact: new WeakSet<object>() }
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
    const { schema } = this.declaration
    const converted = this.#converted(input)
    const output = this.#validate(converted)
    const isChanged = !isSame(input, output)
    const mayReadClock = isChanged && !clockFreeSchemas.has(schema) && containsCurrentTime(output)
    if (mayReadClock) letClockAdvance()
    const { bytes, isInput } = this.#chooseForm(converted, output)
    if (mayReadClock) this.#checkSlowClock(bytes)
    if (!isChanged) return { bytes }
    const isConverted = isInput || this.declaration.convertInput !== undefined
    return { bytes, isConverted, checkUpdate: (current) => current && this.#checkUpdate(current, input, output) }
  }

  /** A time in seconds has survived the pause. If it comes from the stored value, it follows a change of that. */
  #checkSlowClock(bytes: Uint8Array): void {
    clockFreeSchemas.add(this.declaration.schema)
    const earlier = () => this.#validate(withEarlierTimes(this.#upgraded(Buffer.from(bytes))))
    if (holds(() => containsCurrentTime(earlier()))) this.#warn('clock')
  }

  #converted(input: unknown): unknown {
    const { convertInput } = this.declaration
    return convertInput === undefined ? input : convertInput(input)
  }

  #upgraded(bytes: Uint8Array): unknown {
    const { upgrade } = this.declaration
    const stored = this.#parse(bytes)
    return upgrade === undefined ? stored : synchronous(upgrade(stored), '`upgrade`')
  }

  #parse(bytes: Uint8Array): unknown {
    return synchronous(this.codec.decode(bytes), "the codec's `decode`")
  }

  /** It returns a copy, because a codec may reuse its buffer, or modify the one that it decodes. */
  #serialize(form: unknown): Buffer {
    return Buffer.from(toBytes(synchronous(this.codec.encode(form), "the codec's `encode`")))
  }

  #roundTrip(form: unknown): unknown {
    return this.#parse(this.#serialize(form))
  }

  /** Prefers an exact form to an inexact one, and the output to the input. */
  #chooseForm(input: unknown, output: Value): { readonly bytes: Uint8Array; readonly isInput: boolean } {
    let problem: unknown
    const attempt = (formOf: () => unknown): Candidate | undefined => {
      try {
        return this.#verify(formOf(), output)
      } catch (error) {
        problem = error
        return undefined
      }
    }
    let asOutput = attempt(() => output)
    if (asOutput?.isExact && !hasHiddenContent(output)) return { bytes: asOutput.bytes, isInput: false }
    const asInput =
      attempt(() => this.#storedInput(input, output, true)) ?? attempt(() => this.#storedInput(input, output, false))
    // Two instances with private fields look alike, even if one of them is empty.
    if (asOutput && asInput && hasHiddenContent(output) && !this.#hasAllFields(asOutput, asInput)) asOutput = undefined
    const chosen = [asOutput, asInput].find((each) => each?.isExact) ?? asOutput ?? asInput
    if (chosen === undefined)
      throw new InvalidArgumentError(
        `The value is valid, but would not be read back: ${messageOf(problem)}. Dates, bytes and bigints need the codec 'msgpack', \`upgrade\` must leave a current value as it is, and a conversion that depends on time or chance belongs in \`withInput\``,
        'INVALID_VALUE',
      )
    if (chosen === asInput) this.#warn('input')
    if (!chosen.isExact) this.#warn('inexact')
    return { bytes: chosen.bytes, isInput: chosen === asInput }
  }

  /** Throws unless the form is read back with the content of the output. */
  #verify(form: unknown, output: Value): Candidate {
    const bytes = this.#serialize(form)
    const read = this.decode(Buffer.from(bytes))
    if (isSame(output, read)) return { bytes, isExact: true }
    const loss = findLoss(output, read)
    if (loss !== undefined) throw new TypeError(`${loss}, which would be lost, so convert it to plain data`)
    if (isSame(this.#roundTrip(read), this.#roundTrip(output))) return { bytes, isExact: false }
    throw new TypeError('the schema or `upgrade` changes it again')
  }

  #hasAllFields(one: Candidate, other: Candidate): boolean {
    const pathsOf = ({ bytes }: Candidate) => leavesOf(this.#parse(Buffer.from(bytes))).map(([path]) => path)
    const paths = new Set(pathsOf(one))
    return pathsOf(other).every((path) => paths.has(path))
  }

  #storedInput(input: unknown, output: Value, hasDefaults: boolean): unknown {
    const { vendor } = this.declaration.schema['~standard'] as { readonly vendor?: string }
    const reader: InputReader = {
      validate: this.#validate,
      readBack: (form) => this.decode(this.#serialize(form)),
      copiesObjects: vendor === 'zod' || vendor === 'valibot',
    }
    const stored = new StoredInput(this.#roundTrip(input), output, reader)
    if (hasDefaults) stored.addDefaults()
    stored.strip()
    return stored.form
  }

  #checkUpdate(bytes: Uint8Array, input: unknown, output: Value): void {
    // Each use has its own copy, because a schema may modify its argument.
    const read = () => this.decode(Buffer.from(bytes))
    const convert = (value: unknown) => this.#validate(this.#converted(value))
    let current: Value
    try {
      current = read()
    } catch {
      // Nothing can have been copied from an unreadable value.
      return
    }
    if (holds(() => isSame(convert(read()), current))) return
    const stored = this.declaration.convertInput ? undefined : this.#upgraded(Buffer.from(bytes))
    const path = findAlteredField({ stored, current, input, output }, convert)
    if (path === undefined) return
    const remedy = this.declaration.convertInput
      ? 'make this update through the view without `withInput`'
      : "pass the schema's input for it, or move the conversion to `withInput`"
    throw new InvalidArgumentError(
      `The write has ${path} as it was read, and the schema would convert it again: ${remedy}. If it is meant as a new input, write it with a \`put\` without conditions`,
      'INVALID_VALUE',
    )
  }

  #warn(kind: keyof typeof warnings): void {
    const { schema, prefix } = this.declaration
    if (warnedSchemas[kind].has(schema)) return
    warnedSchemas[kind].add(schema)
    warnOnce('QUORATE_SCHEMA', `the schema of the view ${JSON.stringify(prefix)} ${warnings[kind]}`)
  }
}
