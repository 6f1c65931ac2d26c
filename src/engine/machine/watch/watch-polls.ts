/**
 * WatchPolls holds the long polls that wait for writes to a group's shards, on the group's leader. Each client has one
 * poll for all its watches.
 *
 * Invariants:
 * 1. A waiting poll has no matching event between its positions and the last notified revision. A poll that gets one is
 *    completed in the same event loop tick that applied the event.
 * 2. Each poll gets exactly one response: a page of events, an empty page on timeout, or a refusal.
 * 3. A write to an unwatched shard costs nothing, and a write to a watched shard costs nothing for the clients that
 *    watch other keys.
 * 4. The scan for events is limited. Events that do not fit are returned by the next poll.
 * 5. A request for a shard's current position means that the client has a new watch, which its waiting poll does not
 *    cover. That poll is ended after the response, so that the next poll can include the watch. A sync ends it only
 *    if the client is behind.
 * 6. A page names a run as it was when its position could be revealed. A local store may still lose a later one.
 */
import type { Cancel, Runtime } from '../../../base/runtime.js'
import { noRun } from '../../../protocol/entries/history-entries.js'
import type { RangeIndex } from '../../../protocol/keys/range-index.js'
import type { Refusal } from '../../../protocol/messages/kv-protocol.js'
import {
  type HistoryEvent,
  maxPollWaitMs,
  type OldestPosition,
  type RunLimit,
  type WatchRequest,
  type WatchSection,
} from '../../../protocol/messages/watch-protocol.js'
import type { WatchHistory } from './history.js'
import type { ShardRuns } from './runs.js'
import type { WatchList } from './watch-lists.js'

/** The maximum bytes of keys and values that are scanned for one page. */
const maxScannedBytes = 1024 * 1024
const maxPageBytes = 1024 * 1024

export type PollReply = (sections: readonly WatchSection[] | null, refusal: Refusal | null) => void

/** A waiting poll. */
interface Poll {
  readonly list: WatchList
  readonly request: WatchRequest
  /** For each shard, the revision up to which the client has all events. */
  readonly positions: Map<number, number>
  /** For each shard, a run that vouches for that revision. */
  readonly runs: Map<number, number>
  readonly maxBytes: number
  readonly reply: PollReply
  cancelTimer: Cancel
}

/** The polls that wait for one shard. */
interface WatchedShard {
  readonly polls: Set<Poll>
  /** All events up to this revision have been matched against the waiting polls. */
  notifiedRevision: number
  notifiedRun: number
}

export interface WatchPollsOptions {
  readonly history: WatchHistory
  readonly runs: Pick<ShardRuns, 'latest' | 'lastRevision'>
  readonly revisionOf: (shard: number) => number
}

export class WatchPolls {
  readonly #options: WatchPollsOptions
  readonly #polls = new Map<WatchList, Poll>()
  /** The lists of all of this node's clients. Null before the first poll. */
  #lists: RangeIndex<WatchList> | null = null
  readonly #shards = new Map<number, WatchedShard>()

  constructor(options: WatchPollsOptions) {
    this.#options = options
  }

  /** The number of waiting polls. */
  get size(): number {
    return this.#polls.size
  }

  /** Whether the stored history must be loaded before this request can be served. */
  needsLoad({ positions }: WatchRequest): boolean {
    const { history } = this.#options
    return (
      !history.isLoaded &&
      positions.some(({ shard, after, needed = after }) => needed !== null && needed + 1 < history.oldest(shard))
    )
  }

  /**
   * Whether the request has a position that this replica cannot vouch for: "now", one ahead of the shard, or one of an
   * unknown run. This replica may not have reached those yet.
   */
  needsConfirmation(request: WatchRequest): boolean {
    const { revisionOf } = this.#options
    return (
      request.positions.some(({ shard, after, highest }) => after === null || (highest ?? after) > revisionOf(shard)) ||
      this.#exceededLimits(request).length > 0
    )
  }

