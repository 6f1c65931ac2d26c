/** Tests how long snapshots last, and what they cost writers, on whole nodes in simulated time. */

import { Writable } from 'node:stream'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { Barriers } from '../../../src/engine/machine/barriers.js'
import { Pins } from '../../../src/engine/machine/pins/pins.js'
import { PinService } from '../../../src/engine/service/pin-service.js'
import type { Node, Snapshot, Store } from '../../../src/index.js'
import { decodeSnapshotId } from '../../../src/kv/snapshots/source.js'
import { PinAction } from '../../../src/protocol/messages/pin-protocol.js'
import { SilentCluster } from '../../node/silence/support.js'
import { collect, failureOf, text } from '../transactions/support.js'

const keys = Array.from({ length: 100 }, (_, at) => `k/${at}`)
const fill = (kv: Store, value: string) => Promise.all(keys.map((key) => kv.put(key, value)))
const expectOld = async (snapshot: Snapshot) =>
  expect((await collect(snapshot.values({ prefix: 'k/' }))).map(text)).to.deep.equal(keys.map(() => 'old'))

async function expectLost(read: Promise<unknown>, reason: RegExp) {
  const error = await failureOf(read)
  expect(error).to.include({ code: 'SNAPSHOT_LOST', retryable: true })
  expect(error.message).to.match(reason)
}

async function restart(cluster: SilentCluster, id: string, tuning = {}) {
  await cluster.nodes.get(id)!.close()
  await (await cluster.openMember(id, { tuning })).ready()
}

async function tagIn({ cluster }: Node, group: number) {
  for (let tag = 0; ; tag++) if ((await cluster.explain(`{${tag}}`)).group === group) return `{${tag}}`
}

