/**
 * Converts the store or view of `restoreKeys`, and its range, to keys of the store.
 *
 * Invariant: the range contains no key of a lock, a job, an index or a queue. Their revisions and versions have a
 * meaning, which a put cannot restore.
 */
import { toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { TextRange } from '../../protocol/keys/footprint.js'
import { ownPrefix } from '../../protocol/keys/reserved-keys.js'
import { declarationOf } from '../../view/declaration.js'
import type { StoreBounds, ViewFormat } from '../../view/format.js'
import { IndexSet } from '../../view/indexes/index-set.js'
import type { Bounds } from '../../view/key-parts.js'

export interface Target {
  readonly kv: ExtendedKV
  readonly range: TextRange
  /** The same range, as options of a scan. */
  readonly bounds: StoreBounds
  readonly format: ViewFormat<unknown, unknown> | undefined
  /** The indexes that the view declares. The writes maintain them, and no others. */
  readonly set: IndexSet | undefined
}

/** The second is that of queue/records.ts, which lies above this layer. */
const reservedPrefixes = [ownPrefix, 'queues/']

/** Whether a key of the range can start with the prefix. */
export function overlaps({ gte, lt }: TextRange, prefix: string): boolean {
  return gte.startsWith(prefix) || (gte < prefix && (lt === null || prefix < lt))
}

/** Throws InvalidArgumentError. */
export function targetOf(storeOrView: object, given: Bounds): Target {
  const { kv = storeOrView as ExtendedKV, format, indexes = [] } = declarationOf(storeOrView) ?? {}
  const own = format?.withPrefix(given) ?? (given as StoreBounds)
  const { gte, lt } = rangeOf(own)
  const range = { gte: toLatin1(gte), lt: lt && toLatin1(lt) }
  const reserved = reservedPrefixes.find((prefix) => overlaps(range, prefix))
  if (reserved !== undefined)
    throw new InvalidArgumentError(
      `The range includes keys under "${reserved}", which can be restored only into a new store: pass a \`prefix\` of your own keys`,
    )
  // The prefix "tenant1" also covers "tenant10". A prefix of parts matches only whole parts.
  const text = format?.hasParts && given.prefix === undefined ? format.prefix : own.prefix
  const hasBounds = (given.gt ?? given.gte ?? given.lt ?? given.lte) !== undefined
  if (!hasBounds && typeof text === 'string' && /[\p{L}\p{M}\p{N}]$/u.test(text))
    throw new InvalidArgumentError(
      `The prefix ${JSON.stringify(text)} would include keys such as ${JSON.stringify(`${text}0`)}: end it with a separator such as "/", or pass a range with bounds`,
    )
  const set = indexes.length === 0 ? undefined : new IndexSet(kv, format!, indexes)
  return { kv, range, bounds: { gte, lt: lt ?? undefined }, format, set }
}
