/** Tests that groups keep history for readers that are behind, and no longer. The nodes run in simulated time. */
import { expect } from 'chai'
import type { Store, Watch } from '../../src/index.js'
import { keyOf, mib, type SlowLab, slowScenario } from '../labs/support/slow-lab.js'
import { Free, SpaceCluster } from '../node/space/support.js'
import { failureOf } from '../support/conditions.js'
import { withWarnings } from '../support/warnings.js'

/** The backlog can reach 8 MiB, and a watch buffers about 4 MiB. */
const tuning = { historyBytes: mib / 4, flushBytes: mib / 4, compactLogBytes: mib }
const scenario = (title: string, run: (lab: SlowLab) => Promise<void>) => slowScenario(title, run, tuning)
const value = Buffer.alloc(mib / 8, 'x')
const key = keyOf(0)
const backlogsOf = (lab: SlowLab) => lab.servers.slice(0, 3).map(({ replica }) => replica!.machine.history.backlogBytes)
const isReleased = (lab: SlowLab) => () => backlogsOf(lab).every((bytes) => bytes === 0)

async function write(kv: Store, count: number): Promise<void> {
  for (let at = 0; at < count; at++) await kv.put(key, value)
}

/** Starts a watch, and writes 10 MiB that nothing consumes. */
async function fallBehind(lab: SlowLab) {
  // A leader that has just been elected would keep everything for readers that it does not know yet.
  await lab.sleep(1000)
  const kv = (await lab.createClient()) as Store
  const watch = kv.watch({ key })
  await watch.ready
  await write(kv, 80)
  return { kv, watch }
}

async function expectVersions(watch: Watch, count: number): Promise<void> {
  const events = watch[Symbol.asyncIterator]()
  for (let version = 1; version <= count; version++) expect((await events.next()).value).to.include({ version })
}

describe('the backlog of the watch history', () => {
  scenario('is kept on all replicas while a consumer pauses, and deleted when it has caught up', async (lab) => {
    const { watch } = await fallBehind(lab)
    await lab.sleep(70_000)
    for (const bytes of backlogsOf(lab)) expect(bytes).to.be.within(5 * mib, 7 * mib)
    await expectVersions(watch, 80)
    await lab.eventually('the release', 3000, isReleased(lab))
    await lab.eventually('the deletion', 16_000, () => [0, 1, 2].every((server) => lab.stateBytes(server) < mib))
  })

  const disturbances: Record<string, (lab: SlowLab) => Promise<unknown>> = {
    'a failover': async (lab) => lab.crash(await lab.leader()),
    'a restart of all members': (lab) => Promise.resolve(lab.crashAll()).then(() => lab.restartAll()),
    'a move of the shard': async (lab) => (await lab.controller()).moveShard(0, await lab.join()),
  }
  for (const [name, disturb] of Object.entries(disturbances))
    scenario(`outlasts ${name}`, async (lab) => {
      const { kv, watch } = await fallBehind(lab)
      await disturb(lab)
      await write(kv, 4)
      await lab.sleep(35_000)
      await expectVersions(watch, 84)
    })

  scenario('reaches a replica in a Raft snapshot', async (lab) => {
    lab.crash(2)
    const { watch } = await fallBehind(lab)
    await lab.restart(2)
    await lab.eventually('a Raft snapshot', 30_000, () => lab.installs > 0)
    await (await lab.controller()).transfer(1, 'n3')
    await expectVersions(watch, 80)
  })

  scenario('is kept although another watch of the client is up to date, which it does not hold up', async (lab) => {
    const { kv, watch } = await fallBehind(lab)
    const other = kv.watch({ key: keyOf(1) })
    await other.ready
    await lab.sleep(5000)
    lab.linkBytesPerSecond = 4 * mib
    const order: string[] = []
    const caughtUp = expectVersions(watch, 72).then(() => order.push('slow'))
    await lab.sleep(100)
    await kv.put(keyOf(1), '')
    await Promise.all([caughtUp, expectVersions(other, 1).then(() => order.push('other'))])
    expect(order).to.deep.equal(['other', 'slow'])
  })

  scenario('waits for a successor of a consumer that has left, but not forever', async (lab) => {
    const { watch } = await fallBehind(lab)
    await watch.close()
    await lab.sleep(20_000)
    expect(Math.min(...backlogsOf(lab))).to.be.above(5 * mib)
    await lab.eventually('the release', 15_000, isReleased(lab))
  })

  scenario('is deleted after a restart of an idle cluster', async (lab) => {
    await fallBehind(lab)
    await lab.sleep(16_000)
    await lab.closeClients()
    lab.crashAll()
    await lab.restartAll()
    await lab.eventually('the deletion', 60_000, () => [0, 1, 2].every((server) => lab.stateBytes(server) < mib))
  })

  scenario('is kept for the cursor of an open snapshot', async (lab) => {
    const kv = (await lab.createClient()) as Store
    await using snapshot = await kv.snapshot({ withCursor: true })
    await write(kv, 16)
    await lab.sleep(35_000)
    await expectVersions(kv.watch({ key, cursor: snapshot.cursor }), 16)
  })

  scenario('stays within its limit, and is given up with a consumer that has missed events', async (lab) => {
    const { kv, watch } = await fallBehind(lab)
    for (let at = 0; at < 40; at++) {
      await write(kv, 1)
      expect(Math.max(...backlogsOf(lab))).to.be.at.most(8 * mib)
    }
    await lab.eventually('the release', 3000, isReleased(lab))
    expect(await failureOf(expectVersions(watch, 120))).to.include({ code: 'COMPACTED' })
  })

  it('gives way on the replica whose disk fills up, even in an idle group', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, client, runtime, nodes } = cluster
      const [first, second] = [kv.watch({ key }), kv.watch({ key })]
      await Promise.all([first.ready, second.ready])
      const { group } = await client.cluster.explain(key)
      await client.cluster.transfer(group, 'a')
      await write(kv, 120)
      await runtime.sleep(16_000)
      await cluster.setFree(Free.full, ['c'])
      await runtime.sleep(16_000)
      await cluster.setFree(Free.plenty, ['c'])
      // The restart shows what was deleted from the disk.
      await nodes.get('c')!.close()
      await (await cluster.open('c')).ready()
      await expectVersions(first, 120)
      await client.cluster.transfer(group, 'c')
      expect(await failureOf(expectVersions(second, 120))).to.include({ code: 'COMPACTED' })
    }))

  scenario('cannot save a follower that is too slow, which causes a warning', (lab) =>
    withWarnings('QUORATE_FALLING_BEHIND', async (warnings) => {
      const kv = (await lab.createClient()) as Store
      const counts: number[] = []
      for await (const { type } of (await kv.view('', 'text')).follow({ key })) {
        if (type !== 'loaded') continue
        await lab.sleep(10)
        if (counts.push(warnings.length) === 3) break
        await write(kv, 110)
      }
      expect(counts).to.deep.equal([0, 0, 1])
    }),
  )
})
