/**
 * Scans across all groups, by merging their pages into one sequence in key order. Each page request names its shards.
 * If some of them have moved, the scan continues on their new owners.
 *
 * Invariants:
 * 1. Every key of the range appears once, in byte order.
 * 2. A group's next page is requested only when its previous page is consumed, so memory holds one page per group.
 * 3. Each page is a consistent, linearizable view of its group. A scan as a whole is not a point-in-time snapshot.
 */
import { prefixEnd } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { copyBytes } from '../../engine/kv/calls/kv-arguments.js'
import { copy } from '../../engine/kv/calls/kv-conveniences.js'
import { type ScanEntry, ScanForm, type ScanPage, type ScanRequest } from '../../engine/kv/codec/kv-protocol.js'
import type { KeyRange } from '../../engine/kv/codec/range-index.js'
import type { KeyLike, KeyValue, ScanOptions } from '../../engine/kv/kv.js'
import type { Limits } from '../../engine/kv/limits.js'
import { JoinedError, ShardsMovedError } from './operations.js'

const firstPageEntries = 128
const pageEntries = 1000
const countEntries = 10_000

type Page = Pick<ScanPage, 'entries' | 'count' | 'last' | 'more'>
/** Shards, keyed by the group that owns them. */
type ShardsByGroup = ReadonlyMap<number, readonly number[]>

/** Combines the bounds of a scan into one half-open range. Throws InvalidArgumentError. */
export function rangeOf(options: Pick<ScanOptions, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'>): KeyRange {
  const lowers: Buffer[] = [Buffer.alloc(0)]
  const uppers: Buffer[] = []
  if (options.prefix !== undefined) {
    const end = prefixEnd(bound(options.prefix))
    lowers.push(bound(options.prefix))
    if (end !== undefined) uppers.push(end)
  }
  if (options.gte !== undefined) lowers.push(bound(options.gte))
  if (options.gt !== undefined) lowers.push(keyAfter(bound(options.gt)))
  if (options.lt !== undefined) uppers.push(bound(options.lt))
  if (options.lte !== undefined) uppers.push(keyAfter(bound(options.lte)))
  return { gte: lowers.sort(Buffer.compare).at(-1)!, lt: uppers.sort(Buffer.compare).at(0) ?? null }
}

const bound = (key: KeyLike): Buffer => copyBytes(key, 'a bound')

/**
 * Copies the options of a scan. Pages are requested after the call returns, when the caller may have changed the
 * options or reused their buffers.
 */
export function copyScanOptions(options: ScanOptions): ScanOptions {
  const { prefix, gt, gte, lt, lte } = options
  return { ...options, prefix: copy(prefix), gt: copy(gt), gte: copy(gte), lt: copy(lt), lte: copy(lte) }
}

/** Returns the smallest key that is greater than this one. */
export function keyAfter(key: Uint8Array): Buffer {
  return Buffer.concat([key, Buffer.from([0])])
}

/** The settings that all pages of a scan share. */
interface ScanPlan {
  readonly source: ScanSource
  readonly reverse: boolean
  readonly form: ScanForm
  readonly pageEntries: number | undefined
}

/** Fetches consecutive pages from the shards of one group. */
class GroupPages {
  readonly #plan: ScanPlan
  readonly #group: number
  readonly #shards: readonly number[]
  #range: KeyRange
  #more = true
  #pages = 0

  constructor(plan: ScanPlan, group: number, shards: readonly number[], range: KeyRange) {
    this.#plan = plan
    this.#group = group
    this.#shards = shards
    this.#range = range
  }

