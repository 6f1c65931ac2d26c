/**
 * Liveness detects that a node with which this node shares groups has fallen silent. One keepalive per node pair, every
 * two heartbeat intervals, stands in for the heartbeats of all quiesced groups (raft/leader/quiescence.ts).
 *
 * Invariants:
 * 1. Every node that sends Raft messages is monitored. Keepalives go in both directions, and only while quiesced
 *    heartbeats are exchanged. Busy groups need no keepalives.
 * 2. A silent node is reported once until it is heard from again. It is never reported because this node itself
 *    stalled, since messages that arrived during the stall are still unread (hazard p10).
 * 3. A report is only a hint: it makes followers campaign and quiesced leaders step down, and cannot cause any loss.
 * 4. A leader whose connection is lost is probed, at a limited rate. A follower sends only replies, so its transport
 *    would otherwise never dial again, and never find out that the leader's process has died.
 */
import type { NodeId } from '../base/node-id.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { Timers } from '../base/timers.js'

export interface LivenessOptions {
  readonly runtime: Runtime
  /** A node counts as silent when nothing has arrived from it for one election timeout. */
  readonly timers: Timers
  readonly sendKeepalive: (node: NodeId) => void
  readonly onSilent: (node: NodeId) => void
}

interface Peer {
  lastContactMs: number
  /** When a quiesced heartbeat was last sent to or received from the node. */
  lastQuiescedMs: number
  isSilent: boolean
}

/** The keepalive interval, in heartbeat intervals. */
const intervalHeartbeats = 2
/**
 * A node gets no more keepalives after this many keepalive intervals without a quiesced heartbeat. A quiesced leader
 * sends one every fourteen heartbeat intervals.
 */
const monitorIntervals = 100

/** The delay of a probe, in heartbeat intervals. */
const probeDelayHeartbeats = 0.05

export class Liveness {
  readonly #options: LivenessOptions
  readonly #peers = new Map<NodeId, Peer>()
  readonly #probes = new Map<NodeId, Cancel>()
  #cancel: Cancel | null = null
  #dueMs = 0
  #stopped = false

  constructor(options: LivenessOptions) {
    this.#options = options
  }

  get #intervalMs(): number {
    return intervalHeartbeats * this.#options.timers.heartbeatIntervalMs
  }

  /** Records that a message arrived from a node. */
  recordContact(node: NodeId, nowMs: number): void {
    const peer = this.#monitor(node, nowMs)
    peer.lastContactMs = nowMs
    peer.isSilent = false
  }

  /** Records that a quiesced heartbeat was sent to or received from a node, and starts the keepalives. */
  recordQuiesced(node: NodeId): void {
    const nowMs = this.#options.runtime.nowMs()
    this.#monitor(node, nowMs).lastQuiescedMs = nowMs
  }

  #monitor(node: NodeId, nowMs: number): Peer {
    if (!this.#peers.has(node))
      this.#peers.set(node, { lastContactMs: nowMs, lastQuiescedMs: Number.NEGATIVE_INFINITY, isSilent: false })
    if (this.#cancel === null && !this.#stopped) this.#schedule(this.#intervalMs)
    return this.#peers.get(node)!
  }

  /** Sends a node one keepalive soon. The delay lets a dying process close its listening socket too. */
  probe(node: NodeId): void {
    if (this.#stopped || this.#probes.has(node)) return
    const { runtime, timers, sendKeepalive } = this.#options
    const cancel = runtime.schedule(probeDelayHeartbeats * timers.heartbeatIntervalMs, () => {
      this.#probes.delete(node)
      sendKeepalive(node)
    })
    this.#probes.set(node, cancel)
  }

  /** Whether a monitored node was reported as silent, and has not been heard from since. */
  isSilent(node: NodeId): boolean {
    return this.#peers.get(node)?.isSilent === true
  }

  #schedule(delayMs: number): void {
    const { runtime } = this.#options
    this.#dueMs = runtime.nowMs() + delayMs
    // Defer once more: after an event loop stall, timers fire before the sockets are read.
    this.#cancel = runtime.schedule(delayMs, () => runtime.defer(() => this.#check()))
  }

  #check(): void {
    this.#cancel = null
    if (this.#stopped) return
    const { runtime, timers, sendKeepalive, onSilent } = this.#options
    const intervalMs = this.#intervalMs
    // With a long heartbeat interval, an election timeout may pass between two keepalives.
    const silenceMs = Math.max(timers.electionTimeoutMs, 2 * intervalMs)
    const nowMs = runtime.nowMs()
    const wasStalled = nowMs - this.#dueMs >= intervalMs
    let delayMs = intervalMs
    for (const [node, peer] of this.#peers) {
      if (nowMs - peer.lastQuiescedMs <= monitorIntervals * intervalMs) sendKeepalive(node)
      else if (peer.isSilent) this.#peers.delete(node)
      if (wasStalled) peer.lastContactMs = Math.max(peer.lastContactMs, nowMs - silenceMs + 2 * intervalMs)
      else if (!peer.isSilent && nowMs - peer.lastContactMs >= silenceMs) {
        peer.isSilent = true
        onSilent(node)
      }
      // All followers must notice the silence at the same time, to campaign in their order.
      if (!peer.isSilent) delayMs = Math.min(delayMs, Math.max(1, peer.lastContactMs + silenceMs - nowMs))
    }
    if (this.#peers.size > 0) this.#schedule(delayMs)
  }

  stop(): void {
    this.#stopped = true
    this.#cancel?.()
    for (const cancel of this.#probes.values()) cancel()
  }
}
