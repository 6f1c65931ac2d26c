/**
 * WaitingOperations: what callers wait for, from the call until it is settled: by an answer, its deadline, its signal
 * or the client's end.
 *
 * Invariants:
 * 1. Each operation settles once.
 * 2. They are bounded in number and bytes; beyond that new ones are refused with OverloadedError.
 * 3. A write has a sequence of the session, which counts as waiting as long as the write does.
 */
import { ClosedError, OutcomeUnknownError, OverloadedError } from '../../base/errors.js'
import { IdMap } from '../../base/id-map.js'
import type { Runtime } from '../../base/runtime.js'
import type { WaitOptions } from '../../engine/kv/kv.js'
import type { ClientSession } from './client-session.js'
import {
  abortedError,
  checkSignal,
  checkTimeout,
  expiredError,
  isUncertain,
  type Operation,
  shardIn,
  sizeOf,
  type Waiting,
  type WriteOperation,
  watchSignal,
} from './operations.js'

export interface WaitingBounds {
  /** Default deadline of an operation. */
  readonly requestTimeoutMs: number
  readonly maxWaitingOperations: number
  readonly maxWaitingBytes: number
}

export interface WaitingOptions extends WaitingBounds {
  readonly runtime: Runtime
  readonly session: ClientSession
  /** What an operation waits for, as a text for errors. */
  readonly whyWaiting: (operation: Operation) => string
}

export class WaitingOperations {
  readonly #options: WaitingOptions
  readonly #operations = new IdMap<Operation>()
  #bytes = 0
  #reads = 0
  #nextId = 0
  /** No deadline is before this: until then nobody needs to look at them all. */
  #firstDeadlineMs = Number.POSITIVE_INFINITY
  #isClosed = false
  #closeReason: { readonly cause?: unknown } = {}

  constructor(options: WaitingOptions) {
    this.#options = options
  }

  get size(): number {
    return this.#operations.size
  }

  /** How many of them are reads of one key. */
  get reads(): number {
    return this.#reads
  }

  /**
   * An operation begins to wait. Resolves to its result. Throws what is wrong with the options, ClosedError,
   * OverloadedError, or the reason of a signal already aborted.
   */
  begin<Result>(operation: Operation & Waiting<Result>, options: WaitOptions): Promise<Result> {
    const { runtime, session, requestTimeoutMs, maxWaitingOperations, maxWaitingBytes } = this.#options
    const { timeoutMs = requestTimeoutMs, signal } = options
    checkTimeout('timeoutMs', timeoutMs)
    checkSignal(signal)
    if (this.#isClosed) throw new ClosedError('the node is closed', this.#closeReason)
    if (signal?.aborted) throw signal.reason
    if (this.#operations.size >= maxWaitingOperations || this.#bytes >= maxWaitingBytes)
      throw new OverloadedError(`${this.#operations.size} operations with ${this.#bytes} bytes wait already`)
    const waiting: Waiting<Result> = operation
    const result = new Promise<Result>((resolve, reject) => {
      waiting.resolve = resolve
      waiting.reject = reject
    })
    operation.id = this.#nextId++
    operation.deadlineMs = runtime.nowMs() + timeoutMs
    this.#firstDeadlineMs = Math.min(this.#firstDeadlineMs, operation.deadlineMs)
    operation.detach = watchSignal(options, (aborted) => {
      const last = lastOf(operation)
      this.fail(last, abortedError(last, aborted))
    })
    if (operation.kind === 'write') operation.sequence = session.begin(operation.group)
    else if (operation.kind === 'read') this.#reads++
    this.#operations.set(operation.id, operation)
    this.#bytes += sizeOf(operation)
    return result
  }

  /** Nobody waits for it any more. Returns whether somebody did: it is for the caller of this to answer then. */
  settle(operation: Operation): boolean {
    if (operation.settled) return false
    operation.settled = true
    operation.detach?.()
    this.#operations.take(operation.id)
    this.#bytes -= sizeOf(operation)
    if (operation.kind === 'write') this.#options.session.end(operation.group, operation.sequence)
    else if (operation.kind === 'read') this.#reads--
    return true
  }

  fail(operation: Operation, error: unknown): void {
    if (this.settle(operation)) operation.reject(error)
  }

  failAll(error: unknown): void {
    for (const operation of this.#operations.values()) this.fail(operation, error)
  }

  /** Fails those whose deadline has passed. */
  expire(operations: readonly Operation[], nowMs: number): void {
    for (const operation of operations)
      if (operation.deadlineMs <= nowMs && !operation.settled)
        this.fail(operation, expiredError(operation, this.#options.whyWaiting(operation)))
  }

  expireAll(nowMs: number): void {
    if (nowMs < this.#firstDeadlineMs) return
    this.expire(this.#operations.values(), nowMs)
    this.#firstDeadlineMs = Number.POSITIVE_INFINITY
    for (const { deadlineMs } of this.#operations.values())
      this.#firstDeadlineMs = Math.min(this.#firstDeadlineMs, deadlineMs)
  }

  /**
   * Returns what waits from now on in place of a write that certainly had no effect: the same under a new sequence.
   * Whatever else is answered under the old one is for an operation that is settled.
   */
  renew(operation: WriteOperation): WriteOperation {
    const { session } = this.#options
    const { group } = operation
    const sequence = session.begin(group)
    const successor: WriteOperation = { ...operation, sequence, uncertain: false, birth: 0, copies: 0 }
    operation.settled = true
    operation.successor = successor
    this.#operations.set(operation.id, successor)
    session.end(group, operation.sequence)
    return successor
  }

  /** Shards are elsewhere than before: whoever waits for one of them waits for the group that has it now. */
  follow(groupOf: (shard: number) => number): void {
    for (const operation of this.#operations.values()) {
      const shard = shardIn(operation)
      const group = shard === null ? operation.group : groupOf(shard)
      if (group === operation.group) continue
      if (operation.kind === 'write') this.#options.session.follow(operation, group)
      else operation.group = group
    }
  }

  /** Rejects what waits and what comes: ClosedError, or OutcomeUnknownError for writes under way. */
  close(cause: unknown): void {
    this.#isClosed = true
    if (cause !== undefined) this.#closeReason = { cause }
    for (const operation of this.#operations.values()) {
      this.fail(
        operation,
        isUncertain(operation)
          ? new OutcomeUnknownError('the node was closed while the write was under way', this.#closeReason)
          : new ClosedError('the node is closed', this.#closeReason),
      )
    }
  }
}

/** The one that waits for the answer now. */
function lastOf(operation: Operation): Operation {
  let last = operation
  while (last.successor !== null) last = last.successor
  return last
}
