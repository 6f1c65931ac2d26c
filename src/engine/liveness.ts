/**
 * Liveness detects the failure of nodes with which this node shares quiesced groups. One keepalive per node pair, every
 * two heartbeat intervals, stands in for the heartbeats of all quiesced groups (raft/leader/quiescence.ts).
 *
 * Invariants:
 * 1. Only nodes that share quiesced groups are monitored, in both directions, and only while quiesced heartbeats are
 *    exchanged. Busy groups need no keepalives.
 * 2. A silent node is reported once until it is heard from again. It is never reported because this node itself
 *    stalled, since messages that arrived during the stall are still unread (hazard p10).
 * 3. A report is only a hint: it makes followers request pre-votes, and cannot cause any loss.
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
 * A node is no longer monitored after this many keepalive intervals without a quiesced heartbeat. A quiesced leader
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
    const peer = this.#peers.get(node)
    if (peer === undefined) return
    peer.lastContactMs = nowMs
    peer.isSilent = false
  }

  /** Records that a quiesced heartbeat was sent to or received from a node, and starts monitoring that node. */
  recordQuiesced(node: NodeId): void {
    if (this.#stopped) return
    const nowMs = this.#options.runtime.nowMs()
    const peer = this.#peers.get(node)
    if (peer === undefined) this.#peers.set(node, { lastContactMs: nowMs, lastQuiescedMs: nowMs, isSilent: false })
    else peer.lastQuiescedMs = nowMs
    if (this.#cancel === null) this.#schedule()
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

  #schedule(): void {
    const { runtime } = this.#options
    const intervalMs = this.#intervalMs
    this.#dueMs = runtime.nowMs() + intervalMs
    // Defer once more: after an event loop stall, timers fire before the sockets are read.
    this.#cancel = runtime.schedule(intervalMs, () => runtime.defer(() => this.#check()))
  }

  #check(): void {
    this.#cancel = null
    if (this.#stopped) return
    const { runtime, timers, sendKeepalive, onSilent } = this.#options
    const intervalMs = this.#intervalMs
    const silenceMs = timers.electionTimeoutMs
    const nowMs = runtime.nowMs()
    const wasStalled = nowMs - this.#dueMs >= intervalMs
    for (const [node, peer] of this.#peers) {
      if (nowMs - peer.lastQuiescedMs > monitorIntervals * intervalMs) {
        this.#peers.delete(node)
        continue
      }
      sendKeepalive(node)
      if (wasStalled) peer.lastContactMs = Math.max(peer.lastContactMs, nowMs - silenceMs + 2 * intervalMs)
      else if (!peer.isSilent && nowMs - peer.lastContactMs >= silenceMs) {
        peer.isSilent = true
        onSilent(node)
      }
    }
    if (this.#peers.size > 0) this.#schedule()
  }

  stop(): void {
    this.#stopped = true
    this.#cancel?.()
    for (const cancel of this.#probes.values()) cancel()
  }
}
