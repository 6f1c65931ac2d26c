/**
 * Links finds out whether this process's KV requests reach each node, and chooses a relay for a node that only others
 * can reach. It probes a node whose replies are overdue, once per heartbeat interval, until the direct link answers.
 * See docs/internals/links.md.
 *
 * Invariants:
 * 1. Only a reply proves that a link works. Other traffic from a node does not show that it receives anything.
 * 2. Silence is counted in unanswered probes, not in time, so a stall of this process counts against no node.
 * 3. A link that answers its first probes late was slow, and gets more time. One that skips them has lost messages.
 * 4. A relay is used only after two round trips through it, during which the path in use has answered nothing.
 */
import { ControlLoop } from '../../base/control-loop.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { Address } from '../../transport/transport.js'
import type { Router } from '../router.js'

/**
 * What happens to the path to a node. Events are hints: a client that misses one falls back on its timeouts.
 *
 * - `lost`: the transport has lost the connection, and the requests in flight.
 * - `silent`: the node answers no probes. This is repeated with each probe.
 * - `alive`: the node answers again, and no loss is known.
 * - `relayed`: requests now take a new relay. Those in flight are either lost or slow.
 * - `restored`: the node answers again, after messages were lost.
 */
export type LinkEvent = 'lost' | 'silent' | 'alive' | 'relayed' | 'restored'
/** `reason` is set for `lost`. It has the address and the transport's cause. */
export type LinkListener = (node: NodeId, event: LinkEvent, reason?: string) => void

/** A member that does not answer this process directly. */
export interface BrokenLink {
  /** The id of that member. */
  readonly node: NodeId
  /** The member that forwards this process's requests to it, or null if none can reach it. */
  readonly relay: NodeId | null
}

export interface LinksOptions {
  readonly runtime: Runtime
  readonly router: Router
  readonly localNode: NodeId | undefined
  readonly sendProbe: (node: NodeId, relay: NodeId | null, requestId: number) => void
}

// These are measured in heartbeat intervals.
/** The most extra time that a slow link gets before it counts as silent. That must happen before an election ends. */
const maxSilenceGrace = 4
/** The most extra time that a slow link gets before relays are tried. */
const maxRelayGrace = 80
/** The extra time of a link is halved whenever it has needed no probe for this long. */
const graceHalfLife = 10
/**
 * A thin link is silent while it carries a large request, and a copy would silence the relay too. So for
 * `largeRequestIntervals` after such a request, a link gets this much extra time before relays are tried.
 */
const largeRequestGrace = 8
const largeRequestIntervals = 30
/** For this long after a request, a link is probed at the full rate. */
const demandIntervals = 10
/** The time between the probes of a link for which nothing waits. */
const idleIntervals = 10
/** A link without a relay is listed as broken after this long. */
const brokenIntervals = 10
/** Answers that were held up together may arrive in any order within this time. */
const reorderIntervals = 0.2

/** A transport may lose this many probes without a failure of the link. */
const toleratedLosses = 1
/** The relays that are tried in rotation in one round, besides the member that has replied last. */
const relaysPerRound = 2
const maxProbes = 4096
/** Probes have the highest request ids, so their replies need no lookup to be recognized. */
export const firstProbeId = 2 ** 51

/**
 * The path to one node. A series of probes lasts from an overdue reply until the direct link answers. It consists of
 * numbered rounds, each of which probes the direct link, the relay in use, and other relays if one is needed.
 */
