/**
 * Upgrades a cluster of a real build of the last release one node at a time, on real directories and sockets. It calls
 * the nodes only in public ways, so it applies unchanged to each new entry of `releaseCommits`.
 */
import { expect } from 'chai'
import { noRun } from '../../../src/protocol/entries/history-entries.js'
import { decodeCursor } from '../../../src/shard/client/watch-cursor.js'
import { CheckedWorkload, SharedState } from '../../support/checked-workload.js'
import { until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { currentBuild, lastRelease, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { onOwnThread } from '../../support/thread-mode.js'

const ids = ['a', 'b', 'c']
const groups = [0, 1, 2]
/** As it is read from a file. */
const security = { secret: 'the secret of a cluster that is upgraded\n' }

describe(`a cluster of a real build of the last release, ${lastRelease}`, () => {
  it('is upgraded under load, lets a node go back, and serves clients of both builds throughout', async function () {
    const old = await releasedBuild(this, releaseCommits[lastRelease])
    const upgrade = async (cluster: ProxiedCluster) => {
      await Promise.all(ids.map((id) => cluster.start(id, old, onOwnThread)))
      const oldClient = await cluster.openClient(security, old)
      const newClient = await cluster.openClient(security, currentBuild)
      const shared = new SharedState()
      await Promise.all(shared.fixedKeys.map((key) => oldClient.kv.put(key, key)))
      const workloads = await Promise.all([
        CheckedWorkload.start(old, oldClient, 'client 0', shared),
        CheckedWorkload.start(currentBuild, newClient, 'client 1', shared),
      ])

      const counters = [oldClient, newClient].map(({ kv }) => kv.watch({ key: 'a' }))
      await Promise.all(counters.map(({ ready }) => ready))
      const firstCursors = counters.map(({ cursor }) => cursor)

      let transactions = 0
      const expectService = async () => {
        await Promise.all(workloads.map((workload) => workload.progress()))
        for (const client of [oldClient, newClient]) {
          await client.kv.transaction((tx) => ids.map((key) => tx.increment(key)))
          transactions++
          for (const key of ids) expect(Number((await client.kv.get(key))?.value)).to.equal(transactions)
          await until(async () => (await client.clusterStatus()).problems.length === 0, 'a healthy status')
        }
      }

      try {
        await expectService()
        const steps = [['a', currentBuild], ['a', old], ...ids.map((id) => [id, currentBuild] as const)] as const
        for (const [id, build] of steps) {
          await newClient.cluster.checkStop(id, { wait: true, ...patient })
          await cluster.stop(id)
          if (id === 'a') expect(await newClient.cluster.checkStop('b')).to.include({ isSafe: false })
          const upgraded = await cluster.start(id, build, onOwnThread)
          await upgraded.ready(patient)
          for (const group of groups) await oldClient.cluster.transfer(group, id, patient)
          await expectService()
        }
        await Promise.all(workloads.map((workload) => workload.stop()))
        const resumed = firstCursors.map((cursor) => newClient.kv.watch({ key: 'a', cursor }))
        for (const watch of [...counters, ...resumed]) {
          let count = 0
          for await (const _ of watch) if (++count === transactions) break
          expect(count).to.equal(transactions)
        }
        await using upgraded = newClient.kv.watch({ key: 'a', cursor: counters[1]!.cursor })
        await until(() => !new Set(decodeCursor(upgraded.cursor).runs!.values()).has(noRun), 'the cursor names a run')
      } finally {
        await Promise.allSettled(workloads.map((workload) => workload.close()))
      }
    }
    await ProxiedCluster.run(ids, upgrade, security)
  })
})
