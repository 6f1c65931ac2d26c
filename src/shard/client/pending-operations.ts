/**
 * PendingOperations tracks each operation from the call until it settles: with its result, at its deadline, when its
 * signal aborts, or when the client closes.
 *
 * Invariants:
 * 1. Each operation settles once.
 * 2. Pending operations are limited in number and in bytes. Beyond the limits, new ones get OverloadedError.
 * 3. A write's sequence number is pending in the session exactly as long as the write is pending.
 */
import { ClosedError, CorruptionError, OutcomeUnknownError, OverloadedError } from '../../base/errors.js'
import { IdMap } from '../../base/id-map.js'
import { checkTimeout } from '../../base/options/options.js'
import type { Runtime } from '../../base/runtime.js'
import { checkSignal } from '../../kv/calls/kv-arguments.js'
import type { WaitOptions } from '../../kv/kv.js'
import { expiryRuleVersion } from '../../protocol/entries/expiry.js'
import type { Router } from '../router.js'
import type { ClientSession } from './client-session.js'
import type { OperationMetrics } from './operation-metrics.js'
import {
  abortedError,
  type BaseOperation,
  expiredError,
  hasExpiryRules,
  isUncertain,
  JoinedError,
  listenForAbort,
  type Operation,
  recomputeShard,
  shardOfOperation,
  sizeOf,
  type WriteOperation,
} from './operations.js'

export interface PendingLimits {
  /** The default timeout of an operation. */
  readonly requestTimeoutMs: number
  readonly maxWaitingOperations: number
  readonly maxWaitingBytes: number
}

export interface PendingOperationsOptions extends PendingLimits {
  readonly runtime: Runtime
  readonly session: ClientSession
  readonly metrics: OperationMetrics
  /** Describes what an operation is waiting for, for use in error messages. */
  readonly waitReason: (operation: Operation) => string
}

export class PendingOperations {
  readonly #options: PendingOperationsOptions
  readonly #operations = new IdMap<Operation>()
  #bytes = 0
  #reads = 0
  #nextId = 0
  /** The groups for which a write has timed out since they last had no backlog. */
  readonly #overloadedGroups = new Set<number>()
  /** A lower bound on all deadlines. Before this time, `expireAll` need not scan the operations. */
  #firstDeadlineMs = Number.POSITIVE_INFINITY
  #isClosed = false
  #closeReason: { readonly cause?: unknown } = {}

  constructor(options: PendingOperationsOptions) {
    this.#options = options
  }

  get size(): number {
    return this.#operations.size
  }

  /** Whether any operation is neither a long poll nor the node's own. */
  get hasCalls(): boolean {
    return this.#operations.values().some((operation) => this.#options.metrics.counterOf(operation) !== undefined)
  }

  /** The number of pending single-key reads. */
  get reads(): number {
    return this.#reads
  }

