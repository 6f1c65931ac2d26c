/**
 * OutageDetector finds the end of a network outage under one dialled connection. TCP doubles the delay between its
 * retransmissions, so the connection itself may stay silent for as long again as the outage lasted.
 *
 * While the peer owes a response, each check sends a probe: a TCP connection that is closed as soon as it opens. The
 * peer's kernel answers it, so a busy process or a long queue fails no probe.
 *
 * Invariants:
 * 1. An outage is reported only if probes were lost, a later one was answered, and the connection is still silent.
 * 2. Probing stops at the first answer, so that it does not fill the accept queue of a paused process.
 * 3. Probes go to the connection's IP address, and need no DNS lookup.
 * 4. Time is counted in checks, so that a blocked event loop in this process does not count against the peer.
 */
import { connect, isIP, type Socket } from 'node:net'
import type { TcpConnection } from './connection.js'
import type { Target } from './credentials.js'

/** Short timeouts make the transport's timer faster, but must not shorten the life of a probe. */
const minCheckIntervalMs = 200
/** A probe is closed before its SYN is retransmitted after one second, which would hide the loss. */
const maxOpenProbes = 3
/** A single lost probe is ordinary packet loss. A link that has recently been slow must lose twice this number. */
const minLostProbes = 2
/** Limits the tolerance for a slow link to about two seconds. */
const maxToleratedChecks = 10
/** Halves the tolerance in about three seconds of prompt responses. */
const toleranceDecay = 0.95

export class OutageDetector {
  readonly #connection: TcpConnection
  readonly #onOutageEnded: () => void
  readonly #port: number
  #host: string
  readonly #probes: Socket[] = []
  #sentProbes = 0
  /** Whether a probe was answered during the current silence. */
  #isHostReachable = false
  /** Whether bytes have arrived after unanswered probes, and a ping is testing the other direction. */
  #isConfirming = false
  #checkedMs = Number.NEGATIVE_INFINITY
  #bytesRead = 0
  #silentChecks = 0
  /** The length of recent silences that ended by themselves. Shorter ones are not probed. */
  #toleratedChecks = 0

  constructor(connection: TcpConnection, { host, port }: Target, onOutageEnded: () => void) {
    this.#connection = connection
    this.#onOutageEnded = onOutageEnded
    this.#host = host
    this.#port = port
    connection.socket.on('connectionAttempt', (ip) => (this.#host = ip)).on('connect', () => this.reset())
  }

  /** Pings a peer that owes a response, and probes its host if it still owes one at later checks. */
  check(nowMs: number): void {
    if (nowMs - this.#checkedMs < minCheckIntervalMs) return
    this.#checkedMs = nowMs
    const connection = this.#connection
    const { bytesRead, connecting } = connection.socket
    if (bytesRead !== this.#bytesRead) {
      this.#bytesRead = bytesRead
      // Each direction backs off separately, so the first bytes after unanswered probes do not show that both work.
      if (this.#probes.length > 0 && !this.#isConfirming) {
        this.#isConfirming = true
        connection.ping(nowMs)
        return
      }
      this.#toleratedChecks = Math.min(maxToleratedChecks, Math.max(this.#toleratedChecks, this.#silentChecks))
      this.reset()
    }
    if (this.#silentChecks === 0) this.#toleratedChecks *= toleranceDecay
    if (connection.state === 'open' && !connection.hasSentSinceReceiving) return
    this.#silentChecks++
    if (this.#silentChecks === 1 && !connecting) connection.ping(nowMs)
    else if (this.#silentChecks > this.#toleratedChecks && !this.#isHostReachable) this.#probe()
  }

  #probe(): void {
    const { socket } = this.#connection
    const host = socket.remoteAddress ?? this.#host
    if (isIP(host) === 0) return
    const followsLoss = this.#sentProbes++ >= minLostProbes * (this.#toleratedChecks > 1 ? 2 : 1)
    const onAnswer = (): void => {
      probe.destroy()
      // A dial that a probe has overtaken has lost its SYN, and has no frames to lose.
      const isOutage = socket.connecting || followsLoss
      // The next check confirms that the connection has recovered by itself.
      if (isOutage && socket.bytesRead !== this.#bytesRead) return
      this.#isHostReachable = true
      this.#closeProbes()
      if (isOutage) this.#onOutageEnded()
    }
    const probe = connect({ host, port: this.#port }, onAnswer).on('error', ({ code }: NodeJS.ErrnoException) => {
      if (code === 'ECONNREFUSED' && this.#probes.includes(probe)) onAnswer()
    })
    if (this.#probes.push(probe) > maxOpenProbes) this.#probes.shift()?.destroy()
  }

  #closeProbes(): void {
    for (const probe of this.#probes.splice(0)) probe.destroy()
  }

  /** Forgets the current silence, and closes its probes. */
  reset(): void {
    this.#closeProbes()
    this.#silentChecks = 0
    this.#sentProbes = 0
    this.#isHostReachable = false
    this.#isConfirming = false
  }
}
