/**
 * WatchService is the part of KvService that serves watches, as long polls at the leader.
 *
 * Invariants:
 * 1. A watch "from now" starts at a position that a majority has confirmed. Every write that was acknowledged before
 *    the poll precedes that position, and every later write follows it.
 * 2. A position that is ahead of this replica's state, or of a run that it does not know, is reported as having no
 *    history only after the state has been confirmed to be the latest.
 * 3. The number of waiting polls (one per client and group) and the size of the watched ranges are limited over all
 *    groups of the node.
 * 4. A poll is served only while its shards retain their history, and it extends that retention.
 * 5. A transaction can be acknowledged before all its parts have a revision. A sync therefore waits for the parts that
 *    it finds prepared, but not for later ones, which could keep it waiting forever.
 */
import { warnOfFailure } from '../../base/background.js'
import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { encodeRetentionEntry } from '../../protocol/entries/history-entries.js'
import type { Refusal, RequestHead } from '../../protocol/messages/kv-protocol.js'
import { ReplyStatus } from '../../protocol/messages/kv-protocol.js'
import { emptyBody, type ReplyTo } from '../../protocol/messages/replies.js'
import {
  encodeOldest,
  encodeWatchPage,
  maxPollWaitMs,
  readWatchRequest,
  type WatchRequest,
  type WatchSection,
} from '../../protocol/messages/watch-protocol.js'
import { type WatchList, WatchLists } from '../machine/watch/watch-lists.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport, refuse } from '../served-replica.js'
import { isServing, replyCorrupt } from './corrupt-replica.js'
import { HistoryReaders } from './history-readers.js'
import type { ServiceContext } from './shard-gate.js'

export interface WatchLimits {
  /**
   * The maximum number of watch polls that wait on this node, with one per client and group. Further polls are refused.
   * Default: 100,000.
   */
  readonly maxPolls?: number
  /** How long, in log time, a shard keeps recording its history after it was last watched. Default: 24 hours. */
  readonly historyKeepMs?: number
}

/** A poll together with its client's range list. */
interface ListedRequest extends WatchRequest {
  readonly watchList: WatchList
  readonly head: RequestHead
  /** The ids of the transactions for which a sync waits, and when it gives up. */
  readonly awaited?: { readonly ids: ReadonlySet<string>; readonly untilMs: number }
}

/** Enough for a thousand clients that each poll a hundred groups. */
const defaultMaxPolls = 100_000
/** The total size of all clients' range lists. It is enough for about 500,000 watched ranges. */
const maxListBytes = 256 * 1024 * 1024
const defaultHistoryKeepMs = 24 * 3600_000

export class WatchService {
  readonly readers: HistoryReaders
  readonly #context: ServiceContext
  readonly #maxPolls: number
  readonly #historyKeepMs: number
  readonly #lists: WatchLists
  #polls = 0
  /** For each replica and shard, the retention entry in flight. */
  readonly #retaining = new WeakMap<ServedReplica, Map<number, Promise<Refusal | null>>>()

  /** For each replica, the retention entry that is about to be proposed. */
  readonly #next = new WeakMap<ServedReplica, Promise<Refusal | null>>()

  constructor(context: ServiceContext, limits: WatchLimits) {
    this.#context = context
    this.readers = new HistoryReaders(context)
    this.#maxPolls = limits.maxPolls ?? defaultMaxPolls
    this.#historyKeepMs = limits.historyKeepMs ?? defaultHistoryKeepMs
    const node = Buffer.from(context.runtime.randomBytes(6)).readUIntBE(0, 6)
    this.#lists = new WatchLists(node, maxListBytes)
  }

  /** The number of polls in flight. */
  get polls(): number {
    return this.#polls
  }

  /** Serves one poll. Throws CorruptionError `MALFORMED` if the request is invalid. */
  poll(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const request = readWatchRequest(new Reader(payload))
    const { ownership, gate, runtime } = this.#context
    for (const { shard } of request.positions)
      if (shard >= ownership.shards) throw new CorruptionError(`there is no shard ${shard}`, 'MALFORMED')
    if (!gate.ownsAll(replica, request.positions, head, reply, () => this.poll(replica, payload, head, reply))) return
    if (this.#polls >= this.#maxPolls) return reply(ReplyStatus.overloaded, emptyBody)
    const watchList = this.#lists.use(request.list, request.from, request.ranges, runtime.nowMs())
    if (watchList === null) return reply(ReplyStatus.overloaded, emptyBody)
    if (watchList.length < request.length) return reply(ReplyStatus.done, this.#encode(watchList, []))
    this.#polls++
    const finish: ReplyTo = (status, body) => {
      this.#polls--
      reply(status, body)
    }
    // The ranges are stored in the list now, so the request need not keep them.
    this.#whenReadable(replica, { ...request, ranges: [], watchList, head }, finish)
  }

  #encode({ length }: WatchList, sections: readonly WatchSection[]): Uint8Array {
    return encodeWatchPage({ node: this.#lists.node, known: length, sections })
  }

  #whenReadable(replica: ServedReplica, request: ListedRequest, reply: ReplyTo): void {
    const ready = (refusal: Refusal | null) => {
      if (refusal === null) this.#serve(replica, request, reply)
      else refuse(replica, refusal, reply)
    }
    const needsConfirmation = readOrReport(replica, () => replica.machine.watches.needsConfirmation(request))
    if (needsConfirmation === null) replyCorrupt(replica, reply)
    else if (needsConfirmation) replica.awaitReadable(ready)
    else replica.awaitAny(ready)
  }

  #serve(replica: ServedReplica, request: ListedRequest, reply: ReplyTo): void {
    try {
      this.#respond(replica, request, reply)
    } catch (error) {
      this.#fail(replica, error, reply)
    }
  }

  /** Handles a failure to read the history. The client tries another replica, whose history may be intact. */
  #fail(replica: ServedReplica, error: unknown, reply: ReplyTo): void {
    if (error instanceof CorruptionError) {
      replica.reportCorruption(error)
      return replyCorrupt(replica, reply)
    }
    reply(ReplyStatus.stopped, emptyBody)
    throw error
  }

