/**
 * SentRequests tracks the requests that a client has sent, until they get a reply or a reply is no longer useful.
 *
 * Invariants:
 * 1. A late reply still counts. On a slow link, many requests that time out and are retried were not lost.
 * 2. Failed requests are returned in the order in which they were sent, so that writes to one key keep their order.
 */
import { IdMap } from '../../base/id-map.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import { RequestKind } from '../../protocol/messages/kv-protocol.js'
import type { GroupRoute } from './group-route.js'
import type { Operation } from './operations.js'

/** The contents and the target of a request. */
interface OutgoingRequest {
  readonly route: GroupRoute
  readonly kind: RequestKind
  /** Whether it is a stale read. Any replica may serve one, so the reply does not identify the leader. */
  readonly isStale: boolean
  readonly operations: readonly Operation[]
  readonly target: NodeId
  /** The size of its writes, which counts towards the route's limit of bytes in flight. */
  readonly bytes: number
}

export interface SentRequest extends OutgoingRequest {
  readonly requestId: number
  /** The route's timeout multiplier at the time of sending. */
  readonly timeoutMultiplier: number
  /** The route's bytes in flight at the time of sending, including its own. */
  readonly bytesInFlight: number
  readonly sentMs: number
  readonly timeoutMs: number
  expiresMs: number
  /** When to send it to the same node again, because there is a new path. */
  resendMs: number
  /** Whether it has been retried. Its reply may still arrive. */
  isLate: boolean
}

/** How long a reply is still accepted after its request has timed out. */
const lateReplyWindowMs = 60_000

/** Whether a node may delay its reply until something happens, so that the delay says nothing about the link. */
export function isLongPoll(kind: RequestKind): boolean {
  return kind === RequestKind.watch || kind === RequestKind.reserve
}

export class SentRequests {
  readonly #runtime: Runtime
  readonly #byId = new IdMap<SentRequest>()
  /**
   * Starts at a random number, so that a reply to an earlier run of this node at the same address matches no request.
   */
  #nextRequestId: number

  constructor(runtime: Runtime) {
    this.#runtime = runtime
    this.#nextRequestId = Buffer.from(runtime.randomBytes(6)).readUIntBE(0, 6)
  }

  newId(): number {
    return this.#nextRequestId++
  }

  /** Records a request that is about to be sent, and returns its id. */
  begin({ route, kind, isStale, operations, target, bytes }: OutgoingRequest, timeoutMs: number): number {
    const requestId = this.newId()
    const sentMs = this.#runtime.nowMs()
    this.#byId.set(requestId, {
      requestId,
      route,
      kind,
      isStale,
      operations,
      target,
      bytes,
      timeoutMultiplier: route.timeoutMultiplier,
      bytesInFlight: route.bytesInFlight + bytes,
      sentMs,
      timeoutMs,
      expiresMs: sentMs + timeoutMs,
      resendMs: Number.POSITIVE_INFINITY,
      isLate: false,
    })
    route.bytesInFlight += bytes
    if (kind === RequestKind.time) route.isFetchingTime = true
    return requestId
  }

  get(requestId: number): SentRequest | undefined {
    return this.#byId.get(requestId)
  }

  /** Removes a request, whatever its outcome. */
  end({ requestId, route, bytes, kind, isLate }: SentRequest): void {
    this.#byId.take(requestId)
    if (isLate) return
    if (kind === RequestKind.time) route.isFetchingTime = false
    route.bytesInFlight -= bytes
  }

  /** Returns the matching requests that have not been retried yet, in the order in which they were sent. */
  waiting(matches: (request: SentRequest) => boolean): SentRequest[] {
    const found = this.#byId.values().filter((request) => !request.isLate && matches(request))
    return found.sort((left, right) => left.requestId - right.requestId)
  }

  /** Handles the reply to a large write. The writes that were sent after it may have had to wait for the link. */
  restartTimeoutsBehind(answered: SentRequest): void {
    const nowMs = this.#runtime.nowMs()
    for (const request of this.#byId.values()) {
      if (request.isLate || request.bytes === 0 || request.requestId <= answered.requestId) continue
      request.expiresMs = nowMs + request.timeoutMs
      if (request.target === answered.target) request.resendMs = Math.max(request.resendMs, request.expiresMs)
    }
  }

  /** Removes and returns the requests that were sent to a node whose connection was lost. */
  takeLost(node: NodeId): SentRequest[] {
    const lost = this.waiting(({ target }) => target === node)
    for (const request of lost) this.end(request)
    return lost
  }

  /** Ends a request that is about to be retried, but keeps it if its reply may still be useful. */
  markLate(request: SentRequest): void {
    this.end(request)
    if (request.kind === RequestKind.time || request.kind === RequestKind.reserve) return
    request.isLate = true
    request.expiresMs = this.#runtime.nowMs() + lateReplyWindowMs
    this.#byId.set(request.requestId, request)
  }

  /** Removes the late requests that have expired, or whose operations have all settled. */
  pruneLate(nowMs: number): void {
    for (const { isLate, expiresMs, operations, requestId } of this.#byId.values())
      if (isLate && (expiresMs <= nowMs || operations.every(({ settled }) => settled))) this.#byId.take(requestId)
  }

  clear(): void {
    this.#byId.clear()
  }
}
