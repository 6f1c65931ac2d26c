/** Keeps a mirror, and a watch of a real build of 0.3.0, running while a cluster of 0.3.0 is upgraded. */
import { expect } from 'chai'
import { until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { currentBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'

const ids = ['a', 'b', 'c']
/** The writes exceed this history, so the upgraded members keep a backlog. */
const tuning = { historyBytes: 64 * 1024, flushBytes: 16 * 1024 }

describe('mirrors and watches during an upgrade from 0.3.0', function () {
  this.timeout(240_000)

  it('deliver every write in each stage', async function () {
    const old = await releasedBuild(this, releaseCommits['0.3.0'])
    await ProxiedCluster.run(ids, async (cluster) => {
      const bootstrap = { nodes: ids.map((id) => ({ id, address: cluster.addressOf(id) })) }
      await Promise.all(ids.map((id) => cluster.start(id, old, { bootstrap, tuning })))
      const [oldClient, client] = [await cluster.openClient({}, old), await cluster.openClient()]
      await using mirror = await client.kv.view('v/', 'text').mirror(patient)
      await using watch = oldClient.kv.watch({ prefix: 'v/' })
      await watch.ready
      const expectService = async () => {
        for (let at = 0; at < 20; at++) {
          const value = `${at}`.padEnd(10_000)
          const { version } = await oldClient.kv.put('v/key', value)
          await mirror.sync()
          expect(mirror.get('key')).to.equal(value)
          expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ version })
        }
      }
      await expectService()
      for (const id of ids) {
        await client.cluster.checkStop(id, { wait: true, ...patient })
        await cluster.stop(id)
        await (await cluster.start(id, currentBuild, { bootstrap, tuning })).ready(patient)
        await client.cluster.transfer(1, id, patient)
        await expectService()
      }
      await until(() => client.status().protocolVersion === 4)
      await expectService()
    })
  })

  it('leave a history that a member can read after it has returned to 0.3.0', async function () {
    const old = await releasedBuild(this, releaseCommits['0.3.0'])
    await ProxiedCluster.run(ids, async (cluster) => {
      const bootstrap = { nodes: ids.map((id) => ({ id, address: cluster.addressOf(id) })) }
      await Promise.all(ids.map((id) => cluster.start(id, id === 'a' ? currentBuild : old, { bootstrap })))
      const client = await cluster.openClient()
      await using snapshot = await client.kv.snapshot({ withCursor: true, ...patient })
      await client.kv.put('key', 'value', { ttlMs: 600_000, ...patient })
      await client.cluster.transfer(1, 'a', patient)
      await client.cluster.checkStop('a', { wait: true, ...patient })
      await cluster.stop('a')
      const returned = await cluster.start('a', old, { bootstrap })
      await client.cluster.transfer(1, 'a', patient)
      await using watch = client.kv.watch({ cursor: snapshot.cursor! })
      expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ version: 1 })
      expect(returned.status().corruption).to.include({ found: 0 })
    })
  })
})
