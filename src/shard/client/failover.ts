/**
 * Failover decides when a request without a reply is sent again: when its connection is lost, when its silent target
 * has a successor, when there is a new path to its target (links.ts), and otherwise after its timeout. A watch poll
 * is also repeated when a node that answers probes lets its waiting time pass.
 *
 * Invariants:
 * 1. Silence alone repeats no request, because a silent node may only be slow.
 * 2. Requests are moved to a new leader only from a silent node. Any other node answers them itself.
 */
import type { NodeId } from '../../base/node-id.js'
import { idlePollWaitMs } from '../../protocol/messages/watch-protocol.js'
import type { ClientContext } from './client-context.js'
import type { GroupRoute } from './group-route.js'
import { LeaderSearch } from './leader-search.js'
import type { LinkEvent } from './links.js'
import type { Operation } from './operations.js'
import type { RequestChannel } from './request-channel.js'
import { isLongPoll, type SentRequest, type SentRequests } from './sent-requests.js'

export interface FailoverOptions extends ClientContext {
  readonly channel: RequestChannel
  readonly attemptTimeoutMs: number
  readonly sent: SentRequests
  readonly routes: ReadonlyMap<number, GroupRoute>
  /** Queues operations to be sent again. Settled operations are skipped. */
  readonly retry: (operations: readonly Operation[]) => void
}

/** The assumed minimum throughput. It extends the timeout of large writes, whose retries would slow everything down. */
export const minBytesPerMs = 1024
/** A timeout grows to at most this multiple of `attemptTimeoutMs`. */
const maxTimeoutMultiplier = 8
/** The heartbeat intervals between the checks of a link on which only long polls wait. */
const longPollIntervals = 4
/** The heartbeat intervals after its waiting time at which a watch poll, or its reply, counts as lost. */
const lostPollIntervals = 3
/** After this many repeats, a poll gets its timeout, which leads it to another node. */
const maxPollRepeats = 8
/** The heartbeat intervals for which a report of silence holds, in case the report of its end is lost. */
const silentIntervals = 20

export class Failover {
  readonly search: LeaderSearch
  readonly #options: FailoverOptions
  readonly #silentUntilMs = new Map<NodeId, number>()
  #longPollsDueMs = 0