  /** Divides the rest of the range among the groups that now own the shards. */
  split(): GroupPages[] {
    const owners = this.#plan.source.shardsByGroup(this.#range, this.#shards)
    return [...owners].map(([group, shards]) => new GroupPages(this.#plan, group, shards, this.#range))
  }

  get more(): boolean {
    return this.#more
  }

  /** Fetches the next page, with at most `limit` entries. Resolves to null if some of the shards have moved. */
  async next(limit: number): Promise<Page | null> {
    const { source, reverse, form } = this.#plan
    const defaultEntries = form === ScanForm.count ? countEntries : this.#pages++ === 0 ? firstPageEntries : pageEntries
    const maxEntries = Math.min(limit, this.#plan.pageEntries ?? defaultEntries)
    const { maxPageBytes: maxBytes } = source.limits
    const request = { ...this.#range, reverse, form, maxEntries, maxBytes, shards: this.#shards }
    const page = await source.fetch(this.#group, request).catch((error: unknown) => {
      if (error instanceof ShardsMovedError) return null
      throw error
    })
    if (page === null) return null
    this.#more = page.more && page.count > 0
    if (page.last !== null) {
      this.#range = reverse
        ? { ...this.#range, lt: Buffer.from(page.last) }
        : { ...this.#range, gte: keyAfter(page.last) }
    }
    return page
  }
}

/** The position of a scan within one group. */
class GroupCursor {
  readonly #pages: GroupPages
  #entries: readonly ScanEntry[] = []
  #index = 0

  constructor(pages: GroupPages) {
    this.#pages = pages
  }

  get head(): ScanEntry | undefined {
    return this.#entries[this.#index]
  }

  advance(): void {
    this.#index++
  }

  get needsPage(): boolean {
    return this.#index === this.#entries.length && this.#pages.more
  }

  /** Fetches the next page. Resolves to this cursor, or to its replacements if its shards have moved. */
  async fill(limit: number): Promise<readonly GroupCursor[]> {
    const page = await this.#pages.next(limit)
    if (page === null) return this.#pages.split().map((pages) => new GroupCursor(pages))
    this.#entries = page.entries
    this.#index = 0
    return [this]
  }
}

export interface ScanSource {
  readonly limits: Limits
  /** Returns the shards that may contain keys of a range, by group. `shards` restricts the result to those shards. */
  readonly shardsByGroup: (range: KeyRange, shards?: readonly number[]) => ShardsByGroup
  /** Fetches one page. Rejects with ShardsMovedError if another group owns one of the shards. */
  readonly fetch: (group: number, request: ScanRequest) => Promise<Page>
}

/**
 * Returns a page source for each group, and the entry limit. Returns null if the range is empty. Throws
 * InvalidArgumentError.
 */
function pagesOf(
  options: ScanOptions,
  source: ScanSource,
  form: ScanForm,
): { pages: GroupPages[]; limit: number } | null {
  const { limit = Number.POSITIVE_INFINITY, pageEntries, reverse = false } = options
  const { maxPageEntries } = source.limits
  if (!(typeof limit === 'number' && limit >= 0))
    throw new InvalidArgumentError(`Expected \`limit\` to be a number of at least 0, got ${limit}`)
  if (pageEntries !== undefined && !(Number.isSafeInteger(pageEntries) && pageEntries >= 1))
    throw new InvalidArgumentError(`Expected \`pageEntries\` to be an integer of at least 1, got ${pageEntries}`)
  if (pageEntries !== undefined && pageEntries > maxPageEntries)
    throw new InvalidArgumentError(
      `Expected \`pageEntries\` to be at most ${maxPageEntries}, got ${pageEntries}`,
      'PAGE_TOO_LARGE',
    )
  const range = rangeOf(options)
  if (range.lt !== null && Buffer.compare(range.gte, range.lt) >= 0) return null
  const plan = { source, reverse, form, pageEntries }
  const pages = [...source.shardsByGroup(range)].map(([group, shards]) => new GroupPages(plan, group, shards, range))
  return { pages, limit: Math.floor(limit) }
}

export async function* scanGroups(options: ScanOptions, source: ScanSource): AsyncGenerator<KeyValue, void, void> {
  const { reverse = false, keysOnly = false, signal } = options
  const found = pagesOf(options, source, keysOnly ? ScanForm.keys : ScanForm.entries)
  if (found === null) return
  let cursors: readonly GroupCursor[] = found.pages.map((pages) => new GroupCursor(pages))
  for (let remaining = found.limit; remaining > 0; remaining--) {
    if (signal?.aborted) throw signal.reason
    try {
      while (cursors.some(({ needsPage }) => needsPage))
        cursors = (await Promise.all(cursors.map((each) => (each.needsPage ? each.fill(remaining) : [each])))).flat()
    } catch (error) {
      if (!(error instanceof JoinedError)) throw error
      // No page is served before the node has joined, so starting over repeats no entry.
      return yield* scanGroups(options, source)
    }
    let best: GroupCursor | undefined
    for (const cursor of cursors) {
      if (cursor.head === undefined) continue
      if (best === undefined || Buffer.compare(cursor.head.key, best.head!.key) < 0 !== reverse) best = cursor
    }
    if (best === undefined) return
    const { key, value, version, revision } = best.head!
    best.advance()
    yield { key: Buffer.from(key), value: Buffer.from(value), version, revision }
  }
}

/** Counts the entries that a scan would return. The groups are counted concurrently, each up to the limit. */
export async function countGroups(options: ScanOptions, source: ScanSource): Promise<number> {
  const found = pagesOf(options, source, ScanForm.count)
  if (found === null || found.limit === 0) return 0
  const { pages, limit } = found
  const copied = copyScanOptions(options)
  try {
    return Math.min(limit, await countAll(pages, limit))
  } catch (error) {
    if (!(error instanceof JoinedError)) throw error
    return countGroups(copied, source)
  }
}

async function countAll(pages: readonly GroupPages[], limit: number): Promise<number> {
  const counts = await Promise.all(
    pages.map(async (group) => {
      let count = 0
      while (group.more && count < limit) {
        const page = await group.next(limit - count)
        if (page === null) return count + (await countAll(group.split(), limit - count))
        count += page.count
      }
      return count
    }),
  )
  return counts.reduce((sum, count) => sum + count, 0)
}
