/**
 * OperationSender sends operations to their groups. It batches the operations of one event loop tick into requests.
 * Replies go to reply-handler.ts, and failover.ts handles the requests that get none.
 *
 * Invariants:
 * 1. A write keeps its id (session and sequence number) across retries, so it takes effect at most once
 *    (client-session.ts).
 * 2. Callers never see "not leader", "wrong group" or a lost connection. These are retried until the deadline.
 * 3. An operation that was sent more than once is settled by the first reply.
 * 4. The bytes of writes in flight to one group are limited. Writes that have waited too long give way to newer ones.
 * 5. Operations on a moving shard delay no others. They are sent separately until a group has served that shard.
 * 6. Operations on the same shard keep their order, except that one that has met a lock may be overtaken.
 */

import { toLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { Cancel } from '../../base/runtime.js'
import type { WaitOptions } from '../../kv/kv.js'
import { CommandType } from '../../protocol/entries/command.js'
import { Consistency, type ReadResult, RequestKind } from '../../protocol/messages/kv-protocol.js'
import { reservationPollMs } from '../../protocol/messages/transaction-protocol.js'
import type { ClientContext } from './client-context.js'
import { ClientSession } from './client-session.js'
import { Failover, minBytesPerMs } from './failover.js'
import { GroupRoute } from './group-route.js'
import { OperationMetrics } from './operation-metrics.js'
import {
  type BaseOperation,
  type Operation,
  type ReadOperation,
  ShardsMovedError,
  type SingleOperation,
  shardOfOperation,
  sizeOf,
  type WriteOperation,
} from './operations.js'
import { type PendingLimits, PendingOperations } from './pending-operations.js'
import { type QueryKind, writeQuery } from './read-requests.js'
import { ReplyHandler, type ReplyHandlerOptions } from './reply-handler.js'
import type { RequestChannel } from './request-channel.js'
import { SentRequests } from './sent-requests.js'

export interface SenderOptions extends ClientContext, PendingLimits {
  readonly channel: RequestChannel
  /** A request that has no reply after this time is retried on another node. */
  readonly attemptTimeoutMs: number
  /** The idle time after which groups discard a session. It should match the groups' setting. Default: 10 minutes. */
  readonly sessionTtlMs?: number | undefined
  /** Whether to send nothing until `release` is called, because the node has not joined yet. Default: false. */
  readonly isPaused?: boolean | undefined
}

const consistencies = Object.values(Consistency)
const initialWriterBytes = 64 * 1024
const maxRetainedWriterBytes = 4 * 1024 * 1024
const noPayload = new Uint8Array(0)
const defaultSessionTtlMs = 600_000
/**
 * Reads are flushed before the end of the tick once they make up half of the pending reads, and number at least this
 * many. The group then serves one half while the callers issue the other. Otherwise client and group would take turns
 * being idle. Writes are not flushed early, because a batch of them shares one log write.
 */
const minReadsForEarlyFlush = 32
/** The interval at which deadlines are checked, which is the precision of `timeoutMs`. */
const sweepIntervalMs = 20
const maxOperationsPerRequest = 4096
/** A write request becomes one log entry, and a follower hears no heartbeat while an entry crosses a thin link. */
export const maxBytesPerRequest = 128 * 1024

export class OperationSender {
  readonly metrics = new OperationMetrics()
  readonly failover: Failover
  readonly #options: SenderOptions
  readonly #session: ClientSession
  readonly #pending: PendingOperations
  readonly #sent: SentRequests
  readonly #replies: ReplyHandler
  readonly #routes = new Map<number, GroupRoute>()
  #writer = new Writer(initialWriterBytes)
  /**
   * A group's log time is refreshed before a new write if it is older than this. If a shard later discards this
   * session, that time decides whether the write was certainly not applied.
   */
  readonly #logTimeMaxAgeMs: number
  #flushScheduled = false
  /** The number of reads that were queued since the last flush. */
  #unflushedReads = 0
  #cancelSweep: Cancel | null = null
  #closed = false
  #isPaused: boolean

  constructor(options: SenderOptions, onGuarded: ReplyHandlerOptions['onGuarded']) {
    const { runtime, channel, sessionTtlMs = defaultSessionTtlMs, isPaused = false } = options
    this.#options = options
    this.#isPaused = isPaused
    this.#logTimeMaxAgeMs = sessionTtlMs / 4
    this.#session = new ClientSession(runtime, sessionTtlMs)
    this.#pending = new PendingOperations({
      ...options,
      session: this.#session,
      metrics: this.metrics,
      waitReason: ({ group, isBlocked }) =>
        isBlocked ? `a transaction has locked the key; ${this.waitReason(group)}` : this.waitReason(group),
    })
    this.#sent = new SentRequests(runtime)
    this.#replies = new ReplyHandler({
      ...options,
      session: this.#session,
      pending: this.#pending,
      sent: this.#sent,
      retry: (operations) => this.#retry(operations),
      scheduleFlush: () => this.#scheduleFlush(),
      onGuarded,
    })
    this.failover = new Failover({
      ...options,
      sent: this.#sent,
      routes: this.#routes,
      retry: (operations) => this.#retry(operations),
    })
    options.router.onMove(() => {
      this.#pending.reassign((shard) => options.router.groupOf(shard))
      for (const route of this.#routes.values()) route.releaseHeld()
      this.#scheduleFlush()
    })
    channel.onReply((requestId, status, body, _from, isBorrowed) => {
      if (this.#sent.get(requestId) === undefined) return this.failover.search.receive(requestId, status, body)
      this.#replies.receive(requestId, status, body, isBorrowed)
      return true
    })
  }

  get isBusy(): boolean {
    return this.#pending.hasCalls
  }

  /** Describes what the operations for a group are waiting for. */
  waitReason(group: number): string {
    const reason = this.#options.whyWaiting?.()
    if (this.#isPaused) return reason ?? 'this node has not joined its cluster yet'
    const { waitReason } = this.#route(group)
    return reason === undefined ? waitReason : `${reason}; ${waitReason}`
  }

  #route(group: number): GroupRoute {
    const existing = this.#routes.get(group)
    if (existing !== undefined) return existing
    const { runtime, router, attemptTimeoutMs } = this.#options
    const members = () => router.membersOf(group)
    const nodes = () => router.map.nodes.map(({ id }) => id)
    const isKnown = (node: NodeId) => router.addressOf(node) !== undefined
    const isSilent = (node: NodeId) => this.failover.isSilent(node)
    const onLeaderMissing = () => this.#options.onMapStale?.()
    const onReady = () => this.#scheduleFlush()
    const callbacks = { members, nodes, isKnown, isSilent, onLeaderMissing, onReady }
    const route = new GroupRoute({ group, runtime, attemptTimeoutMs, ...callbacks })
    this.#routes.set(group, route)
    return route
  }

  /** Sends an operation and resolves to its result. Throws the same errors as `PendingOperations.begin`. */
  send<Result>(operation: Operation & BaseOperation<Result>, options: WaitOptions): Promise<Result> {
    const result = this.#pending.begin(operation, options)
    this.#route(operation.group).add(operation)
    if (operation.kind === 'read' && ++this.#unflushedReads >= Math.max(minReadsForEarlyFlush, this.#pending.reads / 2))
      this.#flush()
    else this.#scheduleFlush()
    return result
  }

  /** Like `send`, without an early flush between the reads, so that those of one group usually share a request. */
  sendTogether(reads: readonly ReadOperation[], options: WaitOptions): Promise<(ReadResult | undefined)[]> {
    const results: Promise<ReadResult | undefined>[] = []
    try {
      for (const read of reads) {
        results.push(this.#pending.begin(read, options))
        this.#route(read.group).add(read)
      }
    } catch (error) {
      for (const read of reads.slice(0, results.length)) this.#pending.fail(read, error)
      results.push(Promise.reject(error))
    }
    this.#unflushedReads += reads.length
    if (this.#unflushedReads >= Math.max(minReadsForEarlyFlush, this.#pending.reads / 2)) this.#flush()
    else this.#scheduleFlush()
    return Promise.all(results)
  }

  #scheduleFlush(): void {
    if (this.#flushScheduled || this.#closed) return
    this.#flushScheduled = true
    this.#options.runtime.defer(() => {
      this.#flushScheduled = false
      this.#flush()
    })
  }

  #flush(): void {
    this.#unflushedReads = 0
    if (this.#closed) return
    if (!this.#isPaused) for (const route of this.#routes.values()) if (route.ready) this.#flushRoute(route)
    this.#options.channel.flush()
    this.#scheduleSweep()
  }

  get isPaused(): boolean {
    return this.#isPaused
  }

  /** Starts sending, once the node has joined its cluster. */
  release(): void {
    if (!this.#isPaused) return
    this.#isPaused = false
    this.#pending.reroute(this.#options.router)
    this.#scheduleFlush()
  }

  #flushRoute(route: GroupRoute): void {
    const wasFull = route.isFull
    if (!wasFull) this.#pending.onNoBacklog(route.group)
    const taken = route.take()
    this.#redirect(route, taken)
    const { writes, reads, singles } = taken
    const nowMs = this.#options.runtime.nowMs()
    // Expire operations before sending them: a write that was never sent has certainly not been applied.
    for (const operations of [writes, reads, singles]) this.#pending.expire(operations, nowMs)
    if (this.#stampWrites(route, writes, nowMs)) {
      const others = this.#sendLeaseWrites(route, writes)
      if (wasFull && others.length > 0) this.#pending.shed(others, nowMs, route.writeMs)
      this.#sendWrites(route, others)
    } else {
      // The writes that are stamped already wait too, so that all keep their order.
      for (const write of writes) if (!write.settled) route.add(write)
    }
    this.#sendReads(route, reads)
    this.#sendSingles(route, singles)
  }

  /** Gives the new writes their session start. Returns false if they must first wait for the group's log time. */
  #stampWrites(route: GroupRoute, writes: readonly WriteOperation[], nowMs: number): boolean {
    const isLogTimeOld = nowMs - route.logTimeReceivedAtMs > this.#logTimeMaxAgeMs
    if (isLogTimeOld && writes.some(isUnstamped) && !this.#refreshLogTime(route)) return false
    for (const write of writes) if (isUnstamped(write)) this.#session.stamp(write, route.logTimeMs)
    return true
  }

  /**
   * Sends the lease commands, and returns the other writes. Lease commands ignore the limit of bytes in flight: they
   * are small, and a lease could expire while they wait behind large writes.
   */
  #sendLeaseWrites(route: GroupRoute, writes: WriteOperation[]): WriteOperation[] {
    if (!writes.some(isLeaseWrite)) return writes
    for (const { operations, bytes } of splitIntoRequests(writes.filter(isLeaseWrite)))
      this.#sendRequest(route, RequestKind.write, operations, bytes)
    return writes.filter((write) => !isLeaseWrite(write))
  }

  /** Sends writes up to the limit of bytes in flight. The route holds the rest. */
  #sendWrites(route: GroupRoute, writes: readonly WriteOperation[]): void {
    for (const { operations, bytes } of this.#batchesOf(writes)) {
      // A request above the limit goes alone, or it would never be sent.
      const fits = route.bytesInFlight === 0 || route.bytesInFlight + bytes <= route.maxBytesInFlight
      if (route.isFull || !fits) route.hold(operations as readonly WriteOperation[])
      else this.#sendRequest(route, RequestKind.write, operations, bytes)
    }
  }

  #sendReads(route: GroupRoute, reads: readonly ReadOperation[]): void {
    if (reads.length === 0) return
    for (const consistency of consistencies) {
      const matching = reads.filter((read) => read.consistency === consistency)
      for (const { operations } of this.#batchesOf(matching))
        this.#sendRequest(route, RequestKind.read, operations, 0, consistency)
    }
  }

  #batchesOf(operations: readonly (ReadOperation | WriteOperation)[]) {
    return separateWaiting(operations, this.#replies.movingShards).flatMap(splitIntoRequests)
  }

  #sendSingles(route: GroupRoute, singles: readonly SingleOperation[]): void {
    for (const single of singles) {
      if (single.settled) continue
      if (this.#hasMoved(single)) this.#pending.fail(single, new ShardsMovedError())
      else this.#sendRequest(route, RequestKind[single.kind], [single], 0, single.consistency)
    }
  }

  /**
   * Whether a request names a shard that is known to have moved. The old group may be down or removed, and never say so.
   */
  #hasMoved(operation: SingleOperation): boolean {
    if (operation.kind === 'pinnedRead') return this.#options.router.isRemoved(operation.group)
    const hasMoved = (shard: number) => this.#options.router.groupOf(shard) !== operation.group
    return 'shards' in operation.request && operation.request.shards?.some(hasMoved) === true
  }

  /** Moves the operations whose shard now belongs to another group to that group's route. */
  #redirect(route: GroupRoute, taken: ReturnType<GroupRoute['take']>): void {
    for (const kind of ['writes', 'reads', 'singles'] as const) {
      const operations: readonly Operation[] = taken[kind]
      if (operations.every(({ group }) => group === route.group)) continue
      for (const operation of operations)
        if (operation.group !== route.group && !operation.settled) this.#route(operation.group).add(operation)
      taken[kind] = operations.filter(({ group }) => group === route.group) as never
      this.#scheduleFlush()
    }
  }

  #sendRequest(
    route: GroupRoute,
    kind: RequestKind,
    operations: readonly Operation[],
    bytes: number,
    consistency: Consistency = Consistency.linearizable,
  ): void {
    const { channel, attemptTimeoutMs } = this.#options
    const isStale = consistency === Consistency.stale
    const [first] = operations
    const isAvoided = first?.kind === 'pinnedRead' ? first.request.isAvoided : undefined
    const target = isStale ? route.anyMember(channel.localNode, isAvoided) : route.target()
    const waitMs = first?.kind === 'watch' ? first.request.waitMs : kind === RequestKind.reserve ? reservationPollMs : 0
    const requestId = this.#sent.begin(
      { route, kind, isStale, operations, target, bytes },
      Math.max(attemptTimeoutMs * route.timeoutMultiplier, 2 * route.latencyMs) + waitMs + bytes / minBytesPerMs,
    )
    const writer = this.#writer
    writer.reset()
    if (kind === RequestKind.write) this.#session.encode(writer, operations as readonly WriteOperation[])
    else writeQuery(writer, kind as QueryKind, operations)
    channel.send(target, { requestId, kind, consistency, group: route.group }, writer.view())
    // The writer is reused, so one very large request would otherwise occupy memory until the client closes.
    if (writer.length > maxRetainedWriterBytes) this.#writer = new Writer(initialWriterBytes)
  }

  /**
   * Refreshes the group's log time. Returns true if the channel knows it immediately, because this node leads the
   * group. Otherwise it sends a request to the leader and returns false.
   */
  #refreshLogTime(route: GroupRoute): boolean {
    const { runtime, channel, attemptTimeoutMs } = this.#options
    const timeMs = channel.logTimeMs(route.group)
    if (timeMs !== undefined) {
      route.recordLogTime(timeMs, runtime.nowMs())
      return true
    }
    if (route.isFetchingTime) return false
    const kind = RequestKind.time
    const target = route.target()
    const requestId = this.#sent.begin(
      { route, kind, isStale: false, operations: [], target, bytes: 0 },
      attemptTimeoutMs * route.timeoutMultiplier,
    )
    channel.send(target, { requestId, kind, group: route.group }, noPayload)
    return false
  }

  /** Queues operations to be sent again, each to the group that now owns its shard. */
  #retry(operations: readonly Operation[]): void {
    for (const operation of operations) if (!operation.settled) this.#route(operation.group).add(operation)
    this.#scheduleFlush()
  }

  #scheduleSweep(): void {
    if (this.#cancelSweep !== null || this.#pending.size === 0) return
    this.#cancelSweep = this.#options.runtime.schedule(sweepIntervalMs, () => {
      this.#cancelSweep = null
      this.#sweep()
      this.#scheduleSweep()
    })
  }

  #sweep(): void {
    const nowMs = this.#options.runtime.nowMs()
    this.#pending.expireAll(nowMs)
    this.failover.sweep(nowMs)
  }

  rejectUnapplied(error: unknown): void {
    this.#pending.rejectUnapplied(error)
  }

  /**
   * Rejects all pending and future operations with ClosedError, or with OutcomeUnknownError for writes in flight.
   * `cause` becomes the cause of those errors. Idempotent.
   */
  close(cause?: unknown): void {
    if (this.#closed) return
    this.#closed = true
    this.#cancelSweep?.()
    for (const route of this.#routes.values()) route.close()
    this.#pending.close(cause)
    this.#sent.clear()
    this.#routes.clear()
  }
}

const isLeaseWrite = ({ type }: WriteOperation): boolean => type === CommandType.lease
const isUnstamped = ({ sessionStart }: WriteOperation): boolean => sessionStart === 0
const sessionStartOf = (operation: Operation): number => (operation.kind === 'write' ? operation.sessionStart : 0)
const isBlocked = (operation: Operation): boolean => operation.isBlocked

/**
 * Splits operations into requests that are limited in operations and in bytes, each with one session start. A single
 * larger operation is sent alone. Settled operations are skipped.
 */
function splitIntoRequests(operations: readonly Operation[]): { operations: readonly Operation[]; bytes: number }[] {
  const result: { operations: readonly Operation[]; bytes: number }[] = []
  let current: Operation[] = []
  let bytes = 0
  for (const operation of operations) {
    if (operation.settled) continue
    const size = sizeOf(operation)
    const isFull = current.length >= maxOperationsPerRequest || bytes + size > maxBytesPerRequest
    if (current.length > 0 && (isFull || sessionStartOf(operation) !== sessionStartOf(current[0]!))) {
      result.push({ operations: current, bytes })
      current = []
      bytes = 0
    }
    current.push(operation)
    bytes += size
  }
  if (current.length > 0) result.push({ operations: current, bytes })
  return result
}

/**
 * Puts the operations of each moving shard, and those that wait for a lock on each key, into a list of their own, so
 * that they delay no other operation.
 */
function separateWaiting(
  operations: readonly Operation[],
  movingShards: ReadonlySet<number>,
): readonly (readonly Operation[])[] {
  if (movingShards.size === 0 && !operations.some(isBlocked)) return [operations]
  const lists = new Map<string | number | null, Operation[]>()
  for (const operation of operations) {
    const shard = shardOfOperation(operation)
    let key: string | number | null = shard !== null && movingShards.has(shard) ? shard : null
    if (operation.isBlocked && 'key' in operation) key = `${shard} ${toLatin1(operation.key)}`
    const list = lists.get(key)
    if (list === undefined) lists.set(key, [operation])
    else list.push(operation)
  }
  return [...lists.values()]
}
