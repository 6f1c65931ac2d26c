/**
 * PageReader reads a group's keys in order, one page at a time.
 *
 * Keys are stored shard by shard, so the first keys of a range may be in any shard. Each page leaves bookmarks with the
 * position of every shard's next key, which let the next page skip shards. A paged scan, or a repeated request for the
 * first key, therefore reads little more than it returns.
 *
 * Invariants:
 * 1. A page shows the group's state at the time of the call. The in-memory changes are copied then, and no later flush
 *    is written until the page has been read.
 * 2. A shard is read only once the page has reached the position where its next key may be.
 * 3. A page may end early, but it is never empty while an entry exists.
 *
 * Keys are latin1 strings here. A *position* lies between keys. In a forward scan it is the smallest key that may come
 * next; in a reverse scan it is the smallest key that may not.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { type ScanEntry, ScanForm, type ScanPage, type ScanRequest } from '../kv/codec/kv-protocol.js'
import type { MergedCursor } from '../storage/leveldb/merged-cursor.js'
import type { PendingEntry, StateRecord } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { StateView, ViewCursorOptions } from '../storage/state/state-view.js'
import { endOfKeys, type KnownKey, KnownKeys, knownKey, maxKnownKeys, storedPosition } from './known-keys.js'
import type { ValueRecord } from './records/value-record.js'
import type { ShardState, ShardStates } from './shard-states.js'

/** Extra in-memory records to copy for each shard beyond its share of the page, because keys are spread unevenly. */
const spareRecords = 16
const minReadBytes = 4096
const maxReadEntries = 512
/**
 * These limit a page's memory: the number of shards that are read concurrently, and the size above which a prefetched
 * record is dropped and read again when it is needed.
 */
const maxConcurrentReads = 16
const largeRecordBytes = 16 * 1024
/** The number of bookmarks in each of two generations. Long positions get no bookmark. */
const maxBookmarks = 32
const maxPositionLength = 256
/** A single-shard range with at most this many entries is short, and its surrounding keys are worth caching. */
const shortRangeEntries = 32
const noValue = new Uint8Array(0)

type Page = Omit<ScanPage, 'appliedIndex'>

/** What is known about the keys that follow a position. */
interface Bookmark {
  /** For each shard, the position of its next key, and its count of created keys at that time. */
  readonly next: ReadonlyMap<ShardState, { readonly at: string; readonly creations: number }>
  /** The average entry size in the page that left the bookmark. */
  readonly entryBytes: number
  /** A page started at this position, rather than only ending there. */
  readonly isStart: boolean
}

interface Range {
  readonly gte: string
  readonly lt: string
  readonly reverse: boolean
}

/** Reads one shard's contribution to a page. */
class ShardCursor {
  readonly state: ShardState
  readonly creations: number
  readonly #range: Range
  readonly #view: StateView
  readonly #changes: readonly PendingEntry[]
  readonly #isTruncated: boolean
  #cursor: MergedCursor<StateRecord> | null = null
  /** A bound for the position of the shard's next key: no key comes before it. */
  at: string
  /** The position of the shard's first key, or null until the shard is read. */
  first: string | null = null
  /** The next entry, once it has been read. */
  next: (KnownKey & { readonly record: StateRecord }) | null = null

  /** Copies up to `maxRecords` in-memory records, and the deletions between them. */
  constructor(view: StateView, state: ShardState, range: Range, known: string | undefined, maxRecords: number) {
    const { gte, lt, reverse } = range
    this.#view = view
    this.state = state
    this.creations = state.created.count
    this.#range = range
    this.at = reverse
      ? known !== undefined && known < lt
        ? known
        : lt
      : known !== undefined && known > gte
        ? known
        : gte
    this.#changes = this.isDone ? [] : view.changes(...this.#remainingRange, { reverse, limit: maxRecords })
    this.#isTruncated = this.#changes.filter(([, record]) => record !== null).length === maxRecords
  }

  get isOpen(): boolean {
    return this.#cursor !== null
  }

  /** Whether the shard has no more keys in the range. */
  get isDone(): boolean {
    const { gte, lt, reverse } = this.#range
    return this.next === null && (reverse ? this.at <= gte : this.at >= lt)
  }

  /** The remaining range, as store keys. */
  get #remainingRange(): [gte: string, lt: string] {
    const { gte, lt, reverse } = this.#range
    const [from, to] = reverse ? [gte, this.at] : [this.at, lt]
    return [storedPosition(this.state.shard, from), storedPosition(this.state.shard, to)]
  }

  /**
   * Reads the next entry. Resolves to false if the copied changes are exhausted, so that only a new page can continue.
   */
  async read(options: ViewCursorOptions): Promise<boolean> {
    if (this.#cursor === null) {
      const [from, to] = this.#remainingRange
      const changes = this.#changes.filter(([key]) => key >= from && key < to)
      this.#cursor = this.#view.read(from, to, changes, { ...options, isTruncated: this.#isTruncated })
    }
    const found = await this.#cursor.next()
    if (found === undefined && this.#cursor.isTruncated) return false
    const { gte, lt, reverse } = this.#range
    if (found === undefined) this.at = reverse ? gte : lt
    else {
      this.next = { ...knownKey(found.key), record: found.record }
      const { name } = this.next
      this.at = reverse ? after(name) : name
    }
    this.first ??= this.at
    return true
  }

  /** Advances past the next entry, which the page has taken. */
  take(): void {
    const { name } = this.next!
    this.next = null
    this.at = this.#range.reverse ? name : after(name)
  }

  /** Frees the prefetched entries, and keeps only the position. */
  async close(): Promise<void> {
    const cursor = this.#cursor
    this.#cursor = null
    this.next = null
    await cursor?.close()
  }
}