  constructor(options: FailoverOptions) {
    this.#options = options
    this.search = new LeaderSearch({
      ...options,
      newRequestId: () => options.sent.newId(),
      onLeader: (group, leader) => this.onLeader(group, leader),
    })
    options.channel.onLinkEvent((node, event, reason) => this.#onLinkEvent(node, event, reason))
  }

  isSilent(node: NodeId): boolean {
    return (this.#silentUntilMs.get(node) ?? Number.NEGATIVE_INFINITY) > this.#options.runtime.nowMs()
  }

  /** Retries the requests that have timed out, and has the links of overdue ones checked. */
  sweep(nowMs: number): void {
    const { sent, router, channel } = this.#options
    sent.pruneLate(nowMs)
    const intervalMs = router.heartbeatIntervalMs
    const areLongPollsDue = nowMs >= this.#longPollsDueMs
    if (areLongPollsDue) this.#longPollsDueMs = nowMs + longPollIntervals * intervalMs
    const overdue = sent.waiting(
      ({ kind, sentMs, expiresMs, target }) =>
        target !== channel.localNode &&
        (isLongPoll(kind) ? areLongPollsDue : nowMs >= Math.min(sentMs + intervalMs, expiresMs)),
    )
    for (const node of new Set(overdue.map(({ target }) => target))) channel.checkLink(node)
    for (const request of sent.waiting(({ resendMs, expiresMs }) => Math.min(resendMs, expiresMs) <= nowMs))
      this.#onDue(request, nowMs)
    for (const request of sent.waiting(({ kind, target }) => isLongPoll(kind) && target !== channel.localNode))
      this.#repeatIfLost(request, nowMs)
  }

  /** An outage between two probes goes unnoticed. On a link that is only slow, the probes would be late too. */
  #repeatIfLost(request: SentRequest, nowMs: number): void {
    const { operations, route, sentMs, target } = request
    const [poll] = operations
    if (poll?.kind !== 'watch' || poll.repeats >= maxPollRepeats || this.isSilent(target)) return
    // A new relay has set its own time for a copy, because the reply may be what silences the direct link.
    if (Number.isFinite(request.resendMs)) return
    const slackMs = Math.max(lostPollIntervals * this.#options.router.heartbeatIntervalMs, 2 * route.latencyMs)
    if (nowMs < sentMs + Math.max(poll.request.waitMs, idlePollWaitMs) + slackMs) return
    poll.repeats++
    this.#resend(request)
  }

  #onDue(request: SentRequest, nowMs: number): void {
    const { sent, router, attemptTimeoutMs } = this.#options
    const { route, target, timeoutMultiplier, isStale, expiresMs, resendMs } = request
    route.recordFailure(target, `did not respond at ${router.addressOf(target)}`)
    if (!isStale && this.isSilent(target)) {
      // No copy would arrive. The limit is for a group whose leader none of the members in the map knows.
      if (nowMs < expiresMs + maxTimeoutMultiplier * attemptTimeoutMs) return
    } else if (timeoutMultiplier === route.timeoutMultiplier) {
      // Requests that were sent before the last increase do not increase the multiplier again.
      route.timeoutMultiplier = Math.min(timeoutMultiplier * 2, maxTimeoutMultiplier)
    }
    if (resendMs <= nowMs) return this.#resend(request)
    sent.markLate(request)
    this.#retryElsewhere([request])
  }

  /** Handles news of a group's leader. */
  onLeader(group: number, leader: NodeId): void {
    const { routes, sent, router, onMapStale } = this.#options
    const route = routes.get(group)
    if (route === undefined || this.#silentUntilMs.size === 0 || !route.isReachable(leader)) return
    if (router.addressOf(leader) === undefined) return onMapStale?.()
    const stranded = sent.waiting((request) => request.route === route && this.isSilent(request.target))
    const isLeaderSilent = route.leader !== null && this.isSilent(route.leader)
    const needsLeader = stranded.some(({ isStale }) => !isStale)
    if (!isLeaderSilent && !needsLeader) return
    route.confirm(leader)
    for (const request of stranded) this.#resend(request)
  }

  #onLinkEvent(node: NodeId, event: LinkEvent, reason?: string): void {
    if (event === 'silent') return this.#onSilent(node)
    if (event === 'lost') return this.#onLost(node, reason)
    this.#silentUntilMs.delete(node)
    for (const route of this.#options.routes.values()) route.markConnected(node)
    if (event === 'restored') this.#onRestored(node)
    else if (event === 'relayed') this.#onRelayed(node)
  }

  #onLost(node: NodeId, reason: string | undefined): void {
    const { routes, sent } = this.#options
    for (const route of routes.values()) {
      route.markLost(node)
      route.recordFailure(node, `could not be reached at ${reason}`)
    }
    this.#retryElsewhere(sent.takeLost(node))
  }

  /** Searches for the leaders of all groups that depend on a node. The next call may need one that is idle now. */
  #onSilent(node: NodeId): void {
    const { routes, sent, runtime, router, channel } = this.#options
    this.#silentUntilMs.set(node, runtime.nowMs() + silentIntervals * router.heartbeatIntervalMs)
    const awaited = new Set(
      sent.waiting(({ target, isStale }) => target === node && !isStale).map(({ route }) => route),
    )
    for (const route of routes.values()) {
      if (route.leader !== node && !awaited.has(route)) continue
      const others = route.members.filter((member) => member !== node)
      this.search.ask(route.group, others, awaited.has(route))
    }
    channel.flush()
  }

  /** Messages were lost, so the timeouts that grew meanwhile say nothing about the speed of the link. */
  #onRestored(node: NodeId): void {
    for (const request of this.#options.sent.waiting(({ target }) => target === node)) {
      request.route.resetTimeouts()
      this.#resend(request)
    }
  }

  /**
   * A new relay is no proof of loss: a thin uplink silences each connection that carries a large request. It therefore
   * only shortens the timeout, which still grows with each copy.
   */
  #onRelayed(node: NodeId): void {
    const { sent, attemptTimeoutMs } = this.#options
    for (const request of sent.waiting(({ target }) => target === node)) {
      const { route, expiresMs, timeoutMs, bytes, timeoutMultiplier } = request
      // The reply to an earlier large write has started the timeout again.
      const startMs = expiresMs - timeoutMs
      // The copies of a stale read go to a different node each time.
      const isRepeated = timeoutMultiplier > 1 && (request.isStale || route.hasFailed(node))
      const backoffMs = isRepeated ? attemptTimeoutMs * (timeoutMultiplier - 1) : 0
      // A write shares the link with the others of its burst.
      const burstMs = bytes > 0 ? Math.min(route.bytesInFlight / minBytesPerMs, attemptTimeoutMs) : 0
      request.resendMs = startMs + Math.max(backoffMs, 2 * route.latencyMs) + Math.max(burstMs, bytes / minBytesPerMs)
    }
  }

  #resend(request: SentRequest): void {
    this.#options.sent.markLate(request)
    this.#options.retry(request.operations)
  }

  #retryElsewhere(requests: readonly SentRequest[]): void {
    for (const { route, target, isStale, operations } of requests) {
      if (isStale) route.avoid(target)
      else route.abandon(target)
      this.#options.retry(operations)
    }
  }
}
