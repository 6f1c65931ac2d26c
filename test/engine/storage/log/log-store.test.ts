/** Tests the Raft log store on real files: appends, truncation, compaction, and its use of the disk. */
import { expect } from 'chai'
import { ClosedError } from '../../../../src/base/errors.js'
import { databaseFiles } from '../../../../src/engine/storage/log/database-files.js'
import type { LogFile, LogFiles } from '../../../../src/engine/storage/log/log-files.js'
import type { GroupWork } from '../../../../src/engine/storage/log/log-store.js'
import { encodeConfiguration } from '../../../../src/raft/message-codec.js'
import { type Configuration, type Entry, EntryKind } from '../../../../src/raft/types.js'
import { failureOf, until } from '../../../support/conditions.js'
import { memoryDatabases } from '../../../support/memory-database.js'
import { DiskGate } from '../../support/engine-fixture.js'
import {
  baseAt,
  describeEntries,
  entry,
  initialConfiguration,
  type LogFixture,
  withLog,
  work,
} from '../../support/log-fixture.js'

const group = 3
const other = 4

/** Passes the log's file operations through gates, and counts the bytes that they write. */
class WatchedFiles {
  readonly writes = new DiskGate()
  readonly reads = new DiskGate()
  /** Holds the creation of every file but the first. */
  readonly creations = new DiskGate()
  writeCount = 0
  writtenBytes = 0
  filledBytes = 0

  readonly install = (log: LogFixture): void => {
    const { files } = log
    const create: LogFiles['create'] = async (id, bytes) => {
      if (id > 1) await this.creations.pass()
      this.filledBytes += bytes
      await files.create(id, bytes)
    }
    log.files = { ...files, create, open: async (id) => this.#watch(await files.open(id)) }
  }

  #watch(file: LogFile): LogFile {
    return {
      ...file,
      read: (position, length) => this.reads.pass().then(() => file.read(position, length)),
      write: async (bytes, position) => {
        await this.writes.pass()
        this.writeCount++
        this.writtenBytes += bytes.length
        await file.write(bytes, position)
      },
    }
  }
}

/** Appends one entry per write, and compacts the log to `keep` entries whenever it has twice as many. */
async function churn({ store }: LogFixture, ofGroup: number, count: number, keep: number, text = 'x'): Promise<void> {
  let { lastIndex, base } = (await store.load(ofGroup))!
  for (let done = 0; done < count; done++) {
    if (lastIndex - base.index >= 2 * keep) base = baseAt(lastIndex - keep, 1)
    await store.write([{ group: ofGroup, work: work([entry(++lastIndex, 1, text)]), compactTo: base }])
  }
}

