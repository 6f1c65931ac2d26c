/** Tests stored schedules on real stores: across a restart, and beside a Raft group that has no majority. */
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { openLocal, openNode } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

describe('a stored schedule on a real store', () => {
  it('survives restarts, and makes up for the days in between exactly once', () =>
    withTempDirectory(async (directory) => {
      const days: string[] = []
      for (const now of ['2040-03-23T12:00Z', '2040-03-26T12:00Z', '2040-03-26T12:01Z', '2040-03-27T04:00Z']) {
        const offsetMs = Date.parse(now) - Date.now()
        const runtime = { ...systemRuntime, wallClockMs: () => Date.now() + offsetMs }
        await using store = await openLocal({ location: directory })
        const queue = new Queue<string>(store.kv, 'reports', { runtime })
        await queue.schedule('daily', { cron: '0 6 * * *', timezone: 'Europe/Berlin', data: 'a', missed: 'all' })
        await using _worker = queue.work(({ occurrence }) => days.push(new Date(occurrence!.atMs).toISOString()))
        await until(async () => (await queue.schedules())[0]!.nextMs > Date.parse(now) && (await queue.count()) === 0)
      }
      expect(days.sort()).to.deep.equal(['24T05', '25T04', '26T04', '27T04'].map((day) => `2040-03-${day}:00:00.000Z`))
    }))

  it('adds its jobs while the Raft group of another schedule has no majority', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork()
      const list = [...'abcdef'].map((id) => ({ id, address: id }))
      // No request times out, so the worker must itself go on without the group.
      const options = { bootstrap: { nodes: list, groups: 4 }, requestTimeoutMs: 600_000 }
      const nodes = await Promise.all(
        list.map(({ id }) =>
          openNode({ id, location: join(directory, id), transport: network.transport(id), ...options }),
        ),
      )
      try {
        await Promise.all(nodes.map((node) => node.ready()))
        const { cluster } = nodes[0]!
        const membersOf = async (id: string) => {
          const { group } = await cluster.explain(`{${id}}`)
          return cluster.groups().find((each) => each.group === group)!.members
        }
        const kept = await membersOf('up')
        let [down, victims] = ['', [] as string[]]
        for (let at = 0; victims.length < 2; at++) {
          down = `down ${at}`
          victims = (await membersOf(down)).filter((id) => !kept.includes(id))
        }
        const queue = new Queue<string>(nodes.find(({ id }) => id === kept[0])!.kv, 'reports')
        for (const id of [down, 'up']) await queue.schedule(id, { cron: '* * * * * *', data: id })
        for (const id of victims.slice(0, 2)) network.crash(id)
        const crashedMs = Date.now()
        const times = new Set<number>()
        const worker = queue.work(({ data, occurrence }) => {
          if (data === 'up' && occurrence!.atMs > crashedMs) times.add(occurrence!.atMs)
        })
        await until(() => times.size >= 2).finally(() => worker.close({ timeoutMs: 0 }))
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    }))
})
