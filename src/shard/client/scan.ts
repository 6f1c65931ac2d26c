/**
 * Scans across all groups, by merging their pages into one sequence in key order. Each page request names its shards.
 * If some of them have moved, the scan continues on their new owners.
 *
 * Invariants:
 * 1. Every key of the range appears once, in byte order.
 * 2. A group's next page is requested only when its previous page is consumed, so memory holds one page per group.
 * 3. Each page is a consistent, linearizable view of its group. A scan as a whole shows no single point in time.
 */
import { commonLength, keyAfter } from '../../base/bytes.js'
import { withBufferedItems } from '../../base/public-calls.js'
import { checkPageEntries, copyScanOptions, limitOf, rangeOf } from '../../kv/calls/ranges.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { Limits } from '../../protocol/limits.js'
import { type ScanEntry, ScanForm, type ScanPage, type ScanRequest } from '../../protocol/messages/kv-protocol.js'
import { JoinedError, ShardsMovedError } from './operations.js'

const firstPageEntries = 128
const pageEntries = 1000
const countEntries = 10_000

type Page = Pick<ScanPage, 'entries' | 'count' | 'last' | 'more'>
/** Shards, keyed by the group that owns them. */
type ShardsByGroup = ReadonlyMap<number, readonly number[]>

/** The settings that all pages of a scan share. */
interface ScanPlan {
  readonly source: ScanSource
  readonly reverse: boolean
  readonly form: ScanForm
  readonly pageEntries: number | undefined
  /** The number of shards that may hold keys of the range. */
  readonly shards: number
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

  /**
   * Hashing spreads a range evenly over its shards, so a first page needs only the group's share of the limit, plus
   * three standard deviations. Otherwise a scan with a limit would read that many entries in every group.
   */
  #defaultEntries(limit: number): number {
    if (this.#plan.form === ScanForm.count) return countEntries
    if (this.#pages++ > 0) return pageEntries
    const share = (limit * this.#shards.length) / this.#plan.shards
    return Math.min(Math.ceil(share + 3 * Math.sqrt(share)) + 1, firstPageEntries)
  }

  /** Fetches the next page, with at most `limit` entries. Resolves to null if some of the shards have moved. */
  async next(limit: number): Promise<Page | null> {
    const { source, reverse, form } = this.#plan
    const maxEntries = Math.min(limit, this.#plan.pageEntries ?? this.#defaultEntries(limit))
    const { maxPageBytes: maxBytes } = source.limits
    const { gte, lt } = this.#range
    const request = { gte, lt, reverse, form, maxEntries, maxBytes, shards: this.#shards }
    const page = await source.fetch(this.#group, request).catch((error: unknown) => {
      if (error instanceof ShardsMovedError) return null
      throw error
    })
    if (page === null) return null
    this.#more = page.more && page.count > 0
    if (this.#more && page.last !== null)
      this.#range = reverse ? { gte, lt: Buffer.from(page.last) } : { gte: keyAfter(page.last), lt }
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
  /**
   * Fetches one page, whose entries go to the application as they are. Rejects with ShardsMovedError if another group
   * owns one of the shards.
   */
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
  const { pageEntries, reverse = false } = options
  const limit = limitOf(options)
  if (pageEntries !== undefined) checkPageEntries(pageEntries, source.limits)
  const range = rangeOf(options)
  if (range.lt !== null && Buffer.compare(range.gte, range.lt) >= 0) return null
  const owners = [...source.shardsByGroup(range)]
  const plan = { source, reverse, form, pageEntries, shards: owners.reduce((sum, [, { length }]) => sum + length, 0) }
  const pages = owners.map(([group, shards]) => new GroupPages(plan, group, shards, range))
  return { pages, limit }
}

/** Merges the pages of the groups. */
class Scan {
  readonly #options: ScanOptions
  readonly #source: ScanSource
  #cursors: readonly GroupCursor[] = []
  #remaining = 0

  constructor(options: ScanOptions, source: ScanSource) {
    this.#options = options
    this.#source = source
  }

  async *entries(): AsyncGenerator<KeyValue, void, void> {
    const { signal } = this.#options
    try {
      for (this.#start(); this.#remaining > 0;) {
        if (signal?.aborted) throw signal.reason
        const entry = this.take()
        if (entry !== undefined) yield entry
        else if (this.#cursors.some(needsPage)) await this.#fill()
        else return
      }
    } finally {
      this.#remaining = 0
    }
  }

  #start(): void {
    const found = pagesOf(this.#options, this.#source, this.#options.keysOnly ? ScanForm.keys : ScanForm.entries)
    this.#cursors = found?.pages.map((pages) => new GroupCursor(pages)) ?? []
    this.#remaining = found?.limit ?? 0
  }

  async #fill(): Promise<void> {
    const cursors = this.#cursors
    try {
      this.#cursors = await (cursors.length === 1
        ? cursors[0]!.fill(this.#remaining)
        : filled(cursors, this.#remaining))
    } catch (error) {
      if (!(error instanceof JoinedError)) throw error
      // No page is served before the node has joined, so starting over repeats no entry.
      this.#start()
    }
  }

  /** Returns the next entry, if the pages that have arrived determine it. */
  take(): KeyValue | undefined {
    const { reverse = false, signal } = this.#options
    if (this.#remaining === 0 || signal?.aborted) return undefined
    let best: GroupCursor | undefined
    for (const cursor of this.#cursors) {
      if (cursor.needsPage) return undefined
      if (cursor.head === undefined) continue
      if (best === undefined || isLess(cursor.head.key, best.head!.key) !== reverse) best = cursor
    }
    if (best === undefined) return undefined
    const entry = best.head
    best.advance()
    this.#remaining--
    return entry
  }
}

export function scanGroups(options: ScanOptions, source: ScanSource): AsyncGenerator<KeyValue, void, void> {
  const scan = new Scan(options, source)
  return withBufferedItems(scan.entries(), () => scan.take())
}

const needsPage = (cursor: GroupCursor): boolean => cursor.needsPage

async function filled(cursors: readonly GroupCursor[], limit: number): Promise<GroupCursor[]> {
  const parts = await Promise.all(cursors.map((each) => (each.needsPage ? each.fill(limit) : [each])))
  return ([] as GroupCursor[]).concat(...parts)
}

/** Compares keys without the cost of a native call. */
function isLess(one: Uint8Array, other: Uint8Array): boolean {
  const at = commonLength(one, other)
  return at < other.length && (at === one.length || one[at]! < other[at]!)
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
