/**
 * WatchPolls: those who wait for the next writes in a group's shards, on the replica that leads it: one poll for each
 * client, whatever it watches.
 *
 * Invariants:
 * 1. A poll that waits has no event of its ranges between its positions and what was last told: whoever has one is
 *    answered in the turn that applied it.
 * 2. Each poll is answered once: by a page, by its time (a page without events), or by the reason why there is none.
 * 3. A write in a shard that nobody watches costs nothing, and one in a watched shard costs those
 *    nothing who watch other keys.
 * 4. Looking for events is bounded: what did not fit goes with the next poll.
 * 5. Whoever asks where a shard is now has a new watch, which the client's poll does not know: that one ends after the
 *    answer, so that the next one can take it in.
 */
import type { Cancel, Runtime } from '../../../base/runtime.js'
import type { Refusal } from '../../kv/codec/kv-protocol.js'
import type { RangeIndex } from '../../kv/codec/range-index.js'
import type { HistoryEvent, OldestPosition, WatchRequest, WatchSection } from '../../kv/codec/watch-protocol.js'
import type { History } from './history.js'
import type { WatchList } from './watch-lists.js'

/** Bytes of keys and values that are looked at for one page. */
const maxLookedAtBytes = 1024 * 1024
const maxPageBytes = 1024 * 1024
const longestWaitMs = 30_000

export type PollReply = (sections: readonly WatchSection[] | null, refusal: Refusal | null) => void

/** A poll that waits. */
interface Poll {
  readonly list: WatchList
  /** By shard: it has everything up to here. */
  readonly positions: Map<number, number>
  readonly maxBytes: number
  readonly reply: PollReply
  cancelTimer: Cancel
}

/** Who waits for one shard. */
interface WatchedShard {
  readonly polls: Set<Poll>
  /** Those who wait have been told of everything up to here. */
  told: number
}

export interface WatchPollsOptions {
  readonly history: History
  readonly revisionOf: (shard: number) => number
}

export class WatchPolls {
  readonly #options: WatchPollsOptions
  readonly #polls = new Map<WatchList, Poll>()
  /** The lists of all clients of this node; null before the first poll. */
  #lists: RangeIndex<WatchList> | null = null
  readonly #shards = new Map<number, WatchedShard>()

  constructor(options: WatchPollsOptions) {
    this.#options = options
  }

  /** How many wait. */
  get size(): number {
    return this.#polls.size
  }

  /** Whether what is stored must be loaded before this request can be served. */
  needsLoad({ positions }: WatchRequest): boolean {
    const { history } = this.#options
    return (
      !history.isLoaded && positions.some(({ shard, after }) => after !== null && after + 1 < history.oldest(shard))
    )
  }

  /**
   * Positions that are not from here: «now», and those ahead of the shard, which this replica may not have reached yet.
   */
  needsConfirmation({ positions }: WatchRequest): boolean {
    const { revisionOf } = this.#options
    return positions.some(({ shard, after, foremost }) => after === null || (foremost ?? after) > revisionOf(shard))
  }

  /** The shards whose history does not reach back, or not up, to the request's positions. */
  missing({ positions }: WatchRequest): OldestPosition[] {
    const { history, revisionOf } = this.#options
    return positions.flatMap(({ shard, after, foremost }) => {
      const oldest = history.oldest(shard)
      const latest = revisionOf(shard)
      const isMissing = after !== null && (after + 1 < oldest || (foremost ?? after) > latest)
      return isMissing ? [{ shard, after: oldest - 1, latest }] : []
    })
  }

