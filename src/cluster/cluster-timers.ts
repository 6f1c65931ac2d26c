/**
 * ClusterTimers provides the Raft timers that a node uses. They are a cluster-wide setting that the map holds from the
 * bootstrap on, so a node's own options apply only to the bootstrap.
 *
 * A cluster of 0.1.0-preview has no timers in its map. The first upgraded node stores its own, and each node adopts
 * them at its next start. Until all have, no leader trusts a lease.
 *
 * Invariants:
 * 1. The timers do not change while the node has a replica.
 * 2. A node that the map does not list as `untimed` uses the map's timers, and has them in its data directory.
 */

import { type MemberId, nodeOf } from '../base/node-id.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import type { Timers } from '../base/timers.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { Router } from '../shard/router.js'

export class ClusterTimers implements Timers {
  readonly #router: Router
  #current: Timers

  /** `own` holds the timers from the node's options, which apply if the map has none. */
  constructor(router: Router, own: Timers) {
    this.#router = router
    this.#current = router.map.timers ?? own
  }

  get electionTimeoutMs(): number {
    return this.#current.electionTimeoutMs
  }

  get heartbeatIntervalMs(): number {
    return this.#current.heartbeatIntervalMs
  }

  /** Adopts the timers of a map that replaces the assumed one. Call it only while the node has no replica. */
  adopt({ timers }: ClusterMap): void {
    this.#current = timers ?? this.#current
  }

  /** Whether the node uses the map's timers. */
  get matchesCluster(): boolean {
    const { timers } = this.#router.map
    return timers !== undefined && isSame(timers, this.#current)
  }

  /** Explains, as the end of a warning, which timers are not in effect. Returns null if there is nothing to warn of. */
  whyIgnored({ electionTimeoutMs, heartbeatIntervalMs }: PartialOptions<Timers>): string | null {
    const { timers } = this.#router.map
    if (timers !== undefined && !this.matchesCluster)
      return `uses ${formatTimers(this)} until it is restarted, while its cluster uses ${formatTimers(timers)}: until then, no read trusts a lease`
    const wanted = {
      ...this.#current,
      ...(electionTimeoutMs && { electionTimeoutMs }),
      ...(heartbeatIntervalMs && { heartbeatIntervalMs }),
    }
    if (isSame(wanted, this.#current)) return null
    return `uses its cluster's ${formatTimers(this)}, and ignores the configured ${formatTimers(wanted)}: timer options apply only when a cluster is bootstrapped`
  }

  /** Whether all these members use the map's timers. */
  isSharedBy(members: readonly MemberId[]): boolean {
    const { timers, untimed } = this.#router.map
    return (
      timers !== undefined && (untimed === undefined || !members.some((member) => untimed.includes(nodeOf(member))))
    )
  }
}

function formatTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): string {
  return `\`electionTimeoutMs\` ${electionTimeoutMs}, \`heartbeatIntervalMs\` ${heartbeatIntervalMs}`
}

function isSame(a: Timers, b: Timers): boolean {
  return a.electionTimeoutMs === b.electionTimeoutMs && a.heartbeatIntervalMs === b.heartbeatIntervalMs
}
