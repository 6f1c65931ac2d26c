/** Gives zones to a cluster of a real build of 0.3.0 while it is upgraded, on real directories and sockets. */
import { expect } from 'chai'
import { until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { currentBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'

/** The letter is the zone. */
const ids = ['a1', 'a2', 'b1', 'b2', 'c1', 'c2']
const successor = 'a3'
const keys = Array.from({ length: 40 }, (_, at) => `key ${at}`)
const pollMs = 200

describe('a cluster of 0.3.0 that is upgraded with zones', function () {
  this.timeout(240_000)

  it('moves nothing until the last upgrade, survives the loss of a zone, and takes a successor', async function () {
    const old = await releasedBuild(this, releaseCommits['0.3.0'])
    await ProxiedCluster.run([...ids, successor], async (cluster) => {
      const bootstrap = { nodes: ids.map((id) => ({ id, address: cluster.addressOf(id) })) }
      await Promise.all(ids.map((id) => cluster.start(id, old, { bootstrap })))
      const oldClient = await cluster.openClient({}, old)
      const client = await cluster.openClient()
      let writes = 0
      const expectService = async () => {
        const results = await Promise.all(keys.map((key) => oldClient.kv.put(key, 'value')))
        writes++
        expect(results.map(({ version }) => version)).to.deep.equal(keys.map(() => writes))
      }
      const placement = async () => (await client.clusterStatus(patient)).groups.map(({ members }) => members)
      const isSpread = (members: readonly string[]) => new Set(members.map((id) => id[0])).size === 3

      await expectService()
      const initial = await placement()
      expect(initial.every(isSpread)).to.equal(false)
      for (const id of ids) {
        await client.cluster.checkStop(id, { wait: true, ...patient })
        expect(await placement()).to.deep.equal(initial)
        await cluster.stop(id)
        await (await cluster.start(id, currentBuild, { bootstrap, zone: id[0] })).ready(patient)
        await expectService()
      }

      const isSafe = async () => {
        const { zones, problems } = await client.clusterStatus(patient)
        const covered = zones?.flatMap(({ nodes, criticalFor }) => (criticalFor.length === 0 ? nodes : []))
        return problems.length === 0 && covered?.length === ids.length
      }
      await until(isSafe, 'no zone holds a majority', 90_000, pollMs)
      const lost = ids.slice(0, 2)
      await Promise.all(lost.map((id) => cluster.stop(id)))
      await expectService()

      const seeds = [cluster.addressOf('b1')]
      await cluster.start(successor, currentBuild, { bootstrap: undefined, seeds, zone: 'a' })
      const isReplaced = async () => {
        const holders = (await placement()).flat()
        return holders.includes(successor) && lost.some((id) => !holders.includes(id))
      }
      await until(isReplaced, 'the successor has replaced a dead member', 90_000, pollMs)
      await expectService()
    })
  })
})
