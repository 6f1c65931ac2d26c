/**
 * The keys and values that make up the queue of a lock.
 *
 * To acquire a lock, a client writes a key of its own, a queue entry, under the prefix of the lock's queue. The
 * revision of that write is both the entry's order in the queue and its fencing token.
 *
 *     key    prefix name `#` kind `/` id mode               if prefix and name contain a {tag}
 *            prefix `{` prefix name `}##` kind `/` id mode  otherwise
 *     value  JSON that describes the owner, for inspection
 *
 * Invariants:
 * 1. All keys of a lock are in one shard, so their revisions are comparable. A guarded key with the same {tag} is in
 *    that shard too.
 * 2. An entry's key is written only once. So a condition on its revision holds exactly as long as the entry exists.
 * 3. That shard is the one in which 0.1.0-preview kept the lock's record, so a token is greater than all earlier
 *    tokens. Such a record may still be stored under the prefix. It is no queue entry, and is ignored.
 * 4. All ids have the same length, so a key that has the same prefix but belongs to another lock is longer.
 * 5. A semaphore's waiters sort before its permits, so one scan cannot miss a waiter that takes a permit meanwhile.
 */
import { asBuffer } from '../base/bytes.js'
import type { KeyValue } from '../kv/kv.js'
import { formatTag, hasTag } from '../protocol/keys/sharding.js'

/**
 * The purpose of a queue. A lock has one queue, `lock`, whose first entry holds it. A semaphore has two: `door` is the
 * waiting queue, whose first entries take the free permits, and `permit` lists the holders. These strings are stored.
 */
export type QueueKind = 'lock' | 'door' | 'permit'
/** Whether a lock has a single holder (`exclusive`), or may have several holders at once (`shared`). */
export type LockMode = 'exclusive' | 'shared'

/** The value of a queue entry, which describes its owner. It is stored as JSON, so the property names are fixed. */
export interface EntryRecord {
  readonly name: string
  /** The queue that the entry is in. */
  readonly line: QueueKind
  readonly label: string
  readonly host: string
  readonly process: number
  /** When the owner joined the queue, in milliseconds since the Unix epoch by the owner's clock. */
  readonly sinceMs: number
  readonly ttlMs: number
}

/** A queue entry as it was read from the store. */
export interface QueueEntry {
  readonly key: string
  /** A hexadecimal string. */
  readonly id: string
  readonly revision: number
  readonly mode: LockMode
  /** Whether the entry is a permit, in a scan of both queues of a semaphore. */
  readonly isPermit: boolean
  readonly value: Uint8Array
}

/** An entry's id consists of its session's random bytes and a sequence number within that session. */
export const randomIdBytes = 10
const sequenceLength = 12
const idLength = 2 * randomIdBytes + sequenceLength
/** The default prefix of all lock keys. */
export const defaultPrefix = 'quorate/lock/'
const modeSuffixes = { exclusive: 'x', shared: 's' } as const

/** Returns the prefix of all keys of the lock and the semaphore with a name. */
export function namePrefix(prefix: string, name: string): string {
  const fullName = prefix + name
  return hasTag(fullName) ? `${fullName}#` : `${prefix}${formatTag(fullName)}##`
}

/** Returns the prefix of all keys of one queue. */
export function queuePrefix(prefix: string, name: string, kind: QueueKind): string {
  return `${namePrefix(prefix, name)}${kind}/`
}

/** `session` is the session's random id, in hexadecimal. */
export function entryId(session: string, sequence: number): string {
  return session + sequence.toString(16).padStart(sequenceLength, '0')
}

export function entryKey(queue: string, id: string, mode: LockMode): string {
  return queue + id + modeSuffixes[mode]
}

/**
 * Parses a key under a `queuePrefix`, or under a `namePrefix`, which stands for both queues of the semaphore. Returns
 * undefined if the key belongs to another lock.
 */
export function parseEntry(queue: string, { key, revision, value }: Omit<KeyValue, 'version'>): QueueEntry | undefined {
  const text = asBuffer(key).toString()
  const idAt = text.length - idLength - 1
  const kind = text.slice(queue.length, idAt)
  const isInQueue = queue.endsWith('/') ? idAt === queue.length : kind === 'door/' || kind === 'permit/'
  if (!isInQueue || !text.startsWith(queue)) return undefined
  const mode = text.endsWith(modeSuffixes.shared) ? 'shared' : 'exclusive'
  return { key: text, id: text.slice(idAt, -1), revision, mode, isPermit: kind === 'permit/', value }
}

/** Returns the entry that a waiter behind `ahead` must wait for, or undefined if the waiter holds the lock. */
export function blockerOf(mode: LockMode, ahead: readonly QueueEntry[]): QueueEntry | undefined {
  return mode === 'exclusive' ? ahead.at(-1) : ahead.findLast((entry) => entry.mode === 'exclusive')
}

export function encodeRecord(record: EntryRecord): string {
  return JSON.stringify(record)
}

/** Returns undefined if the value is not a valid record. */
export function decodeRecord(value: Uint8Array): EntryRecord | undefined {
  try {
    const record = JSON.parse(Buffer.from(value).toString()) as EntryRecord | null
    const isRecord =
      typeof record?.name === 'string' && typeof record.line === 'string' && typeof record.sinceMs === 'number'
    return isRecord ? record : undefined
  } catch {
    return undefined
  }
}
