/**
 * Admission: how many may connect to a TCP end.
 *
 * Invariants:
 * 1. Members and clients are counted apart, each in all and per host: however many clients there are, and however often
 *    they try, a member finds room.
 * 2. Who has not said hello is neither: the number of those is bounded by itself, and the newest come first.
 */

export interface AdmissionLimits {
  readonly maxConnections: number
  readonly maxConnectionsPerHost: number
}

class Count {
  all = 0
  readonly #ofHost = new Map<string, number>()

  of(host: string): number {
    return this.#ofHost.get(host) ?? 0
  }

  add(host: string, change: 1 | -1): void {
    const count = this.of(host) + change
    this.all += change
    if (count === 0) this.#ofHost.delete(host)
    else this.#ofHost.set(host, count)
  }
}

export class Admission {
  readonly #limits: AdmissionLimits
  readonly #members = new Count()
  readonly #clients = new Count()

  constructor(limits: AdmissionLimits) {
    this.#limits = limits
  }

  /** Lets one in, and returns how to let it go; null when there is no room. */
  enter(host: string, isClient: boolean): (() => void) | null {
    const count = isClient ? this.#clients : this.#members
    const { maxConnections, maxConnectionsPerHost } = this.#limits
    if (count.all >= maxConnections || count.of(host) >= maxConnectionsPerHost) return null
    count.add(host, 1)
    return () => count.add(host, -1)
  }
}
