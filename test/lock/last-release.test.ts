/** Tests that locks and semaphores exclude a real client of the last release, throughout an upgrade. */
import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import type { NamedLock } from '../../src/lock/index.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { UpgradedCluster } from '../integration/views/upgraded-cluster.js'
import { type Build, lastRelease, releaseCommits, releasedBuild } from '../support/released-build.js'
import { burst } from '../support/store-operations.js'

describe('the locks of this build and of the last release', () => {
  let old: Build

  before(async function () {
    this.timeout(120_000)
    old = await releasedBuild(this, releaseCommits[lastRelease])
  })

  /** Each build takes the last permit behind the other, is refused by it, and then both compete. */
  async function check(runtime: SimulatedRuntime, clients: Node[], permits: number, of: (node: Node) => NamedLock) {
    const [current, last] = clients.map(of) as [NamedLock, NamedLock]
    for (const [one, other] of [
      [current, last],
      [last, current],
    ] as const) {
      const handles = [...(await burst(permits - 1, () => other.acquire())), await one.acquire()]
      expect(await other.tryAcquire()).to.equal(null)
      const waiting = other.acquire()
      expect(await Promise.race([waiting, runtime.sleep(200)])).to.equal(undefined)
      await handles.pop()!.release()
      await Promise.all([...handles, await waiting].map((handle) => handle.release()))
    }
    let [holders, most] = [0, 0]
    const hold = async () => {
      most = Math.max(most, ++holders)
      await runtime.sleep(60 * runtime.random())
      holders--
    }
    await burst(24, async (index) => {
      await runtime.sleep((900 / permits) * runtime.random())
      await (index % 2 === 0 ? current : last).run(hold)
    })
    expect(most).to.equal(permits)
  }

  it('exclude each other throughout an upgrade', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const cluster = new UpgradedCluster(runtime, old)
    const checkAll = (oldClient: Node) => {
      const clients = [cluster.client, oldClient]
      return burst(2, async (name) => {
        await check(runtime, clients, 1, (node) => node.lock(`name ${name}`))
        await check(runtime, clients, 3, (node) => node.locks.semaphore(`name ${name}`, 3))
      })
    }
    await runtime.settle(async () => {
      await cluster.open(false)
      try {
        await cluster.withOldClient(async (oldClient) => {
          for (const leader of ['a', 'b']) {
            for (const { group } of cluster.client.cluster.groups())
              await cluster.client.cluster.transfer(group, leader)
            await checkAll(oldClient)
          }
          await cluster.upgrade()
          await checkAll(oldClient)
        })
      } finally {
        await cluster.close()
      }
    })
  })
})
