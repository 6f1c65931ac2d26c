/**
 * Tests how far logs are compacted, both by the decision function and in a real engine, and what happens to a group
 * whose log is corrupt.
 */
import { expect } from 'chai'
import { CorruptionError } from '../../src/base/errors.js'
import { decideCompaction } from '../../src/engine/compaction.js'
import { LogTable } from '../../src/engine/storage/log/log-table.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { EngineFixture, putEntry } from './support/engine-fixture.js'
import { flipBitOfEntry } from './support/log-fixture.js'

/** A log of records of one entry and 10 bytes each. */
function tableOf(firstIndex: number, lastIndex: number): LogTable {
  const table = new LogTable()
  for (let index = firstIndex; index <= lastIndex; index++)
    table.add(index, null, { offset: 0, bytes: 10, checksum: 0 })
  return table
}

function decide(
  baseIndex: number,
  lastIndex: number,
  more: {
    flushedIndex?: number
    neededAfter?: number
    raftSnapshotBytes?: number
    maxBytes?: number
    maxEntries?: number
  } = {},
): number | 'flush' | null {
  const {
    flushedIndex = lastIndex,
    neededAfter = Number.POSITIVE_INFINITY,
    raftSnapshotBytes = 0,
    maxBytes = 1e9,
    maxEntries = 1e9,
  } = more
  const table = tableOf(baseIndex + 1, lastIndex)
  const { compactTo, flush } = decideCompaction({
    table,
    baseIndex,
    lastIndex,
    flushedIndex,
    neededAfter,
    raftSnapshotBytes,
    limits: { maxBytes, maxEntries },
  })
  expect(flush).to.equal(flushedIndex < lastIndex)
  return compactTo ?? (flush ? 'flush' : null)
}

describe('decideCompaction', () => {
  it('compacts a log that exceeds its byte or entry limit to half of that limit', () => {
    expect(decide(0, 100, { maxBytes: 1000 })).to.equal(null)
    expect(decide(0, 101, { maxBytes: 1000 })).to.equal(51)
    expect(decide(500, 601, { maxBytes: 1000 })).to.equal(551)
    expect(decide(0, 100, { maxEntries: 100 })).to.equal(null)
    expect(decide(0, 101, { maxEntries: 100 })).to.equal(51)
  })

  it('hazard m8: never compacts beyond the flushed index, and requests a flush if that is too low', () => {
    expect(decide(0, 101, { maxBytes: 1000, flushedIndex: 30 })).to.equal(30)
    expect(decide(0, 101, { maxBytes: 1000, flushedIndex: 5 })).to.equal('flush')
    expect(decide(0, 101, { maxBytes: 1000, flushedIndex: 0 })).to.equal('flush')
  })

  it('hazard D6.48, m11: keeps entries that followers need, up to twice the limit or the snapshot size', () => {
    expect(decide(0, 101, { maxBytes: 1000, neededAfter: 20 })).to.equal(20)
    expect(decide(0, 101, { maxBytes: 1000, neededAfter: 90 })).to.equal(51)
    expect(decide(0, 250, { maxBytes: 1000, neededAfter: 20 })).to.equal(50)
    expect(decide(0, 250, { maxEntries: 100, neededAfter: 20 })).to.equal(50)
    // Who gets a snapshot that is larger than that must find the log that follows it.
    expect(decide(0, 250, { maxBytes: 1000, neededAfter: 20, raftSnapshotBytes: 2300 })).to.equal(20)
    expect(decide(0, 250, { maxBytes: 1000, neededAfter: 20, raftSnapshotBytes: 2100 })).to.equal(40)
    expect(decide(0, 250, { maxBytes: 1000, neededAfter: 20, raftSnapshotBytes: 500 })).to.equal(50)
    expect(decide(0, 250, { maxEntries: 100, neededAfter: 20, raftSnapshotBytes: 2100 })).to.equal(40)
    expect(decide(0, 250, { maxBytes: 1000, raftSnapshotBytes: 1e6 })).to.equal(200)
  })

  it('skips a compaction that would free little', () => {
    expect(decide(0, 101, { maxBytes: 1000, neededAfter: 5 })).to.equal(null)
    expect(decide(0, 101, { maxBytes: 1000, neededAfter: 13 })).to.equal(13)
    expect(decide(0, 101, { maxEntries: 100, neededAfter: 5 })).to.equal(null)
    expect(decide(0, 101, { maxEntries: 100, neededAfter: 13 })).to.equal(13)
  })
})

