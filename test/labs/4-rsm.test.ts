/**
 * Lab 4A (the replicated state machine) and its part of 4C, with the lab's test names, on whole nodes in a simulated
 * world.
 *
 * `Submit` is a clerk's write, whose response comes from the state machine:
 *
 * - Inc is a put of the key `counter`, and the returned version counts the puts.
 * - Null is a delete of a missing key, which goes through the log and changes nothing.
 * - Dec is a put of the key `dec`, which must never take effect.
 *
 * A clerk retries a write until its deadline (the lab's 10 s), so the lab's ErrWrongLeader corresponds to a timeout.
 * The tests inspect the replicas' state directly.
 */
import { expect } from 'chai'
import type { KV } from '../../src/kv/kv.js'
import type { ClusterLab } from './support/cluster-lab.js'
import { scenario } from './support/cluster-scenario.js'

const submitTimeoutMs = 10_000

async function increment(clerk: KV): Promise<number> {
  return (await clerk.put('counter', 'x', { timeoutMs: submitTimeoutMs })).version
}

function submitNull(clerk: KV): Promise<unknown> {
  return clerk.delete('nothing', { timeoutMs: submitTimeoutMs })
}

/** Waits until `replicas` replicas have exactly this counter value. */
async function checkCounter(lab: ClusterLab, count: number, replicas: number): Promise<void> {
  const servers = lab.servers.map((_, server) => server)
  await lab.eventually(
    `a counter of ${count} on ${replicas} replicas`,
    30_000,
    () => servers.filter((server) => (lab.stateOf(server, 'counter')?.version ?? 0) === count).length >= replicas,
  )
}

/** Returns live counts of the promises that have settled and of those that have succeeded. */
function watch(work: readonly Promise<unknown>[]): { ended: number; succeeded: number } {
  const counts = { ended: 0, succeeded: 0 }
  for (const each of work) {
    each.then(
      () => {
        counts.ended++
        counts.succeeded++
      },
      () => counts.ended++,
    )
  }
  return counts
}

async function replay(lab: ClusterLab): Promise<KV> {
  const clerk = await lab.createClient()
  for (let count = 1; count <= 100; count++) {
    expect(await increment(clerk)).to.equal(count)
    await checkCounter(lab, count, 3)
  }
  lab.crashAll()
  await lab.sleep(1000)
  await lab.restartAll()
  expect(await increment(clerk)).to.equal(101)
  await lab.sleep(1000)
  await checkCounter(lab, 101, 3)
  return clerk
}

/** Submits 100 writes and crashes all servers 20 ms later. Every write must settle by its deadline. */
async function shutDownWhileSubmitting(lab: ClusterLab, clerk: KV): Promise<void> {
  const counts = watch(Array.from({ length: 100 }, () => submitNull(clerk)))
  await lab.sleep(20)
  lab.crashAll()
  await lab.eventually('all submits end', 11_000, () => counts.ended === 100)
}