describe('LogStore', () => {
  it('restores the terms, last index, hard state and entries of each group after a restart', () =>
    withLog([group, other], async (log) => {
      await log.store.write([
        { group, work: work([entry(1, 1), entry(2, 1)], { hardState: { term: 1, vote: 'b' } }) },
        { group: other, work: work([entry(1, 7)]) },
      ])
      await log.store.write([{ group, work: work([entry(3, 4)], { hardState: { term: 4, vote: null } }) }])
      const store = await log.reopen()
      expect(await store.load(group)).to.deep.equal({
        hardState: { term: 4, vote: null },
        terms: [
          { term: 1, firstIndex: 1 },
          { term: 4, firstIndex: 3 },
        ],
        lastIndex: 3,
        base: baseAt(0, 0),
        configurations: [{ index: 0, configuration: initialConfiguration }],
      })
      expect(describeEntries(await store.read(group, 2, 3, 1000))).to.deep.equal(['2:1:1.2', '3:4:4.3'])
      expect(describeEntries(await store.read(other, 1, 3, 1000))).to.deep.equal(['1:7:7.1'])
      expect(await store.read(group, 4, 9, 1000)).to.deep.equal([])
      expect(await store.load(group + 7)).to.equal(undefined)
    }))

  it('splits a large write into frames, and a failure in between leaves a log that a leader may have sent', async () => {
    const large = (index: number, term: number) => entry(index, term, 'x'.repeat(300_000))
    const works: GroupWork[] = [
      { group, work: work([large(1, 2), large(2, 2), large(3, 2)], { hardState: { term: 2, vote: 'b' } }) },
      { group: other, work: work([large(1, 5)], { hardState: { term: 5, vote: 'c' } }) },
    ]
    for (let frames = 1; frames <= 4; frames++) {
      const files = new WatchedFiles()
      const run = async (log: LogFixture) => {
        let progressCalls = 0
        const onProgress = () => {
          if (++progressCalls === frames) files.writes.failure = new Error('crashed')
        }
        expect((await failureOf(log.store.write(works, onProgress))) === undefined).to.equal(frames === 4)
        expect(progressCalls).to.equal(Math.min(frames, 3))
        files.writes.failure = null
        const store = await log.reopen()
        const lastIndex = Math.min(frames, 3)
        expect(await store.load(group)).to.deep.include({ hardState: { term: 2, vote: 'b' }, lastIndex })
        expect((await store.load(other))!.hardState.term).to.equal(frames === 4 ? 5 : 0)
        expect(await store.read(group, 1, 3, 1e9)).to.have.length(lastIndex)
      }
      await withLog([group, other], run, files.install)
    }
  })

  it('stops a read at its byte limit but returns at least one entry', () =>
    withLog([group], async (log) => {
      await churn(log, group, 10, 100, 'x'.repeat(100))
      expect(await log.store.read(group, 3, 10, 1)).to.have.length(1)
      expect(await log.store.read(group, 3, 10, 350)).to.have.length(4)
      expect(await log.store.read(group, 3, 5, 100_000)).to.have.length(3)
    }))

  for (const place of ['files', 'a database'])
    it(`hazard D2.16: reads entries that are larger than a segment, from ${place}`, async () => {
      const database = await memoryDatabases()('log', { cacheBytes: 0, writeBufferBytes: 0 })
      const large = (index: number) => entry(index, 1, `${index}\0\0`.repeat(index * 2000))
      const all = Array.from({ length: 30 }, (_, at) => large(at + 1))
      const run = async (log: LogFixture) => {
        for (let at = 0; at < 30; at += 3) await log.store.write([{ group, work: work(all.slice(at, at + 3)) }])
        const store = await log.reopen()
        const found: Entry[] = []
        while (found.length < 30) found.push(...(await store.read(group, found.length + 1, 30, 100_000)))
        expect(describeEntries(found)).to.deep.equal(describeEntries(all))
      }
      await withLog([group], run, (log) => {
        if (place !== 'files') log.files = databaseFiles(database)
      })
    })

  it('finds the configurations of the log, without those that were truncated or compacted', () =>
    withLog([group], async (log) => {
      const next = (voters: string[]): Configuration => ({ voters, learners: ['z'], votersOutgoing: [] })
      const change = (index: number, voters: string[]): Entry => ({
        ...entry(index, 1),
        kind: EntryKind.configuration,
        data: encodeConfiguration(next(voters)),
      })
      const entries = [change(1, ['c']), change(2, ['a', 'b']), entry(3, 1), change(4, ['a'])]
      await log.store.write([{ group, work: work(entries) }])
      expect((await (await log.reopen()).load(group))!.configurations).to.have.length(4)
      await log.store.write([{ group, work: work([entry(4, 2)], { truncateFrom: 4 }), compactTo: baseAt(1, 1) }])
      // A base never moves backwards.
      await log.store.write([{ group, work: null, compactTo: baseAt(0, 0) }])
      const expected = [
        { index: 1, configuration: initialConfiguration },
        { index: 2, configuration: next(['a', 'b']) },
      ]
      expect((await log.store.load(group))!.configurations).to.deep.equal(expected)
      expect((await (await log.reopen()).load(group))!.configurations).to.deep.equal(expected)
    }))

  it('hazard D2.20, D2.12, D6.47: continues right after a reset, and never returns what the reset discarded', () =>
    withLog([group], async (log) => {
      await churn(log, group, 12, 100)
      await log.store.write([{ group, work: work([], { reset: { ...baseAt(9, 3), keepsLater: false } }) }])
      const store = await log.reopen()
      expect(await store.load(group)).to.deep.include({ lastIndex: 9, terms: [], base: baseAt(9, 3) })
      expect(await store.read(group, 10, 12, 1000)).to.deep.equal([])
      await store.write([{ group, work: work([entry(10, 4)]) }])
      expect(describeEntries(await (await log.reopen()).read(group, 10, 12, 1000))).to.deep.equal(['10:4:4.10'])
    }))

  it('hazard D1.1: keeps the vote, the corruption mark and the removal of groups while every file is reused', () =>
    withLog([1, 2, group, other], async (log) => {
      await log.store.write([{ group: 1, work: work([], { hardState: { term: 6, vote: 'c' } }) }])
      for (const each of [2, other]) await churn(log, each, 3, 100)
      await log.store.markCorrupt(2, 'a reason')
      await log.store.remove(other)
      await churn(log, group, 200, 2)
      const store = await log.reopen()
      expect((await store.load(1))!.hardState).to.deep.equal({ term: 6, vote: 'c' })
      expect([store.corruption(2), await log.corruptGroups()]).to.deep.equal(['a reason', [2]])
      expect([await store.load(other), await store.read(other, 1, 3, 1000)]).to.deep.equal([undefined, []])
      await store.remove(2)
      await store.create(2, baseAt(0, 0))
      expect((await (await log.reopen()).load(2))!.lastIndex).to.equal(0)
    }))

  it('starts small, and in the steady state writes each entry once, in one write, to files that it reuses', () => {
    const files = new WatchedFiles()
    const run = async (log: LogFixture) => {
      expect(log.diskBytes).to.be.at.most(32 * 1024)
      const text = 'x'.repeat(40_000)
      await churn(log, group, 400, 50, text)
      const { writeCount, writtenBytes, filledBytes } = files
      await churn(log, group, 300, 50, text)
      expect(files.writeCount - writeCount).to.be.within(300, 315)
      expect(files.writtenBytes - writtenBytes + files.filledBytes - filledBytes).to.be.below(1.15 * 300 * text.length)
      // Surplus files are deleted once the log has shrunk.
      expect(log.diskBytes).to.be.above(4_000_000)
      await log.store.write([{ group, work: null, compactTo: baseAt(700, 1) }])
      await until(() => log.diskBytes < 4.5 * log.segmentBytes)
    }
    return withLog([group], run, (log) => {
      log.segmentBytes = 1024 * 1024
      files.install(log)
    })
  })

  it('hazard D8.61: copies the entries of a slow group forward, so that they neither pin files nor get lost', () =>
    withLog([group, other], async (log) => {
      let mostBytes = 0
      for (let round = 0; round < 60; round++) {
        await churn(log, other, 1, 1000, `slow ${round}`)
        await churn(log, group, 14, 2)
        mostBytes = Math.max(mostBytes, log.diskBytes)
      }
      expect(mostBytes).to.be.below(12 * log.segmentBytes)
      const expected = describeEntries(Array.from({ length: 60 }, (_, at) => entry(at + 1, 1, `slow ${at}`)))
      expect(describeEntries(await log.store.read(other, 1, 60, 1e6))).to.deep.equal(expected)
      expect(describeEntries(await (await log.reopen()).read(other, 1, 60, 1e6))).to.deep.equal(expected)
    }))

  it('hazard D8.61: does not reuse a file under a read, although the entries are compacted meanwhile', () => {
    const files = new WatchedFiles()
    const run = async (log: LogFixture) => {
      await churn(log, group, 40, 100)
      files.reads.close()
      const reading = log.store.read(group, 1, 40, 1e6)
      await churn(log, group, 100, 2, 'y')
      files.reads.open()
      expect(await reading).to.have.length(40)
    }
    return withLog([group], run, files.install)
  })

  it('does not return entries whose write is in flight', () => {
    const files = new WatchedFiles()
    const run = async (log: LogFixture) => {
      await log.store.write([{ group, work: work([entry(1, 1), entry(2, 1)]) }])
      files.writes.close()
      const writing = log.store.write([{ group, work: work([entry(2, 2)], { truncateFrom: 2 }) }])
      const found = await log.store.read(group, 1, 2, 1000)
      files.writes.open()
      await writing
      expect(describeEntries(found)).to.deep.equal(['1:1:1.1'])
    }
    return withLog([group], run, (log) => {
      log.segmentBytes = 8 * 1024 * 1024
      files.install(log)
    })
  })

  it('commits while the next file is being filled or cannot be created, until the current file is too large', () => {
    const files = new WatchedFiles()
    const run = async (log: LogFixture) => {
      await churn(log, group, 20, 100)
      expect(files.creations.held).to.equal(1)
      const full = new Error('no space left on device')
      files.creations.failure = full
      files.creations.open()
      await churn(log, group, 5, 100)
      expect(await failureOf(churn(log, group, 20, 100))).to.equal(full)
      files.creations.failure = null
      const { lastIndex } = (await (await log.reopen()).load(group))!
      expect(lastIndex).to.be.above(25)
      await churn(log, group, 20, 100)
    }
    return withLog([group], run, (log) => {
      files.creations.close()
      files.install(log)
    })
  })

  it('hazard d12, D7: writes nothing after a write has failed, although the disk works again', () => {
    const files = new WatchedFiles()
    const run = async ({ store }: LogFixture) => {
      const failure = new Error('input/output error')
      files.writes.failure = failure
      expect(await failureOf(store.write([{ group, work: work([entry(1, 1)]) }]))).to.equal(failure)
      files.writes.failure = null
      const { writeCount } = files
      expect(await failureOf(store.write([{ group, work: work([entry(2, 1)]) }]))).to.equal(failure)
      expect(await failureOf(store.markCorrupt(group, 'a reason'))).to.equal(failure)
      expect(files.writeCount).to.equal(writeCount)
    }
    return withLog([group], run, files.install)
  })

  it('completes the writes in flight when it closes, and refuses later ones', () =>
    withLog([group], async (log) => {
      const writing = log.store.write([{ group, work: work([entry(1, 1)]) }])
      const closing = log.store.close()
      expect(await failureOf(log.store.remove(group))).to.be.instanceOf(ClosedError)
      await Promise.all([writing, closing])
      expect((await (await log.open()).load(group))!.lastIndex).to.equal(1)
    }))
})