const after = (key: string): string => `${key}\0`

/** Accumulates the entries of a page. */
class PageContent {
  readonly #request: ScanRequest
  readonly #entries: ScanEntry[] = []
  #count = 0
  #bytes = 0
  last: string | null = null

  constructor(request: ScanRequest) {
    this.#request = request
  }

  get isFull(): boolean {
    const { maxEntries, maxBytes } = this.#request
    return this.#count > 0 && (this.#count >= maxEntries || this.#bytes >= maxBytes)
  }

  get entryBytes(): number {
    return this.#count === 0 ? 1 : this.#bytes / this.#count
  }

  add(key: string, record: StateRecord): void {
    const { form } = this.#request
    this.last = key
    this.#count++
    this.#bytes += key.length
    if (form === ScanForm.count) return
    const { version, revision, value } = record as ValueRecord
    const sent = form === ScanForm.keys ? noValue : value
    this.#entries.push({ key: fromLatin1(key), version, revision, value: sent })
    this.#bytes += sent.length
  }

  page(hasMore: boolean): Page {
    const last = this.last === null ? null : fromLatin1(this.last)
    return { entries: this.#entries, count: this.#count, last, more: hasMore }
  }
}

export class PageReader {
  readonly #store: StateStore
  readonly #shards: ShardStates
  /** Entries are never deleted from these maps; id-map.ts explains why. */
  #bookmarks = new Map<string, Bookmark>()
  #olderBookmarks = this.#bookmarks
  /** The key caches of shards that were read alone. */
  readonly #knownAlone = new WeakMap<ShardState, KnownKeys>()
  /** The key cache of the set of shards that was last read together. */
  #knownTogether: KnownKeys

  constructor(store: StateStore, shards: ShardStates) {
    this.#store = store
    this.#shards = shards
    this.#knownTogether = new KnownKeys(store, [])
  }

  /** Reads a page of at most `maxEntries` entries. It ends with the entry that takes it over `maxBytes`. */
  async read(shards: readonly number[], request: ScanRequest): Promise<Page> {
    const { reverse } = request
    const range = { gte: toLatin1(request.gte), lt: request.lt === null ? endOfKeys : toLatin1(request.lt), reverse }
    const known = this.#knownOf(shards.map((shard) => this.#shards.get(shard)))
    return this.#lookUp(known, range, request) ?? this.#readPage(known, range, request)
  }

  #knownOf(states: readonly ShardState[]): KnownKeys {
    const [state] = states
    const known = states.length === 1 ? this.#knownAlone.get(state!) : this.#knownTogether
    if (known?.states.length === states.length && known.states.every((each, at) => each === states[at])) return known
    const unknown = new KnownKeys(this.#store, states)
    if (states.length === 1) this.#knownAlone.set(state!, unknown)
    else this.#knownTogether = unknown
    return unknown
  }

  /** Builds the page from the key cache, or returns null on a miss. */
  #lookUp(known: KnownKeys, range: Range, request: ScanRequest): Page | null {
    const found = known.lookUp(range, range.reverse)
    if (found === null) return null
    const content = new PageContent(request)
    for (const { name, key } of found.keys) {
      const record = this.#store.get(key)
      if (record === undefined) continue
      if (content.isFull) return content.page(true)
      content.add(name, record)
    }
    return found.isComplete || content.isFull ? content.page(!found.isComplete) : null
  }

