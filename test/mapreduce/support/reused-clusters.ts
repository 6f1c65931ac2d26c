/**
 * Lets the tests of a `describe` block reuse clusters, because starting task processes costs more than most jobs.
 *
 * Invariants:
 * 1. Each test gets an empty store, a new directory and a network without faults.
 * 2. A test fails if it leaves temporary files, and a cluster is never reused after a failure.
 */
import { expect } from 'chai'
import { type ClusterOptions, RunnerCluster } from './cluster.js'

/** Call it in a `describe` block. Tests share a cluster if they pass the same `options` object. */
export function reusedClusters() {
  const idle = new Map<ClusterOptions, RunnerCluster>()
  let current: { readonly cluster: RunnerCluster; readonly options: ClusterOptions; isReusable: boolean } | undefined

  afterEach(async function () {
    if (current === undefined) return
    const { cluster, options, isReusable } = current
    current = undefined
    cluster.network.heal()
    const left = await cluster.leftovers()
    if (isReusable && left.length === 0 && this.currentTest?.state === 'passed') idle.set(options, cluster)
    else await cluster.close()
    expect(left).to.deep.equal([])
  })
  after(() => Promise.all([...idle.values()].map((cluster) => cluster.close())))

  return {
    async open(options: ClusterOptions): Promise<RunnerCluster> {
      const used = idle.get(options)
      idle.delete(options)
      const cluster = used ?? (await RunnerCluster.start(options))
      current = { cluster, options, isReusable: true }
      await used?.reset()
      return cluster
    },
    /** Closes the test's cluster after the test. A test that adds, closes or modifies a node must call this. */
    doNotReuse(): void {
      current!.isReusable = false
    },
  }
}