describe('compaction of a group', () => {
  const small = { compactLogBytes: 2000, flushBytes: 100_000, flushAfterMs: 600_000 }

  it('runs while the group keeps working, and the group still works after a restart', () =>
    withTempDirectory(async (directory) => {
      const fixture = new EngineFixture(directory)
      await fixture.open(small)
      try {
        for (let index = 1; index <= 200; index++) {
          fixture.append(
            'a',
            1,
            [index - 1, index === 1 ? 0 : 1],
            [putEntry(index, 1, `k${index % 20}`, `${index}`)],
            index,
          )
          // One record an entry: entries that share one take fewer bytes.
          await until(() => fixture.status.appliedIndex === index && fixture.status.durableIndex === index)
        }
        const { core } = fixture.engine.host.replica(1)!
        await until(() => core.firstIndex > 100)
        await fixture.close()
        await fixture.open(small)
        expect(fixture.raftLog.table(1).bytes).to.be.lessThan(4000)
        const again = fixture.engine.host.replica(1)!.core
        expect([again.lastIndex, fixture.status.appliedIndex]).to.deep.equal([200, 200])
        expect(again.firstIndex).to.be.greaterThan(100)
        expect(again.configuration.voters).to.deep.equal(['a', 'b', 'c'])
        fixture.append('a', 1, [200, 1], [putEntry(201, 1, 'k', 'v')], 201)
        await until(() => fixture.status.appliedIndex === 201)
        expect(fixture.failures).to.deep.equal([])
      } finally {
        await fixture.close()
      }
    }))

  it('waits for the flush that it depends on', () =>
    withTempDirectory(async (directory) => {
      const fixture = new EngineFixture(directory)
      await fixture.open(small)
      try {
        fixture.stateGate.close()
        for (let index = 1; index <= 120; index++) {
          fixture.append('a', 1, [index - 1, index === 1 ? 0 : 1], [putEntry(index, 1, `k${index}`, 'v')], index)
          await until(() => fixture.status.durableIndex === index)
        }
        await until(() => fixture.stateGate.held === 1)
        const { core } = fixture.engine.host.replica(1)!
        expect(core.firstIndex).to.equal(1)
        fixture.stateGate.open()
        await until(() => core.firstIndex > 20)
      } finally {
        await fixture.close()
      }
    }))
})

describe('a corrupt log', () => {
  it('hazard d5, d6, D1.1: permanently stops its own group, but not the other groups of the node', () =>
    withTempDirectory(async (directory) => {
      const fixture = new EngineFixture(directory)
      const groups = [
        { id: 1, members: ['a', 'b', 'c'] },
        { id: 2, members: ['a', 'b', 'c'] },
      ]
      await fixture.open({}, groups)
      for (let index = 1; index <= 3; index++) {
        fixture.append('a', 1, [index - 1, index === 1 ? 0 : 1], [putEntry(index, 1, 'k', 'v')], index)
        await until(() => fixture.status.durableIndex === index)
      }
      await fixture.close()
      await flipBitOfEntry(directory, 1, 2)
      // The second time nothing of it is damaged any more, but what it said meanwhile nobody knows.
      for (const again of [false, true]) {
        await fixture.open({}, groups)
        expect(fixture.failures.splice(0)[0], `again: ${again}`).to.be.instanceOf(CorruptionError)
        expect(fixture.engine.status().map(({ group }) => group)).to.deep.equal([2])
        expect(fixture.engine.incarnations.corruptGroups).to.deep.equal([1])
        await fixture.close()
        if (!again) await flipBitOfEntry(directory, 1, 2)
      }
      // It is replaced by a new one, which begins with nothing.
      await fixture.open({}, groups)
      expect(await fixture.engine.incarnations.prepare(1)).to.not.equal(0)
      await fixture.close()
      await fixture.open({}, [])
      expect(fixture.engine.incarnations.corruptGroups).to.deep.equal([])
      const replica = fixture.engine.host.replica(1)!
      expect([
        replica.core.lastIndex,
        replica.appliedIndex,
        replica.core.term,
        replica.core.configuration.voters,
      ]).to.deep.equal([0, 0, 0, []])
      await fixture.close()
    }))
})
