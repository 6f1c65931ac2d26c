/**
 * ProcessLeases holds the one lease to which each live process attaches keys, for plain calls and for transactions.
 *
 * Invariant: after `stop`, every lease ends: it is revoked if its process lives, and expires otherwise.
 */
import { permanent } from '../../../src/kv/calls/update-rules.js'
import type { KV, Lease, LifetimeOptions } from '../../../src/kv/kv.js'
import type { PlannedOperation } from '../planned-events.js'
import type { SimulatedProcess } from '../world.js'

export class ProcessLeases {
  readonly #leases = new Map<SimulatedProcess, Lease>()
  readonly #reach: (state: string) => void
  #isStopped = false

  constructor(reach: (state: string) => void) {
    this.#reach = reach
  }

  /** Returns the options that give a key its planned lifetime. */
  optionsFor({ kind, ttlMs }: PlannedOperation['lifetime'], kv: KV, process: SimulatedProcess): LifetimeOptions {
    if (kind === 'for-ever') return permanent
    // A paused process can get here after `stop`, when a new lease would never be revoked.
    if (kind === 'limited' || this.#isStopped) return { ttlMs }
    let lease = this.#leases.get(process)
    if (lease === undefined || lease.signal.aborted) {
      if (lease !== undefined) this.#reach('lease-lost')
      lease = kv.lease({ ttlMs })
      this.#leases.set(process, lease)
    }
    return { lease }
  }

  /** Revokes the process's lease, which deletes the keys attached to it. */
  async revoke(process: SimulatedProcess, timeoutMs: number): Promise<void> {
    const lease = this.#leases.get(process)
    this.#leases.delete(process)
    await lease?.revoke({ timeoutMs })
    this.#reach('lease-revoked')
  }

  stop(): void {
    this.#isStopped = true
    for (const [process, lease] of this.#leases)
      if (process.alive) process.complete(0, () => void lease.revoke().catch(() => {}))
  }
}
