/**
 * WatchHub coordinates all watches of a client. It keeps one poll open per group, however many watches there are
 * (watch-group.ts), and one list of watched ranges to which all polls refer.
 *
 * Invariants:
 * 1. The range list is append-only, so every node has the same prefix of it. When more of the list is wasted than used,
 *    a new list replaces it.
 * 2. The hub only estimates how much of the list a node has. Each response corrects that estimate, and the next poll
 *    carries the missing ranges.
 */
import { toLatin1 } from '../../base/bytes.js'
import { OverloadedError, type RefusedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { type KeyRange, RangeIndex } from '../../protocol/keys/range-index.js'
import { shardOfRange } from '../../protocol/keys/sharding.js'
import type { WatchPage, WatchRequest } from '../../protocol/messages/watch-protocol.js'
import { WatchGroup } from './watch-group.js'
import type { PollRequest, WatchGroupHost, WatchSubscriber } from './watch-types.js'

export interface WatchSource {
  readonly runtime: Runtime
  readonly shards: () => number
  readonly groupOf: (shard: number) => number
  /**
   * Polls a group, with as many retries as necessary. Rejects with HistoryMissingError, the signal's reason,
   * ClosedError or OverloadedError.
   */
  readonly poll: (group: number, request: WatchRequest, signal: AbortSignal) => Promise<WatchPage>
  /**
   * Resolves to the permission error for reading a range, or to null if that is allowed. Rejects if the check fails.
   */
  readonly checkPermission: (range: KeyRange) => Promise<RefusedError | null>
}

export const maxWatches = 100_000
/** The most bytes of new ranges in one poll. */
const maxNewRangeBytes = 512 * 1024
const bookmarkIntervalMs = 1000

/** How many ranges of the list a node has, and the number of the poll on which that estimate is based. */
interface NodeProgress {
  readonly known: number
  readonly poll: number
}

/** The list of watched ranges, and the number of watches on each. */
class RangeList {
  readonly id: number
  readonly ranges: KeyRange[] = []
  readonly uses = new Map<string, { readonly range: KeyRange; watches: number }>()
  /** How much of the list each node has. */
  readonly progressByNode = new Map<number, NodeProgress>()
  /** The number of ranges that are no longer watched, plus the number of events that matched no watch. */
  waste = 0

  constructor(runtime: Runtime) {
    this.id = Buffer.from(runtime.randomBytes(6)).readUIntBE(0, 6)
  }

  add(range: KeyRange, watches = 1): void {
    const key = rangeKey(range)
    const use = this.uses.get(key)
    if (use !== undefined) {
      use.watches += watches
      return
    }
    this.uses.set(key, { range, watches })
    this.ranges.push(range)
  }

  delete(range: KeyRange): void {
    const key = rangeKey(range)
    const use = this.uses.get(key)!
    if (--use.watches > 0) return
    this.uses.delete(key)
    this.waste++
  }
}

const rangeKey = ({ gte, lt }: KeyRange): string => `${gte.length} ${toLatin1(gte)}${lt === null ? '' : toLatin1(lt)}`

export class WatchHub implements WatchGroupHost {
  readonly runtime: Runtime
  readonly source: WatchSource
  readonly index = new RangeIndex<WatchSubscriber>()
  /** The watches that want bookmarks. */
  readonly #bookmarked = new Set<WatchSubscriber>()
  readonly #groups = new Map<number, WatchGroup>()
  readonly #ranges = new Map<WatchSubscriber, KeyRange>()
  #permissionCheck: Promise<void> | null = null
  #list: RangeList
  /** Identifies this client to the groups that keep history for it. Unlike the list's id, it never changes. */
  readonly #reader: number
  #ended: WatchSubscriber[] = []
  #watchCount = 0
  #pollCount = 0
  #bookmarksAtMs = 0
  /** Caches all shards by group. Most prefix watches share this map. */
  #allShards: ReadonlyMap<number, readonly number[]> = new Map()
  #shards = 0

  constructor(source: WatchSource) {
    this.source = source
    this.runtime = source.runtime
    this.#list = new RangeList(source.runtime)
    this.#reader = this.#list.id
  }

  /** Registers a watch and returns a function that unregisters it. Throws OverloadedError. */
  open(watch: WatchSubscriber, range: KeyRange, bookmarks: boolean): () => void {
    if (this.#watchCount >= maxWatches)
      throw new OverloadedError(
        `Too many open watches (${this.#watchCount}): close some, or watch a prefix instead of single keys`,
      )
    this.#watchCount++
    const remove = this.index.add(range, watch)
    this.#list.add(range)
    this.#ranges.set(watch, range)
    if (bookmarks) this.#bookmarked.add(watch)
    return () => {
      this.#watchCount--
      remove()
      this.#list.delete(range)
      this.#ranges.delete(watch)
      this.#bookmarked.delete(watch)
      this.#compactList()
    }
  }

  /** Ends the application's watches. */
  endAll(): void {
    this.#ended = [...this.#ended, ...this.#ranges.keys()].filter(({ isOwn }) => !isOwn)
    for (const watch of this.#ended) watch.end()
  }

  /** Whether a loop that `endAll` has ended is still handling its last event. */
  get isBusy(): boolean {
    return this.#ended.some(({ isConsumerDone }) => !isConsumerDone)
  }

  /** Returns the shards that may contain keys of a range, by group. */
  groupsOf({ gte, lt }: KeyRange): ReadonlyMap<number, readonly number[]> {
    const { shards, groupOf } = this.source
    const onlyShard = shardOfRange(gte, lt, shards())
    if (onlyShard !== undefined) return new Map([[groupOf(onlyShard), [onlyShard]]])
    if (this.#shards !== shards()) {
      this.#shards = shards()
      const all = new Map<number, number[]>()
      for (let shard = 0; shard < this.#shards; shard++) all.getOrInsert(groupOf(shard), []).push(shard)
      this.#allShards = all
    }
    return this.#allShards
  }

  /** Reassigns all watches to the current owners of their shards, after a shard has moved. */
  reassign(): void {
    this.#shards = 0
    for (const [watch, range] of [...this.#ranges]) watch.reassign(this.groupsOf(range))
  }

  group(group: number): WatchGroup {
    return this.#groups.getOrInsertComputed(group, () => new WatchGroup(this, group, () => this.#groups.delete(group)))
  }

  get groupCount(): number {
    return this.#groups.size
  }

  onUnmatchedEvent(): void {
    this.#list.waste++
    this.#compactList()
  }

  /** Called when a poll was refused for lack of permission. Concurrent calls share one check. */
  failForbiddenWatches(): Promise<void> {
    this.#permissionCheck ??= this.#checkPermissions().finally(() => {
      this.#permissionCheck = null
    })
    return this.#permissionCheck
  }

  async #checkPermissions(): Promise<void> {
    for (const [key, { range }] of [...this.#list.uses]) {
      const refusal = await this.source.checkPermission(range)
      if (refusal === null) continue
      for (const [watch, other] of [...this.#ranges]) if (rangeKey(other) === key) watch.fail(refusal)
    }
    this.#compactList(true)
  }

  #compactList(force = false): void {
    const { uses, waste } = this.#list
    if (waste <= uses.size && !force) return
    this.#list = new RangeList(this.runtime)
    for (const { range, watches } of uses.values()) this.#list.add(range, watches)
  }

  offerBookmarks(): void {
    const nowMs = this.runtime.nowMs()
    if (this.#bookmarked.size === 0 || nowMs - this.#bookmarksAtMs < bookmarkIntervalMs) return
    this.#bookmarksAtMs = nowMs
    for (const watch of this.#bookmarked) watch.onBookmarkDue()
  }

  /** Whether any watch wants bookmarks. */
  get hasBookmarks(): boolean {
    return this.#bookmarked.size > 0
  }

  /** Sends the part of the range list that the node lacks with each poll, and repeats until the node has all of it. */
  async poll(group: number, node: number | null, request: PollRequest, signal: AbortSignal): Promise<WatchPage> {
    // With a list of claims, even an empty one, the response names runs.
    const { claims = [] } = request
    for (let target = node; ;) {
      const list = this.#list
      const { ranges, progressByNode } = list
      const { length } = ranges
      const poll = ++this.#pollCount
      // An unknown node gets no ranges until it has reported how many it has.
      const from = target === null ? length : (progressByNode.get(target)?.known ?? length)
      const newRanges = nextRanges(ranges, from)
      if (newRanges.length > 0) progressByNode.set(target!, { known: from + newRanges.length, poll })
      const sent = { list: list.id, length, from, ranges: newRanges, reader: this.#reader, ...request, claims }
      const page = await this.source.poll(group, sent, signal)
      // A later poll may already have sent more ranges to that node.
      if (poll >= (progressByNode.get(page.node)?.poll ?? 0)) progressByNode.set(page.node, { known: page.known, poll })
      if (page.known >= length) return page
      target = page.node
    }
  }
}

/** Returns as many ranges, starting at `from`, as fit in one poll. */
function nextRanges(ranges: readonly KeyRange[], from: number): readonly KeyRange[] {
  let bytes = 0
  let end = from
  while (end < ranges.length && bytes < maxNewRangeBytes) {
    const { gte, lt } = ranges[end++]!
    bytes += gte.length + (lt?.length ?? 0) + 4
  }
  return ranges.slice(from, end)
}
