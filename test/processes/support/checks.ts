/**
 * Compares the replicas with `cluster.check()`, during faults and after them.
 *
 * Invariants:
 * 1. A check may be incomplete during a fault, but it never blames a node whose files were not damaged.
 * 2. Once the cluster is healthy again, a check finds all replicas equal.
 */
import type { CheckReport, Node } from '../../../src/index.js'
import { until } from '../../support/conditions.js'
import type { Load } from './load.js'

/** A check must end by itself, whatever the fault. */
const timeoutMs = 120_000
const retryMs = 200
/** In pauses of the load, so that checks do not take the processor from it. */
const restBetweenChecks = 5

export class Checks {
  readonly #operator: Node
  /** The number of checks that ended with each outcome. */
  readonly #outcomes: Record<string, number>
  /** The id of the node whose files are damaged. */
  damagedNode: string | null = null

  constructor(operator: Node, outcomes: Record<string, number>) {
    this.#operator = operator
    this.#outcomes = outcomes
  }

  /** Runs one check. Throws if it raises a false alarm or does not repair what it finds. */
  async run(): Promise<CheckReport> {
    let progress: unknown
    const report = await this.#operator.cluster
      .check({
        timeoutMs,
        onProgress: (latest) => {
          progress = latest
        },
      })
      .catch((cause: Error) => {
        throw new Error(`${cause.message}, at ${JSON.stringify(progress)}`, { cause })
      })
    this.#outcomes[report.outcome] = (this.#outcomes[report.outcome] ?? 0) + 1
    if (blamedIn(report).some((node) => node !== this.damagedNode))
      throw new Error(`A check raised a false alarm: ${JSON.stringify(report)}`)
    if (report.outcome === 'inconsistent') throw new Error(`A check left damage unrepaired: ${JSON.stringify(report)}`)
    return report
  }

  /** Runs checks one after another until `work` settles. */
  async during(work: Promise<unknown>, load: Load): Promise<void> {
    let isDone = false
    const ended = work.finally(() => {
      isDone = true
    })
    while (!isDone) {
      await this.run()
      await load.rest(restBetweenChecks, ended)
    }
  }

  /** Requires that all replicas are equal. A check can be incomplete while the cluster still moves replicas. */
  async expectEqual(): Promise<void> {
    let report: CheckReport | undefined
    await until(
      async () => {
        report = await this.run()
        return report.outcome === 'equal'
      },
      () => report,
      undefined,
      retryMs,
    )
  }
}

/** Returns the nodes that a report blames, or cannot clear although they responded. */
function blamedIn({ groups }: CheckReport): string[] {
  return groups
    .flatMap(({ replicas }) => replicas)
    .filter(({ state }) => state !== 'equal' && state !== 'unavailable')
    .map(({ node }) => node)
}
