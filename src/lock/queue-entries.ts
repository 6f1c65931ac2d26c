/**
 * Places: the keys of which the queue of a lock consists, and what is in them.
 *
 * Who wants a lock puts a key of its own into the lock's line, and has a place there for as long as the key stands. The
 * revision of that write is the order in the line, and the fencing token.
 *
 *     key    prefix name `#` line `/` id mode               when prefix and name have a {tag}
 *            prefix `{` prefix name `}##` line `/` id mode  when they have none
 *     value  JSON, for people: who it is
 *
 * Invariants:
 * 1. All keys of a lock are in one shard: revisions compare there, and a guarded key with the same {tag} is there too.
 * 2. A key is written once. So the condition that it has its revision says that the place still stands.
 * 3. That shard is the one in which earlier builds had the record of the lock: a token is greater than all before it.
 * 4. Ids have one length, so a key of the same beginning that belongs to another lock is longer.
 */
import type { KeyValue, KV } from '../engine/kv/kv.js'
import { formatTag, hasTag } from '../engine/kv/sharding.js'

/**
 * What a line is for: `lock`: the first has the lock. A semaphore has two: `door`, where all wait and the first takes
 * the next permit, and `permit`.
 */
export type Line = 'lock' | 'door' | 'permit'
export type LockMode = 'exclusive' | 'shared'

/** What the value of a place says of its owner. */
export interface PlaceRecord {
  readonly name: string
  readonly line: Line
  readonly label: string
  readonly host: string
  readonly process: number
  /** Milliseconds since 1970, by the owner's clock. */
  readonly sinceMs: number
  readonly ttlMs: number
}

/** A place as a line has it. */
export interface Place {
  readonly key: string
  /** Hexadecimal. */
  readonly id: string
  readonly revision: number
  readonly mode: LockMode
  readonly value: Uint8Array
}

/** Of an id: what its session has drawn, and the number of the place in that session. */
export const randomIdBytes = 10
const numberLength = 12
const idLength = 2 * randomIdBytes + numberLength
/** What keys of locks begin with, unless a program says otherwise. */
export const defaultPrefix = 'quorate/lock/'
const marks = { exclusive: 'x', shared: 's' } as const

/** What all keys of a line begin with. */
export function lineKey(prefix: string, name: string, line: Line): string {
  const whole = prefix + name
  return `${hasTag(whole) ? `${whole}#` : `${prefix}${formatTag(whole)}##`}${line}/`
}

const endOfPlace = /#(?:lock|door|permit)\/[0-9a-f]{32}[xs]$/

/**
 * Deletes all places of all locks: for a store that no other process has, before anybody here has a lock. By the
 * store's time they might last for long, since that stands still while the store is closed.
 */
export async function clearPlaces(kv: KV, prefix: string): Promise<void> {
  const gone: Promise<unknown>[] = []
  for await (const { key } of kv.scan({ prefix, keysOnly: true }))
    if (endOfPlace.test(Buffer.from(key).toString())) gone.push(kv.delete(key))
  await Promise.all(gone)
}

/** `session`: what it has drawn, in hexadecimal. */
export function placeId(session: string, number: number): string {
  return session + number.toString(16).padStart(numberLength, '0')
}

export function placeKey(line: string, id: string, mode: LockMode): string {
  return line + id + marks[mode]
}

/** Reads a key of a line; undefined when it is of another lock. */
export function placeOf(line: string, { key, revision, value }: KeyValue): Place | undefined {
  const text = Buffer.from(key).toString()
  if (text.length !== line.length + idLength + 1 || !text.startsWith(line)) return undefined
  const mode = text.endsWith(marks.shared) ? 'shared' : 'exclusive'
  return { key: text, id: text.slice(line.length, -1), revision, mode, value }
}

/** Who has to go first before one that comes after these may have the lock; undefined when it is its turn. */
export function blockerOf(mode: LockMode, ahead: readonly Place[]): Place | undefined {
  // The last one: of all that wait, each waits for another, and a release wakes one.
  return mode === 'exclusive' ? ahead.at(-1) : ahead.findLast((place) => place.mode === 'exclusive')
}

export function encodeRecord(record: PlaceRecord): string {
  return JSON.stringify(record)
}

/** Undefined for what is no record. */
export function decodeRecord(value: Uint8Array): PlaceRecord | undefined {
  try {
    const record = JSON.parse(Buffer.from(value).toString()) as PlaceRecord | null
    const isRecord =
      typeof record?.name === 'string' && typeof record.line === 'string' && typeof record.sinceMs === 'number'
    return isRecord ? record : undefined
  } catch {
    return undefined
  }
}
