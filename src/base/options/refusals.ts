/**
 * The building blocks of foreign-options.ts: a refusal, and the exceptions under which a refused option is harmless.
 *
 * Invariant: an exception holds only if the call does the same with the option as it would if it honoured the option.
 */
import { isDeepStrictEqual } from 'node:util'
import { asBuffer, isBytes, toBytes } from '../bytes.js'
import { sharedAcrossReloads } from '../package-files.js'
import { isObject } from './option-kinds.js'

/** One option that a caller passed to a call that does not have it. */
export interface ForeignOption {
  readonly name: string
  readonly value: unknown
  /** The object that contains the option. */
  readonly options: Readonly<Record<string, unknown>>
  /** What the call acts on: its keys or operations, or the object whose method it is. */
  readonly subject: unknown
}

export type Exception = (option: ForeignOption) => boolean

export interface Refusal {
  /** What the caller should do instead. Default: name the calls that have the option. */
  readonly advice?: string
  readonly unless?: Exception
}

const remembered = sharedAcrossReloads('remembered', new WeakMap<object, Readonly<Record<string, unknown>>>())

/**
 * Records the options with which an object was created, and returns the object. A caller who shares these options with
 * another call is not refused there, because they are in effect.
 */
export function rememberOptions<Owner extends object>(owner: Owner, options: object): Owner {
  remembered.set(owner, { ...options })
  return owner
}

/** The options that `rememberOptions` has recorded for an object. */
export function rememberedOptions(owner: unknown): Readonly<Record<string, unknown>> {
  return remembered.get(owner as object) ?? {}
}

/** Marks the object that a callback receives, and every copy that is spread from it. */
export const scopeMark = Symbol.for('quorate.scope')

/** The value asks for what the call does anyway. */
export const is =
  (...harmless: readonly unknown[]): Exception =>
  ({ value }) =>
    harmless.includes(value)

export const hasType =
  (type: string): Exception =>
  ({ value }) =>
    typeof value === type

/** The subject was created with the same value. */
export const isInEffect: Exception = ({ name, value, subject }) =>
  isDeepStrictEqual(value, rememberedOptions(subject)[name])

/** One of these sibling options, such as `transport` or `bootstrap`, has the same value. */
export const isInEffectIn =
  (...siblings: readonly string[]): Exception =>
  ({ name, value, options }) =>
    siblings.some((sibling) => {
      const holder = options[sibling]
      if (!isObject(holder)) return false
      return isDeepStrictEqual(value, rememberedOptions(holder)[name] ?? (holder as ForeignOption['options'])[name])
    })

/**
 * Every key of the call already contains the value, as the keys of a scan with that prefix do. The value need not be at
 * the start, because a view puts its own prefix before it.
 */
export const isInEveryKey: Exception = ({ value, subject }) =>
  isKey(value) && keysOf(subject).every((key) => asBuffer(toBytes(key)).includes(asBuffer(toBytes(value))))

/** The call names no more keys than the value allows. */
export const coversEveryKey: Exception = ({ value, subject }) =>
  typeof value === 'number' && value >= keysOf(subject).length

/** The caller has decided on `fence` as well, or has passed a whole scope for its signal. */
export const isPartOfScope: Exception = ({ options }) => 'fence' in options || scopeMark in options

/** `token` is no option of any call, but comes with the scope of `lock.run`. */
export const isTokenOfScope: Exception = (option) =>
  option.name === 'token' && typeof option.value === 'bigint' && isPartOfScope(option)

/** The options are the scope of `lock.run`, or a copy of it, and the caller has not added a `fence`. */
export function isUnfencedLockScope({ options }: ForeignOption): boolean {
  return scopeMark in options && 'token' in options && !Object.keys(options).includes('fence')
}

function isKey(value: unknown): value is string | Uint8Array {
  return typeof value === 'string' || isBytes(value)
}

/** The keys in a key, an operation, an array of either, or a transaction. */
function keysOf(subject: unknown): (string | Uint8Array)[] {
  const { then, else: otherwise } = Object(subject)
  return [subject, then, otherwise]
    .flat()
    .flatMap((item) => {
      if (isKey(item)) return [item]
      const { get, put, delete: deleted } = Object(item)
      return [get, put, deleted]
    })
    .filter(isKey)
}
