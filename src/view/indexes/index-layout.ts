/**
 * Names the keys in which a view's indexes are stored, as docs/internals/indexes.md describes them. Keys of the store
 * are Latin-1 strings here, and are called names. `root` is the name of a view's catalog.
 *
 * Invariant: no name lies within the view's own prefix, or among those of another view's indexes.
 */
import { createHash } from 'node:crypto'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { KeyValue } from '../../kv/kv.js'
import { maxTtlMs } from '../../protocol/entries/expiry.js'
import { indexPrefix } from '../../protocol/keys/reserved-keys.js'
import { encodeParts } from '../key-parts.js'
import type { IndexRecord } from './catalog.js'

/** Each group has its own log time, so an entry outlives its value by a margin. */
const ttlFactor = 1.25
export const ttlMarginMs = 60_000

export const rootOf = (viewPrefix: string): string => `${indexPrefix}${viewPrefix}\0`

/** Returns the prefix of the view to which a catalog or an entry belongs. */
export const viewPrefixOf = (name: string): string => name.slice(indexPrefix.length, name.indexOf('\0'))

/** Returns the prefix of the names of an index's entries. A position follows it. */
export const baseOf = (root: string, { id }: IndexRecord): string => root + encodeParts(BigInt(id))

/** Returns the range of the entries of all indexes of a view. */
export const entriesOf = (root: string) => ({ gt: fromLatin1(root), lt: fromLatin1(`${root}\xff`) })

/** Returns the key that exists while a build runs. Its value is the number of keys that the build has visited. */
export const progressKeyOf = (root: string, { id }: IndexRecord): Buffer => fromLatin1(`${root}\xff${id}`)

/** Returns the key that records for which revision of its value a node has renewed an entry. */
export function renewalKeyOf(name: string, revision: number): Buffer {
  const hash = createHash('sha256').update(`${revision} ${name}`).digest('base64url').slice(0, 16)
  return fromLatin1(`${rootOf(viewPrefixOf(name))}\xff\xff${hash}`)
}

/** Returns a temporary key that orders the writes of a shared commit. */
export const sequenceKeyOf = (root: string, id: Uint8Array): Buffer =>
  fromLatin1(`${root}\xff\xfe${Buffer.from(id).toString('base64url')}`)

export function isEntryName(name: string): boolean {
  if (!name.startsWith(indexPrefix)) return false
  const start = name.indexOf('\0') + 1
  return start > 0 && start < name.length && name[start] !== '\xff'
}

/** Returns the name that an entry lists. Its value is that name without the view's prefix. */
export function listedName({ key, value }: Pick<KeyValue, 'key' | 'value'>): string {
  return viewPrefixOf(toLatin1(key)) + toLatin1(value)
}

export function entryTtlMs(valueTtlMs: number): number {
  const ttlMs = valueTtlMs * ttlFactor + ttlMarginMs
  return ttlMs <= maxTtlMs ? ttlMs : Number.POSITIVE_INFINITY
}