  #respond(replica: ServedReplica, request: ListedRequest, reply: ReplyTo): void {
    const { machine } = replica
    const { gate, runtime } = this.#context
    if (machine.watches.needsLoad(request)) {
      machine.history
        .load()
        .then(
          () => this.#whenReadable(replica, request, reply),
          // Iterating also fails while the store is closing. Only corruption needs to be reported.
          (error: unknown) =>
            error instanceof CorruptionError
              ? this.#fail(replica, error, reply)
              : reply(ReplyStatus.stopped, emptyBody),
        )
        .catch(warnOfFailure)
      return
    }
    if (!isServing(replica)) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader) return refuse(replica, 'not-leader', reply)
    if (
      !gate.ownsAll(replica, request.positions, request.head, reply, () => this.#whenReadable(replica, request, reply))
    )
      return
    // Extend the retention first: a client that is told that events are missing must be able to get all later ones.
    const retained = this.retainHistory(replica, request)
    if (retained !== null) {
      retained
        .then((refusal) =>
          refusal === null ? this.#whenReadable(replica, request, reply) : refuse(replica, refusal, reply),
        )
        .catch(warnOfFailure)
      return
    }
    const missing = machine.watches.missing(request)
    if (missing.length > 0) return reply(ReplyStatus.compacted, encodeOldest(missing))
    this.readers.onPoll(replica, request)
    if (request.isSync && this.#waitsForTransactions(replica, request, reply)) return
    const { watchList } = request
    machine.watches.serve(request, watchList, this.#lists.all, runtime, (sections, refusal) => {
      if (sections === null) refuse(replica, refusal!, reply)
      else reply(ReplyStatus.done, this.#encode(watchList, sections))
    })
  }

  /** Parks a sync while a transaction that it must include is unresolved, and returns whether it did. */
  #waitsForTransactions(replica: ServedReplica, request: ListedRequest, reply: ReplyTo): boolean {
    const { contention, runtime } = this.#context
    const isWatched = (name: string) => request.watchList.ranges.find(name).length > 0
    const locks = () => request.positions.flatMap(({ shard }) => replica.machine.locks.findWriters(shard, isWatched))
    const awaited = request.awaited ?? {
      ids: new Set(locks().map(({ holder }) => holder.id)),
      untilMs: runtime.nowMs() + Math.min(request.waitMs, maxPollWaitMs),
    }
    const find = () => locks().find(({ holder }) => awaited.ids.has(holder.id))
    if (awaited.ids.size === 0 || find() === undefined) return false
    if (runtime.nowMs() >= awaited.untilMs) reply(ReplyStatus.overloaded, emptyBody)
    else contention.awaitUnlocked(replica, find, () => this.#whenReadable(replica, { ...request, awaited }, reply))
    return true
  }

  /**
   * Extends the history retention of the request's shards well before it ends. Returns null if all of them currently
   * retain their history, and otherwise a promise that resolves when that may have changed.
   */
  retainHistory(
    replica: ServedReplica,
    { positions }: Pick<WatchRequest, 'positions'>,
  ): Promise<Refusal | null> | null {
    const { machine } = replica
    const timeMs = replica.logTimeMs()
    const untilMs = (shard: number) => (machine.runs.isLacking(shard) ? 0 : machine.historyUntilMs(shard))
    const due = positions.map(({ shard }) => shard).filter((shard) => untilMs(shard) < timeMs + this.#historyKeepMs / 2)
    if (due.length === 0) return null
    const retaining = this.#retaining.getOrInsertComputed(replica, () => new Map())
    for (const shard of due) if (!retaining.has(shard)) retaining.set(shard, this.#nextEntry(replica, retaining))
    const ended = due.find((shard) => untilMs(shard) <= timeMs)
    return ended === undefined ? null : retaining.get(ended)!
  }

  /**
   * Returns the retention entry that is proposed at the end of this event loop tick, for all shards that became due
   * during it.
   */
  #nextEntry(replica: ServedReplica, retaining: Map<number, Promise<Refusal | null>>): Promise<Refusal | null> {
    let next = this.#next.get(replica)
    if (next !== undefined) return next
    const { runtime } = this.#context
    next = new Promise((resolve) =>
      runtime.defer(() => {
        this.#next.delete(replica)
        const shards = [...retaining].filter(([, entry]) => entry === next).map(([shard]) => shard)
        const end = (refusal: Refusal | null) => {
          for (const shard of shards) retaining.delete(shard)
          resolve(refusal)
        }
        if (!isServing(replica)) return end('stopped')
        if (!replica.isLeader) return end('not-leader')
        this.retainNow(replica, shards, end)
      }),
    )
    this.#next.set(replica, next)
    return next
  }

  /** Proposes that shards record their history from here on. */
  retainNow(replica: ServedReplica, shards: readonly number[], done?: (refusal: Refusal | null) => void): void {
    const stampMs = replica.logTimeMs()
    const entry = encodeRetentionEntry({ stampMs, untilMs: stampMs + this.#historyKeepMs, shards })
    replica.propose(entry, (_results, refusal) => done?.(refusal))
  }
}
