/**
 * Tests, on three nodes over TCP, that a follower that was down while the log was compacted past it catches up from a
 * snapshot while writes continue.
 */

import { join } from 'node:path'
import { expect } from 'chai'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { areaPrefix, readCurrentArea } from '../../../src/engine/storage/state/state-area.js'
import { valuePrefix } from '../../../src/engine/storage/state/state-layout.js'
import { verified } from '../../../src/engine/storage/state/stored-record.js'
import type { Node } from '../../../src/index.js'
import { type TestCluster, withCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'

const tuning = { compactLogBytes: 20_000, flushBytes: 8_000, snapshotChunkBytes: 4_000 }

describe('a follower behind the compacted log', () => {
  it('hazard m10, D6.48: catches up by snapshot during writes, and ends with the same data as the others', () =>
    withCluster(
      3,
      async (cluster) => {
        const writer = await cluster.openClient()
        const written = new Map<string, string>()
        let next = 0
        const put = async () => {
          const key = `key ${next++ % 700}`
          const value = `${next} `.repeat(20)
          await writer.kv.put(key, value)
          written.set(key, value)
        }
        for (let count = 0; count < 50; count++) await put()
        const leader = await cluster.waitForLeader(1)
        const away = ['n1', 'n2', 'n3'].find((id) => id !== leader)!
        await cluster.stop(away)
        for (let round = 0; round < 40; round++) await Promise.all(Array.from({ length: 25 }, put))
        let isBack = false
        const writes = (async () => {
          for (; !isBack;) await put()
        })()
        const node = await cluster.start(away, { tuning })
        await untilCaughtUp(node, await lastIndexIn(cluster))
        isBack = true
        await writes
        for (const [key, value] of written)
          expect(Buffer.from((await writer.kv.get(key))!.value).toString()).to.equal(value)
        const directories = ['n1', 'n2', 'n3'].map((id) => join(cluster.directory, id))
        await writer.close()
        const last = await lastIndexIn(cluster)
        for (const each of cluster.nodes.values()) await untilCaughtUp(each, last)
        // A new leader would write to the state of those that are left.
        const lastLeader = await cluster.waitForLeader(1)
        await Promise.all(['n1', 'n2', 'n3'].filter((id) => id !== lastLeader).map((id) => cluster.stop(id)))
        await cluster.stop(lastLeader)
        const states = await Promise.all(
          directories.map((directory) => withDatabase(join(directory, 'state'), (state) => recordsOf(state, 1))),
        )
        expect(states[0]!.length).to.be.greaterThan(700)
        expect(states[1]).to.deep.equal(states[0])
        expect(states[2]).to.deep.equal(states[0])
        // The origin record proves that the state came from a snapshot and not from the log.
        const origin = await withDatabase(join(cluster.directory, away, 'state'), async (state) => {
          return state.getSync(Buffer.from(`${areaPrefix(1, readCurrentArea(state, 1))}\xff\xffo`, 'latin1'))
        })
        expect(origin).to.not.equal(undefined)
      },
      { groups: 1 },
      { tuning },
    ))

  for (const [step, method] of [
    ['a snapshot is verified', 'verifyFiles'],
    ['a checkpoint is made', 'copy'],
  ] as const) {
    it(`hazard D6.48: catches up although the log outgrows its limit whenever ${step}`, () => {
      let duringStep = async () => {}
      const openDatabase: typeof openLevel = async (location, options) => {
        const database = await openLevel(location, options)
        const slow = async (...args: unknown[]) => {
          const result = await (database[method] as (...args: unknown[]) => Promise<unknown>)(...args)
          await duringStep()
          return result
        }
        return { ...database, [method]: slow }
      }
      return withCluster(
        3,
        async (cluster) => {
          const leader = await cluster.waitForLeader(1)
          const node = cluster.nodes.get(leader)!
          const outrun = async () => {
            for (let count = 0; count < 60; count++) await node.kv.put('key', 'value'.repeat(1000))
          }
          const away = ['n1', 'n2', 'n3'].find((id) => id !== leader)!
          await cluster.stop(away)
          await outrun()
          duringStep = outrun
          const returned = await cluster.start(away, { tuning })
          await until(() => returned.status().groups[1]!.appliedIndex === node.status().groups[1]!.lastIndex)
          expect((await returned.kv.get('key', { consistency: 'stale' }))?.version).to.be.at.least(120)
        },
        { groups: 1 },
        { tuning, openDatabase },
      )
    })
  }
})

describe('a follower in an idle group', () => {
  it('hazard D6.49: receives a snapshot from a leader that has been idle since it compacted its log', () =>
    withCluster(
      3,
      async (cluster) => {
        const writer = await cluster.openClient()
        await writer.kv.put('first', 'value')
        const leader = await cluster.waitForLeader(1)
        const away = ['n1', 'n2', 'n3'].find((id) => id !== leader)!
        await cluster.stop(away)
        for (let round = 0; round < 20; round++) {
          await Promise.all(Array.from({ length: 25 }, (_, at) => writer.kv.put(`key ${at}`, `${round}`.repeat(100))))
        }
        await writer.close()
        const node = await cluster.start(away, { tuning })
        await untilCaughtUp(node, await lastIndexIn(cluster))
        expect(node.status().failure).to.equal(null)
      },
      { groups: 1 },
      { tuning },
    ))
})

async function lastIndexIn(cluster: TestCluster): Promise<number> {
  const leader = cluster.nodes.get(await cluster.waitForLeader(1))!
  return leader.status().groups.find(({ group }) => group === 1)!.lastIndex
}

async function untilCaughtUp(node: Node, index: number): Promise<void> {
  await until(() => node.status().groups.find(({ group }) => group === 1)!.appliedIndex >= index)
}

async function withDatabase<T>(location: string, run: (database: Database) => Promise<T>): Promise<T> {
  const database = await openLevel(location, { cacheBytes: 1024 * 1024, writeBufferBytes: 1024 * 1024 })
  try {
    return await run(database)
  } finally {
    await database.close()
  }
}

/**
 * Returns all records of a group's state machine. The applied index is excluded: closing a node transfers leadership,
 * which adds entries without a command.
 */
async function recordsOf(state: Database, group: number): Promise<string[]> {
  const prefix = areaPrefix(group, readCurrentArea(state, group))
  const end = `${prefix.slice(0, -1)}${String.fromCharCode(prefix.charCodeAt(2) + 1)}`
  const iterator = state.iterate({ gte: Buffer.from(prefix, 'latin1'), lt: Buffer.from(end, 'latin1') })
  const found: string[] = []
  for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000)) {
    for (const [key, value] of page) {
      const name = Buffer.from(key).subarray(3).toString('latin1')
      // Replicas flush at different times, so their watch histories have different blocks and may start at different
      // points.
      const isHistory = name.charCodeAt(2) === RecordType.history
      const isOwn = name.startsWith('\xff\xff') && !name.startsWith(valuePrefix)
      if (!isOwn && !isHistory) found.push(`${name}=${Buffer.from(verified(key, value)).toString('hex')}`)
    }
  }
  await iterator.close()
  return found
}
