/** Tests the metrics of operations, storage, locks, queues and backups on real clusters, in both thread modes. */
import { execFile } from 'node:child_process'
import { statfsSync } from 'node:fs'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { UnavailableError } from '../../src/base/errors.js'
import { Histogram } from '../../src/base/histogram.js'
import { systemRuntime } from '../../src/base/runtime.js'
import type { Node } from '../../src/index.js'
import { createLocks } from '../../src/lock/index.js'
import { Queue } from '../../src/queue/index.js'
import { OperationCounter } from '../../src/shard/client/operation-metrics.js'
import { statusHandler } from '../../src/status/index.js'
import { histogram } from '../../src/status/prometheus.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'
import { thorough } from '../support/thorough.js'
import { threadModes } from '../support/thread-mode.js'
import { textOf, withServer } from './support/http.js'
import { httpOf, metricOf, metricsOf } from './support/views.js'

const main = fileURLToPath(new URL('../../bundle/command/main.js', import.meta.url))
const backupTime = 'backup_last_timestamp_seconds'

/** Returns how much the series that match have grown during `work`. Series that have not changed are omitted. */
async function growthOf(node: Node, pattern: RegExp, work: () => Promise<unknown>): Promise<Record<string, number>> {
  const before = await metricsOf(node)
  await work()
  const after = Object.entries(await metricsOf(node)).filter(([series]) => pattern.test(series))
  const changes = after.map(([series, value]) => [series, value - (before[series] ?? 0)] as const)
  return Object.fromEntries(changes.filter(([, change]) => change !== 0))
}

/** Waits for a scrape whose count of the queues has finished in time. */
async function metricsWithQueues(node: Node): Promise<Record<string, number>> {
  let metrics: Record<string, number> = {}
  await until(async () => {
    metrics = await metricsOf(node)
    return metrics['queues_readable'] === 1
  }, 'the queues are counted')
  return metrics
}

