/**
 * OperationSender: brings operations to the groups that they ask: what a turn of the event loop produced as one request
 * per group, again where there was no answer, until each is settled.
 *
 * Invariants:
 * 1. A write keeps its request id (session, sequence) over all its retries, so it takes effect at most once
 *    (client-session.ts).
 * 2. No caller sees not-leader, wrong-group or a lost connection: these lead to another attempt until the deadline.
 * 3. What was asked twice is settled by the first answer.
 * 4. Writes under way to a group are bounded in bytes.
 * 5. What is asked of a shard that moves holds up nothing else: it travels alone until somebody has answered for that
 *    shard.
 */

import { Reader, Writer } from '../../base/codec.js'
import type { QuorateError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { CommandType } from '../../engine/kv/codec/command.js'
import { Consistency, type ReplyStatus, RequestKind, writeRequestHead } from '../../engine/kv/codec/kv-protocol.js'
import type { WaitOptions } from '../../engine/kv/kv.js'
import type { KvService } from '../../engine/service/kv-service.js'
import { Channel, type MessengerFace } from '../../transport/rpc/messenger.js'
import type { Router } from '../router.js'
import { type Attempt, Attempts } from './attempts.js'
import { chunks, separateMoving } from './batching.js'
import { ClientSession } from './client-session.js'
import { GroupRoute } from './group-route.js'
import { type Operation, ShardsMovedError, type Waiting, type WriteOperation } from './operations.js'
import { type WaitingBounds, WaitingOperations } from './pending-operations.js'
import { type QuestionKind, writeQuestion } from './read-requests.js'
import { ReplyHandler } from './reply-handler.js'

export interface SenderOptions extends WaitingBounds {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  /** The service of this very node, which is asked without a message; null for a client without data. */
  readonly local: { readonly nodeId: NodeId; readonly service: KvService } | null
  /** A request without an answer for so long is repeated elsewhere. */
  readonly attemptTimeoutMs: number
  /** After how much silence the groups forget a session: the groups' tuning. Default 10 minutes. */
  readonly sessionTtlMs?: number | undefined
  /** A group, or its leader, is not where the map has it: there may be a later map. May be called often. */
  readonly onMapInDoubt?: (() => void) | undefined
  /** Sends nothing before `release`: the node is not in its cluster yet. Default false. */
  readonly isHeld?: boolean | undefined
  /** What the node itself waits for, as a text for errors; undefined when it is in its cluster. */
  readonly whyWaiting?: (() => string | undefined) | undefined
}

const consistencies = Object.values(Consistency)
/** Bytes of writes under way to one group; a single larger request still goes alone. */
const maxBytesUnderWay = 4 * 1024 * 1024
/** A large write may take longer before it is repeated: each copy of it would make all of them slower. */
const leastBytesPerMs = 1024
const defaultSessionTtlMs = 600_000
/**
 * When half of the reads that wait came in one turn, but at least so many, they leave before its end: the group answers
 * them while the other half is being asked, where callers that all wait for the same answer would keep client and group
 * idle in turn. Writes are better off together: they share a log write.
 */
const leastReadsAhead = 32
/** How often deadlines are looked at: the precision of `timeoutMs`. */
const sweepIntervalMs = 20

export class OperationSender {
  readonly #options: SenderOptions
  readonly #session: ClientSession
  readonly #waiting: WaitingOperations
  readonly #attempts: Attempts
  readonly #replies: ReplyHandler
  readonly #routes = new Map<number, GroupRoute>()
  readonly #writer = new Writer(64 * 1024)
  /**
   * A group's time that is older than this is asked for before something is sent first: it decides what is certain when
   * a shard has forgotten this session.
   */
  readonly #timeIsFreshMs: number
  #flushScheduled = false
  /** Reads that came since the last flush. */
  #freshReads = 0
  #cancelSweep: Cancel | null = null
  #closed = false
  #isHeld: boolean

  constructor(options: SenderOptions) {
    const { runtime, messenger, sessionTtlMs = defaultSessionTtlMs, isHeld = false } = options
    this.#options = options
    this.#isHeld = isHeld
    this.#timeIsFreshMs = sessionTtlMs / 4
    this.#session = new ClientSession(runtime)
    this.#waiting = new WaitingOperations({
      runtime,
      session: this.#session,
      requestTimeoutMs: options.requestTimeoutMs,
      maxWaitingOperations: options.maxWaitingOperations,
      maxWaitingBytes: options.maxWaitingBytes,
      whyWaiting: ({ group }) => this.#whyWaiting(group),
    })
    this.#attempts = new Attempts(runtime)
    this.#replies = new ReplyHandler({
      runtime,
      router: options.router,
      session: this.#session,
      pending: this.#waiting,
      attempts: this.#attempts,
      retry: (operations) => this.#retry(operations),
      scheduleFlush: () => this.#scheduleFlush(),
      onMapStale: () => options.onMapInDoubt?.(),
    })
    options.router.onMove(() => {
      this.#waiting.follow((shard) => options.router.groupOf(shard))
      this.#scheduleFlush()
    })
    messenger.onMessage(Channel.kvReply, (_from, body) => {
      const reader = new Reader(body)
      this.#replies.receive(reader.varint(), reader.u8() as ReplyStatus, reader)
    })
  }

  #whyWaiting(group: number): string {
    const why = this.#options.whyWaiting?.()
    if (why !== undefined) return why
    return this.#isHeld ? 'this node is not in its cluster yet' : this.#route(group).waitsFor
  }

  #route(group: number): GroupRoute {
    const existing = this.#routes.get(group)
    if (existing !== undefined) return existing
    const { runtime, router } = this.#options
    const members = () => router.membersOf(group)
    const nodes = () => router.map.nodes.map(({ id }) => id)
    const isKnown = (node: NodeId) => router.addressOf(node) !== undefined
    const onLeaderMissing = () => this.#options.onMapInDoubt?.()
    const onReady = () => this.#scheduleFlush()
    const route = new GroupRoute({ group, members, nodes, isKnown, runtime, onLeaderMissing, onReady })
    this.#routes.set(group, route)
    return route
  }

  /** Sends an operation, and resolves to its result. Throws like `WaitingOperations.begin`. */
  send<Result>(operation: Operation & Waiting<Result>, options: WaitOptions): Promise<Result> {
    const result = this.#waiting.begin(operation, options)
    this.#route(operation.group).add(operation)
    if (operation.kind === 'read' && ++this.#freshReads >= Math.max(leastReadsAhead, this.#waiting.reads / 2))
      this.#flush()
    else this.#scheduleFlush()
    return result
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
    this.#freshReads = 0
    if (this.#closed) return
    if (!this.#isHeld) for (const route of this.#routes.values()) if (route.ready) this.#flushRoute(route)
    this.#options.messenger.flush()
    this.#scheduleSweep()
  }

  get isHeld(): boolean {
    return this.#isHeld
  }

  /**
   * Begins to send. `failure`: what waits so far was asked of another cluster than this turned out to be, and is not
   * sent at all.
   */
  release(failure: QuorateError | null): void {
    this.#isHeld = false
    if (failure !== null) this.#waiting.failAll(failure)
    this.#scheduleFlush()
  }

  #flushRoute(route: GroupRoute): void {
    const taken = route.take()
    this.#redirect(route, taken)
    const { writes, reads, singles } = taken
    const { movingShards } = this.#replies
    const nowMs = this.#options.runtime.nowMs()
    // What is too late already is not sent any more: a write that never was has certainly not been done.
    for (const operations of [writes, reads, singles]) this.#waiting.expire(operations, nowMs)
    if (
      nowMs - route.seenAtMs > this.#timeIsFreshMs &&
      writes.some(({ birth }) => birth === 0) &&
      !this.#learnTime(route)
    ) {
      for (const write of writes.splice(0)) if (!write.settled) route.add(write)
    }
    for (const write of writes) if (write.birth === 0) this.#session.stamp(write, route.seenMs)
    // Leases are small, and end when they wait behind large writes.
    const leases = writes.some(isOfLease) ? writes.filter(isOfLease) : []
    for (const { operations, bytes } of chunks(leases)) this.#attempt(route, RequestKind.write, operations, bytes)
    let full = false
    const others = leases.length === 0 ? writes : writes.filter((write) => !isOfLease(write))
    for (const { operations, bytes } of separateMoving(others, movingShards).flatMap(chunks)) {
      full ||= route.bytesUnderWay > 0 && route.bytesUnderWay + bytes > maxBytesUnderWay
      if (full) for (const operation of operations) route.add(operation)
      else this.#attempt(route, RequestKind.write, operations, bytes)
    }
    for (const consistency of consistencies) {
      const alike = reads.filter((read) => read.consistency === consistency)
      for (const { operations } of separateMoving(alike, movingShards).flatMap(chunks))
        this.#attempt(route, RequestKind.read, operations, 0, consistency)
    }
    for (const single of singles) {
      if (single.settled) continue
      if (this.#hasMoved(single)) this.#waiting.fail(single, new ShardsMovedError())
      else this.#attempt(route, RequestKind[single.kind], [single], 0, single.consistency)
    }
  }

  /** A page of shards that are known to be elsewhere. Its group may be down, or no more, and would never say so. */
  #hasMoved(operation: Operation): boolean {
    const isElsewhere = (shard: number) => this.#options.router.groupOf(shard) !== operation.group
    return operation.kind === 'scan' && operation.request.shards?.some(isElsewhere) === true
  }

  /** Hands on what is another group's by now. */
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

  #attempt(
    route: GroupRoute,
    kind: RequestKind,
    operations: readonly Operation[],
    bytes: number,
    consistency: Consistency = Consistency.linearizable,
  ): void {
    const { local, attemptTimeoutMs } = this.#options
    const isStale = consistency === Consistency.stale
    const target = isStale ? route.anyMember(local?.nodeId) : route.target()
    const [first] = operations
    const waitMs = first?.kind === 'watch' ? first.request.waitMs : 0
    const requestId = this.#attempts.begin(
      { route, kind, isStale, operations, target, bytes },
      Math.max(attemptTimeoutMs * route.patience, 2 * route.paceMs) + waitMs + bytes / leastBytesPerMs,
    )
    const writer = this.#writer
    writer.reset()
    if (target === local?.nodeId) {
      this.#encode(kind, operations)
      // The service keeps the bytes beyond this call, so they must be its own.
      const payload = Buffer.from(writer.view())
      const head = { requestId, kind, consistency, group: route.group }
      local.service.handle(head, payload, (status, body) => this.#replies.receive(requestId, status, new Reader(body)))
      return
    }
    const isRead = kind !== RequestKind.write && kind !== RequestKind.watch
    const assent = isRead && !isStale ? local?.service.assent(route.group) : undefined
    writeRequestHead(writer, { requestId, kind, consistency, group: route.group, assent })
    this.#encode(kind, operations)
    this.#post(target)
  }

  /** Sends what was written to a node. */
  #post(target: NodeId): void {
    const address = this.#options.router.addressOf(target)
    if (address !== undefined) this.#options.messenger.send(address, Channel.kvRequest, this.#writer.view())
  }

  /** Asks the group's leader for its time: at once when that is on this very node. True when it is known now. */
  #learnTime(route: GroupRoute): boolean {
    const { runtime, local, attemptTimeoutMs } = this.#options
    const timeMs = local?.service.timeMs(route.group)
    if (timeMs !== undefined) {
      route.learnTime(timeMs, runtime.nowMs())
      return true
    }
    if (route.asksTime) return false
    const kind = RequestKind.time
    const target = route.target()
    const requestId = this.#attempts.begin(
      { route, kind, isStale: false, operations: [], target, bytes: 0 },
      attemptTimeoutMs * route.patience,
    )
    this.#writer.reset()
    writeRequestHead(this.#writer, { requestId, kind, group: route.group })
    this.#post(target)
    return false
  }

  #encode(kind: RequestKind, operations: readonly Operation[]): void {
    if (kind === RequestKind.write) this.#session.encode(this.#writer, operations as readonly WriteOperation[])
    else writeQuestion(this.#writer, kind as QuestionKind, operations)
  }

  /** Queues operations to be sent again, each to the group that now owns its shard. */
  #retry(operations: readonly Operation[]): void {
    for (const operation of operations) if (!operation.settled) this.#route(operation.group).add(operation)
    this.#scheduleFlush()
  }

  /** The connection to a node was lost, and why: what was asked of it is asked elsewhere at once. */
  onPeerLost(node: NodeId, why: string): void {
    for (const route of this.#routes.values()) {
      route.markLost(node)
      route.note(node, `could not be reached at ${why}`)
    }
    this.#repeat(this.#attempts.takeLost(node))
  }

  onPeerConnected(node: NodeId): void {
    for (const route of this.#routes.values()) route.markConnected(node)
  }

  /** Asks again, elsewhere, what was asked in vain. */
  #repeat(attempts: readonly Attempt[]): void {
    for (const attempt of attempts) {
      const { route, target, isStale } = attempt
      if (isStale) route.avoid(target)
      else route.abandon(target)
      this.#retry(attempt.operations)
    }
  }

  #scheduleSweep(): void {
    if (this.#cancelSweep !== null || this.#waiting.size === 0) return
    this.#cancelSweep = this.#options.runtime.schedule(sweepIntervalMs, () => {
      this.#cancelSweep = null
      this.#sweep()
      this.#scheduleSweep()
    })
  }

  #sweep(): void {
    const nowMs = this.#options.runtime.nowMs()
    this.#waiting.expireAll(nowMs)
    this.#attempts.forgetLate(nowMs)
    const silent = this.#attempts.takeSilent(nowMs)
    for (const { route, target } of silent)
      route.note(target, `gave no answer at ${this.#options.router.addressOf(target)}`)
    this.#repeat(silent)
  }

  /**
   * Rejects what still waits and what comes: ClosedError, or OutcomeUnknownError for writes under way; with the cause,
   * if it is named. Idempotent.
   */
  close(cause?: unknown): void {
    if (this.#closed) return
    this.#closed = true
    this.#cancelSweep?.()
    for (const route of this.#routes.values()) route.close()
    this.#waiting.close(cause)
    this.#attempts.clear()
  }
}

const isOfLease = ({ type }: WriteOperation): boolean => type === CommandType.lease
