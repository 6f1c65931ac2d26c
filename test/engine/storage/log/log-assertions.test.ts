/**
 * Provokes the assertions of the Raft log, in real files. Each must reject its write and all later ones, and leave the
 * log on disk as it was.
 */
import { expect } from 'chai'
import { Seams } from '../../../../sim/nodes/seams.js'
import { FrameWriter } from '../../../../src/engine/storage/log/frames.js'
import { GroupLog } from '../../../../src/engine/storage/log/group-log.js'
import { LogScan } from '../../../../src/engine/storage/log/log-scan.js'
import type { GroupWork } from '../../../../src/engine/storage/log/log-store.js'
import { LogTable } from '../../../../src/engine/storage/log/log-table.js'
import { Segment, SegmentPool } from '../../../../src/engine/storage/log/segment-pool.js'
import { SegmentWriter } from '../../../../src/engine/storage/log/segment-writer.js'
import { InvariantError } from '../../../../src/raft/invariant.js'
import type { PersistWork } from '../../../../src/raft/types.js'
import { failureOf } from '../../../support/conditions.js'
import { baseAt, describeEntries, entry, type LogFixture, withLog, work } from '../../support/log-fixture.js'

const group = 1
const busyGroup = 2
const hardState = { term: 2, vote: 'a' }
const kept = [entry(3, 1), entry(4, 1), entry(5, 2)]

/** Runs a test on a log that starts after index 2, and has one record for each entry in `kept`. */
function withEntries(run: (log: LogFixture) => Promise<void>): Promise<void> {
  return withLog([group, busyGroup], async (log) => {
    await write(log, { hardState, entries: [entry(1, 1), entry(2, 1)] })
    for (const each of kept) await log.store.write([{ group, work: work([each]), compactTo: baseAt(2, 1) }])
    await run(log)
  })
}

const groupWork = (change: Partial<PersistWork>): GroupWork => ({ group, work: work([], change) })
const write = (log: LogFixture, change: Partial<PersistWork>) => log.store.write([groupWork(change)])
const append = (log: LogFixture) => write(log, { entries: [entry(6, 2)] })

/** Writes and compacts the log of the other group, until files have been reused and cleaned. */
async function churn({ store }: LogFixture): Promise<void> {
  for (let index = 1; index <= 200; index++)
    await store.write([{ group: busyGroup, work: work([entry(index, 1)]), compactTo: baseAt(index - 1, 1) }])
}

type Bug = (log: LogFixture, seams: Seams) => Promise<unknown>