for (const thread of threadModes)
  describe(thorough(`the metrics of a cluster with thread: ${thread}`, !thread), () => {
    let cluster: TestCluster
    let client: Node
    const member = (id = 'n1') => cluster.nodes.get(id)!

    before(async () => {
      cluster = await TestCluster.open(3, { node: { thread }, bootstrap: { groups: 1 } })
      client = await cluster.openClient()
      await Promise.all([...cluster.nodes.values()].map((node) => node.ready()))
    })
    after(async () => {
      await client?.close()
      await cluster?.close()
    })

    it('count the operations and errors of a member and of a client by kind', async () => {
      for (const node of [member(), client]) {
        const { kv } = node
        const counted = /^operations_total\{operation="(?!scan)|^operation_errors|^operation_duration.*count.*put/
        const growth = await growthOf(node, counted, async () => {
          await Promise.all([kv.put('a', '1'), kv.put('b', '2')])
          await failureOf(kv.put('a', '3', { ifVersion: 0 }))
          await kv.getMany(['a', 'b', 'c'])
          await failureOf(kv.get('a', { timeoutMs: 0 }))
          await kv.increment('a')
          await kv.ttlMs('a')
          await kv.batch([{ delete: 'a' }])
          await kv.delete('b')
          await node.cluster.check({ groups: [0] })
        })
        expect(growth).to.deep.equal({
          'operations_total{operation="put"}': 3,
          'operations_total{operation="get"}': 4,
          'operations_total{operation="increment"}': 1,
          'operations_total{operation="ttl"}': 1,
          'operations_total{operation="batch"}': 1,
          'operations_total{operation="delete"}': 1,
          'operation_errors_total{operation="put",code="CONDITION_FAILED"}': 1,
          'operation_errors_total{operation="get",code="TIMEOUT"}': 1,
          'operation_duration_seconds_count{operation="put"}': 3,
        })
      }
    })

    it('count one revocation and no error when an idle lock session ends', async () => {
      const locks = createLocks(client.kv, { session: { ttlMs: 600_000 } })
      await (await locks.acquire('idle')).release()
      const growth = await growthOf(client, /_total\{operation="lease"/, () => locks.close())
      expect(growth).to.deep.equal({ 'operations_total{operation="lease"}': 1 })
    })

    it('time an operation within its call, and the fsync that it needs', async () => {
      const leader = member(await cluster.waitForLeader(1))
      const [put, fsyncs] = ['operation_duration_seconds_sum{operation="put"}', 'log_fsync_duration_seconds']
      let seconds = 0
      const growth = await growthOf(leader, /_sum|_count/, async () => {
        const startMs = performance.now()
        await leader.kv.put('a', '1')
        seconds = (performance.now() - startMs) / 1000
        await leader.kv.delete('a')
        const { logWrites } = leader.status()
        await until(async () => (await metricOf(leader, `${fsyncs}_count`))! >= logWrites)
      })
      expect(growth[put]).to.be.above(0).and.at.most(seconds)
      expect(growth[`${fsyncs}_sum`]).to.be.above(0)
    })

    it('count a transaction once, and each of its conflicts', async () => {
      const { kv } = member()
      let runs = 0
      const growth = await growthOf(member(), /_total.*"transaction"|conflicts/, async () => {
        await kv.transaction(async (tx) => {
          await tx.get('contended')
          if (++runs === 1) await client.kv.put('contended', 'other')
          tx.delete('contended')
        })
        await failureOf(kv.transaction(() => Promise.reject(new Error('Sold out'))))
      })
      expect(growth).to.deep.equal({
        'operations_total{operation="transaction"}': 2,
        'operation_errors_total{operation="transaction",code="other"}': 1,
        transaction_conflicts_total: 1,
      })
    })

    it('report the size of each replica, the busiest shard and the disk', async () => {
      await client.kv.put('cold', 'x'.repeat(6))
      await Promise.all(Array.from({ length: 200 }, () => client.kv.put('hot', 'x'.repeat(97))))
      const { nodes } = await client.clusterStatus()
      for (const node of cluster.nodes.values())
        await until(async () => {
          const metrics = await metricsOf(node)
          return metrics['group_keys{group="1"}'] === 2 && metrics['group_bytes{group="1"}'] === 110
        })
      const { shard } = await client.cluster.explain('hot')
      const busiest = nodes.flatMap(({ status }) => status!.metrics!.busiestShards.slice(0, 1))
      expect(
        busiest.map((each) => each.shard),
        'only the leader lists shards',
      ).to.deep.equal([shard])
      const { blocks, bsize } = statfsSync(cluster.directory)
      const metrics = await metricsOf(member())
      expect(metrics['disk_size_bytes']).to.equal(blocks * bsize)
      expect(metrics['disk_free_bytes']).to.be.within(1, blocks * bsize - 1)
      expect(await metricsOf(client)).to.not.have.any.keys('disk_free_bytes', 'group_keys{group="1"}')
    })

    it('count the callers that wait for a lock, and how their waits end', async () => {
      const { locks } = member()
      const held = await client.locks.acquire('l')
      const growth = await growthOf(member(), /^lock_waiters|^lock_wait_seconds_count/, async () => {
        const waiting = locks.acquire('l')
        expect(await metricOf(member(), 'lock_waiters')).to.equal(1)
        await locks.tryAcquire('l')
        await locks.tryAcquire('l')
        await failureOf(locks.acquire('l', { timeoutMs: 1 }))
        await held.release()
        await (await waiting).release()
      })
      expect(growth).to.deep.equal({
        'lock_wait_seconds_count{outcome="acquired"}': 1,
        'lock_wait_seconds_count{outcome="busy"}': 2,
        'lock_wait_seconds_count{outcome="failed"}': 1,
      })
    })

    it('have the depth and the age of a queue, which a handler counts once for several requests', async () => {
      const queue = new Queue(client.kv, 'mail "x"')
      const startMs = Date.now()
      await Promise.all([queue.add(1), queue.add(2), queue.add(3, { delayMs: 3600_000 })])
      for (const node of [member(), client]) {
        const metrics = await metricsWithQueues(node)
        const jobs = ['waiting', 'delayed', 'running', 'failed'].map(
          (state) => metrics[`queue_jobs{queue="mail \\"x\\"",state="${state}"}`],
        )
        expect([metrics['queues'], jobs]).to.deep.equal([1, [2, 1, 0, 0]])
        expect(metrics['queue_oldest_waiting_seconds{queue="mail \\"x\\""}']).to.be.within(
          0.001,
          (Date.now() - startMs) / 1000,
        )
      }
      const scansOf = (requests: number) =>
        growthOf(client, /^operations_total.*"scan"/, () =>
          withServer(statusHandler(client), async (url) => {
            await Promise.all(Array.from({ length: requests }, () => textOf(`${url}/metrics`)))
          }),
        )
      expect(await scansOf(3)).to.deep.equal(await scansOf(1))
    })

    it('are served, like the probes and the page, without blocking the thread', async () => {
      const { wait } = Atomics
      let waits = 0
      Atomics.wait = ((...args: Parameters<typeof wait>) => {
        waits++
        return wait(...args)
      }) as typeof wait
      try {
        for (const path of ['/metrics', '/live', '/ready', '/']) await httpOf(member(), path)
        expect(waits).to.equal(0)
      } finally {
        Atomics.wait = wait
      }
    })

    it('have the time of a backup that the command took, and not of one that failed', async () => {
      const broken = new Writable({ write: (_chunk, _encoding, done) => done(new Error('The disk is full')) })
      expect(await failureOf(client.cluster.backup(broken))).to.include({ message: 'The disk is full' })
      for (const node of cluster.nodes.values()) expect(await metricOf(node, backupTime)).to.equal(undefined)
      const start = Math.floor(Date.now() / 1000)
      const args = [main, 'backup', join(cluster.directory, 'backup'), '--seeds', cluster.addresses.join()]
      await promisify(execFile)(process.execPath, args)
      const end = Date.now() / 1000
      for (const node of [...cluster.nodes.values(), client]) {
        await until(async () => (await metricOf(node, backupTime)) !== undefined)
        expect(await metricOf(node, backupTime)).to.be.within(start, end)
      }
    })

    it('count the election after a leader has stopped, and the entries that it misses', async () => {
      const stopped = await cluster.waitForLeader(1)
      const other = member(stopped === 'n1' ? 'n2' : 'n1')
      const termOf = () => other.status().groups[1]!.term
      const firstTerm = termOf()
      const elections = await growthOf(other, /^group_elections_total\{group="1"/, async () => {
        await cluster.stop(stopped)
        await other.kv.put('a', '1')
        await until(() => termOf() > firstTerm && other.status().groups[1]!.leader !== null)
      })
      expect(elections['group_elections_total{group="1"}']).to.be.within(1, termOf() - firstTerm)
      await until(async () => {
        const { nodes } = await other.clusterStatus()
        const lag = nodes.flatMap(({ status }) => status?.metrics?.groups[1]?.lag ?? [])
        return lag.length === 2 && lag.every(({ node, entries }) => entries > 0 === (node === stopped))
      }, 'only the stopped node lags')
      const leader = member(await cluster.waitForLeader(1))
      expect(await metricOf(leader, `group_replication_lag_entries{group="1",node="${stopped}"}`)).to.be.above(0)
    })

    it('are served without a majority, and keep the time of the backup over a restart', async () => {
      const [id] = cluster.nodes.keys()
      const before = await metricsOf(client)
      for (const each of [...cluster.nodes.keys()]) await cluster.stop(each)
      const alone = await cluster.start(id!, { thread })
      const [ofMember, ofClient] = await Promise.all([metricsOf(alone), metricsOf(client)])
      expect(ofMember).to.include({ node_ready: 0, queues_readable: 0, [backupTime]: before[backupTime] })
      expect(ofMember['group_keys{group="1"}']).to.be.above(0)
      expect(ofMember).to.not.have.property('queues')
      expect(ofClient).to.include({ queues_readable: 0, [backupTime]: before[backupTime] })
    })
  })

describe('the rate of operations', () => {
  it('covers the time since an earlier reading, and lists at most ten shards', async () => {
    let skippedMs = 0
    const runtime = { ...systemRuntime, nowMs: () => systemRuntime.nowMs() + skippedMs }
    const cluster = await TestCluster.open(1, { node: { runtime, thread: false }, bootstrap: { groups: 1 } })
    try {
      const node = cluster.nodes.get('n1')!
      const readAfter = async (pauseMs: number) => {
        skippedMs += pauseMs
        const { groups, rateIntervalMs, busiestShards } = (await node.clusterStatus()).nodes[0]!.status!.metrics!
        const countOf = (rate: { operationsPerSecond: number }) =>
          Math.round((rate.operationsPerSecond * rateIntervalMs) / 1000)
        return { group: countOf(groups[1]!), shards: busiestShards.map(countOf) }
      }
      await node.kv.getMany(Array.from({ length: 200 }, (_, index) => `key ${index}`))
      const first = await readAfter(5000)
      expect([first.group, first.shards.length]).to.deep.equal([200, 10])
      await node.kv.getMany(['a', 'b', 'b', 'b'])
      expect(await readAfter(5000)).to.deep.equal({ group: 4, shards: [3, 1] })
      expect(await readAfter(5000)).to.deep.equal({ group: 0, shards: [] })
    } finally {
      await cluster.close()
    }
  })
})

describe('the metrics of many queues', () => {
  it('have series for the 100 whose jobs have waited longest', async () => {
    const cluster = await TestCluster.open(1, { bootstrap: { groups: 1 } })
    try {
      const node = cluster.nodes.get('n1')!
      await new Queue(node.kv, 'z').add(0)
      await Promise.all(
        Array.from({ length: 100 }, (_, index) => new Queue(node.kv, `q${index}`).add(0, { delayMs: 3600_000 })),
      )
      const metrics = await metricsWithQueues(node)
      const ages = Object.keys(metrics).filter((series) => series.startsWith('queue_oldest_waiting'))
      expect([metrics['queues'], ages.length, ages[0]]).to.deep.equal([
        101,
        100,
        'queue_oldest_waiting_seconds{queue="z"}',
      ])
    } finally {
      await cluster.close()
    }
  })
})

describe('a histogram', () => {
  it('has cumulative buckets in seconds, which include their bounds', () => {
    const durations = new Histogram([1, 500])
    for (const durationMs of [1, 2, 500, 2497]) durations.record(durationMs)
    expect(
      histogram('lock_wait_seconds', [[{ outcome: 'k' }, durations.read()]])
        .split('\n')
        .slice(2, -1),
    ).to.deep.equal([
      'quorate_lock_wait_seconds_bucket{outcome="k",le="0.001"} 1',
      'quorate_lock_wait_seconds_bucket{outcome="k",le="0.5"} 3',
      'quorate_lock_wait_seconds_bucket{outcome="k",le="+Inf"} 4',
      'quorate_lock_wait_seconds_sum{outcome="k"} 3',
      'quorate_lock_wait_seconds_count{outcome="k"} 4',
    ])
  })
})

describe('the error codes of an operation', () => {
  it('are limited in number', () => {
    const counter = new OperationCounter()
    for (let index = 0; index < 100; index++) counter.countError(new UnavailableError('Aborted', `CODE_${index}`))
    expect([counter.errors.size, counter.errors.get('other')]).to.deep.equal([33, 70])
  })
})