  async #readPage(known: KnownKeys, range: Range, request: ScanRequest): Promise<Page> {
    const { reverse, form, maxEntries, maxBytes } = request
    const { states } = known
    const start = reverse ? range.lt : range.gte
    const name = bookmarkKey(start, reverse)
    const bookmark = this.#bookmarks.get(name) ?? this.#olderBookmarks.get(name)
    // A page holds at least one entry, whatever limits the request sets.
    const expectedEntries = Math.max(
      bookmark === undefined ? maxEntries : Math.min(maxEntries, Math.ceil(maxBytes / bookmark.entryBytes)),
      1,
    )
    // Each entry may be in a different shard. Without a bookmark, the first entry may be in any shard.
    const needed = bookmark === undefined ? states.length : Math.min(expectedEntries, states.length)
    let concurrency = Math.min(needed, maxConcurrentReads)
    const share = Math.ceil(expectedEntries / needed)
    const cursorOptions: ViewCursorOptions = {
      reverse,
      keysOnly: form === ScanForm.count,
      pageBytes: Math.max(Math.ceil(maxBytes / needed), minReadBytes),
      firstEntries: Math.min(share + 1, maxReadEntries),
    }
    const view = this.#store.view()
    try {
      const cursors = states.map(
        (state) =>
          new ShardCursor(
            view,
            state,
            range,
            bookmark && nextIn(bookmark, state, start, reverse),
            share + spareRecords,
          ),
      )
      /** The shards that may have more keys, sorted so that the next one to read is last. */
      const queue: ShardCursor[] = []
      for (const cursor of cursors) enqueue(queue, cursor, reverse)
      const content = new PageContent(request)
      const keys: KnownKey[] = []
      while (queue.length > 0 && !content.isFull) {
        const cursor = queue.pop()!
        if (cursor.next === null) {
          const unread = cursor.isOpen ? [cursor] : [cursor, ...takeUnopened(queue, concurrency - 1)]
          if (!cursor.isOpen) concurrency = Math.min(2 * concurrency, maxConcurrentReads)
          const areKnown = await Promise.all(unread.map((each) => each.read(cursorOptions)))
          for (const each of unread) enqueue(queue, each, reverse)
          if (areKnown.includes(false)) break
          const large = unread.filter(
            (each) => each !== queue.at(-1) && (each.next?.record.sizeBytes ?? 0) > largeRecordBytes,
          )
          if (large.length > 0) concurrency = 1
          for (const each of large) await each.close()
          continue
        }
        content.add(cursor.next.name, cursor.next.record)
        if (keys.length <= maxKnownKeys) keys.push(cursor.next)
        cursor.take()
        enqueue(queue, cursor, reverse)
      }
      const { last, entryBytes } = content
      this.#addBookmark(start, reverse, cursors, { entryBytes, isStart: true }, ({ first, at }) => first ?? at)
      if (last !== null)
        this.#addBookmark(
          reverse ? last : after(last),
          reverse,
          cursors,
          { entryBytes, isStart: false },
          ({ at }) => at,
        )
      const hasMore = queue.length > 0
      // The same range is being read again, so cache its keys.
      if (bookmark?.isStart === true && keys.length <= maxKnownKeys && (last !== null || !hasMore)) {
        const gte = reverse && hasMore ? last! : range.gte
        const lt = !reverse && hasMore ? after(last!) : range.lt
        known.cache(
          { gte, lt },
          reverse ? keys.reverse() : keys,
          cursors.map(({ creations }) => creations),
        )
      } else if (states.length === 1 && !hasMore && keys.length <= shortRangeEntries) known.explore(start)
      return content.page(hasMore)
    } finally {
      // This closes all cursors too. A flush may be waiting for it.
      await view.close()
    }
  }

  #addBookmark(
    position: string,
    reverse: boolean,
    cursors: readonly ShardCursor[],
    details: Pick<Bookmark, 'entryBytes' | 'isStart'>,
    positionOf: (cursor: ShardCursor) => string,
  ): void {
    if (position.length > maxPositionLength) return
    const next = new Map<ShardState, { at: string; creations: number }>()
    for (const cursor of cursors) {
      const at = positionOf(cursor)
      if (at.length <= maxPositionLength) next.set(cursor.state, { at, creations: cursor.creations })
    }
    this.#bookmarks.set(bookmarkKey(position, reverse), { next, ...details })
    if (this.#bookmarks.size < maxBookmarks) return
    this.#olderBookmarks = this.#bookmarks
    this.#bookmarks = new Map()
  }
}

/** Returns the position of a shard's next key, allowing for keys created since, or undefined if it is unknown. */
function nextIn({ next }: Bookmark, state: ShardState, start: string, reverse: boolean): string | undefined {
  const known = next.get(state)
  const created = known && state.created.since(known.creations)
  if (!created) return undefined
  let { at } = known
  for (const key of created) {
    if (reverse ? key >= at && key < start : key < at && key >= start) at = reverse ? after(key) : key
  }
  return at
}

const bookmarkKey = (position: string, reverse: boolean): string => `${reverse ? '<' : '>'}${position}`

/** Inserts a cursor into the queue by the position of its next key, unless it is done. */
function enqueue(queue: ShardCursor[], cursor: ShardCursor, reverse: boolean): void {
  if (cursor.isDone) return
  let low = 0
  let high = queue.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (queue[middle]!.at < cursor.at === reverse) low = middle + 1
    else high = middle
  }
  queue.splice(low, 0, cursor)
}

/** Removes and returns up to `limit` unopened cursors, those with the nearest keys first. */
function takeUnopened(queue: ShardCursor[], limit: number): ShardCursor[] {
  const taken: ShardCursor[] = []
  for (let at = queue.length - 1; at >= 0 && taken.length < limit; at--)
    if (!queue[at]!.isOpen) taken.push(...queue.splice(at, 1))
  return taken
}
