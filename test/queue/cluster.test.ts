/** Tests queues on real stores: with a group that has no majority, with jobs of earlier releases, and with node-cron. */

import { join } from 'node:path'
import { expect } from 'chai'
import { createTask, type TaskContext } from 'node-cron'
import { openLocal, openNode } from '../../src/index.js'
import { cronCoordinator } from '../../src/plugins/cron.js'
import { Queue } from '../../src/queue/index.js'
import { QueueCounter } from '../../src/status/queues.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { sized } from '../support/thorough.js'
import { all } from './support/simulation.js'

describe('a queue in a cluster', () => {
  it('adds, runs and cancels the jobs of one group while another has no majority', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork()
      const list = [...'abcdef'].map((id) => ({ id, address: id }))
      // No request times out, so the worker must itself stop waiting for the group.
      const options = { bootstrap: { nodes: list, groups: 4 }, requestTimeoutMs: 600_000 }
      const nodes = await Promise.all(
        list.map(({ id }) =>
          openNode({ id, location: join(directory, id), transport: network.transport(id), ...options }),
        ),
      )
      try {
        await Promise.all(nodes.map((node) => node.ready()))
        const { cluster } = nodes[0]!
        const groupOf = async (tag: string) => (await cluster.explain(tag)).group
        const membersOf = (id: number) => cluster.groups().find(({ group }) => group === id)!.members
        const kept = membersOf(await groupOf('{up}'))
        let [down, victims] = ['', [] as string[]]
        for (let at = 0; victims.length < 2; at++) {
          down = `{down ${at}}`
          victims = membersOf(await groupOf(down)).filter((id) => !kept.includes(id))
        }
        const queue = new Queue<string>(nodes.find(({ id }) => id === kept[0])!.kv, 'work', { leaseMs: 60_000 })
        for (const data of ['first', 'stuck'])
          await queue.add(data, { near: down, priority: data === 'first' ? -2 : -1 })
        const done: string[] = []
        // The only slot goes to the outcome of `first` and to the claim of `stuck`, neither of which gets a response.
        const worker = queue.work(({ data }) => {
          if (data === 'first') for (const id of victims.slice(0, 2)) network.crash(id)
          done.push(data)
        })
        // A job that was added any earlier could overtake `first`, because a search does not wait for a slow group.
        await until(() => done.includes('first'))
        await queue.add('before', { near: '{up}' })
        await until(() => done.includes('before'))
        const fresh = new Queue<string>(nodes.find(({ id }) => id === kept[1])!.kv, 'work')
        await fresh.add('after', { near: '{up}', timeoutMs: 5000 })
        expect(await fresh.cancel(await fresh.add('never', { near: '{up}', delayMs: 60_000 }))).to.equal(true)
        await until(() => done.includes('after'))
        // Once a write has stalled, jobs that may be anywhere avoid that group.
        const later = { delayMs: 60_000, timeoutMs: 1100 }
        await until(async () =>
          (await Promise.allSettled(Array.from({ length: 50 }, () => fresh.add('any', later)))).every(
            ({ status }) => status === 'fulfilled',
          ),
        )
        const closed = worker.close({ timeoutMs: 0 })
        await using _second = fresh.work(({ data }) => `${data} done`)
        expect(await fresh.result(await fresh.add('new', { id: '{up} new' }))).to.equal('new done')
        expect(done).to.deep.equal(['first', 'before', 'after'])
        await closed
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    }))

  it('completes each job of a backlog once, with competing workers', () =>
    withTempDirectory(async (location) => {
      const transport = new MemoryNetwork().transport('a')
      await using node = await openNode({
        id: 'a',
        location,
        transport,
        bootstrap: { nodes: [{ id: 'a', address: 'a' }], groups: 3 },
      })
      const queue = new Queue<number>(node.kv, 'work', { leaseMs: 3000 })
      const half = sized(200, 700)
      const add = (from: number) =>
        Promise.all(Array.from({ length: half }, (_, at) => queue.add(from + at, { priority: at % 3 })))
      await add(0)
      const done: number[] = []
      const workers = [1, 8, 32].map((concurrency) => queue.work(({ data }) => done.push(data), { concurrency }))
      await add(half)
      await until(async () => (await queue.count()) === 0)
      expect(done.sort((one, other) => one - other)).to.deep.equal(Array.from({ length: 2 * half }, (_, at) => at))
      expect(await node.kv.count({ prefix: 'queues/' })).to.equal(0)
      await Promise.all(workers.map((worker) => worker.close()))
    }))
})

describe('a job that 0.1.0 stored', () => {
  it('is found, cancelled and run, although its id has no due time', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const ids = [`{${'a'.repeat(24)}}`, `{order 7}${'b'.repeat(24)}`, `{${'c'.repeat(24)}}`]
      for (const id of ids)
        await store.kv.put(`queues/work/ready/001700000000000/${id}`, JSON.stringify({ data: id, attempts: 0 }))
      const queue = new Queue<string>(store.kv, 'work')
      for (const id of ids) expect(await queue.get(id)).to.include({ data: id, state: 'waiting' })
      expect(await queue.cancel(ids.pop()!)).to.equal(true)
      const runs: string[] = []
      await using _worker = queue.work(({ data }) => runs.push(data))
      await until(async () => (await queue.count()) === 0)
      expect(runs).to.have.members(ids)
    }))
})

describe('the metrics of 1,000 queues', () => {
  it('count every queue', () =>
    withTempDirectory(async (location) => {
      const transport = new MemoryNetwork().transport('a')
      const bootstrap = { nodes: [{ id: 'a', address: 'a' }], groups: 2 }
      await using node = await openNode({ id: 'a', location, transport, bootstrap })
      const queues = Array.from({ length: 1000 }, (_, at) => new Queue(node.kv, `tenant ${at}`))
      await Promise.all(queues.flatMap((queue) => [queue.add(1), queue.add(2, { id: queue.name, delayMs: 1e9 })]))
      const { queues: reported, ...rest } = await new QueueCounter(node.kv).read()
      expect(rest).to.deep.equal({ moreQueues: 900, queuesFailure: null })
      for (const queue of reported) expect(queue).to.include({ waiting: 1, delayed: 1 })
    }))
})

describe('repeating jobs', () => {
  it('are added once per occurrence by schedules in several processes, with or without the coordinator', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const queue = new Queue<string>(store.kv, 'reports')
      const added: string[] = []
      const add = async ({ date }: TaskContext) =>
        added.push(await queue.add('', { id: `report ${date.toISOString()}` }))
      const coordinated = { name: 'report', distributed: true, runCoordinator: cronCoordinator(store.kv) }
      const tasks = [{}, {}, coordinated, coordinated].map((options) => createTask('* * * * * *', add, options))
      for (const task of tasks) await task.start()
      await until(() => added.some((id) => added.filter((other) => other === id).length === 3))
      for (const task of tasks) await task.destroy()
      const ids = (await all(queue.list())).map(({ id }) => id)
      expect(ids)
        .to.include.members([...added])
        .and.to.have.length(new Set(ids).size)
    }))
})
