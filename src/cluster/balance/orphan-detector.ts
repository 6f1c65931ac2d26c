/**
 * OrphanDetector finds replicas that were removed from their group without being notified. A replica that has had no
 * leader for a while asks the group's nodes, in rotation, whether it is still a member.
 *
 * Invariant: only a leader's explicit `no` counts as a removal (replica-service.ts). Silence never does.
 */

import { inBackground } from '../../base/background.js'
import type { Replica } from '../../engine/replica.js'
import { askNode } from '../../transport/rpc/node-context.js'
import type { MemberContext } from '../member-context.js'
import { MembershipResponse, membershipQuery, replicaRequestTimeoutMs } from './replica-service.js'

/** A local replica that has no leader. */
interface Orphan {
  readonly replica: Replica
  readonly sinceMs: number
  nextQueryAtMs: number
  nextNode: number
}

/** A replica checks its membership after this many election timeouts without a leader. */
const orphanAfterTimeouts = 12
/**
 * The same for a replica on a node that should not hold the group. It was most likely removed, and the node may be
 * waiting for that before it closes.
 */
const unwantedAfterTimeouts = 2
const unwantedRetryMs = 250

type OrphanDetectorOptions = Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'timers'>

export class OrphanDetector {
  readonly #context: OrphanDetectorOptions
  readonly #onRemoved: (replica: Replica) => void
  readonly #orphans = new Map<number, Orphan>()

  /** `onRemoved` is called when a leader has confirmed that a replica is no longer a member of its group. */
  constructor(context: OrphanDetectorOptions, onRemoved: (replica: Replica) => void) {
    this.#context = context
    this.#onRemoved = onRemoved
  }

  /** Stops tracking a group that this node leads. */
  forget(group: number): void {
    this.#orphans.delete(group)
  }

  #isWantedHere({ group }: Replica): boolean {
    return this.#context.router.membersOf(group).includes(this.#context.nodeId)
  }

  /** Checks a replica that is not a leader, and queries its membership if it has had no leader for too long. */
  check(replica: Replica): void {
    const { runtime, timers } = this.#context
    const nowMs = runtime.nowMs()
    let orphan = this.#orphans.get(replica.group)
    if (replica.core.leader !== null) {
      this.#orphans.delete(replica.group)
      return
    }
    if (orphan?.replica !== replica) {
      orphan = { replica, sinceMs: nowMs, nextQueryAtMs: 0, nextNode: 0 }
      this.#orphans.set(replica.group, orphan)
    }
    const timeouts = this.#isWantedHere(replica) ? orphanAfterTimeouts : unwantedAfterTimeouts
    if (nowMs - orphan.sinceMs < timers.electionTimeoutMs * timeouts || nowMs < orphan.nextQueryAtMs) return
    inBackground(this.#queryMembership(orphan))
  }

  async #queryMembership(orphan: Orphan): Promise<void> {
    const { router, nodeId, runtime } = this.#context
    const { replica } = orphan
    const nodes = router.membersOf(replica.group).filter((node) => node !== nodeId)
    const node = nodes[orphan.nextNode++ % Math.max(1, nodes.length)]
    orphan.nextQueryAtMs = runtime.nowMs() + (this.#isWantedHere(replica) ? replicaRequestTimeoutMs : unwantedRetryMs)
    if (node === undefined) return
    const { response } = await askNode(this.#context, node, membershipQuery(replica.group, replica.member))
    if (response === MembershipResponse.no) this.#onRemoved(replica)
    // The responder leads the group, and will contact this member by itself.
    if (response === MembershipResponse.yes) orphan.nextQueryAtMs = runtime.nowMs() + 10 * replicaRequestTimeoutMs
  }
}
