/**
 * Requests the shard moves and group changes of a plan while faults are active. Requests can conflict with each other,
 * and may not complete in time. Other modules do the checking: checker.ts and reference.ts verify that no two groups
 * serve a shard and that its data is preserved, and healing.ts verifies that all moves eventually finish.
 */
import { ClosedError, InvalidArgumentError, RefusedError, UnavailableError } from '../../../src/base/errors.js'
import type { ViolationCode } from '../../violation.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { NodePlan } from '../plan.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { World } from '../world.js'

const timeoutMs = 5000

/**
 * Returns whether an error is expected. `isRefusable` means that the group may have been removed, or may be the last
 * one.
 */
function isExcused(error: unknown, isRefusable: boolean): boolean {
  if (isRefusable && error instanceof InvalidArgumentError) return true
  return error instanceof UnavailableError || error instanceof ClosedError || error instanceof RefusedError
}

export interface MovesEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  home(client: number): SimulatedNode
  violation(invariant: ViolationCode, message: string): void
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
                violation('exception', `A group change by ${name} failed: ${describeError(error)}`)
            },
          )
        })
      })
    for (const { atUs, client, shard, group } of plan.moves ?? []) {
      // A shrunk plan may have fewer groups.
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
                violation('exception', `A move of shard ${shard} by ${name} failed: ${describeError(error)}`)
            },
          )
        })
      })
    }
  }

  /** Stops making requests. */
  stop(): void {
    this.#isStopped = true
  }
}
