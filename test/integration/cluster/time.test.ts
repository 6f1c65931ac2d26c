/** Tests real members and clients whose clocks are wrong. test/cluster/cluster-clock.test.ts has the rarer situations. */
import { createWriteStream } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, verifyBackup } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { onOwnThread } from '../../support/thread-mode.js'
import { clock, hourMs, minuteMs } from '../downtime/support.js'

const [secret, tenantSecret] = ['nodes', 'tenant'].map((name) => name.padEnd(32, '.')) as [string, string]
const transport = (listen: string) => tcp({ listen, secret, clients: [{ secret: tenantSecret, prefix: 'tenant/' }] })
const expectPresent = (timeMs: number | null | undefined) => expect(timeMs).to.be.closeTo(Date.now(), minuteMs)

describe('a cluster in which one member and a client have wrong clocks', () => {
  let cluster: TestCluster
  let [right, wrong, client] = [] as unknown as [Node, Node, Node]

  const restart = async (id: string, options: Parameters<TestCluster['start']>[1]) => {
    await cluster.stop(id)
    const { address } = cluster.members.find((member) => member.id === id)!
    const node = await cluster.start(id, { transport: transport(address), ...options })
    await node.ready()
    return node
  }

  before(async () => {
    cluster = await TestCluster.open(3, { transport })
    const archive = { to: join(cluster.directory, 'archive') }
    wrong = await restart('n3', { runtime: clock(-9 * hourMs), thread: false, archive })
    right = cluster.nodes.get('n1')!
    client = await cluster.openClient({ runtime: clock(9 * hourMs), transport: tcp({ secret }) })
  })

  after(async () => {
    await client.close()
    await cluster.close()
  })

  it('has one time, and names both processes', async () => {
    for (const { now } of [right, wrong, client]) expectPresent(now())
    const { warnings } = await client.clusterStatus()
    const named = warnings!.flatMap(
      (text) => /^(.*): the clock is 32\d\d\d s (ahead|behind)/.exec(text)?.slice(1) ?? [],
    )
    expect(named).to.deep.equal(['n3', 'behind', 'this client', 'ahead'])
    expect(client.status().warnings!.join()).to.match(/^the clock is 32\d\d\d s ahead of the store's time/)
    expect(right.status()).to.include({ clockOffsetMs: 0 })
  })

  it('runs delayed jobs and schedules on time', async () => {
    const [behind, ahead] = [wrong, client].map(({ kv }) => new Queue<string>(kv, 'work'))
    await behind!.add('in an hour', { id: 'later', delayMs: hourMs })
    await ahead!.add('soon', { delayMs: 200 })
    await ahead!.schedule('tick', { cron: '* * * * * *', data: 'tick' })
    const runs = new Set<string>()
    await using _worker = ahead!.work(({ data }) => void runs.add(data))
    await until(() => runs.has('soon') && runs.has('tick'))
    expect(await ahead!.get('later')).to.include({ state: 'delayed' })
    expectPresent((await behind!.schedules())[0]!.nextMs)
  })

  it("dates restore points and backups with the store's time", async () => {
    await until(() => wrong.status().archive!.lastPointAtMs !== null)
    expectPresent(wrong.status().archive!.lastPointAtMs)
    expect(wrong.status().archive!.ageMs).to.be.below(2 * minuteMs)
    const file = join(cluster.directory, 'backup')
    await client.cluster.backup(createWriteStream(file))
    expectPresent((await verifyBackup(file)).takenAtMs)
  })

  it('tells a restricted client the time', async () => {
    await using tenant = await cluster.openClient({ runtime: clock(hourMs), transport: tcp({ secret: tenantSecret }) })
    await tenant.ready()
    expectPresent(tenant.now())
  })

  it("gives the application's thread of a member the time of a majority", async () => {
    await restart('n2', { runtime: clock(-9 * hourMs), thread: false })
    const threaded = await restart('n1', onOwnThread)
    await until(() => threaded.status().clockOffsetMs! > 8 * hourMs && threaded.now() < Date.now() - 8 * hourMs)
    expectPresent(threaded.now() + 9 * hourMs)
  })
})
