/**
 * The encoding and evaluation of transactions, which are conditions and operations on the keys of one shard.
 *
 * The client encodes a transaction once (`encodeTransaction`), which also copies its keys and values, and the same
 * bytes reach the state machine. The formats are in docs/internals/log-entries.md.
 *
 * Invariants:
 * 1. A transaction is atomic: `runTransaction` changes nothing itself, and returns the writes to apply.
 * 2. Operations run in order, and each sees the effects of the earlier ones in the same transaction.
 * 3. All writes of a transaction carry the same revision, and each write increases its key's version by one.
 * 4. The bytes that the gets return are limited, and a transaction over the limit is refused entirely. The reason is
 *    that the response is stored with the writes until the client has received it.
 */
import { asBuffer, toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { keepExpiry } from '../keys/footprint.js'
import {
  type ExpiryRule,
  hasPutExpiry,
  noExpiry,
  readPutExpiry,
  type StoredExpiry,
  type WantedLifetime,
  writePutExpiry,
} from './expiry.js'

/** A condition on a key. Every field that is set must hold. Version 0 and revision 0 mean that the key is absent. */
export interface KeyCondition {
  /** The key to check. */
  readonly key: Uint8Array
  /** The version that the key must have. */
  readonly version: number | undefined
  /** The revision that the key must have. */
  readonly revision: number | undefined
  /** The value that the key must have. */
  readonly value: Uint8Array | undefined
  /** True if the key must be absent, and false if it must exist. */
  readonly isAbsent: boolean | undefined
}

export const StepKind = { put: 1, delete: 2, get: 3 } as const
export type StepKind = (typeof StepKind)[keyof typeof StepKind]

/** One operation of a transaction. */
export interface Step {
  /** 1 for a put, 2 for a delete and 3 for a get. */
  readonly kind: StepKind
  /** The key to write, delete or read. */
  readonly key: Uint8Array
  /** The value of a put; otherwise null. */
  readonly value: Uint8Array | null
  /** The expiry of a put: a TTL in milliseconds, a lease id, or undefined for none. */
  readonly lifetime: WantedLifetime
  /** What a put does about the expiry that its key has after the earlier operations. */
  readonly expiryRule?: ExpiryRule | undefined
}

export const hasRule = ({ expiryRule }: Step): boolean => expiryRule !== undefined

export interface Transaction {
  /** Whether the response includes the result of each operation. Otherwise it contains only the revision. */
  readonly wantsResults: boolean
  /** The conditions, which select the branch. */
  readonly compares: readonly KeyCondition[]
  /** The operations to run if all conditions hold, and those to run if not. */
  readonly branches: readonly [then: readonly Step[], otherwise: readonly Step[]]
}

export const hasRules = ({ branches }: Transaction): boolean => branches[0].some(hasRule) || branches[1].some(hasRule)

/**
 * The maximum size of one transaction's results. They are stored with its writes, and one reply contains the results of
 * many transactions.
 */
export const maxResultBytes = 2 * 1024 * 1024

const wantsResultsFlag = 1
const versionFlag = 1
const revisionFlag = 2
const valueFlag = 4
const absentFlag = 8
const presentFlag = 16
/** A flag on a put operation: an expiry follows. */
const expiryFlag = 16

export function encodeTransaction({ wantsResults, compares, branches }: Transaction): Uint8Array {
  const writer = new Writer(1024).u8(wantsResults ? wantsResultsFlag : 0).varint(compares.length)
  for (const { key, version, revision, value, isAbsent } of compares) {
    const absence = isAbsent === undefined ? 0 : isAbsent ? absentFlag : presentFlag
    const fieldFlags =
      (version === undefined ? 0 : versionFlag) |
      (revision === undefined ? 0 : revisionFlag) |
      (value === undefined ? 0 : valueFlag)
    writer.u8(fieldFlags | absence).bytes(key)
    if (version !== undefined) writer.varint(version)
    if (revision !== undefined) writer.varint(revision)
    if (value !== undefined) writer.bytes(value)
  }
  for (const steps of branches) {
    writer.varint(steps.length)
    for (const step of steps) {
      const { kind, key, value } = step
      const hasExpiry = hasPutExpiry(step)
      writer.u8(hasExpiry ? kind | expiryFlag : kind).bytes(key)
      if (value !== null) writer.bytes(value)
      if (hasExpiry) writePutExpiry(writer, step)
    }
  }
  return writer.finish()
}

/** Decodes a transaction. Keys and values are views of `bytes`. Throws CorruptionError `MALFORMED`. */
export function readTransaction(bytes: Uint8Array): Transaction {
  const reader = new Reader(bytes)
  const head = reader.u8()
  if (head > wantsResultsFlag) throw new CorruptionError(`Unknown transaction flags ${head}`, 'MALFORMED')
  const compares: KeyCondition[] = []
  for (let left = reader.count(2); left > 0; left--) compares.push(readCondition(reader))
  const branches = [readSteps(reader), readSteps(reader)] as const
  reader.end()
  return { wantsResults: head === wantsResultsFlag, compares, branches }
}

function readCondition(reader: Reader): KeyCondition {
  const flags = reader.u8()
  const isKnown = flags < 2 * presentFlag && (flags & (absentFlag | presentFlag)) !== (absentFlag | presentFlag)
  if (!isKnown || flags === 0) throw new CorruptionError(`Unknown condition flags ${flags}`, 'MALFORMED')
  const key = reader.bytes()
  const version = flags & versionFlag ? reader.varint() : undefined
  const revision = flags & revisionFlag ? reader.varint() : undefined
  const value = flags & valueFlag ? reader.bytes() : undefined
  const isAbsent = flags & absentFlag ? true : flags & presentFlag ? false : undefined
  return { key, version, revision, value, isAbsent }
}

function readSteps(reader: Reader): Step[] {
  const steps: Step[] = []
  for (let left = reader.count(2); left > 0; left--) {
    const head = reader.u8()
    const kind = head === (StepKind.put | expiryFlag) ? StepKind.put : head
    if (kind < StepKind.put || kind > StepKind.get)
      throw new CorruptionError(`Unknown operation ${head} in a transaction`, 'MALFORMED')
    const key = reader.bytes()
    const value = kind === StepKind.put ? reader.bytes() : null
    const { lifetime, expiryRule } = head === kind ? noExpiry : readPutExpiry(reader)
    steps.push({ kind: kind as StepKind, key, value, lifetime, expiryRule })
  }
  return steps
}

/** The value, version and revision that are stored under a key. */
export interface StoredValue {
  readonly version: number
  readonly revision: number
  readonly value: Uint8Array
}

/** A shard's state as a transaction sees it. Keys are Latin-1 strings. */
export interface TransactionState {
  /** The shard's revision before the transaction. */
  readonly revision: number
  read(key: string): (StoredValue & { readonly expiry?: StoredExpiry }) | undefined
}

/** A value that a transaction writes. */
export interface WrittenValue extends StoredValue {
  /** It is `keepExpiry` only if the stored key expires. */
  readonly lifetime: WantedLifetime | typeof keepExpiry
}

export interface TransactionOutcome {
  /**
   * The final value of each changed key; null if the key is deleted. If the map is empty, the shard's revision does not
   * change.
   */
  readonly writes: ReadonlyMap<string, WrittenValue | null>
  /** The encoded results of the operations, if they were requested. */
  readonly body: Uint8Array | undefined
  /** The expiring key of a put with the rule `refuse`. The transaction then has no writes and no results. */
  readonly expiringKey?: Uint8Array
}

/** Evaluates a transaction against a state. Returns null if its results would exceed `maxResultBytes`. */
export function runTransaction(
  { wantsResults, compares, branches }: Transaction,
  state: TransactionState,
): TransactionOutcome | null {
  const succeeded = compares.every((condition) => holds(condition, state.read(toLatin1(condition.key))))
  const revision = state.revision + 1
  const writes = new Map<string, WrittenValue | null>()
  const results = wantsResults ? new Writer(64).u8(succeeded ? 1 : 0) : null
  for (const { kind, key, value, lifetime: wanted, expiryRule } of branches[succeeded ? 0 : 1]) {
    const text = toLatin1(key)
    const changed = writes.get(text)
    const stored = changed === undefined ? state.read(text) : undefined
    const before = changed ?? stored
    switch (kind) {
      case StepKind.put: {
        const current = stored?.expiry === undefined ? changed?.lifetime : keepExpiry
        if (expiryRule === 'refuse' && current !== undefined)
          return { writes: new Map(), body: undefined, expiringKey: key }
        const version = (before?.version ?? 0) + 1
        const lifetime = expiryRule === 'keep' && before !== undefined ? current : wanted
        writes.set(text, { version, revision, value: value!, lifetime })
        results?.varint(version)
        break
      }
      case StepKind.delete:
        // A key that this transaction both creates and deletes leaves no trace.
        if (state.read(text) === undefined) writes.delete(text)
        else writes.set(text, null)
        results?.u8(before === undefined ? 0 : 1)
        break
      case StepKind.get:
        if (results === null) break
        if (before === undefined) results.varint(0)
        else results.varint(before.version).varint(before.revision).bytes(before.value)
        if (results.length > maxResultBytes) return null
        break
      default:
        kind satisfies never
    }
  }
  // Make an exactly sized copy: the body may be retained for a long time, and the writer's buffer is larger or part of
  // a shared pool.
  return { writes, body: results === null ? undefined : new Uint8Array(results.view()) }
}

export function holds({ version, revision, value, isAbsent }: KeyCondition, stored: StoredValue | undefined): boolean {
  if (version !== undefined && version !== (stored?.version ?? 0)) return false
  if (revision !== undefined && revision !== (stored?.revision ?? 0)) return false
  if (value !== undefined && (stored === undefined || !asBuffer(stored.value).equals(value))) return false
  return isAbsent === undefined || isAbsent === (stored === undefined)
}

/**
 * The result of one operation: the value found by a get, the key's new version for a put, or whether the key existed
 * for a delete.
 */
export type StepResult =
  | { readonly kind: typeof StepKind.get; readonly found: StoredValue | undefined }
  | { readonly kind: typeof StepKind.put; readonly version: number }
  | { readonly kind: typeof StepKind.delete; readonly deleted: boolean }

/** Decodes the results of a transaction, using its operations to interpret them. Values are views of `body`. */
export function readStepResults(
  body: Uint8Array,
  { branches }: Pick<Transaction, 'branches'>,
): { succeeded: boolean; results: StepResult[] } {
  const reader = new Reader(body)
  const succeeded = reader.u8() === 1
  const results = branches[succeeded ? 0 : 1].map(({ kind }) => readStepResult(reader, kind))
  reader.end()
  return { succeeded, results }
}

function readStepResult(reader: Reader, kind: StepKind): StepResult {
  switch (kind) {
    case StepKind.put:
      return { kind, version: reader.varint() }
    case StepKind.delete:
      return { kind, deleted: reader.u8() === 1 }
    default: {
      const version = reader.varint()
      return { kind, found: version === 0 ? undefined : { version, revision: reader.varint(), value: reader.bytes() } }
    }
  }
}
