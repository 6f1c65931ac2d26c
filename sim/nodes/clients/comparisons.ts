/** Requests the replica checks of a plan while faults are active. checks/state-damage.ts judges what they find. */
import { ClosedError, OverloadedError, RefusedError, UnavailableError } from '../../../src/base/errors.js'
import { describeError } from '../simulated-node.js'
import type { MovesEnvironment } from './moves.js'

export class NodeComparisons {
  #isStopped = false

  constructor({ world, plan, checker, home, violation }: MovesEnvironment) {
    for (const { atUs, client, repair, timeoutMs } of plan.comparisons ?? [])
      world.schedule(atUs, () => {
        const { process, node, name } = home(client)
        if (process === null || node === null || this.#isStopped) return
        process.complete(0, () => {
          node.cluster.check({ repair, timeoutMs }).then(
            ({ outcome }) => checker.reach(`check-${outcome}`),
            (error: unknown) => {
              checker.reach('check-failed')
              const isExcused = [UnavailableError, ClosedError, OverloadedError, RefusedError].some(
                (type) => error instanceof type,
              )
              if (!isExcused && process.alive)
                violation('exception', `A check by ${name} failed: ${describeError(error)}`)
            },
          )
        })
      })
  }

  /** Stops making requests. */
  stop(): void {
    this.#isStopped = true
  }
}