describe('lab 4A: replicated state machine', () => {
  scenario('4A Basic4A: ten increments one by one', { servers: 3 }, async (lab) => {
    const clerk = await lab.createClient()
    for (let count = 1; count <= 10; count++) {
      expect(await increment(clerk)).to.equal(count)
      await checkCounter(lab, count, 3)
    }
  })

  scenario('4A Concurrent4A: fifty concurrent increments return distinct results', { servers: 3 }, async (lab) => {
    const clerks = await Promise.all(Array.from({ length: 50 }, () => lab.createClient()))
    const results = await Promise.all(clerks.map(increment))
    expect(results.sort((one, other) => one - other)).to.deep.equal(Array.from({ length: 50 }, (_, at) => at + 1))
    await checkCounter(lab, 50, 3)
  })

  scenario('4A LeaderFailure4A: the other servers continue without the leader', { servers: 3 }, async (lab) => {
    const clerk = await lab.createClient()
    await increment(clerk)
    await checkCounter(lab, 1, 3)
    const leader = await lab.leader()
    lab.disconnect(leader)
    expect(await increment(clerk)).to.equal(2)
    await checkCounter(lab, 2, 2)
    expect(lab.stateOf(leader, 'counter')?.version).to.equal(1)
    lab.connect(leader)
    await checkCounter(lab, 2, 3)
  })

  scenario(
    '4A LeaderPartition4A: abandoned writes to an isolated leader never take effect',
    { servers: 3 },
    async (lab) => {
      const clerk = await lab.createClient()
      expect(await increment(clerk)).to.equal(1)
      await checkCounter(lab, 1, 3)
      const leader = await lab.leader()
      const others = lab.servers.map((_, server) => server).filter((server) => server !== leader)
      const minority = await lab.createClient([leader])
      const majority = await lab.createClient(others)
      lab.partition([leader], others)
      // This clerk gives up as the partition heals. Otherwise the old leader would relay its retries to the new one.
      const abortController = new AbortController()
      const { signal } = abortController
      const counts = watch(
        Array.from({ length: 100 }, (_, number) =>
          minority.put('dec', `${number}`, { timeoutMs: submitTimeoutMs, signal }),
        ),
      )
      await lab.sleep(10)
      expect(await increment(majority)).to.equal(2)
      await lab.sleep(1000)
      expect(counts, 'before the partition heals').to.deep.equal({ ended: 0, succeeded: 0 })
      abortController.abort()
      lab.connectAll()
      await lab.eventually('all Decs end', 1000, () => counts.ended === 100)
      expect(counts.succeeded).to.equal(0)
      await checkCounter(lab, 2, 3)
      expect(await increment(clerk)).to.equal(3)
      await checkCounter(lab, 3, 3)
      for (let server = 0; server < 3; server++)
        expect(lab.stateOf(server, 'dec'), `Dec on server ${server}`).to.equal(undefined)
    },
  )

  scenario(
    "4A LeaderPartition4A: a clerk's retries on the majority apply exactly once (stricter than the lab)",
    { servers: 3 },
    async (lab) => {
      const clerk = await lab.createClient()
      expect(await increment(clerk)).to.equal(1)
      const leader = await lab.leader()
      lab.partition(
        [leader],
        lab.servers.map((_, server) => server).filter((server) => server !== leader),
      )
      // The isolated leader appends those writes to its log, where these entries of the majority later replace them.
      const results = await Promise.all(Array.from({ length: 100 }, () => increment(clerk)))
      expect(results.sort((one, other) => one - other)).to.deep.equal(Array.from({ length: 100 }, (_, at) => at + 2))
      lab.connectAll()
      await checkCounter(lab, 101, 3)
    },
  )

  scenario('4A RestartReplay4A: the state is restored after all servers restart', { servers: 3 }, async (lab) => {
    await replay(lab)
  })

  scenario('4A Shutdown4A: pending calls end in time after the servers shut down', { servers: 3 }, async (lab) => {
    const clerk = await lab.createClient()
    await increment(clerk)
    await shutDownWhileSubmitting(lab, clerk)
  })

  scenario(
    '4A RestartSubmit4A: submits work after a restart, even one with submits in flight',
    { servers: 3 },
    async (lab) => {
      const clerk = await replay(lab)
      await shutDownWhileSubmitting(lab, clerk)
      await lab.restartAll()
      expect(await increment(clerk)).to.equal(102)
      await checkCounter(lab, 102, 3)
    },
  )
})

describe('lab 4C: replicated state machine with snapshots', () => {
  scenario(
    '4C Snapshot4C: the log stays small, and the counter outlives a restart',
    { servers: 3, maxRaftState: 1000 },
    async (lab) => {
      const clerk = await lab.createClient()
      for (let count = 1; count <= 100; count++) expect(await increment(clerk)).to.equal(count)
      await checkCounter(lab, 100, 3)
      expect(lab.largestRaftState, 'bytes of the largest log').to.be.at.most(2000)
      for (let server = 0; server < 3; server++)
        expect(lab.servers[server]!.replica!.core.firstIndex).to.be.greaterThan(1)
      lab.crashAll()
      await lab.restartAll()
      expect(await increment(clerk)).to.equal(101)
      await checkCounter(lab, 101, 3)
    },
  )
})
