/** Tests the recognition of old copies beside a real build of 0.3.0, which knows nothing of stamps. */
import { cp, rename, rm } from 'node:fs/promises'
import { expect } from 'chai'
import { until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { type Build, currentBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'

const ids = ['a', 'b', 'c']

describe('a cluster that is being upgraded from 0.3.0', () => {
  let old: Build
  before(async function () {
    old = await releasedBuild(this, releaseCommits['0.3.0'])
  })

  it('suspects neither a rollback nor a moved directory, and recognizes a copy from before the upgrade', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      const [a] = await Promise.all(ids.map((id) => cluster.start(id, old)))
      const { location } = cluster.optionsOf('b')
      const isSuspected = (id: string) =>
        cluster.nodes
          .get(id)!
          .status()
          .troubles.some(({ code }) => code === 'OLD_COPY')
      const restart = async (id: string, build: Build, whileStopped?: () => Promise<void>) => {
        await cluster.stop(id)
        await whileStopped?.()
        await (await cluster.start(id, build)).ready(patient)
        for (const leader of ['b', 'c']) await a!.cluster.transfer(1, leader, patient)
        await a!.kv.increment('counter')
        expect(ids.filter(isSuspected)).to.deep.equal([])
      }
      const copyTo = (suffix: string) => cp(location, location + suffix, { recursive: true })
      const replaceBy = (suffix: string) =>
        rm(location, { recursive: true }).then(() => rename(location + suffix, location))
      for (const node of cluster.nodes.values()) await node.ready(patient)
      await restart('c', currentBuild)
      await restart('b', currentBuild, () => copyTo('-old'))
      await restart('b', old)
      await restart('b', currentBuild, () => copyTo('-moved').then(() => replaceBy('-moved')))

      await cluster.stop('b')
      await replaceBy('-old')
      const b = await cluster.start('b')
      await until(() => isSuspected('b'), 'b is recognized')
      await until(() => b.status().corruption!.rebuilt === 3, 'b is refilled')
      expect(await b.kv.get('counter')).to.include({ version: 4 })
    }))
})
