/**
 * ClusterTimers: the timers that a node lives by. They are the cluster's: its map has them since it was founded, and
 * the node's own options count only then.
 *
 * A cluster of the first version has none. The first node of this version puts in its own, and each node takes them
 * over when it starts next; until all have, no leader trusts a lease.
 *
 * Invariants:
 * 1. They do not change while there is a replica.
 * 2. A node that the map does not name as untimed lives by the map's, and has them in its folder.
 */
import { type MemberId, nodeOf } from '../base/node-id.js'
import type { Timers } from '../base/timers.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { Router } from '../shard/router.js'

export class ClusterTimers implements Timers {
  readonly #router: Router
  #current: Timers

  /** `own`: what the options say. */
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

  /** The cluster turned out to be another one, and there is no replica yet. */
  follow({ timers }: ClusterMap): void {
    this.#current = timers ?? this.#current
  }

  /** Whether the node lives by what the map says. */
  get isClusters(): boolean {
    const { timers } = this.#router.map
    return timers !== undefined && isSame(timers, this.#current)
  }

  /** What there is to say of options that are not obeyed; null for nothing. */
  whyIgnored({ electionTimeoutMs, heartbeatIntervalMs }: Partial<Timers>): string | null {
    const { timers } = this.#router.map
    if (timers !== undefined && !this.isClusters)
      return `lives by ${textOf(this)} until it is started again, and its cluster by ${textOf(timers)}: until then no read trusts a lease`
    const wanted = {
      ...this.#current,
      ...(electionTimeoutMs && { electionTimeoutMs }),
      ...(heartbeatIntervalMs && { heartbeatIntervalMs }),
    }
    if (isSame(wanted, this.#current)) return null
    return `lives by ${textOf(this)} of its cluster, and not by ${textOf(wanted)} of its options: those count when a cluster is founded`
  }

  /** Whether all these members do. */
  isSharedBy(members: readonly MemberId[]): boolean {
    const { timers, untimed } = this.#router.map
    return (
      timers !== undefined && (untimed === undefined || !members.some((member) => untimed.includes(nodeOf(member))))
    )
  }
}

function textOf({ electionTimeoutMs, heartbeatIntervalMs }: Timers): string {
  return `electionTimeoutMs ${electionTimeoutMs}, heartbeatIntervalMs ${heartbeatIntervalMs}`
}

function isSame(a: Timers, b: Timers): boolean {
  return a.electionTimeoutMs === b.electionTimeoutMs && a.heartbeatIntervalMs === b.heartbeatIntervalMs
}