class NodeLink {
  readonly node: NodeId
  /** Runs the rounds. */
  readonly loop: ControlLoop
  /** The member that forwards the requests, or null while they are sent directly. */
  relay: NodeId | null = null
  /** Whether the path in use has missed more rounds than its grace allows. */
  isSilent = false
  /** Why the transport has lost the node at its current address, unless the node has replied since. */
  lossReason: string | undefined
  /** When the current series of probes began. Null while the direct link works. */
  probingSinceMs: number | null = null
  /** When the last series ended. */
  answeredMs = Number.NEGATIVE_INFINITY
  /** When the node last replied directly to any request. */
  repliedMs = Number.NEGATIVE_INFINITY
  /** When the path in use last showed life. */
  aliveMs = Number.NEGATIVE_INFINITY
  /** When a caller last waited for the node. */
  neededMs = Number.NEGATIVE_INFINITY
  /** When a large request was last sent to the node. */
  largeRequestMs = Number.NEGATIVE_INFINITY
  /** The number of the last round. */
  round = 0
  /** The round in which the last series ended. Answers from up to this round are outdated. */
  directRound = 0
  /** The last round that was answered through the relay, or in which the relay was chosen. */
  relayRound = 0
  /** An answer from up to this round would show that probes were only reordered. 0 if no loss is suspected. */
  skippedRound = 0
  /** The number of rounds since the path in use last showed life. */
  missed = 0
  /** The further rounds that the path may miss, because it has recently been slow. */
  grace = 0

  constructor(node: NodeId, runtime: Runtime, probe: (link: NodeLink) => void) {
    this.node = node
    this.loop = new ControlLoop(runtime, () => probe(this))
  }
}

interface Probe {
  readonly link: NodeLink
  readonly relay: NodeId | null
  readonly round: number
  readonly sentMs: number
  /** Whether it follows an answer through the same relay. */
  readonly isSecond: boolean
}

export class Links {
  readonly #options: LinksOptions
  readonly #links = new Map<NodeId, NodeLink>()
  /** The unanswered probes, by request id. */
  readonly #probes = new Map<number, Probe>()
  readonly #listeners: LinkListener[] = []
  #nextProbeId = firstProbeId
  #lastReplier: NodeId | undefined
  #isClosed = false

  constructor(options: LinksOptions) {
    this.#options = options
  }

  onEvent(listener: LinkListener): void {
    this.#listeners.push(listener)
  }

