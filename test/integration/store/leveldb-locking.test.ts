/**
 * Tests that the store never writes to a database while one of its iterators is open. LevelDB 1.20 can return stale
 * values after a compaction has met two versions of a key that a snapshot distinguishes.
 */

import { expect } from 'chai'
import { openNode } from '../../../src/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { type LevelWatcher, watchLevels } from '../../support/level-watcher.js'
import { quickTimers } from '../../support/timers.js'

describe('LevelDB is not read while it is written to', () => {
  let watcher: LevelWatcher
  beforeEach(() => {
    watcher = watchLevels()
  })
  afterEach(() => watcher.stop())

  it('during puts, scans, watches, expiry, log compaction, and a join by snapshot', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork()
      const tuning = {
        ...quickTimers,
        flushBytes: 20_000,
        flushAfterMs: 20,
        compactLogBytes: 40_000,
        recordCacheBytes: 10_000,
        snapshotChunkBytes: 4000,
      }
      const open = (id: string, options: object) =>
        openNode({ id, location: `${directory}/${id}`, transport: network.transport(id), tuning, ...options })
      const a = await open('a', { bootstrap: { groups: 2, shards: 8 } })
      let isDone = false
      const whileOpen = async (run: (round: number) => Promise<unknown>) => {
        for (let round = 0; !isDone; round++) await run(round)
      }
      const seen: string[] = []
      const watching = (async () => {
        for await (const event of a.kv.watch({ prefix: 'key' }))
          if (event.type !== 'bookmark' && seen.push(event.type) > 500) break
      })()
      const load = [
        whileOpen((round) =>
          Promise.all(
            Array.from({ length: 20 }, (_, at) =>
              a.kv.put(`key ${(20 * round + at) % 500}`, 'value'.repeat(20 + (round % 50))),
            ),
          ),
        ),
        whileOpen((round) => a.kv.put(`short ${round}`, '', { ttlMs: 1 + (round % 100) })),
        whileOpen(async () => {
          for await (const _ of a.kv.scan({ prefix: 'key' }));
        }),
        whileOpen((round) => a.kv.getMany([`key ${round % 500}`, `short ${round}`])),
      ]
      await watching
      const b = await open('b', { seeds: ['a'] })
      // The load saturates the process, so the small log could outrun the new node for a long time.
      const hasSnapshots = () => b.status().groups.filter(({ appliedIndex }) => appliedIndex > 0).length === 3
      await until(hasSnapshots, 'the new node has installed snapshots')
      isDone = true
      await Promise.all(load)
      await until(() => b.status().groups.every(({ voters }) => voters.length === 2), 'the new node is a voter')
      await b.close()
      await a.close()
      expect(watcher.violations.slice(0, 3)).to.deep.equal([])
      expect(
        [watcher.writes, watcher.reads].every((count) => count > 100),
        `${watcher.writes} writes, ${watcher.reads} reads`,
      ).to.equal(true)
    }))
})
