/**
 * PageReader reads a group's keys in order, one page at a time. It reads the values with one iterator, and skips the
 * keys of shards that were not requested. A single shard is read through its index instead.
 *
 * Invariants:
 * 1. A page shows the group's state at the time of the call.
 * 2. A page may end early, but it is never empty while more follows, because clients end a scan at an empty page.
 * 3. One read skips a limited amount, because it blocks flushes. If it has found nothing by then, it returns the rest
 *    of the request instead of a page.
 */
import { fnv1aOfLatin1, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { shardOfLatin1, shardOfRange } from '../../protocol/keys/sharding.js'
import type { EncodedPage, ScanRequest } from '../../protocol/messages/kv-protocol.js'
import { lostValue } from '../storage/state/corrupt-record.js'
import { recordPrefixLength, valueKeyOf, valuePrefix, valuesEnd } from '../storage/state/state-layout.js'
import type { KeyRange, RangeRead, RecordVisitor } from '../storage/state/state-scan.js'
import type { StateStore } from '../storage/state/state-store.js'
import { maxSpanKeyLength, maxSpanKeys } from './key-spans.js'
import { PageContent } from './page-content.js'
import { RecordType, shardPrefix } from './records/records.js'
import type { Values } from './values.js'

/** A read ends after it has skipped this many keys of other shards, or this many bytes of their values. */
const maxSkippedKeys = 4096
const maxSkippedBytes = 4 * 1024 * 1024
/** A new span holds only this many keys. It grows when it is used. */
const firstSpanKeys = 4
/** An exploration reads this many keys on each side of a position, or this many bytes of their values. */
const exploredKeys = 32
const exploredBytes = 256 * 1024
/** The number of misses between two explorations doubles up to this limit while they lead to no hit. */
const maxExplorationBackoff = 64

/** What remains of a request after a read that found no entry yet. It must be checked and read like a new request. */
export interface UnfinishedRead {
  readonly rest: ScanRequest
}

export class PageReader {
  readonly #store: StateStore
  readonly #values: Values
  /** How often the state has been replaced. */
  #installs = 0
  /** Hashes of the keys at which recent reads began. */
  readonly #recentStarts = new Uint32Array(1024)
  #isExploring = false
  #missesUntilExploration = 0
  #explorationBackoff = 1

  constructor(store: StateStore, values: Values) {
    this.#store = store
    this.#values = values
  }

  /**
   * Reads a page of the keys in `shards`, of a store that has `shardCount` shards. The page has at most `maxEntries`
   * entries, and ends with the entry that takes it over `maxBytes`.
   */
  async read(
    shards: readonly number[],
    shardCount: number,
    request: ScanRequest,
  ): Promise<EncodedPage | UnfinishedRead> {
    const content = new PageContent(request)
    const onlyShard = shardOfRange(request.gte, request.lt, shardCount)
    if (onlyShard !== undefined)
      return shards.includes(onlyShard) ? this.#readValues(content, request, null) : content.page(false)
    if (shards.length === 0) return content.page(false)
    if (shards.length === 1 && shardCount > 1) return this.#readShard(content, request, shards[0]!)
    const isRequested = new Uint8Array(shardCount)
    for (const shard of shards) isRequested[shard] = 1
    return this.#readValues(content, request, isRequested)
  }

  /** `isRequested` has a flag for each shard. It is null if all keys of the range are in one requested shard. */
  async #readValues(
    content: PageContent,
    request: ScanRequest,
    isRequested: Uint8Array | null,
  ): Promise<EncodedPage | UnfinishedRead> {
    const { reverse, maxBytes } = request
    const acceptsAll = isRequested === null || !isRequested.includes(0)
    const accepts = (key: string) =>
      acceptsAll || isRequested[shardOfLatin1(key, recordPrefixLength, isRequested.length)] === 1
    const range = rangeOf(request, valuePrefix, valuesEnd)
    if (range.gte >= range.lt) return content.page(false)
    const known = this.#values.spans.find(range, reverse)
    for (const key of known?.keys ?? []) {
      if (!accepts(key)) continue
      if (content.isFull) return content.page(true)
      content.add(key, content.needsRecords ? existing(this.#store.get(key), key) : undefined)
    }
    if (known !== null && (known.rest === null || content.isFull)) {
      if (isRequested === null) this.#explorationBackoff = 1
      return content.page(known.rest !== null)
    }
    let last = ''
    let skippedKeys = 0
    let skippedBytes = 0
    const { gte, lt } = known?.rest ?? range
    const read = { gte, lt, reverse, limit: content.capacity, pageBytes: maxBytes, isBorrowing: true }
    const visit: RecordVisitor = (key, record) => {
      last = key
      if (accepts(key)) {
        content.add(key, record)
        return !content.isFull
      }
      if (record instanceof Uint8Array) skippedBytes += record.length
      return ++skippedKeys < maxSkippedKeys && skippedBytes < maxSkippedBytes
    }
    const spanKeys = known === null ? firstSpanKeys : maxSpanKeys - known.keys.length
    const isWorthSpan = known !== null || isRequested === null || this.#isRepeated(reverse ? lt : gte)
    const isComplete = await (isWorthSpan ? this.#visit(read, range, spanKeys, visit) : this.#store.visit(read, visit))
    if (isComplete && known === null && isRequested === null) this.#explore(range)
    if (isComplete || !content.isEmpty) return content.page(!isComplete)
    const name = last.slice(recordPrefixLength)
    return { rest: reverse ? { ...request, lt: fromLatin1(name) } : { ...request, gte: fromLatin1(`${name}\0`) } }
  }

  /** Whether a recent read began at this key too. Most ranges are read only once, and need no span. */
  #isRepeated(start: string): boolean {
    const hash = fnv1aOfLatin1(start, 0, start.length)
    const at = hash % this.#recentStarts.length
    if (this.#recentStarts[at] === hash) return true
    this.#recentStarts[at] = hash
    return false
  }

  /**
   * Visits values like `StateStore.visit`, and remembers up to `spanKeys` leading keys as a span. `whole` is the
   * requested range, of which `read` is the part that no span covers yet.
   */
  async #visit(read: RangeRead, whole: KeyRange, spanKeys: number, visit: RecordVisitor): Promise<boolean> {
    const store = this.#store
    const { appliedIndex } = store
    const installs = this.#installs
    let keys: string[] = []
    let hasAllKeys = true
    const isComplete = await store.visit(read, (key, record) => {
      hasAllKeys &&= keys.length < spanKeys && key.length <= maxSpanKeyLength
      if (hasAllKeys) keys.push(key)
      return visit(key, record)
    })
    if (installs !== this.#installs) return isComplete
    const isWhole = isComplete && hasAllKeys
    // The span must include the writes since the call. They are all in memory, unless a later state has been stored.
    if ((!isWhole && keys.length === 0) || store.flushedIndex > appliedIndex) return isComplete
    const gte = read.reverse && !isWhole ? keys.at(-1)! : read.gte
    const lt = !read.reverse && !isWhole ? `${keys.at(-1)}\0` : read.lt
    if (read.reverse) keys = keys.reverse()
    const { spans } = this.#values
    spans.add({ gte, lt }, keys, read.reverse ? { gte, lt: whole.lt } : { gte: whole.gte, lt })
    if (store.appliedIndex > appliedIndex)
      for (const [key, record] of store.changesIn(gte, lt)) spans.update(key, record !== null)
    return isComplete
  }

  /**
   * Learns the keys on both sides of a range with a `{tag}`, in the background. Each lock has such a range, and all are
   * neighbors, so one span then serves locks of any name.
   */
  #explore(range: KeyRange): void {
    if (this.#isExploring || this.#missesUntilExploration-- > 0) return
    this.#missesUntilExploration = this.#explorationBackoff
    this.#explorationBackoff = Math.min(2 * this.#explorationBackoff, maxExplorationBackoff)
    this.#isExploring = true
    const sides = [
      { gte: valuePrefix, lt: range.gte, reverse: true },
      { gte: range.lt, lt: valuesEnd, reverse: false },
    ].map((side) => {
      let count = 0
      let bytes = 0
      const read = { gte: side.gte, lt: side.lt, reverse: side.reverse, limit: exploredKeys }
      return this.#visit(read, side, exploredKeys, (_key, record) => {
        if (record instanceof Uint8Array) bytes += record.length
        return ++count < exploredKeys && bytes < exploredBytes
      })
    })
    // Errors are ignored here. A regular read of these keys reports them.
    void Promise.allSettled(sides).then(() => {
      this.#isExploring = false
    })
  }

  /** Reads the keys from a shard's index, and looks up the value that each had at the time of the call. */
  async #readShard(content: PageContent, request: ScanRequest, shard: number): Promise<EncodedPage | UnfinishedRead> {
    const { gte, lt } = rangeOf(request, shardPrefix(shard, RecordType.value), shardPrefix(shard, RecordType.value + 1))
    const installs = this.#installs
    const earlier = this.#values.beginRead(shard)
    try {
      const read = { gte, lt, reverse: request.reverse, limit: content.capacity }
      const isComplete = await this.#store.visit(read, (indexKey) => {
        if (installs !== this.#installs) return false
        const key = valueKeyOf(indexKey)
        content.add(
          key,
          content.needsRecords ? existing(earlier.records.get(key) ?? this.#store.peek(key), key) : undefined,
        )
        return !content.isFull
      })
      return installs === this.#installs ? content.page(!isComplete) : { rest: request }
    } finally {
      this.#values.endRead(earlier)
    }
  }

  /** Called when the state has been replaced, by a Raft snapshot or by that of the previous flush. */
  invalidate(): void {
    this.#installs++
  }
}

/** Converts the range of a request to store keys with a prefix. `end` follows all keys with that prefix. */
function rangeOf({ gte, lt }: ScanRequest, prefix: string, end: string): KeyRange {
  return { gte: prefix + toLatin1(gte), lt: lt === null ? end : prefix + toLatin1(lt) }
}

function existing<Found>(record: Found | undefined, key: string): Found {
  if (record === undefined) throw lostValue(key)
  return record
}
