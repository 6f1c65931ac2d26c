/** Tests totals across restarts, backups, restores, exports and upgrades, with real files where a store has them. */
import { createWriteStream } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { openLocal, restoreKeys } from '../../src/index.js'
import { loadForSimulation } from '../../src/node/open-node.js'
import { SimulatedRuntime } from '../../src/testing/index.js'
import { inProcess } from '../command/in-process.js'
import { UpgradedCluster } from '../integration/views/upgraded-cluster.js'
import { withTempDirectory } from '../support/directories.js'
import { lastRelease, releaseCommits, releasedBuild } from '../support/released-build.js'
import { newSeed } from '../support/seed.js'
import { declare, expectCounted, fill, groupsOf, keyAt, observed, ordersOf, storedKeys } from './support.js'

describe('the totals of a local store', () => {
  it('survive a restart, and then count only the writes that they have missed', () =>
    withTempDirectory(async (location) => {
      const calls: number[] = []
      for (const count of [300, 0, 3]) {
        await using store = await openLocal({ location })
        await fill(ordersOf(store), count, count)
        let own = 0
        const totalsOf = observed(() => own++)
        await expectCounted(await store.totals(ordersOf(store), 'spending', totalsOf), ordersOf(store))
        calls.push(own)
      }
      // Each later declaration also checks the first 100 values.
      expect(calls).to.deep.equal([300, 100, 103])
    }))

  for (const shards of [undefined, 1])
    it(`are right after a restore of a backup in which they were behind, into ${shards ?? 'as many'} shards`, () =>
      withTempDirectory(async (directory) => {
        const backup = join(directory, 'backup')
        await using source = await openLocal({ location: join(directory, 'source') })
        await fill(ordersOf(source), 30)
        await (await declare(source)).close()
        await ordersOf(source).clear({ lt: keyAt(10) })
        await source.backup(createWriteStream(backup))
        await using target = await openLocal({ location: join(directory, 'target'), shards })
        await target.restore(backup)
        const [orders, spending] = [ordersOf(target), await declare(target)]
        await expectCounted(spending, orders)
        await fill(orders, 15, 2)
        await expectCounted(spending, orders)
      }))

  it('follow a restore of the keys of their view', () =>
    withTempDirectory(async (directory) => {
      const backup = join(directory, 'backup')
      await using store = await openLocal({ location: join(directory, 'store') })
      const [orders, spending] = [ordersOf(store), await declare(store)]
      await fill(orders, 20)
      const before = await groupsOf(spending)
      await store.backup(createWriteStream(backup))
      await fill(orders, 30, 2)
      await orders.delete(keyAt(3))
      await expectCounted(spending, orders)
      await restoreKeys(orders, backup)
      expect(await groupsOf(spending)).to.deep.equal(before)
    }))

  it('are left out of an export, and follow an import', () =>
    withTempDirectory(async (directory) => {
      for (const [name, count] of Object.entries({ source: 20, target: 30 })) {
        await using store = await openLocal({ location: join(directory, name) })
        await fill(ordersOf(store), count, count)
        await declare(store)
      }
      for (const line of ['export all.jsonl --local source', 'import all.jsonl --local target'])
        expect(await inProcess(directory, line.split(' '))).to.include({ code: 0 })
      expect(await readFile(join(directory, 'all.jsonl'), 'utf8')).to.not.include('quorate/totals')
      await using target = await openLocal({ location: join(directory, 'target') })
      const spending = await declare(target)
      expect(await spending.get('customer 0')).to.deep.equal({ orders: 6, cents: 20 * 30 + 30 * 45 })
      await expectCounted(spending, ordersOf(target))
    }))
})

describe('the totals of a cluster', () => {
  async function simulate(context: Mocha.Context, scenario: (cluster: UpgradedCluster) => Promise<void>) {
    const runtime = new SimulatedRuntime({ seed: newSeed() })
    await loadForSimulation()
    const cluster = new UpgradedCluster(runtime, await releasedBuild(context, releaseCommits[lastRelease]))
    await runtime.settle(() => scenario(cluster).finally(() => cluster.close()), { maxSimulatedMs: 600_000 })
  }

  for (const isUpgraded of [true, false])
    it(`are right after a restore into another cluster, ${isUpgraded ? 'without' : 'with'} a member of the last release`, function () {
      return simulate(this, async (cluster) => {
        await cluster.open(isUpgraded)
        await fill(ordersOf(cluster.client), 30)
        await (await declare(cluster.client)).close()
        await ordersOf(cluster.client).clear({ lt: keyAt(10) })
        await cluster.restore(isUpgraded)
        await expectCounted(await declare(cluster.client), ordersOf(cluster.client))
      })
    })

  it('count the writes of the last release before, during and after an upgrade', function () {
    return simulate(this, async (cluster) => {
      await cluster.open(false)
      const [orders, spending] = [ordersOf(cluster.client), await declare(cluster.client)]
      let cents = 0
      for (const step of [() => cluster.gather(1), () => cluster.gather(2), () => cluster.upgrade(), () => {}]) {
        await cluster.withOldClient((old) => Promise.all([fill(ordersOf(old), 20, ++cents), step()]))
        await expectCounted(spending, orders)
      }
      await orders.destroy()
      expect(await storedKeys(cluster.client)).to.equal(0)
    })
  })
})
