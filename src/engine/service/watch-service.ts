/**
 * WatchService: KvService's part on watches: long polls, served by the leader.
 *
 * Invariants:
 * 1. «from now» is a position that a majority has confirmed: every write acknowledged before the poll is before it,
 *    every later one after it.
 * 2. A position ahead of this replica's state is taken for one that has no history only after the state has been
 *    confirmed to be the latest.
 * 3. Polls that wait, one for each client and group, and what clients watch are bounded over all groups of the node.
 * 4. A poll is answered only while the history of its shards is kept, and keeps it on.
 */
import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { Refusal } from '../kv/codec/kv-protocol.js'
import { ReplyStatus } from '../kv/codec/kv-protocol.js'
import { encodeKeepEntry } from '../kv/codec/retention-entry.js'
import {
  encodeOldest,
  encodeWatchPage,
  readWatchRequest,
  type WatchRequest,
  type WatchSection,
} from '../kv/codec/watch-protocol.js'
import { type WatchList, WatchLists } from '../machine/watch/watch-lists.js'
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
  /** What the lists of all clients may take. */
  readonly maxListBytes: number
  /** The history of a shard is kept for so long, in log time, after somebody watched it. */
  readonly historyKeepMs: number
}

/** Whether the shards of a request are here; else it is answered, or done `again` when they may be. */
type Admits = (positions: WatchRequest['positions'], again: () => void) => boolean

/** A poll whose client's list is known. */
interface ListedRequest extends WatchRequest {
  readonly watchList: WatchList
  readonly admits: Admits
}

const nothing = new Uint8Array(0)

export class WatchService {
  readonly #options: WatchServiceOptions
  readonly #lists: WatchLists
  #polls = 0
  /** By replica and shard: the entry under way that keeps its history. */
  readonly #keeping = new WeakMap<ServedReplica, Map<number, Promise<Refusal | null>>>()

  /** The one that is to be proposed. */
  readonly #next = new WeakMap<ServedReplica, Promise<Refusal | null>>()

  constructor(options: WatchServiceOptions) {
    this.#options = options
    const node = Buffer.from(options.runtime.randomBytes(6)).readUIntBE(0, 6)
    this.#lists = new WatchLists(node, options.maxListBytes)
  }

  /** Polls under way. */
  get polls(): number {
    return this.#polls
  }

  /** Throws CorruptionError `MALFORMED`. */
  poll(
    replica: ServedReplica,
    payload: Uint8Array,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
    admits: Admits,
  ): void {
    const request = readWatchRequest(new Reader(payload))
    const { shards, maxPolls, runtime } = this.#options
    for (const { shard } of request.positions)
      if (shard >= shards()) throw new CorruptionError(`there is no shard ${shard}`, 'MALFORMED')
    if (!admits(request.positions, () => this.poll(replica, payload, reply, admits))) return
    if (this.#polls >= maxPolls) return reply(ReplyStatus.overloaded, nothing)
    const watchList = this.#lists.use(request.list, request.from, request.ranges, runtime.nowMs())
    if (watchList === null) return reply(ReplyStatus.overloaded, nothing)
    if (watchList.length < request.length) return reply(ReplyStatus.done, this.#encode(watchList, []))
    this.#polls++
    const finish = (status: ReplyStatus, body: Uint8Array) => {
      this.#polls--
      reply(status, body)
    }
    // The ranges themselves lie in the list now.
    this.#await(replica, { ...request, ranges: [], watchList, admits }, finish)
  }

  #encode({ length }: WatchList, sections: readonly WatchSection[]): Uint8Array {
    return encodeWatchPage({ node: this.#lists.node, known: length, sections })
  }

  #await(replica: ServedReplica, request: ListedRequest, reply: (status: ReplyStatus, body: Uint8Array) => void): void {
    const ready = (refusal: Refusal | null) => {
      if (refusal === null) this.#serve(replica, request, reply)
      else this.#options.refuse(replica, refusal, reply)
    }
    if (replica.machine.watches.needsConfirmation(request)) replica.awaitReadable(ready)
    else replica.awaitAny(ready)
  }

  #serve(replica: ServedReplica, request: ListedRequest, reply: (status: ReplyStatus, body: Uint8Array) => void): void {
    try {
      this.#answer(replica, request, reply)
    } catch (error) {
      this.#fail(replica, error, reply)
    }
  }

  /** The history cannot be read: another replica's may be whole. */
  #fail(replica: ServedReplica, error: unknown, reply: (status: ReplyStatus, body: Uint8Array) => void): void {
    reply(ReplyStatus.stopped, nothing)
    if (!(error instanceof CorruptionError)) throw error
    replica.damaged(error)
  }

  #answer(
    replica: ServedReplica,
    request: ListedRequest,
    reply: (status: ReplyStatus, body: Uint8Array) => void,
  ): void {
    const { machine } = replica
    const { refuse, runtime } = this.#options
    if (machine.watches.needsLoad(request)) {
      machine.history.load().then(
        () => this.#await(replica, request, reply),
        // A store that is being closed does not iterate either; only damage is news.
        (error: unknown) =>
          error instanceof CorruptionError ? this.#fail(replica, error, reply) : reply(ReplyStatus.stopped, nothing),
      )
      return
    }
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader) return refuse(replica, 'not-leader', reply)
    if (!request.admits(request.positions, () => this.#await(replica, request, reply))) return
    // First of all: who is told that events are missing must find all that follow.
    const kept = this.#keepHistory(replica, request)
    if (kept !== null) {
      kept.then((refusal) =>
        refusal === null ? this.#await(replica, request, reply) : refuse(replica, refusal, reply),
      )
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
   * Has the history of the request's shards kept from now on, well before it ends. Null when it is kept already; else
   * what resolves when that may have changed.
   */
  #keepHistory(replica: ServedReplica, { positions }: WatchRequest): Promise<Refusal | null> | null {
    const { machine } = replica
    const { historyKeepMs } = this.#options
    const timeMs = replica.logTimeMs()
    const due = positions
      .map(({ shard }) => shard)
      .filter((shard) => machine.historyUntilMs(shard) < timeMs + historyKeepMs / 2)
    if (due.length === 0) return null
    let keeping = this.#keeping.get(replica)
    if (keeping === undefined) {
      keeping = new Map()
      this.#keeping.set(replica, keeping)
    }
    for (const shard of due) if (!keeping.has(shard)) keeping.set(shard, this.#nextEntry(replica, keeping))
    const ended = due.find((shard) => machine.historyUntilMs(shard) <= timeMs)
    return ended === undefined ? null : keeping.get(ended)!
  }

  /** The entry that is proposed at the end of this turn, for all shards that were found due in it. */
  #nextEntry(replica: ServedReplica, keeping: Map<number, Promise<Refusal | null>>): Promise<Refusal | null> {
    let next = this.#next.get(replica)
    if (next !== undefined) return next
    const { runtime, historyKeepMs } = this.#options
    next = new Promise((resolve) =>
      runtime.defer(() => {
        this.#next.delete(replica)
        const shards = [...keeping].filter(([, entry]) => entry === next).map(([shard]) => shard)
        const end = (refusal: Refusal | null) => {
          for (const shard of shards) keeping.delete(shard)
          resolve(refusal)
        }
        if (replica.stopped) return end('stopped')
        if (!replica.isLeader) return end('not-leader')
        const timeMs = replica.logTimeMs()
        replica.propose(
          encodeKeepEntry({ stampMs: timeMs, untilMs: timeMs + historyKeepMs, shards }),
          (_results, refusal) => end(refusal),
        )
      }),
    )
    this.#next.set(replica, next)
    return next
  }
}