/** The bugs, by the message of the assertion that must catch them. */
const bugs: Record<string, Bug> = {
  'The stored term must not fall': (log) => write(log, { hardState: { term: 1, vote: null } }),
  'A stored vote must not change': (log) => write(log, { hardState: { term: 2, vote: 'b' } }),
  'A log must have no gap': (log) => write(log, { entries: [entry(7, 2)] }),
  'no gap between its entries': (log) => write(log, { entries: [entry(6, 2), entry(8, 2)] }),
  'A truncation must come with an entry': (log) => write(log, { truncateFrom: 4 }),
  'A compacted entry must not be written again': (log) => write(log, { truncateFrom: 2, entries: [entry(2, 2)] }),
  'must not be reset to an index before its base': (log) =>
    write(log, { reset: { ...baseAt(1, 1), keepsLater: false } }),
  'must not be compacted beyond its last entry': ({ store }) =>
    store.write([{ group, work: null, compactTo: baseAt(6, 2) }]),
  'A new run of entries must have a higher id': ({ store }) =>
    store.write([5, 5].map((index) => groupWork({ truncateFrom: index, entries: [entry(index, 2, 'other')] }))),
  'A group must have a log': ({ store }) => store.write([{ group: 3, work: work([entry(1, 1)]) }]),
  'A frame must fill whole blocks': (log, seams) => {
    seams.replace(FrameWriter, 'finish', (finish) => {
      return function () {
        return finish.call(this).subarray(0, -1)
      }
    })
    return append(log)
  },
  'A frame must not be started before the previous one is durable': async (log, seams) => {
    let inner: Promise<unknown> | undefined
    seams.replace(SegmentPool, 'isFull', () => () => false)
    seams.replace(GroupLog, 'write', () => () => {
      inner ??= failureOf(log.store.remove(busyGroup))
    })
    await append(log)
    throw await inner
  },
  'A frame must not take an id of the next segment': async (log, seams) => {
    seams.replace(LogScan, 'finish', (finish) => {
      return function () {
        const scanned = finish.call(this)
        return { ...scanned, end: { ...scanned.end!, frames: 2 ** 16 } }
      }
    })
    seams.replace(SegmentPool, 'isFull', () => () => false)
    seams.replace(SegmentWriter, 'updateAnchor', () => async () => {})
    await log.reopen()
    return append(log)
  },
  'The anchor must name a segment': (log, seams) => {
    seams.replace(SegmentWriter, 'updateAnchor', () => async () => {})
    return churn(log)
  },
  'must not be reused or deleted while it holds live records': (log, seams) => {
    seams.replaceGetter(Segment, 'isNeeded', () => false)
    return churn(log)
  },
  'must not be reused or deleted while it is being read': (log, seams) => {
    seams.replaceGetter(Segment, 'isNeeded', (segment) => {
      segment.readers = 1
      return segment.liveBytes > 0
    })
    return churn(log)
  },
  'A segment must not release more than its live records': (log) => {
    for (const { segment } of log.store.table(group).recordsFrom(3)) segment!.liveBytes = 1
    return write(log, { truncateFrom: 5, entries: [entry(5, 2, 'other')] })
  },
  'The copy of a record must equal its verified original': (log, seams) => {
    seams.replace(SegmentPool, 'findWasteful', () => () => [...log.store.table(group).recordsFrom(3)][0]!.segment!)
    seams.replace(FrameWriter, 'add', (add) => {
      return function (owner, kind, encode) {
        return add.call(this, owner, kind, owner === group ? (writer) => encode(writer.u8(0)) : encode)
      }
    })
    log.store.tidy(true)
    seams.replace(SegmentPool, 'isFull', () => () => false)
    return churn(log)
  },
}

describe('the assertions of the Raft log', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  for (const [message, inject] of Object.entries(bugs))
    it(`end all writing, with the files unharmed: ${message}`, () =>
      withEntries(async (log) => {
        const error = await failureOf(inject(log, seams))
        seams.remove()
        expect(error).to.be.instanceOf(InvariantError)
        expect(String(error)).to.include(message)
        expect(await failureOf(append(log))).to.equal(error)

        const store = await log.reopen()
        expect(await store.load(group)).to.deep.include({ hardState, base: baseAt(2, 1), lastIndex: 5 })
        expect(describeEntries(await store.read(group, 3, 9, 1e6))).to.deep.equal(describeEntries(kept))
      }))

  it('keep a new log from replacing an existing one', () =>
    withEntries(async ({ store }) => {
      expect(await failureOf(store.create(group, baseAt(0, 0)))).to.be.instanceOf(InvariantError)
      expect(await store.load(group)).to.include({ lastIndex: 5 })
    }))

  it('do not pass off a write in flight as durable', () =>
    withEntries(async (log) => {
      seams.replace(SegmentPool, 'isFull', () => () => false)
      const written = append(log)
      expect(() => log.store.durable(group)).to.throw(InvariantError, 'must be durable')
      await written
      expect(log.store.durable(group).lastIndex).to.equal(6)
    }))

  it('fail a read for which the table has skipped a record', () =>
    withEntries(async ({ store }) => {
      seams.replace(LogTable, 'recordsFrom', (recordsFrom) => {
        return function* (index) {
          yield* recordsFrom.call(this, index).filter(({ firstIndex }) => firstIndex !== 4)
        }
      })
      expect(await failureOf(store.read(group, 3, 5, 1e6))).to.be.instanceOf(InvariantError)
    }))

  it('accept a reset that a compaction has overtaken, and keep the later base', () =>
    withEntries(async (log) => {
      await log.store.write([{ group, work: null, compactTo: baseAt(4, 1) }])
      await write(log, { reset: { ...baseAt(3, 1), keepsLater: true }, entries: [entry(6, 2)] })
      await churn(log)
      expect(await (await log.reopen()).load(group)).to.deep.include({ base: baseAt(4, 1), lastIndex: 6 })
    }))
})