  /**
   * Registers an operation and returns a promise for its result. Throws InvalidArgumentError, ClosedError,
   * OverloadedError, or the reason of a signal that has already aborted.
   */
  begin<Result>(operation: Operation & BaseOperation<Result>, options: WaitOptions): Promise<Result> {
    const { runtime, session, requestTimeoutMs, maxWaitingOperations, maxWaitingBytes } = this.#options
    const { timeoutMs = requestTimeoutMs, signal } = options
    checkTimeout('timeoutMs', timeoutMs)
    checkSignal(signal)
    if (this.#isClosed) throw this.#closedError()
    if (signal?.aborted) throw signal.reason
    if (this.#operations.size >= maxWaitingOperations || this.#bytes >= maxWaitingBytes) throw this.#refuse(operation)
    const pending: BaseOperation<Result> = operation
    const result = new Promise<Result>((resolve, reject) => {
      pending.resolve = resolve
      pending.reject = reject
    })
    operation.id = this.#nextId++
    operation.startedMs = runtime.nowMs()
    operation.deadlineMs = operation.startedMs + timeoutMs
    this.#firstDeadlineMs = Math.min(this.#firstDeadlineMs, operation.deadlineMs)
    operation.detach = listenForAbort(options, (aborted) => {
      const last = currentOf(operation)
      this.fail(last, abortedError(last, aborted))
    })
    if (operation.kind === 'write') operation.sequence = session.begin(operation.group)
    else if (operation.kind === 'read') this.#reads++
    this.#operations.set(operation.id, operation)
    this.#bytes += sizeOf(operation)
    return result
  }

  /** Counts an operation for which there is no capacity, and returns its error. */
  #refuse(operation: Operation): OverloadedError {
    const error = new OverloadedError(
      `Too many pending operations (${this.#operations.size}, with ${this.#bytes} bytes): wait for some to finish, then retry`,
    )
    const counter = this.#options.metrics.counterOf(operation)
    counter?.durations.record(0)
    counter?.countError(error)
    return error
  }

  /**
   * Marks an operation as settled. Returns true if it was still pending: the caller must then resolve or reject it.
   * The operations of one reply share `nowMs`, because reading the clock costs more than the rest of the metrics.
   */
  settle(operation: Operation, nowMs: number): boolean {
    if (operation.settled) return false
    operation.settled = true
    this.#options.metrics.counterOf(operation)?.durations.record(nowMs - operation.startedMs)
    operation.detach?.()
    this.#operations.take(operation.id)
    this.#bytes -= sizeOf(operation)
    if (operation.kind === 'write') this.#options.session.end(operation.group, operation.sequence)
    else if (operation.kind === 'read') this.#reads--
    return true
  }

  fail(operation: Operation, error: unknown): void {
    const { runtime, metrics } = this.#options
    if (!this.settle(operation, runtime.nowMs())) return
    metrics.counterOf(operation)?.countError(error)
    operation.reject(error)
  }

  /** Fails those of the operations whose deadline has passed. */
  expire(operations: readonly Operation[], nowMs: number): void {
    for (const operation of operations) {
      if (operation.deadlineMs > nowMs || operation.settled) continue
      if (operation.kind === 'write') this.#overloadedGroups.add(operation.group)
      this.fail(operation, expiredError(operation, this.#options.waitReason(operation)))
    }
  }

  /** Called when no writes are waiting for a group's window. */
  onNoBacklog(group: number): void {
    this.#overloadedGroups.delete(group)
  }

  /**
   * Refuses the unsent writes that have spent half of their time in a queue and have less than `neededMs` left, if a
   * later one has more. Under overload, every write would otherwise be sent just before its deadline. `neededMs` is
   * only a cautious estimate, so nothing is refused until a write of this backlog has really timed out.
   */
  shed(writes: readonly WriteOperation[], nowMs: number, neededMs: number): void {
    const isLate = ({ startedMs, deadlineMs }: Operation) => deadlineMs - nowMs < Math.min(neededMs, nowMs - startedMs)
    if (!this.#overloadedGroups.has(writes[0]!.group) || isLate(writes.at(-1)!)) return
    for (const write of writes)
      if (isLate(write) && !write.uncertain && !write.settled)
        this.fail(write, new OverloadedError(`Group ${write.group} gets more writes than it can serve in time`))
  }

  expireAll(nowMs: number): void {
    if (nowMs < this.#firstDeadlineMs) return
    this.expire(this.#operations.values(), nowMs)
    this.#firstDeadlineMs = Number.POSITIVE_INFINITY
    for (const { deadlineMs } of this.#operations.values())
      this.#firstDeadlineMs = Math.min(this.#firstDeadlineMs, deadlineMs)
  }

  /**
   * Replaces a write that was certainly not applied with a copy under a new sequence number, and returns the copy. The
   * original counts as settled, so further replies for the old sequence number are ignored.
   */
  renew(operation: WriteOperation): WriteOperation {
    const { session } = this.#options
    const { group } = operation
    const sequence = session.begin(group)
    const successor: WriteOperation = { ...operation, sequence, uncertain: false, sessionStart: 0, copies: 0 }
    operation.settled = true
    operation.successor = successor
    this.#operations.set(operation.id, successor)
    session.end(group, operation.sequence)
    return successor
  }

  /** Reassigns the pending operations to the current owners of their shards, after a shard has moved. */
  reassign(groupOf: (shard: number) => number): void {
    for (const operation of this.#operations.values()) {
      const shard = shardOfOperation(operation)
      const group = shard === null ? operation.group : groupOf(shard)
      if (group === operation.group) continue
      if (operation.kind === 'write') this.#options.session.reassign(operation, group)
      else operation.group = group
    }
  }

  /**
   * Routes the pending operations by the map of the cluster that the node has just joined. None of them has been sent,
   * and they were routed by the node's own options, which may specify other shards and groups than the cluster has.
   */
  reroute(router: Pick<Router, 'shards' | 'groupOf' | 'protocolVersion'>): void {
    for (const operation of this.#operations.values()) {
      try {
        recomputeShard(operation, router.shards)
        if (router.protocolVersion < expiryRuleVersion && hasExpiryRules(operation)) throw new JoinedError()
      } catch (error) {
        this.fail(operation, error)
      }
    }
    this.reassign((shard) => router.groupOf(shard))
  }

  /** Rejects the reads, and the writes of which every copy that was sent has been refused. */
  rejectUnapplied(error: unknown): void {
    for (const operation of this.#operations.values())
      if (operation.kind !== 'write' || operation.copies === 0) this.fail(operation, error)
  }

  /** Rejects all pending and future operations with ClosedError, or with OutcomeUnknownError for writes in flight. */
  close(cause: unknown): void {
    this.#isClosed = true
    if (cause !== undefined) this.#closeReason = { cause }
    for (const operation of this.#operations.values()) {
      this.fail(
        operation,
        isUncertain(operation)
          ? new OutcomeUnknownError(
              'The node was closed while the write was in flight: it may have been applied',
              this.#closeReason,
            )
          : this.#closedError(),
      )
    }
  }

  #closedError(): ClosedError {
    const { cause } = this.#closeReason
    const reason = cause instanceof CorruptionError ? `: ${cause.message}` : ''
    return new ClosedError(`The node is closed${reason}`, this.#closeReason)
  }
}

/** Follows the chain of renewals to the operation that is pending now. */
function currentOf(operation: Operation): Operation {
  let last = operation
  while (last.successor !== null) last = last.successor
  return last
}
