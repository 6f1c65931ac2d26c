/**
 * KvService admits KV requests for the groups that have a replica on this node, and hands each to the part that serves
 * its kind. Writes go through the log, and reads are served at a confirmed index.
 *
 * Invariants:
 * 1. While a backup or a snapshot is fixing its point in time, no response reveals anything that comes after it in the
 *    log (engine/machine/barriers.ts).
 * 2. A client with restricted permissions cannot exceed them (access.ts).
 * 3. Each request gets exactly one reply. The bytes of requests in flight are limited over all groups of the node,
 *    except that the meta group is always served. Each group also has its own limit. Writes that wait, as on a full
 *    disk, never cause the refusal of a read.
 * 4. No result leaves a replica whose state is known to be corrupt, unless it is the last copy (corrupt-replica.ts).
 * 5. A new leader parks all requests but stale reads until it has counted the downtime (downtime.ts).
 */

import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { metaGroup } from '../../protocol/entries/command.js'
import type { Limits } from '../../protocol/limits.js'
import { admitRequest } from '../../protocol/messages/access.js'
import { Consistency, ReplyStatus, type RequestHead, RequestKind } from '../../protocol/messages/kv-protocol.js'
import type { Ownership } from '../../protocol/messages/ownership.js'
import { emptyBody, ReplyCause, type ReplyTo, replyWriter } from '../../protocol/messages/replies.js'
import { encodeReservationResponse, readReservation } from '../../protocol/messages/transaction-protocol.js'
import type { Assent } from '../../raft/types.js'
import { Channel, type MessengerFace, type Sender } from '../../transport/rpc/messenger-types.js'
import type { ReplicaSource, ServedReplica } from '../served-replica.js'
import { refuse } from '../served-replica.js'
import type { GroupSpace } from '../space/space-gate.js'
import { ArchiveService } from './archive-service.js'
import { Contention } from './contention.js'
import { isFit, isServing, replyCorrupt } from './corrupt-replica.js'
import type { HistoryReaders } from './history-readers.js'
import { PinService } from './pin-service.js'
import { PinnedReadService } from './pinned-read-service.js'
import { ReadService } from './read-service.js'
import { ScanService } from './scan-service.js'
import { isRestoring, lagsBehindRestore, ShardGate } from './shard-gate.js'
import { type WatchLimits, WatchService } from './watch-service.js'
import { WriteService } from './write-service.js'

/** The approximate memory that a request in flight uses in addition to its payload. */
const requestOverheadBytes = 200
const defaultMaxBytesInFlight = 256 * 1024 * 1024

export interface KvServiceOptions extends WatchLimits {
  readonly host: ReplicaSource
  readonly messenger: MessengerFace
  readonly ownership: Ownership
  readonly limits: Limits
  readonly runtime: Runtime
  /**
   * The maximum bytes of requests in flight on this node. Further requests are refused as overloaded. Default: 256 MiB.
   */
  readonly maxBytesInFlight?: number
  /** Whether a group's replica on this node is corrupt, so that a refusal can say so. */
  readonly isCorrupt?: (group: number) => boolean
  /** Default: the space is unlimited. */
  readonly space?: GroupSpace | undefined
}

export class KvService {
  readonly contention: Contention
  readonly historyReaders: HistoryReaders
  readonly #options: KvServiceOptions
  readonly #maxBytesInFlight: number
  readonly #watches: WatchService
  readonly #writes: WriteService
  readonly #reads: ReadService
  readonly #scans: ScanService
  readonly #pins: PinService
  readonly #pinnedReads: PinnedReadService
  readonly #archives: ArchiveService
  readonly #gate: ShardGate
  #bytesInFlight = 0
  /** The part of those bytes that belongs to writes. */
  #writeBytes = 0

