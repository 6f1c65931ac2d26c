/**
 * Attempts: the requests that were sent, until they are answered or no answer to them counts any more.
 *
 * Invariants:
 * 1. An answer counts whenever it comes: on a slow link requests are given up for lost, and repeated, that are only
 *    late.
 * 2. What is given up is given up in the order in which it was sent: writes to one key keep their order.
 */
import { IdMap } from '../../base/id-map.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import { RequestKind } from '../../engine/kv/codec/kv-protocol.js'
import type { GroupRoute } from './group-route.js'
import type { Operation } from './operations.js'

/** What is sent, and to whom. */
interface Sent {
  readonly route: GroupRoute
  readonly kind: RequestKind
  /** It asks for stale state, which says nothing of who leads. */
  readonly isStale: boolean
  readonly operations: readonly Operation[]
  readonly target: NodeId
  /** Bytes of writes, which count towards the window. */
  readonly bytes: number
}

export interface Attempt extends Sent {
  readonly requestId: number
  /** The route's when it was sent. */
  readonly patience: number
  readonly sentMs: number
  expiresMs: number
  /** Given up for lost, and repeated; it may be answered yet. */
  isLate: boolean
}

/** A silent request is repeated after at most so many times `attemptTimeoutMs`. */
const maxPatience = 8
/** For so long after that its answer still counts. */
const keptLateMs = 60_000

export class Attempts {
  readonly #runtime: Runtime
  readonly #attempts = new IdMap<Attempt>()
  /**
   * Counted from a random number: a reply to an earlier life of this node, at the same address, must not look like an
   * answer to this one.
   */
  #nextRequestId: number

  constructor(runtime: Runtime) {
    this.#runtime = runtime
    this.#nextRequestId = Buffer.from(runtime.randomBytes(6)).readUIntBE(0, 6)
  }

  /** A request is about to be sent; returns its id. */
  begin({ route, kind, isStale, operations, target, bytes }: Sent, timeoutMs: number): number {
    const requestId = this.#nextRequestId++
    const sentMs = this.#runtime.nowMs()
    this.#attempts.set(requestId, {
      requestId,
      route,
      kind,
      isStale,
      operations,
      target,
      bytes,
      patience: route.patience,
      sentMs,
      expiresMs: sentMs + timeoutMs,
      isLate: false,
    })
    route.bytesUnderWay += bytes
    if (kind === RequestKind.time) route.asksTime = true
    return requestId
  }

  get(requestId: number): Attempt | undefined {
    return this.#attempts.get(requestId)
  }

  /** It is over, one way or another. */
  end({ requestId, route, bytes, kind, isLate }: Attempt): void {
    this.#attempts.take(requestId)
    if (isLate) return
    if (kind === RequestKind.time) route.asksTime = false
    route.bytesUnderWay -= bytes
  }

  /** Gives up what a node was asked that is lost. */
  takeLost(node: NodeId): Attempt[] {
    return this.#take(({ target }) => target === node)
  }

  /** Gives up what has had no answer in time. The answer still counts for a while. */
  takeSilent(nowMs: number): Attempt[] {
    const silent = this.#take(({ expiresMs }) => expiresMs <= nowMs)
    for (const attempt of silent) {
      const { route, patience, kind, isStale } = attempt
      // Those that were sent before the last one expired say no more than that one.
      if (patience === route.patience) route.patience = Math.min(patience * 2, maxPatience)
      if (isStale || kind === RequestKind.time || kind === RequestKind.watch) continue
      attempt.isLate = true
      attempt.expiresMs = nowMs + keptLateMs
      this.#attempts.set(attempt.requestId, attempt)
    }
    return silent
  }

  #take(which: (attempt: Attempt) => boolean): Attempt[] {
    const taken = this.#attempts.values().filter((attempt) => !attempt.isLate && which(attempt))
    for (const attempt of taken) this.end(attempt)
    return taken.sort((left, right) => left.requestId - right.requestId)
  }

  /** Forgets late ones whose answer is of no use any more. */
  forgetLate(nowMs: number): void {
    for (const { isLate, expiresMs, operations, requestId } of this.#attempts.values())
      if (isLate && (expiresMs <= nowMs || operations.every(({ settled }) => settled))) this.#attempts.take(requestId)
  }

  clear(): void {
    this.#attempts.clear()
  }
}
