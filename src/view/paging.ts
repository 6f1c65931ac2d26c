/**
 * Divides a range into pages. A cursor names a gap between two positions and the side of the gap to read, so it stays
 * valid whatever is written or deleted. Its bytes are a checksum, the side, and the first position above the gap.
 *
 * Invariants:
 * 1. A cursor only narrows the range of its call, so a forged cursor reveals nothing outside that range.
 * 2. The checksum covers the view or index, the order and the range. In another range, the gap would skip entries.
 */
import { fnv1aOfLatin1, fromLatin1, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { rangeOf } from '../kv/calls/ranges.js'
import type { KeyValue, ScanOptions } from '../kv/kv.js'
import type { TextRange } from '../protocol/keys/footprint.js'
import type { ViewFormat } from './format.js'
import type { Bounds } from './key-parts.js'
import type { Page, PageOptions, UnreadableOptions, ViewEntry } from './types.js'

/** An entry with its position: the Latin-1 string by which it is sorted. */
export type Positioned = readonly [position: string, entry: KeyValue]

export interface PositionScan extends TextRange {
  readonly reverse: boolean
  readonly limit: number
}

/** What is paged. */
export interface Listing extends TextRange {
  /** Identifies the view or index, whose cursors no other one accepts. */
  readonly scope: string
  /** The prefix of all positions, which cursors omit. */
  readonly base: string
  scan(options: PositionScan): AsyncIterable<Positioned>
}

type Selection<Key> = Pick<PageOptions, 'limit' | 'cursor' | 'reverse'> & UnreadableOptions<Key>

type Decoder<Value, Key> = { decode(entry: KeyValue): ViewEntry<Value, Key> }

interface Cursor {
  readonly isDescending: boolean
  readonly gap: string
}

const defaultLimit = 100

/** Reads a page of a view. `options` must have been checked. What remains of them is passed to `source.scan`. */
export function readViewPage<Value, Key>(
  source: { scan(options: ScanOptions): AsyncIterable<KeyValue> },
  format: ViewFormat<Value, Key>,
  options: Selection<Key> & Bounds,
  decoder: Decoder<Value, Key>,
): Promise<Page<ViewEntry<Value, Key>>> {
  const { cursor: _, onUnreadable: _report, ...scanOptions } = format.withPrefix(options)
  const range = rangeOf(scanOptions)
  const listing: Listing = {
    scope: format.encodedPrefix,
    base: format.encodedPrefix,
    gte: toLatin1(range.gte),
    lt: range.lt && toLatin1(range.lt),
    async *scan({ gte, lt, reverse, limit }) {
      const bounds = { gte: fromLatin1(gte), lt: lt === null ? undefined : fromLatin1(lt) }
      for await (const entry of source.scan({ ...scanOptions, ...bounds, reverse, limit }))
        yield [toLatin1(entry.key), entry]
    },
  }
  return readPage(listing, format, options, decoder)
}

export async function readPage<Value, Key>(
  listing: Listing,
  format: ViewFormat<Value, Key>,
  options: Selection<Key>,
  decoder: Decoder<Value, Key>,
): Promise<Page<ViewEntry<Value, Key>>> {
  const page = await readStoredPage(listing, options)
  const entries: ViewEntry<Value, Key>[] = []
  for (const entry of page.entries) {
    try {
      entries.push(decoder.decode(entry))
    } catch (error) {
      await format.reportUnreadable(error, entry, options)
    }
  }
  return { ...page, entries }
}

/** Reads a page, and leaves its entries as they are stored. */
export async function readStoredPage(
  listing: Listing,
  { limit = defaultLimit, cursor: text, reverse = false }: Selection<never>,
): Promise<Page<KeyValue>> {
  if (!Number.isSafeInteger(limit) || limit < 1)
    throw new InvalidArgumentError(`Expected \`limit\` to be an integer of at least 1, got ${describe(limit)}`)
  const order = `${reverse ? '-' : '+'}${listing.scope}`
  const scope = JSON.stringify([order, listing.gte, listing.lt])
  // The cursors of releases up to 0.4.0 do not cover their range, and applications may have stored them.
  const cursor = text ? decodeCursor([scope, order], text) : undefined
  const isDescending = cursor?.isDescending ?? reverse
  const { gte, lt } = rangeBeyond(cursor, listing)

  // One more entry shows whether there is another page.
  const found: Positioned[] = []
  for await (const hit of listing.scan({ gte, lt, reverse: isDescending, limit: limit + 1 })) found.push(hit)
  const entries = found.slice(0, limit).map(([, entry]) => entry)

  const hasMore = found.length > limit
  const onward = hasMore ? encodeCursor(scope, cursorBeyond(found[limit - 1]!, listing, isDescending)) : undefined
  const back = cursor && encodeCursor(scope, { isDescending: !isDescending, gap: cursor.gap })
  // A `previous` cursor reads against the requested order.
  return isDescending === reverse
    ? { entries, next: onward, previous: back }
    : { entries: entries.reverse(), next: back, previous: onward }
}

/** Returns the part of a listing that lies on the cursor's side of its gap. */
function rangeBeyond(cursor: Cursor | undefined, { gte, lt, base }: Listing): TextRange {
  if (cursor === undefined) return { gte, lt }
  const gap = base + cursor.gap
  if (cursor.isDescending) return { gte, lt: lt === null || gap < lt ? gap : lt }
  return { gte: gap > gte ? gap : gte, lt }
}

/** Returns the cursor that continues a scan after its last entry. */
function cursorBeyond([position]: Positioned, { base }: Listing, isDescending: boolean): Cursor {
  const last = position.slice(base.length)
  return { isDescending, gap: isDescending ? last : `${last}\0` }
}

function encodeCursor(scope: string, { isDescending, gap }: Cursor): string {
  const body = (isDescending ? '<' : '>') + gap
  const checked = `${scope}\0${body}`
  const bytes = fromLatin1(`\0\0\0\0${body}`)
  bytes.writeUInt32BE(fnv1aOfLatin1(checked, 0, checked.length))
  return bytes.toString('base64url')
}

function decodeCursor(scopes: readonly string[], text: string): Cursor {
  const bytes = toLatin1(Buffer.from(text, 'base64url'))
  const cursor = { isDescending: bytes[4] === '<', gap: bytes.slice(5) }
  if (scopes.some((scope) => encodeCursor(scope, cursor) === text)) return cursor
  throw new InvalidArgumentError(
    'The cursor is corrupt, or belongs to another view, index, range or order: pass the `next` or `previous` of a page, with the same range and `reverse`',
    'BAD_CURSOR',
  )
}