  get broken(): BrokenLink[] {
    return this.#options.router.map.nodes.flatMap(({ id }) => {
      const link = this.#links.get(id)
      if (link === undefined || link.probingSinceMs === null) return []
      const isBroken =
        link.relay !== null || (link.isSilent && this.#intervalsSince(link.probingSinceMs) >= brokenIntervals)
      return isBroken ? [{ node: id, relay: link.isSilent ? null : link.relay }] : []
    })
  }

  /** Returns for how long a node has answered no probe, directly or through a relay; 0 unless it is silent. */
  silentForMs(node: NodeId): number {
    const link = this.#links.get(node)
    if (!link?.isSilent || link.probingSinceMs === null) return 0
    return this.#options.runtime.nowMs() - Math.max(link.probingSinceMs, link.aliveMs)
  }

  /** Returns the relay for a node, or null for the direct link. `isAwaited` says whether a caller needs the reply. */
  relayFor(node: NodeId, isAwaited: boolean): NodeId | null {
    const link = this.#links.get(node)
    if (link === undefined || link.probingSinceMs === null) return null
    if (isAwaited) this.check(node, true)
    return link.relay
  }

  /** Records that a request is being sent that may occupy a thin link for a noticeable time. */
  onLargeRequest(node: NodeId): void {
    this.#link(node).largeRequestMs = this.#options.runtime.nowMs()
  }

  /** Starts probing a node, unless it has just replied. `isAwaited` says whether a caller is waiting for it. */
  check(node: NodeId, isAwaited: boolean): void {
    const { runtime, localNode } = this.#options
    if (node === localNode || this.#isClosed) return
    const link = this.#link(node)
    const wasIdle = !this.#isNeeded(link)
    if (isAwaited) link.neededMs = runtime.nowMs()
    if (link.probingSinceMs === null) return this.#startSeries(link)
    // An idle link is probed rarely, and the caller should not have to wait for its next round.
    if (isAwaited && wasIdle) link.loop.wakeWithin(0)
  }

  #startSeries(link: NodeLink): void {
    const { runtime, router } = this.#options
    const hasJustReplied = runtime.nowMs() - link.repliedMs < router.heartbeatIntervalMs
    if (hasJustReplied) return
    link.probingSinceMs = runtime.nowMs()
    link.grace /= 2 ** (this.#intervalsSince(link.answeredMs) / graceHalfLife)
    link.loop.wakeWithin(0)
  }

  /** Returns why a node is unreachable. Each loss starts probes, so this ends by itself when the node is back. */
  whyUnreachable(node: NodeId): string | undefined {
    return this.#links.get(node)?.lossReason
  }

  /** Handles the transport's report that a node is lost at one of its addresses, which may be a former one. */
  onLost(node: NodeId, address: Address, reason = 'the connection was lost'): void {
    const { localNode, router } = this.#options
    // The map may list this node at an address that it has left. Its own service is called directly, and is never lost.
    if (node === localNode) return
    const lost = this.#link(node)
    lost.repliedMs = Number.NEGATIVE_INFINITY
    if (address === router.addressOf(node)) lost.lossReason = reason
    for (const link of this.#links.values()) {
      if ((link.relay ?? link.node) !== node) continue
      link.relay = null
      this.#emit(link, 'lost', `${address}: ${reason}`)
    }
    this.check(node, false)
  }

  /** Handles the transport's report of a new connection, which is worth a probe. */
  onConnected(node: NodeId): void {
    const link = this.#link(node)
    this.#emit(link, 'alive')
    if (link.probingSinceMs !== null && !this.#isClosed) this.#probe(link, null)
  }

  /** Records a reply that has arrived directly from a node, which may have relayed it. */
  onReply(from: NodeId, requestId: number): void {
    const link = this.#link(from)
    link.repliedMs = this.#options.runtime.nowMs()
    this.#lastReplier = from
    if (link.relay === null) this.#recordLife(link)
    if (requestId >= firstProbeId) this.#onProbeAnswer(from, requestId)
  }

  #onProbeAnswer(from: NodeId, requestId: number): void {
    const probe = this.#probes.get(requestId)
    if (probe === undefined) return
    this.#probes.delete(requestId)
    const { link, relay, round } = probe
    if (from !== (relay ?? link.node)) return
    const wasOnlyReordered = relay === link.relay && round <= link.skippedRound
    if (wasOnlyReordered) link.skippedRound = 0
    if (round <= link.directRound) return

    if (relay === null) this.#onDirectAnswer(probe)
    else if (relay === link.relay) this.#onRelayAnswer(probe)
    else this.#onCandidateAnswer(probe)
  }

  /** Ends the series, and leaves the relay. */
  #onDirectAnswer(probe: Probe): void {
    const { link } = probe
    const hasSkippedRounds = this.#checkForLoss(probe, link.directRound)
    if (!hasSkippedRounds) link.grace = Math.max(link.grace, this.#graceFor(probe))
    link.directRound = link.round
    link.probingSinceMs = null
    link.relay = null
    link.answeredMs = link.repliedMs
    this.#recordLife(link)
  }

  /** Handles an answer through the relay in use. */
  #onRelayAnswer(probe: Probe): void {
    const { link, round } = probe
    this.#checkForLoss(probe, link.relayRound)
    link.relayRound = Math.max(link.relayRound, round)
    this.#recordRelayedLife(probe)
  }

  /** Makes a member the relay at its second answer, unless the path in use has recovered. */
  #onCandidateAnswer(probe: Probe): void {
    const { link, relay, isSecond } = probe
    if (!this.#needsRelay(link)) return
    if (!isSecond) return this.#probe(link, relay, true)
    link.relay = relay
    link.relayRound = link.round
    this.#recordRelayedLife(probe)
    this.#emit(link, 'relayed')
  }

  /** The series goes on while a relay is in use, so the grace decays with each answer instead of between series. */
  #recordRelayedLife(probe: Probe): void {
    const { link } = probe
    link.grace = Math.max(link.grace / 2 ** (1 / graceHalfLife), this.#graceFor(probe))
    this.#recordLife(link)
  }

  /** Returns whether an answer has skipped rounds. If so, it reports a loss, unless their answers follow shortly. */
  #checkForLoss({ link, round }: Probe, settledRound: number): boolean {
    const { runtime, router } = this.#options
    const expectedRound = settledRound + 1 + toleratedLosses
    if (round <= expectedRound) return false
    link.skippedRound = expectedRound
    runtime.schedule(reorderIntervals * router.heartbeatIntervalMs, () => {
      if (link.skippedRound === expectedRound) this.#emit(link, 'restored')
    })
    return true
  }

  #graceFor({ sentMs }: Probe): number {
    return Math.min(1.5 * this.#intervalsSince(sentMs), maxRelayGrace)
  }

  #recordLife(link: NodeLink): void {
    link.aliveMs = this.#options.runtime.nowMs()
    link.missed = 0
    link.lossReason = undefined
    if (!link.isSilent) return
    link.isSilent = false
    this.#emit(link, 'alive')
  }

  #runRound(link: NodeLink): void {
    const { router } = this.#options
    if (link.probingSinceMs === null) return
    const isNeeded = this.#isNeeded(link)
    const hasLeftCluster = router.node(link.node) === undefined
    if (hasLeftCluster && !isNeeded) {
      this.#links.delete(link.node)
      return
    }
    // The first rounds are quick in any case, so that the next request finds a relay in place.
    const isUrgent = isNeeded || this.#intervalsSince(link.probingSinceMs) < demandIntervals
    link.loop.wakeWithin((isUrgent ? 1 : idleIntervals) * router.heartbeatIntervalMs)
    link.round++
    link.isSilent = link.missed > Math.min(link.grace, maxSilenceGrace)
    // The new round counts as missed until it is answered.
    link.missed++
    const candidates = this.#needsRelay(link) ? this.#candidates(link) : []
    for (const relay of new Set([null, link.relay, ...candidates])) this.#probe(link, relay)
    if (link.isSilent) this.#emit(link, 'silent')
  }

  /** Returns the members to try as the relay of a link in this round. */
  #candidates({ node, round }: NodeLink): NodeId[] {
    const { router, localNode } = this.#options
    const others = router.map.nodes.map(({ id }) => id).filter((id) => id !== node && id !== localNode)
    return others.filter(
      (id, index) => id === this.#lastReplier || (index + round * relaysPerRound) % others.length < relaysPerRound,
    )
  }

  #probe(link: NodeLink, relay: NodeId | null, isSecond = false): void {
    const requestId = this.#nextProbeId++
    this.#probes.delete(requestId - maxProbes)
    this.#probes.set(requestId, { link, relay, round: link.round, sentMs: this.#options.runtime.nowMs(), isSecond })
    this.#options.sendProbe(link.node, relay, requestId)
  }

  #link(node: NodeId): NodeLink {
    let link = this.#links.get(node)
    if (link === undefined) {
      link = new NodeLink(node, this.#options.runtime, (due) => this.#runRound(due))
      this.#links.set(node, link)
    }
    return link
  }

  #needsRelay({ missed, grace, largeRequestMs }: NodeLink): boolean {
    const minGrace = this.#intervalsSince(largeRequestMs) < largeRequestIntervals ? largeRequestGrace : 0
    return missed > 2 + Math.max(Math.floor(grace), minGrace)
  }

  #isNeeded({ neededMs }: NodeLink): boolean {
    return this.#intervalsSince(neededMs) < demandIntervals
  }

  #intervalsSince(timeMs: number): number {
    const { runtime, router } = this.#options
    return (runtime.nowMs() - timeMs) / router.heartbeatIntervalMs
  }

  #emit({ node }: NodeLink, event: LinkEvent, reason?: string): void {
    for (const listener of this.#listeners) listener(node, event, reason)
  }

  close(): void {
    this.#isClosed = true
    this.#probes.clear()
    for (const { loop } of this.#links.values()) loop.close()
  }
}