  /** Returns how far the runs reach whose claims this history does not bear out. */
  #exceededLimits({ claims = [] }: WatchRequest): (RunLimit & { readonly shard: number })[] {
    const limits = []
    for (const { shard, run, revision } of claims) {
      const lastRevision = this.#options.runs.lastRevision(shard, run)
      if (lastRevision === null || lastRevision < revision) limits.push({ shard, run, lastRevision })
    }
    return limits
  }

  /** Returns the shards for which the request's position is older than the history, or not part of it. */
  missing(request: WatchRequest): OldestPosition[] {
    const { history, runs, revisionOf } = this.#options
    const exceeded = Map.groupBy(this.#exceededLimits(request), ({ shard }) => shard)
    return request.positions.flatMap(({ shard, after, needed = after, highest = after }) => {
      const oldest = history.oldest(shard)
      const latest = revisionOf(shard)
      const isMissing = Math.min(needed ?? latest, after ?? latest) + 1 < oldest || (highest ?? latest) > latest
      const limits = exceeded.get(shard) ?? []
      if (!isMissing && limits.length === 0) return []
      return [{ shard, after: oldest - 1, latest, ...(request.claims && { run: runs.latest(shard), limits }) }]
    })
  }

  /**
   * Responds immediately if there are events, and otherwise when one arrives or the wait times out. None of the
   * request's positions may be `missing`. `lists` indexes the lists of all clients.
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
    const poll: Poll = { list, request, positions, runs: new Map(), maxBytes, reply, cancelTimer: () => {} }
    const { sections, isTruncated } = this.#collect(poll)
    const isNew = request.positions.some(({ after }) => after === null)
    const before = this.#polls.get(list)
    if (isNew || isTruncated || request.waitMs === 0 || sections.some(({ events }) => events.length > 0)) {
      reply(sections, null)
      if (!isNew || before === undefined) return
      if (!request.isSync || before.request.positions.some(({ shard, after }) => after !== revisionOf(shard)))
        this.#expire(before)
      return
    }
    // The client has abandoned its previous poll.
    if (before !== undefined) this.#expire(before)
    for (const { shard, position, run = noRun } of sections) {
      positions.set(shard, position)
      poll.runs.set(shard, run)
    }
    this.#add(poll)
    poll.cancelTimer = runtime.schedule(Math.min(request.waitMs, maxPollWaitMs), () => this.#expire(poll))
  }

  /**
   * Collects the events in a poll's ranges after its positions, up to its limits. The result has one section for each
   * shard that was scanned.
   */
  #collect(poll: Poll): { sections: WatchSection[]; isTruncated: boolean } {
    const { history, runs, revisionOf } = this.#options
    const sections: WatchSection[] = []
    let bytes = 0
    let scannedBytes = 0
    let isTruncated = false
    for (const [shard, after] of poll.positions) {
      if (isTruncated) break
      const events: HistoryEvent[] = []
      let position = after
      history.read(shard, after, (event) => {
        if ((bytes >= poll.maxBytes || scannedBytes >= maxScannedBytes) && event.revision !== position) {
          isTruncated = true
          return false
        }
        position = event.revision
        const size = event.key.length + event.valueBytes + 16
        scannedBytes += size
        if (poll.list.ranges.find(event.key).length > 0) {
          events.push(event)
          bytes += size
        }
        return true
      })
      sections.push(sectionOf(poll, shard, isTruncated ? position : revisionOf(shard), runs.latest(shard), events))
    }
    return { sections, isTruncated }
  }

  #add(poll: Poll): void {
    this.#polls.set(poll.list, poll)
    for (const shard of poll.positions.keys()) this.#watch(shard).polls.add(poll)
  }

  #watch(shard: number): WatchedShard {
    let watched = this.#shards.get(shard)
    if (watched === undefined) {
      const { runs, revisionOf } = this.#options
      watched = { polls: new Set(), notifiedRevision: revisionOf(shard), notifiedRun: runs.latest(shard) }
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
   * Completes the polls that match the events applied since the previous call. Call it as soon as those events may be
   * revealed, before any other reader sees them.
   */
  wake(): void {
    const { history, runs, revisionOf } = this.#options
    if (!history.hasWoken) return
    const matched = new Set<Poll>()
    const behind = new Set<Poll>()
    const woken = history.takeWoken()
    for (const shard of woken) {
      const watched = this.#shards.get(shard)
      if (watched === undefined) continue
      if (history.oldest(shard) > watched.notifiedRevision + 1) {
        // A flush has already evicted some of the new events. Return the polls with their current positions; their
        // clients learn of the gap when they poll again.
        for (const poll of watched.polls) behind.add(poll)
        continue
      }
      if (matched.size === this.#polls.size) continue
      history.read(shard, watched.notifiedRevision, ({ key }) => {
        for (const list of this.#lists!.find(key)) {
          const poll = this.#polls.get(list)
          if (poll?.positions.has(shard)) matched.add(poll)
        }
        return true
      })
    }
    // These polls had no match up to the notified revision, so older events are not scanned again.
    for (const poll of behind) this.#expire(poll)
    for (const poll of matched) if (!behind.has(poll)) this.#respond(poll)
    for (const shard of woken) {
      const watched = this.#shards.get(shard)
      if (watched === undefined) continue
      watched.notifiedRevision = revisionOf(shard)
      watched.notifiedRun = runs.latest(shard)
    }
  }

  /** Advances a poll's positions to the notified revisions, up to which no event matched it. */
  #advance(poll: Poll): void {
    for (const [shard, position] of poll.positions) {
      const { notifiedRevision, notifiedRun } = this.#shards.get(shard)!
      if (notifiedRevision <= position) continue
      poll.positions.set(shard, notifiedRevision)
      poll.runs.set(shard, notifiedRun)
    }
  }

  #expire(poll: Poll): void {
    this.#advance(poll)
    this.#remove(poll)
    poll.reply(
      [...poll.positions].map(([shard, position]) => sectionOf(poll, shard, position, poll.runs.get(shard)!, [])),
      null,
    )
  }

  /** Responds with the events since the last notified revision. */
  #respond(poll: Poll): void {
    this.#advance(poll)
    this.#remove(poll)
    poll.reply(this.#collect(poll).sections, null)
  }

  /** Ends the polls for a shard that is being moved. Their clients learn its new owner when they poll again. */
  endShardPolls(shard: number): void {
    for (const poll of [...(this.#shards.get(shard)?.polls ?? [])]) this.#expire(poll)
  }

  /** Refuses all waiting polls, because this replica no longer serves them. */
  end(refusal: Refusal): void {
    for (const poll of [...this.#polls.values()]) {
      this.#remove(poll)
      poll.reply(null, refusal)
    }
  }
}

/** Only a request with claims gets runs. */
function sectionOf(
  { request }: Poll,
  shard: number,
  position: number,
  run: number,
  events: HistoryEvent[],
): WatchSection {
  return request.claims === undefined ? { shard, position, events } : { shard, position, events, run }
}
