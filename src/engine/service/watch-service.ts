/**
 * WatchService is the part of KvService that serves watches, as long polls at the leader.
 *
 * Invariants:
 * 1. A watch "from now" starts at a position that a majority has confirmed. Every write that was acknowledged before
 *    the poll precedes that position, and every later write follows it.
 * 2. A position that is ahead of this replica's state is reported as having no history only after the state has been
 *    confirmed to be the latest.
 * 3. The number of waiting polls (one per client and group) and the size of the watched ranges are limited over all
 *    groups of the node.
 * 4. A poll is served only while its shards retain their history, and it extends that retention.
 */
import { warnOfFailure } from '../../base/background.js'
import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { Refusal } from '../../kv/codec/kv-protocol.js'
import { ReplyStatus } from '../../kv/codec/kv-protocol.js'
import { encodeRetentionEntry } from '../../kv/codec/retention-entry.js'
import {
  encodeOldest,
  encodeWatchPage,
  readWatchRequest,
  type WatchRequest,
  type WatchSection,
} from '../../kv/codec/watch-protocol.js'
import { type WatchList, WatchLists } from '../machine/watch/watch-lists.js'
import { isServing, readOrReport, replyCorrupt } from './corrupt-replica.js'
import type { ServedReplica } from './served-replica.js'

export interface WatchServiceOptions {
  readonly runtime: Runtime
  readonly shards: () => number
  readonly refuse: (
    replica: ServedReplica,
    refusal: Refusal,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
  ) => void
  readonly maxPolls: number
  /** The maximum total size in bytes of all clients' range lists. */
  readonly maxListBytes: number
  /** How long, in log time, a shard keeps recording its history after it was last watched. */
  readonly historyKeepMs: number
}

/**
 * Whether this group owns all shards of a poll. If not, the poll is redirected, or `retry` is called when a move has
 * settled.
 */
type OwnsAll = (positions: WatchRequest['positions'], retry: () => void) => boolean

/** A poll together with its client's range list. */
interface ListedRequest extends WatchRequest {
  readonly watchList: WatchList
  readonly ownsAll: OwnsAll
}

const emptyBody = new Uint8Array(0)

export class WatchService {
  readonly #options: WatchServiceOptions
  readonly #lists: WatchLists
  #polls = 0
  /** For each replica and shard, the retention entry in flight. */
  readonly #retaining = new WeakMap<ServedReplica, Map<number, Promise<Refusal | null>>>()

  /** For each replica, the retention entry that is about to be proposed. */
  readonly #next = new WeakMap<ServedReplica, Promise<Refusal | null>>()

  constructor(options: WatchServiceOptions) {
    this.#options = options
    const node = Buffer.from(options.runtime.randomBytes(6)).readUIntBE(0, 6)
    this.#lists = new WatchLists(node, options.maxListBytes)
  }

  /** The number of polls in flight. */
  get polls(): number {
    return this.#polls
  }

