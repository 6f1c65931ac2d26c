/**
 * Moves of a plan: somebody wants a shard in another group, while faults go on, and somebody else may want it elsewhere
 * at the same time, or other groups. Whether it comes to that in time is chance here; that no two groups serve a shard,
 * and that it is what it was, is seen by all else (checker.ts, reference.ts), and that all is settled in the end, by
 * `healing.ts`.
 */
import { ClosedError, InvalidArgumentError, RefusedError, UnavailableError } from '../../../src/base/errors.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { NodePlan } from '../plan.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { World } from '../world.js'

const timeoutMs = 5000

/** `isRefusable`: there may be no such group any more, or no other one. */
function isExcused(error: unknown, isRefusable: boolean): boolean {
  if (isRefusable && error instanceof InvalidArgumentError) return true
  return error instanceof UnavailableError || error instanceof ClosedError || error instanceof RefusedError
}

export interface MovesEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  home(client: number): SimulatedNode
  violation(invariant: string, message: string): void
}

export class NodeMoves {
  #isStopped = false

  constructor({ world, plan, checker, home, violation }: MovesEnvironment) {
    const changes = plan.groupChanges ?? []
    for (const { atUs, client, removed } of changes)
      world.schedule(atUs, () => {
        const { process, node, name } = home(client)
        if (process === null || node === null || this.#isStopped) return
        process.complete(0, () => {
          const { cluster } = node
          const changed =
            removed === null ? cluster.addGroup({ timeoutMs }) : cluster.removeGroup(removed, { timeoutMs })
          changed.then(
            () => checker.reach(removed === null ? 'group-added' : 'group-removed'),
            (error: unknown) => {
              if (!isExcused(error, true) && process.alive)
                violation('S5', `a change of the groups by ${name} failed: ${describeError(error)}`)
            },
          )
        })
      })
    for (const { atUs, client, shard, group } of plan.moves ?? []) {
      // A plan that is made smaller may have fewer groups.
      if (group > plan.groups) continue
      world.schedule(atUs, () => {
        const { process, node, name } = home(client)
        if (process === null || node === null || this.#isStopped) return
        process.complete(0, () => {
          node.cluster.moveShard(shard, group, { timeoutMs }).then(
            () => checker.reach('shard-moved'),
            (error: unknown) => {
              checker.reach('shard-not-moved')
              if (!isExcused(error, changes.length > 0) && process.alive)
                violation('S5', `a move of shard ${shard} by ${name} failed: ${describeError(error)}`)
            },
          )
        })
      })
    }
  }

  /** Nobody wants anything more. */
  stop(): void {
    this.#isStopped = true
  }
}
