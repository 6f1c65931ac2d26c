/** Tests that the downtime of a cluster counts as far as a majority of its clocks confirms it. */
import { createWriteStream } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { type Node, openLocal, recoverFromQuorumLoss, recoverToBackup } from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { exitOf, forkChild } from '../../support/child.js'
import { TestCluster } from '../../support/cluster.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { clock, dayMs, expectCounted, expectTtl, fill, hourMs, minuteMs, sessions } from './support.js'

const yearMs = 365 * dayMs
const withClock = (aheadMs: number) => ({ runtime: clock(aheadMs), thread: false })

/** Starts the nodes with clocks that are ahead by these amounts, and resolves to the first. */
async function start(cluster: TestCluster, aheadMs: Readonly<Record<string, number>>): Promise<Node> {
  const started = Object.entries(aheadMs).map(([id, each]) => cluster.start(id, withClock(each)))
  return (await Promise.all(started))[0]!
}

const stopAll = (cluster: TestCluster) => Promise.all([...cluster.nodes.keys()].map((id) => cluster.stop(id)))

function scenario(title: string, run: (cluster: TestCluster) => Promise<void>): void {
  it(title, async () => {
    const cluster = await TestCluster.open(3, { node: withClock(0) })
    try {
      // A member that has only just joined may not have its clock saved yet, unless it has been the leader.
      for (const id of ['n3', 'n2', 'n1']) await lead(cluster, id)
      await fill(cluster.nodes.get('n1')!.kv)
      await run(cluster)
    } finally {
      await cluster.close()
    }
  })
}

/** Makes a node the leader of both data groups, so that it compares the clocks. */
async function lead(cluster: TestCluster, id: string): Promise<void> {
  const node = cluster.nodes.get(id)!
  await node.ready()
  for (const group of [1, 2]) await node.cluster.transfer(group, id, { timeoutMs: 30_000 })
}

describe('the downtime of a cluster', () => {
  it('counts after SIGKILL, before the first read, however long it is', () =>
    withTempDirectory(async (directory) => {
      const ports = await freePorts(3)
      const program = fileURLToPath(new URL('./killed-program.js', import.meta.url))
      expect(await exitOf(forkChild(program, [directory, ...ports.map(String)]))).to.equal('SIGKILL')
      const nodes = ports.map((port, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${port}` }))
      const cluster = new TestCluster(directory, { nodes, groups: 2 })
      try {
        const { kv } = await start(cluster, { n1: 40 * dayMs, n2: 40 * dayMs, n3: 40 * dayMs })
        await expectCounted(kv, 40 * dayMs)
      } finally {
        await stopAll(cluster)
      }
    }))

  it('is decided by a group with an even number of voters', async () => {
    const cluster = await TestCluster.open(4, { bootstrap: { replicas: 4 }, node: withClock(0) })
    try {
      await fill(cluster.nodes.get('n1')!.kv)
      for (const id of ['n1', 'n2']) {
        await lead(cluster, id)
        await expectCounted(cluster.nodes.get(id)!.kv, 0)
      }
    } finally {
      await cluster.close()
    }
  })

  scenario('is not changed by one wrong clock, whether that is ahead or behind', async (cluster) => {
    await stopAll(cluster)
    await expectCounted((await start(cluster, { n1: yearMs, n2: 5 * minuteMs, n3: 5 * minuteMs })).kv, 5 * minuteMs)
    await lead(cluster, 'n1')
    await expectCounted(cluster.nodes.get('n1')!.kv, 5 * minuteMs)
    await stopAll(cluster)
    await expectCounted((await start(cluster, { n1: -yearMs, n2: hourMs, n3: hourMs })).kv, hourMs)
  })

  scenario('is not confirmed a second time by a node that has missed it', async (cluster) => {
    await stopAll(cluster)
    const first = await start(cluster, { n1: 7 * dayMs, n2: 7 * dayMs })
    await expectCounted(first.kv, 7 * dayMs)
    await stopAll(cluster)
    // The clock of n3 has advanced by the week and an hour, and that of n2 is wrong.
    const second = await start(cluster, { n2: yearMs, n3: 7 * dayMs + hourMs })
    await expectCounted(second.kv, 7 * dayMs + hourMs)
  })

  scenario('does not include a rolling restart, even if it sets every clock ahead', async (cluster) => {
    for (const id of ['n1', 'n2', 'n3']) {
      await lead(cluster, id === 'n3' ? 'n1' : 'n3')
      await cluster.stop(id)
      const node = await start(cluster, { [id]: dayMs })
      await node.ready()
      await expectCounted(node.kv, 0)
    }
    await lead(cluster, 'n2')
    await expectCounted(cluster.nodes.get('n2')!.kv, 0)
  })

  scenario('moves with a shard, and is part of a backup', async (cluster) => {
    await stopAll(cluster)
    const node = await start(cluster, { n1: dayMs, n2: dayMs, n3: dayMs })
    const key = sessions[0]!
    await node.kv.put(`{${key}}later`, '', { ttlMs: hourMs })
    const shard = shardOf(Buffer.from(key), 64)
    await node.cluster.moveShard(shard, 2 - (shard % 2))
    await expectCounted(node.kv, dayMs)
    await expectTtl(node.kv, `{${key}}later`, hourMs)
    const backup = join(cluster.directory, 'backup')
    await node.cluster.backup(createWriteStream(backup))
    const location = join(cluster.directory, 'restored')
    await using store = await openLocal({ location, restoreFrom: backup, runtime: clock(2 * dayMs) })
    await expectCounted(store.kv, 2 * dayMs)
  })

  scenario('counts from the stop of the survivors in both kinds of recovery', async (cluster) => {
    await stopAll(cluster)
    const [n1, n2] = ['n1', 'n2'].map((id) => join(cluster.directory, id)) as [string, string]
    await expectCounted((await start(cluster, { n1: minuteMs * 5, n2: minuteMs * 5 })).kv, minuteMs * 5)
    await stopAll(cluster)
    const backup = join(cluster.directory, 'backup')
    await recoverToBackup([n1, n2], createWriteStream(backup))
    const location = join(cluster.directory, 'restored')
    await using store = await openLocal({ location, restoreFrom: backup, runtime: clock(dayMs) })
    await expectCounted(store.kv, dayMs)
    await recoverFromQuorumLoss({ location: n1 })
    await expectCounted((await start(cluster, { n1: dayMs })).kv, dayMs)
  })
})
