/**
 * Admission limits the number of connections that a TCP endpoint accepts.
 *
 * Invariants:
 * 1. Members and clients are counted separately, both in total and per host, so clients can never crowd out a member.
 * 2. A connection that has not sent its hello counts as neither. The acceptor limits those separately, and closes the
 *    oldest first.
 */

export interface AdmissionLimits {
  readonly maxConnections: number
  readonly maxConnectionsPerHost: number
}

class ConnectionCount {
  total = 0
  readonly #byHost = new Map<string, number>()

  forHost(host: string): number {
    return this.#byHost.get(host) ?? 0
  }

  add(host: string, delta: 1 | -1): void {
    const count = this.forHost(host) + delta
    this.total += delta
    if (count === 0) this.#byHost.delete(host)
    else this.#byHost.set(host, count)
  }
}

export class Admission {
  readonly #limits: AdmissionLimits
  readonly #members = new ConnectionCount()
  readonly #clients = new ConnectionCount()

  constructor(limits: AdmissionLimits) {
    this.#limits = limits
  }

  /** Admits a connection and returns a function that releases its slot. Returns null if a limit has been reached. */
  admit(host: string, isClient: boolean): (() => void) | null {
    const count = isClient ? this.#clients : this.#members
    const { maxConnections, maxConnectionsPerHost } = this.#limits
    if (count.total >= maxConnections || count.forHost(host) >= maxConnectionsPerHost) return null
    count.add(host, 1)
    return () => count.add(host, -1)
  }
}
