/**
 * WatchHub: all watches of a client. It has one poll at each group, whatever is watched there (watch-group.ts), and one
 * list of ranges that all these polls name.
 *
 * Invariants:
 * 1. The list only grows, so that its first ranges are the same to everybody. When more of it is of no use than is,
 *    another list takes its place.
 * 2. What a node knows of the list is only believed: each answer says it, and what is missing goes with the next poll.
 */
import { toLatin1 } from '../../base/bytes.js'
import { OverloadedError, type RefusedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { type KeyRange, RangeIndex } from '../../engine/kv/codec/range-index.js'
import type { WatchPage, WatchRequest } from '../../engine/kv/codec/watch-protocol.js'
import { shardOfRange } from '../../engine/kv/sharding.js'
import { WatchGroup } from './watch-group.js'
import type { PollRequest, WatchGroupHost, WatchSubscriber } from './watch-types.js'

export interface WatchSource {
  readonly runtime: Runtime
  readonly shards: () => number
  readonly groupOf: (shard: number) => number
  /**
   * Asks a group, however often it takes. Rejects with HistoryMissingError, the signal's reason, ClosedError, or
   * OverloadedError.
   */
  readonly poll: (group: number, request: WatchRequest, signal: AbortSignal) => Promise<WatchPage>
  /** Why this client may not read a range; null when it may. Rejects when that cannot be known now. */
  readonly refusalOf: (range: KeyRange) => Promise<RefusedError | null>
}

export const maxWatches = 100_000
/** Of ranges in one poll. */
const maxNewsBytes = 512 * 1024
const bookmarkIntervalMs = 1000

/** What a node knows of the list, by the latest poll that says so. */
interface Knowledge {
  readonly known: number
  readonly poll: number
}

/** The list, and the places of its ranges: how many watches each has. */
class RangeList {
  readonly id: number
  readonly ranges: KeyRange[] = []
  readonly uses = new Map<string, { readonly range: KeyRange; watches: number }>()
  /** By node. */
  readonly knowledge = new Map<number, Knowledge>()
  /** Ranges that nobody watches any more, and events that nobody wanted. */
  waste = 0

  constructor(runtime: Runtime) {
    this.id = Buffer.from(runtime.randomBytes(6)).readUIntBE(0, 6)
  }

  add(range: KeyRange, watches = 1): void {
    const name = nameOf(range)
    const use = this.uses.get(name)
    if (use !== undefined) {
      use.watches += watches
      return
    }
    this.uses.set(name, { range, watches })
    this.ranges.push(range)
  }

  delete(range: KeyRange): void {
    const name = nameOf(range)
    const use = this.uses.get(name)!
    if (--use.watches > 0) return
    this.uses.delete(name)
    this.waste++
  }
}

const nameOf = ({ gte, lt }: KeyRange): string => `${gte.length} ${toLatin1(gte)}${lt === null ? '' : toLatin1(lt)}`

export class WatchHub implements WatchGroupHost {
  readonly runtime: Runtime
  readonly source: WatchSource
  readonly index = new RangeIndex<WatchSubscriber>()
  /** The watches that want bookmarks. */
  readonly #bookmarked = new Set<WatchSubscriber>()
  readonly #groups = new Map<number, WatchGroup>()
  readonly #ranges = new Map<WatchSubscriber, KeyRange>()
  #expelling: Promise<void> | null = null
  #list: RangeList
  #watches = 0
  #polls = 0
  #bookmarksAtMs = 0
  /** All shards by group: most watches of a prefix share it. */
  #allShards: ReadonlyMap<number, readonly number[]> = new Map()
  #shards = 0

  constructor(source: WatchSource) {
    this.source = source
    this.runtime = source.runtime
    this.#list = new RangeList(source.runtime)
  }

  /** Throws OverloadedError. Returns how to end it. */
  open(watch: WatchSubscriber, range: KeyRange, bookmarks: boolean): () => void {
    if (this.#watches >= maxWatches) throw new OverloadedError(`${this.#watches} watches are open already`)
    this.#watches++
    const remove = this.index.add(range, watch)
    this.#list.add(range)
    this.#ranges.set(watch, range)
    if (bookmarks) this.#bookmarked.add(watch)
    return () => {
      this.#watches--
      remove()
      this.#list.delete(range)
      this.#ranges.delete(watch)
      this.#bookmarked.delete(watch)
      this.#renewList()
    }
  }

  /** By group: the shards in which keys of a range may be. */
  groupsOf({ gte, lt }: KeyRange): ReadonlyMap<number, readonly number[]> {
    const { shards, groupOf } = this.source
    const only = shardOfRange(gte, lt, shards())
    if (only !== undefined) return new Map([[groupOf(only), [only]]])
    if (this.#shards !== shards()) {
      this.#shards = shards()
      const all = new Map<number, number[]>()
      for (let shard = 0; shard < this.#shards; shard++) {
        const group = groupOf(shard)
        all.set(group, [...(all.get(group) ?? []), shard])
      }
      this.#allShards = all
    }
    return this.#allShards
  }

  /** Shards are elsewhere than before: who watches them is told by the groups that have them now. */
  follow(): void {
    this.#shards = 0
    for (const [watch, range] of [...this.#ranges]) watch.follow(this.groupsOf(range))
  }

  group(group: number): WatchGroup {
    let found = this.#groups.get(group)
    if (found === undefined) {
      found = new WatchGroup(this, group, () => this.#groups.delete(group))
      this.#groups.set(group, found)
    }
    return found
  }

  /** How many groups are asked. */
  get groups(): number {
    return this.#groups.size
  }

  /** An event came that nobody watches. */
  onUnwanted(): void {
    this.#list.waste++
    this.#renewList()
  }

  /** A poll was refused for ranges that this client has no right to: ends their watches, and no others. */
  expel(): Promise<void> {
    this.#expelling ??= this.#expel().finally(() => {
      this.#expelling = null
    })
    return this.#expelling
  }

  async #expel(): Promise<void> {
    for (const [name, { range }] of [...this.#list.uses]) {
      const refusal = await this.source.refusalOf(range)
      if (refusal === null) continue
      for (const [watch, other] of [...this.#ranges]) if (nameOf(other) === name) watch.fail(refusal)
    }
    this.#renewList(true)
  }

  #renewList(isRefused = false): void {
    const { uses, waste } = this.#list
    if (waste <= uses.size && !isRefused) return
    this.#list = new RangeList(this.runtime)
    for (const { range, watches } of uses.values()) this.#list.add(range, watches)
  }

  /** Time has passed in some group. */
  tellBookmarks(): void {
    const nowMs = this.runtime.nowMs()
    if (this.#bookmarked.size === 0 || nowMs - this.#bookmarksAtMs < bookmarkIntervalMs) return
    this.#bookmarksAtMs = nowMs
    for (const watch of this.#bookmarked) watch.onQuiet()
  }

  /** Asks a group, `node` as it seems, and tells it what it lacks of the list. */
  async poll(group: number, node: number | null, request: PollRequest, signal: AbortSignal): Promise<WatchPage> {
    for (let asked = node; ; ) {
      const list = this.#list
      const { ranges, knowledge } = list
      const { length } = ranges
      const poll = ++this.#polls
      // Who is not known yet says first what it knows.
      const from = asked === null ? length : (knowledge.get(asked)?.known ?? length)
      const news = portion(ranges, from)
      if (news.length > 0) knowledge.set(asked!, { known: from + news.length, poll })
      const page = await this.source.poll(group, { list: list.id, length, from, ranges: news, ...request }, signal)
      // Polls sent later may have told it more.
      if (poll >= (knowledge.get(page.node)?.poll ?? 0)) knowledge.set(page.node, { known: page.known, poll })
      if (page.known >= length) return page
      asked = page.node
    }
  }
}

/** As many ranges as one poll may bring. */
function portion(ranges: readonly KeyRange[], from: number): readonly KeyRange[] {
  let bytes = 0
  let end = from
  while (end < ranges.length && bytes < maxNewsBytes) {
    const { gte, lt } = ranges[end++]!
    bytes += gte.length + (lt?.length ?? 0) + 4
  }
  return ranges.slice(from, end)
}