  /**
   * Answers at once with what there is, or when there is something, or when the time is up. The request's positions
   * must not be `missing`. `lists` has the lists of all clients.
   */
  serve(
    request: WatchRequest,
    list: WatchList,
    lists: RangeIndex<WatchList>,
    runtime: Runtime,
    reply: PollReply,
  ): void {
    const { revisionOf } = this.#options
    this.#lists = lists
    const positions = new Map(request.positions.map(({ shard, after }) => [shard, after ?? revisionOf(shard)]))
    const maxBytes = Math.max(1, Math.min(request.maxBytes, maxPageBytes))
    const poll: Poll = { list, positions, maxBytes, reply, cancelTimer: () => {} }
    const { sections, isCut } = this.#collect(poll)
    const isNew = request.positions.some(({ after }) => after === null)
    const before = this.#polls.get(list)
    if (isNew || isCut || request.waitMs === 0 || sections.some(({ events }) => events.length > 0)) {
      reply(sections, null)
      if (isNew && before !== undefined) this.#expire(before)
      return
    }
    // The client has given that one up.
    if (before !== undefined) this.#expire(before)
    for (const { shard, position } of sections) positions.set(shard, position)
    this.#add(poll)
    poll.cancelTimer = runtime.schedule(Math.min(request.waitMs, longestWaitMs), () => this.#expire(poll))
  }

  /**
   * Events of a poll's ranges after its positions, within its bounds. All its shards have a section, but for those that
   * were not looked at.
   */
  #collect(poll: Poll): { sections: WatchSection[]; isCut: boolean } {
    const { history, revisionOf } = this.#options
    const sections: WatchSection[] = []
    let bytes = 0
    let lookedAt = 0
    let isCut = false
    for (const [shard, after] of poll.positions) {
      if (isCut) break
      const events: HistoryEvent[] = []
      let position = after
      history.read(shard, after, (event) => {
        if ((bytes >= poll.maxBytes || lookedAt >= maxLookedAtBytes) && event.revision !== position) {
          isCut = true
          return false
        }
        position = event.revision
        const size = event.key.length + event.valueBytes + 16
        lookedAt += size
        if (poll.list.ranges.find(event.key).length > 0) {
          events.push(event)
          bytes += size
        }
        return true
      })
      sections.push({ shard, events, position: isCut ? position : revisionOf(shard) })
    }
    return { sections, isCut }
  }

  #add(poll: Poll): void {
    this.#polls.set(poll.list, poll)
    for (const shard of poll.positions.keys()) this.#watch(shard).polls.add(poll)
  }

  #watch(shard: number): WatchedShard {
    let watched = this.#shards.get(shard)
    if (watched === undefined) {
      watched = { polls: new Set(), told: this.#options.revisionOf(shard) }
      this.#shards.set(shard, watched)
      this.#options.history.shard(shard).isWatched = true
    }
    return watched
  }

  #remove(poll: Poll): void {
    poll.cancelTimer()
    this.#polls.delete(poll.list)
    for (const shard of poll.positions.keys()) {
      const watched = this.#shards.get(shard)!
      watched.polls.delete(poll)
      if (watched.polls.size > 0) continue
      this.#shards.delete(shard)
      this.#options.history.shard(shard).isWatched = false
    }
  }

  /**
   * Tells those who wait for what was applied since the last time: called when what was applied may be seen, before
   * anything else sees it.
   */
  wake(): void {
    const { history, revisionOf } = this.#options
    if (!history.hasWoken) return
    const matched = new Set<Poll>()
    const behind = new Set<Poll>()
    const woken = history.takeWoken()
    for (const shard of woken) {
      const watched = this.#shards.get(shard)
      if (watched === undefined) continue
      if (history.oldest(shard) > watched.told + 1) {
        // A flush in between has let go of what is to be told: whoever waits is sent back with what it has, and hears
        // of the gap when it asks again.
        for (const poll of watched.polls) behind.add(poll)
        continue
      }
      history.read(shard, watched.told, ({ key }) => {
        for (const list of this.#lists!.find(key)) {
          const poll = this.#polls.get(list)
          if (poll?.positions.has(shard)) matched.add(poll)
        }
        return true
      })
    }
    // Before they were told this they had been told everything: nothing older is looked at again.
    for (const poll of behind) this.#expire(poll)
    for (const poll of matched) if (!behind.has(poll)) this.#answer(poll)
    for (const shard of woken) {
      const watched = this.#shards.get(shard)
      if (watched !== undefined) watched.told = revisionOf(shard)
    }
  }

  /** Everything that was told is nothing to this poll. */
  #advance(poll: Poll): void {
    for (const [shard, position] of poll.positions)
      poll.positions.set(shard, Math.max(position, this.#shards.get(shard)!.told))
  }

  #expire(poll: Poll): void {
    this.#advance(poll)
    this.#remove(poll)
    poll.reply(
      [...poll.positions].map(([shard, position]) => ({ shard, position, events: [] })),
      null,
    )
  }

  /** Answers with what is there since it was last told. */
  #answer(poll: Poll): void {
    this.#advance(poll)
    this.#remove(poll)
    poll.reply(this.#collect(poll).sections, null)
  }

  /** Sends away who waits for a shard: it is being moved. They find out where it is when they ask again. */
  expel(shard: number): void {
    for (const poll of [...(this.#shards.get(shard)?.polls ?? [])]) this.#expire(poll)
  }

  /** Answers all who wait: this replica serves them no more. */
  end(refusal: Refusal): void {
    for (const poll of [...this.#polls.values()]) {
      this.#remove(poll)
      poll.reply(null, refusal)
    }
  }
}