  /** Serves one poll. Throws CorruptionError `MALFORMED` if the request is invalid. */
  poll(
    replica: ServedReplica,
    payload: Uint8Array,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
    ownsAll: OwnsAll,
  ): void {
    const request = readWatchRequest(new Reader(payload))
    const { shards, maxPolls, runtime } = this.#options
    for (const { shard } of request.positions)
      if (shard >= shards()) throw new CorruptionError(`there is no shard ${shard}`, 'MALFORMED')
    if (!ownsAll(request.positions, () => this.poll(replica, payload, reply, ownsAll))) return
    if (this.#polls >= maxPolls) return reply(ReplyStatus.overloaded, emptyBody)
    const watchList = this.#lists.use(request.list, request.from, request.ranges, runtime.nowMs())
    if (watchList === null) return reply(ReplyStatus.overloaded, emptyBody)
    if (watchList.length < request.length) return reply(ReplyStatus.done, this.#encode(watchList, []))
    this.#polls++
    const finish = (status: ReplyStatus, body: Uint8Array) => {
      this.#polls--
      reply(status, body)
    }
    // The ranges are stored in the list now, so the request need not keep them.
    this.#whenReadable(replica, { ...request, ranges: [], watchList, ownsAll }, finish)
  }

  #encode({ length }: WatchList, sections: readonly WatchSection[]): Uint8Array {
    return encodeWatchPage({ node: this.#lists.node, known: length, sections })
  }

  #whenReadable(
    replica: ServedReplica,
    request: ListedRequest,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
  ): void {
    const ready = (refusal: Refusal | null) => {
      if (refusal === null) this.#serve(replica, request, reply)
      else this.#options.refuse(replica, refusal, reply)
    }
    const needsConfirmation = readOrReport(replica, () => replica.machine.watches.needsConfirmation(request))
    if (needsConfirmation === null) replyCorrupt(replica, reply)
    else if (needsConfirmation) replica.awaitReadable(ready)
    else replica.awaitAny(ready)
  }

  #serve(replica: ServedReplica, request: ListedRequest, reply: (status: ReplyStatus, body: Uint8Array) => void): void {
    try {
      this.#respond(replica, request, reply)
    } catch (error) {
      this.#fail(replica, error, reply)
    }
  }

  /** Handles a failure to read the history. The client tries another replica, whose history may be intact. */
  #fail(replica: ServedReplica, error: unknown, reply: (status: ReplyStatus, body: Uint8Array) => void): void {
    if (error instanceof CorruptionError) {
      replica.reportCorruption(error)
      return replyCorrupt(replica, reply)
    }
    reply(ReplyStatus.stopped, emptyBody)
    throw error
  }

  #respond(
    replica: ServedReplica,
    request: ListedRequest,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
  ): void {
    const { machine } = replica
    const { refuse, runtime } = this.#options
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
    if (!request.ownsAll(request.positions, () => this.#whenReadable(replica, request, reply))) return
    // Extend the retention first: a client that is told that events are missing must be able to get all later ones.
    const retained = this.#retainHistory(replica, request)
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
    const { watchList } = request
    machine.watches.serve(request, watchList, this.#lists.all, runtime, (sections, refusal) => {
      if (sections === null) refuse(replica, refusal!, reply)
      else reply(ReplyStatus.done, this.#encode(watchList, sections))
    })
  }

  /**
   * Extends the history retention of the request's shards well before it ends. Returns null if all of them currently
   * retain their history, and otherwise a promise that resolves when that may have changed.
   */
  #retainHistory(replica: ServedReplica, { positions }: WatchRequest): Promise<Refusal | null> | null {
    const { machine } = replica
    const { historyKeepMs } = this.#options
    const timeMs = replica.logTimeMs()
    const due = positions
      .map(({ shard }) => shard)
      .filter((shard) => machine.historyUntilMs(shard) < timeMs + historyKeepMs / 2)
    if (due.length === 0) return null
    let retaining = this.#retaining.get(replica)
    if (retaining === undefined) {
      retaining = new Map()
      this.#retaining.set(replica, retaining)
    }
    for (const shard of due) if (!retaining.has(shard)) retaining.set(shard, this.#nextEntry(replica, retaining))
    const ended = due.find((shard) => machine.historyUntilMs(shard) <= timeMs)
    return ended === undefined ? null : retaining.get(ended)!
  }

  /**
   * Returns the retention entry that is proposed at the end of this event loop tick, for all shards that became due
   * during it.
   */
  #nextEntry(replica: ServedReplica, retaining: Map<number, Promise<Refusal | null>>): Promise<Refusal | null> {
    let next = this.#next.get(replica)
    if (next !== undefined) return next
    const { runtime, historyKeepMs } = this.#options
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
        const timeMs = replica.logTimeMs()
        replica.propose(
          encodeRetentionEntry({ stampMs: timeMs, untilMs: timeMs + historyKeepMs, shards }),
          (_results, refusal) => end(refusal),
        )
      }),
    )
    this.#next.set(replica, next)
    return next
  }
}