  constructor(options: KvServiceOptions) {
    this.#options = options
    this.#maxBytesInFlight = options.maxBytesInFlight ?? defaultMaxBytesInFlight
    const { ownership, runtime, limits } = options
    this.contention = new Contention(runtime)
    this.#gate = new ShardGate(ownership)
    const context = { runtime, limits, ownership, gate: this.#gate, contention: this.contention }
    this.#writes = new WriteService(context, options.space)
    this.#reads = new ReadService(context)
    this.#scans = new ScanService(context, this.#reads)
    this.#watches = new WatchService(context, options)
    this.historyReaders = this.#watches.readers
    this.#pins = new PinService(context, this.#watches)
    this.#pinnedReads = new PinnedReadService(context, this.#scans)
    this.#archives = new ArchiveService(context, this.#watches)
    options.messenger.onMessage(Channel.kvRequest, (from, body) => this.#receive(from, body))
  }

  #receive(from: Sender, body: Uint8Array): void {
    const request = admitRequest(this.#options.messenger, from, new Reader(body))
    if (request !== null) this.serve(request.head, request.payload, request.reply)
  }

  /**
   * Serves a request from this process, and replies immediately or later. It never throws. The next reply overwrites a
   * borrowed body.
   */
  handle(
    head: RequestHead,
    payload: Uint8Array,
    reply: (status: ReplyStatus, body: Uint8Array, isBorrowed?: boolean) => void,
  ): void {
    this.serve(head, payload, (status, body) => {
      if (typeof body !== 'function') return reply(status, body)
      replyWriter.reset()
      reply(status, body(replyWriter).view(), true)
    })
  }

  /** Serves a request from any process. */
  serve(head: RequestHead, payload: Uint8Array, reply: ReplyTo): void {
    const { kind, group } = head
    const replica = this.#options.host.replica(group)
    if (replica?.stopped !== false && this.#options.isCorrupt?.(group))
      return reply(replica ? ReplyStatus.stopped : ReplyStatus.wrongGroup, Uint8Array.of(ReplyCause.corrupt))
    if (replica === undefined) return reply(ReplyStatus.wrongGroup, emptyBody)
    const isStale = head.consistency === Consistency.stale
    if (!replica.stopped && !replica.isLeader && !isStale) return refuse(replica, 'not-leader', reply)
    if (!isFit(replica, isStale)) return replyCorrupt(replica, reply)
    // During a restore the client retries until the group has all its keys.
    if (
      isRestoring(replica, this.#options.ownership.restore) ||
      (isStale && lagsBehindRestore(replica, this.#options.ownership))
    )
      return reply(ReplyStatus.overloaded, Uint8Array.of(ReplyCause.restoring))
    const bytes = payload.length + requestOverheadBytes
    const isWrite = kind === RequestKind.write
    const bytesAhead = this.#bytesInFlight - (isWrite ? 0 : this.#writeBytes)
    if (bytesAhead + bytes > this.#maxBytesInFlight && bytesAhead > 0 && group !== metaGroup)
      return reply(ReplyStatus.overloaded, emptyBody)
    this.#count(bytes, isWrite)
    const { leaderWaits } = replica
    if (replica.awaitsDowntime && !isStale && leaderWaits !== undefined && isServing(replica)) {
      const retry = () => {
        leaderWaits.delete(retry)
        this.#count(-bytes, isWrite)
        this.serve(head, payload, reply)
      }
      return void leaderWaits.add(retry)
    }
    const complete: ReplyTo = (status, body) => {
      this.#count(-bytes, isWrite)
      reply(status, body)
    }
    const { barriers } = replica.machine
    const finish: ReplyTo = (status, body) => {
      const revealsState = status === ReplyStatus.done || status === ReplyStatus.moved
      if (revealsState && !isFit(replica, isStale)) complete(ReplyStatus.lost, emptyBody)
      else if (!revealsState || isStale || !barriers.isHolding) complete(status, body)
      else barriers.hold((isLost) => (isLost ? complete(ReplyStatus.lost, emptyBody) : complete(status, body)))
    }
    try {
      if (kind === RequestKind.write) this.#writes.write(replica, payload, head, finish)
      else if (kind === RequestKind.read) this.#reads.read(replica, payload, head, finish)
      else if (kind === RequestKind.scan) this.#scans.scan(replica, payload, head, finish)
      else if (kind === RequestKind.ttl) this.#reads.readTtl(replica, payload, head, finish)
      else if (kind === RequestKind.validate) this.#reads.validate(replica, payload, head, finish)
      else if (kind === RequestKind.reserve) this.#reserve(replica, payload, head, finish)
      else if (kind === RequestKind.watch) this.#watches.poll(replica, payload, head, finish)
      else if (kind === RequestKind.pin) this.#pins.serve(replica, payload, head, finish, complete)
      else if (kind === RequestKind.pinnedRead) this.#pinnedReads.read(replica, payload, finish)
      else if (kind === RequestKind.archive) this.#archives.serve(replica, payload, head, finish)
      else if (replica.stopped) finish(ReplyStatus.stopped, emptyBody)
      // A leader that has not applied its log yet reports an old time. A client would wrongly assume that time to be
      // later than the sessions that have expired since.
      else if (!replica.isCurrent) finish(ReplyStatus.overloaded, emptyBody)
      else finish(ReplyStatus.done, new Writer(8).varint(replica.machine.timeMs).view())
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      if (error.code === 'CORRUPTION') replyCorrupt(replica, finish)
      else finish(ReplyStatus.malformed, Buffer.from(error.message))
    }
  }

  #count(bytes: number, isWrite: boolean): void {
    this.#bytesInFlight += bytes
    if (isWrite) this.#writeBytes += bytes
  }

  /**
   * Returns the local replica's confirmation of its term, for a read that starts on this node and is served by the
   * leader.
   */
  assent(group: number): Assent | undefined {
    return this.#options.host.replica(group)?.assent
  }

  /** Returns a group's log time if this node is its leader and has applied its log; otherwise undefined. */
  timeMs(group: number): number | undefined {
    const replica = this.#options.host.replica(group)
    return replica === undefined || replica.stopped || !replica.isCurrent ? undefined : replica.machine.timeMs
  }

  #reserve(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    const request = readReservation(payload)
    const retry = () => this.#reserve(replica, payload, head, reply)
    if (!this.#gate.ownsAll(replica, this.#gate.checkShards(request.shards), head, reply, retry)) return
    this.contention.reserve(replica, request, payload.length, (response) =>
      reply(ReplyStatus.done, encodeReservationResponse(response)),
    )
  }
}