describe('snapshots over time', () => {
  const seams = new Seams()
  let replicas: Set<Pins>
  let begun: number
  /** For each replica, the duration of each hold. */
  let holds: Map<Barriers, number[]>
  const isFreed = () => [...replicas].every(({ open }) => open.length === 0)
  afterEach(() => seams.remove())

  function scenario(title: string, run: (cluster: SilentCluster, client: Node) => Promise<void>) {
    it(title, () =>
      SilentCluster.run(1, async (cluster) => {
        ;[replicas, begun, holds] = [new Set(), 0, new Map()]
        seams.replace(Pins, 'apply', (apply) => {
          return function (step, ...rest) {
            replicas.add(this)
            if (step.action === PinAction.begin) begun++
            return apply.call(this, step, ...rest)
          }
        })
        const sinceMs = new Map<Barriers, number>()
        seams.replace(Barriers, 'holdForPin', (hold) => {
          return function (isHeld) {
            if (isHeld) sinceMs.set(this, cluster.runtime.nowMs())
            else holds.set(this, [...(holds.get(this) ?? []), cluster.runtime.nowMs() - sinceMs.get(this)!])
            hold.call(this, isHeld)
          }
        })
        const client = await cluster.openClient('client')
        await fill(client.kv, 'old')
        await run(cluster, client)
      }),
    )
  }

  scenario(
    'last for minutes and through a failover, and are freed after their reader has died',
    async (cluster, { kv }) => {
      const snapshot = await kv.snapshot()
      await fill(kv, 'new')
      cluster.network.isolate(cluster.leader)
      await cluster.elected()
      await expectOld(snapshot)
      cluster.network.heal()
      await cluster.runtime.sleep(120_000)
      cluster.network.isolate('client')
      await cluster.runtime.sleep(45_000)
      const other = cluster.nodes.get('drained')!.kv
      const adopted = await other.snapshot({ id: snapshot.id })
      await expectOld(adopted)
      await adopted.close()
      expect(await cluster.durationOf(cluster.until(isFreed))).to.be.below(17_000)
      await expectLost(other.snapshot({ id: snapshot.id }), /no process has kept it open/)
    },
  )

  scenario('are served by the last replica that has not restarted, and then are lost', async (cluster, client) => {
    const snapshot = await client.kv.snapshot()
    await fill(client.kv, 'new')
    for (const id of ['a', 'b']) await restart(cluster, id)
    for (const group of [1, 2]) await client.cluster.transfer(group, 'a')
    await expectOld(snapshot)
    await expectOld(await cluster.nodes.get('a')!.kv.snapshot({ id: snapshot.id }))
    await restart(cluster, 'c')
    await expectLost(snapshot.count(), /no replica of group \d has it/)
  })

  scenario('are freed on the followers of an idle leader that lacks them', async (cluster, client) => {
    await client.kv.snapshot()
    await restart(cluster, 'a')
    for (const group of [1, 2]) await client.cluster.transfer(group, 'a')
    replicas.clear()
    await cluster.runtime.sleep(150_000)
    expect([...replicas].filter(({ open }) => open.length > 0)).to.have.lengthOf(4)
    cluster.network.isolate('client')
    await cluster.runtime.sleep(125_000)
    expect(isFreed()).to.equal(true)
  })

  scenario('are taken one at a time in a group', async ({ nodes }) => {
    const holding = new Set<Barriers>()
    let overlaps = 0
    seams.replace(Barriers, 'holdForPin', (hold) => {
      return function (isHeld) {
        if (isHeld && holding.has(this)) overlaps++
        holding[isHeld ? 'add' : 'delete'](this)
        hold.call(this, isHeld)
      }
    })
    const take = async ({ kv }: Node) => {
      for (let round = 0; round < 10; round++) await (await kv.snapshot()).close()
    }
    await Promise.all([...nodes.values()].map(take))
    expect([overlaps, holding.size]).to.deep.equal([0, 0])
  })

  scenario('survive the move of a shard, but not its return', async ({ runtime }, { kv, cluster }) => {
    const snapshot = await kv.snapshot()
    const { shard, group } = await cluster.explain(keys[0]!)
    await cluster.moveShard(shard, 3 - group)
    await fill(kv, 'new')
    await runtime.sleep(30_000)
    await expectOld(snapshot)
    await cluster.moveShard(shard, group)
    await expectLost(snapshot.count(), /has moved/)
  })

  scenario('keep a group that is being removed until they are closed', async (cluster, client) => {
    const snapshot = await client.kv.snapshot()
    const groups = () => cluster.nodes.get('a')!.cluster.groups()
    await client.cluster.removeGroup(2)
    await cluster.until(() => groups()[0]!.shards === 64)
    await fill(client.kv, 'new')
    await cluster.runtime.sleep(30_000)
    await expectOld(snapshot)
    await snapshot.close()
    await cluster.until(() => groups().length === 1)
    await expectLost(cluster.nodes.get('a')!.kv.snapshot({ id: snapshot.id }), /removed|closed/)
  })

  scenario('postpone the rebalancing of replicas for ten minutes', async (cluster, client) => {
    const snapshot = await client.kv.snapshot()
    const { cluster: admin } = cluster.nodes.get('a')!
    const isRebalanced = () => [0, 1, 2].some((group) => admin.membersOf(group).includes('drained'))
    await admin.undrain('drained')
    await cluster.runtime.sleep(595_000)
    expect(isRebalanced()).to.equal(false)
    expect(await cluster.durationOf(cluster.until(isRebalanced))).to.be.below(40_000)
    await expectOld(snapshot)
  })

  scenario(
    'fail beyond the limit of old versions, from which reports and followers recover',
    async (cluster, { kv }) => {
      for (const id of ['a', 'b', 'c']) await restart(cluster, id, { oldVersionBytes: 5000, historyBytes: 0 })
      const snapshot = await kv.snapshot()
      await fill(kv, 'new')
      await expectLost(snapshot.count(), /more than 5000 bytes/)
      let runs = 0
      const counts = await kv.transaction(
        async (tx) => {
          const first = await tx.count({ prefix: 'k/' })
          if (++runs <= 3) await fill(kv, `run ${runs}`)
          return [first, await tx.count({ prefix: 'k/' }).catch(() => 'swallowed')]
        },
        { readOnly: true },
      )
      expect([runs, ...counts]).to.deep.equal([4, 100, 100])
      const view = kv.view('k/', 'text')
      const load = async (cursor: string | undefined, onReset: () => unknown) => {
        const events: string[] = []
        const follower = view.follow({ cursor })
        for await (const event of follower) {
          events.push(event.type === 'put' ? event.value : `${event.type} ${typeof follower.cursor}`)
          if (events.length === 1) await onReset()
          if (event.type === 'loaded') break
        }
        return { events, cursor: follower.cursor }
      }
      const loadOf = (value: string) => ['reset undefined', ...keys.map(() => value), 'loaded string']
      const first = await load(undefined, () => fill(kv, 'during the load'))
      expect(first.events).to.deep.equal(['reset undefined', ...loadOf('during the load')])
      for (const value of ['missed', 'latest']) {
        await fill(kv, value)
        await cluster.runtime.sleep(20_000)
      }
      expect((await load(first.cursor, () => {})).events).to.deep.equal(loadOf('latest'))
    },
  )

  scenario('are not left behind by an aborted call, a closed follower or a report', async (cluster, { kv }) => {
    const controller = new AbortController()
    cluster.runtime.schedule(2, () => controller.abort())
    await failureOf(kv.snapshot({ signal: controller.signal }))
    const follower = kv.view('k/').follow()
    await follower[Symbol.asyncIterator]().next()
    await follower.close()
    await kv.transaction(async (tx) => [await tx.count(), await fill(kv, 'new')], { readOnly: true })
    expect(begun).to.equal(3 * 6)
    expect(await cluster.durationOf(cluster.until(isFreed))).to.be.below(1000)
  })

  scenario(
    'are taken by a transaction only after a conflict with ranges, and of the groups that it reads',
    async (_, client) => {
      const { kv } = client
      const [first, second] = [await tagIn(client, 1), await tagIn(client, 2)]
      let runs = 0
      await kv.transaction((tx) => tx.count(), { readOnly: true })
      await kv.transaction(async (tx) => [await tx.getMany(keys), runs++ || (await fill(kv, 'new'))], {
        readOnly: true,
      })
      expect([runs, begun]).to.deep.equal([2, 0])
      await kv.transaction(async (tx) => [await tx.count({ prefix: first }), await kv.put(first, '')], {
        readOnly: true,
      })
      expect([begun > 0, holds.size]).to.deep.equal([true, 0])
      await kv.put(second, 'elsewhere')
      const found = await kv.transaction(
        async (tx) => {
          const count = await tx.count({ prefix: first })
          await kv.put(`${first} ${count}`, '')
          return count > 1 && text((await tx.get(second))!.value)
        },
        { readOnly: true },
      )
      expect(found).to.equal('elsewhere')
    },
  )

  scenario('share a point in time among concurrent calls, and are limited in number', async (_, { kv }) => {
    const snapshots = await Promise.all(Array.from({ length: 1024 }, (_, at) => kv.snapshot({ prefix: `k/${at}` })))
    expect(new Set(snapshots.map(({ id }) => decodeSnapshotId(id).pins.join())).size).to.equal(8)
    expect((await failureOf(kv.snapshot({ timeoutMs: 1100 }))).message).to.include('limit of 1024 open snapshots')
    await snapshots[0]!.close()
    await expectOld(await kv.snapshot())
  })

  scenario(
    'hold responses for a tenth of the time, serve every process, and let a backup pass',
    async (cluster, client) => {
      const { runtime, nodes } = cluster
      const endMs = runtime.nowMs() + 10_000
      const loops = [...nodes.values()]
        .filter((node) => node !== nodes.get(cluster.leader))
        .map(async ({ kv }) => {
          let taken = 0
          for (; runtime.nowMs() < endMs; taken++) await (await kv.snapshot()).close()
          return taken
        })
      await runtime.sleep(100)
      const backup = client.cluster.backup(new Writable({ write: (_chunk, _encoding, done) => done() }))
      expect(await cluster.durationOf(backup)).to.be.below(100)
      for (const taken of await Promise.all(loops)) expect(taken).to.be.above(50)
      expect(holds.size).to.equal(2)
      for (const own of holds.values()) expect(own.reduce((sum, each) => sum + each)).to.be.within(500, 1150)
    },
  )

  scenario(
    'hold responses briefly while another group does not respond, and name that group',
    async (cluster, client) => {
      const { kv } = cluster.nodes.get('drained')!
      const prefix = await tagIn(client, 1)
      seams.replace(PinService, 'serve', (serve) => {
        return function (replica, ...rest) {
          if (replica.group === 1) serve.call(this, replica, ...rest)
        }
      })
      const failure = failureOf(client.kv.snapshot({ timeoutMs: 3000 }))
      const waits = []
      while (waits.length < 100) waits.push(await cluster.durationOf(kv.put(prefix, '')))
      expect(waits.filter((waitMs) => waitMs > 10)).to.have.length(1)
      expect(Math.max(...waits)).to.be.below(110)
      expect(await cluster.durationOf(client.kv.snapshot({ prefix }))).to.be.below(10)
      expect(await failure).to.have.property('code', 'TIMEOUT')
      expect((await failure).message).to.include('group 2')
      let runs = 0
      await kv.transaction(async (tx) => [await tx.count(), runs++ || (await fill(kv, 'new'))], { readOnly: true })
      expect(runs).to.equal(2)
    },
  )
})
