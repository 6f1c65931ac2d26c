/** Tests the migration of a legacy Raft log to segment files, and where a data directory keeps those files. */
import { existsSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { SimulatedDisk } from '../../../sim/nodes/disk/disk.js'
import { encodeLegacyLog, encodeLegacyMark, type KeyValue } from '../../../sim/nodes/disk/legacy-log.js'
import { SimulatedProcess, World } from '../../../sim/nodes/world.js'
import { Writer } from '../../../src/base/codec.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { openRaftLog } from '../../../src/engine/directory/raft-log.js'
import { legacyRange } from '../../../src/engine/migrations/migrate-log.js'
import type { UpgradeProgress } from '../../../src/engine/migrations/upgrade-progress.js'
import { type Database, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import type { LogStore } from '../../../src/engine/storage/log/log-store.js'
import { identityKey } from '../../../src/engine/storage/metadata/format-version.js'
import { putReplica } from '../../../src/engine/storage/metadata/identity.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { unpackRelease } from '../../support/release-directories.js'
import { newSeed } from '../../support/seed.js'
import { baseAt, describeEntries, entry, work } from '../support/log-fixture.js'

const options = { cacheBytes: 1024 * 1024, writeBufferBytes: 1024 * 1024 }
const hardState = { term: 3, vote: 'b' }
const random = new SeededRandom(newSeed(), 'values')
const large = (index: number, term: number) => ({ ...entry(index, term), data: random.bytes(100_000) })
/** The log starts inside its first record, and the last two records each supersede a part of the one before. */
const records = [
  [entry(4, 1), entry(5, 1), large(6, 1)],
  [large(7, 1), large(8, 1), entry(9, 1)],
  [entry(8, 2), entry(9, 2)],
  [entry(9, 3)],
]
const expected = describeEntries([...records[0]!.slice(1), records[1]![0]!, entry(8, 2), entry(9, 3)])

/**
 * Stores a version 3 log database: group 1 has the log above, group 2 is marked corrupt, and group 3 has no log yet.
 */
async function writeLegacy(database: Database, edit: (log: KeyValue[]) => KeyValue[] = (log) => log): Promise<void> {
  const batch = database.batch()
  batch.put(identityKey, new Writer().u8(3).text('a').text('c').text('c').u32(0).finish())
  for (const group of [1, 2, 3, 4])
    putReplica(batch, { group, incarnation: 0, initialMembers: [], isPendingDeletion: false })
  for (const [key, value] of [
    ...edit(encodeLegacyLog(1, hardState, baseAt(4, 1), records)),
    ...encodeLegacyLog(2, hardState, baseAt(0, 0), []),
    encodeLegacyMark(2, 'a reason'),
    ...encodeLegacyLog(4, hardState, baseAt(7, 2), []),
  ])
    batch.put(key, value)
  await batch.write({ sync: true })
}

async function checkMigrated(store: LogStore, database: Database): Promise<void> {
  expect(await store.load(1)).to.deep.include({ hardState, base: baseAt(4, 1), lastIndex: 9 })
  expect(describeEntries(await store.read(1, 5, 9, 1e9))).to.deep.equal(expected)
  expect([store.corruption(2), await store.load(3)]).to.deep.equal(['a reason', undefined])
  expect(await store.load(4)).to.deep.include({ hardState, base: baseAt(7, 2), lastIndex: 7 })
  expect(database.getSync(identityKey)![0]).to.equal(4)
  expect(await readPage(database, legacyRange, 1)).to.deep.equal([])
}

describe('the migration of the Raft log', () => {
  it('moves the logs to files, reports its progress once, and frees the space of the legacy records', () =>
    withTempDirectory(async (location) => {
      const legacy = await openLevel(location, options)
      await writeLegacy(legacy).finally(() => legacy.close())
      writeFileSync(join(location, 'segment-7'), 'left by an interrupted migration')
      for (const isFirst of [true, false]) {
        const database = await openLevel(location, options)
        const reports: UpgradeProgress[] = []
        const store = await openRaftLog({ database, location, isOnDisk: true, onUpgrade: (each) => reports.push(each) })
        try {
          await checkMigrated(store, database)
          expect(await database.storedBytes!(legacyRange)).to.be.below(10_000)
        } finally {
          await store.close()
          await database.close()
        }
        expect(reports.length > 2).to.equal(isFirst)
        if (!isFirst) continue
        expect(reports[0]).to.include({ database: 'log', doneBytes: 0 })
        expect(reports.at(-1)!.doneBytes).to.equal(reports[0]!.totalBytes).and.be.above(300_000)
      }
    }))

  for (const fault of ['kill', 'power loss', 'full disk'] as const)
    it(`hazard D8: survives a ${fault} at every step`, async () => {
      const seed = newSeed()
      let step = 0
      for (let operationsLeft = 0; operationsLeft <= 0;) {
        const world = new World(seed * 1000 + ++step)
        let process = new SimulatedProcess(world, 'node', 1, 1)
        const crash = () => {
          process.kill()
          disk.crash(fault !== 'kill')
          disk.clearFaults()
        }
        const onOperation = () => {
          if (--operationsLeft !== 0) return
          if (fault === 'full disk') disk.failNext = 'disk-full'
          else crash()
        }
        const model = { syncMeanUs: 100, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 1000, compactMeanUs: 500 }
        const disk = new SimulatedDisk(world, 'node', model, {
          onOperation,
          onDurable() {},
          onOverlap() {},
          count() {},
        })
        const open = () => world.settle(disk.opener(process)('/log', options), 1e6, 'open')
        const migrate = (database: Database) => openRaftLog({ database, location: '/log', isOnDisk: false })
        operationsLeft = Number.POSITIVE_INFINITY
        const legacy = await open()
        await world.settle(writeLegacy(legacy), 1e6, 'write')
        operationsLeft = step
        const failures: unknown[] = []
        void failureOf(migrate(legacy)).then((failure) => failures.push(failure))
        await world.runUntil(() => failures.length > 0 || !process.alive, 60e6)
        if (failures[0] !== undefined) expect(failures[0]).to.include({ code: 'OPEN_FAILED' })
        const left = operationsLeft
        operationsLeft = Number.POSITIVE_INFINITY
        crash()
        process = new SimulatedProcess(world, 'node', 2, 1)
        const database = await open()
        const checked = migrate(database).then((store) => checkMigrated(store, database))
        await world.settle(checked, 60e6, `seed ${seed}, step ${step}`)
        operationsLeft = left
      }
      expect(step).to.be.above(20)
    })

  const flipped = (at: number) => (log: KeyValue[]) =>
    log.with(at, [log[at]![0], log[at]![1].map((byte, position) => (position === 1 ? byte ^ 1 : byte))])
  const damages: Record<string, (log: KeyValue[]) => KeyValue[]> = {
    'a corrupt hard state': flipped(0),
    'a corrupt base': flipped(1),
    'a corrupt last record': flipped(5),
    'a missing hard state': (log) => log.toSpliced(0, 1),
    'a missing base': (log) => log.toSpliced(1, 1),
    'nothing but records': (log) => log.slice(2),
    'no records': (log) => log.slice(0, 2),
    'a missing record': (log) => log.toSpliced(4, 1),
  }
  for (const [name, damage] of Object.entries(damages))
    it(`hazard d5, d6, d10: marks only the replica with ${name} as corrupt`, async () => {
      const database = await memoryDatabases()('log', options)
      await writeLegacy(database, damage)
      const store = await openRaftLog({ database, location: 'nowhere', isOnDisk: false })
      expect(store.corruption(1)).to.match(/^The log of group 1 is corrupt/)
      expect((await store.load(4))!.lastIndex).to.equal(7)
      await store.close()
    })

  it('deletes the write-ahead log of a killed release after replaying it, and refuses a directory without it', () =>
    withTempDirectory(async (directory) => {
      for (const name of ['intact', 'lost']) await unpackRelease('single-killed', join(directory, name))
      const open = (name: string) => DataDirectory.open(join(directory, name, 'a'), undefined, 1024 * 1024)
      await (await open('intact')).close()
      expect(readdirSync(join(directory, 'intact', 'a', 'log')))
        .to.include('segment-1')
        .and.not.include('journal')
      rmSync(join(directory, 'lost', 'a', 'log', 'journal'))
      expect(await failureOf(open('lost'))).to.include({ code: 'CORRUPTION' })
    }))
})

describe('the Raft log with a custom openDatabase', () => {
  it('migrates and is stored in the database, without a directory on disk', () =>
    withTempDirectory(async (directory) => {
      const location = join(directory, 'absent')
      const openDatabase = memoryDatabases()
      await writeLegacy(await openDatabase(join(location, 'log'), options))
      for (let round = 0; round < 2; round++) {
        const data = await DataDirectory.open(location, openDatabase, 1024 * 1024)
        await checkMigrated(data.raftLog, data.log).finally(() => data.close())
      }
      expect(existsSync(location)).to.equal(false)
    }))

  for (const openers of [
    [undefined, openLevel, undefined],
    [openLevel, undefined, openLevel],
  ])
    it(`stays where it is when a directory is opened ${openers[0] ? 'with' : 'without'} it first`, () =>
      withTempDirectory(async (location) => {
        for (const [at, openDatabase] of openers.entries()) {
          const data = await DataDirectory.open(location, openDatabase, 1024 * 1024)
          try {
            const { lastIndex } = at === 0 ? await data.raftLog.create(1, baseAt(0, 0)) : (await data.raftLog.load(1))!
            expect(lastIndex).to.equal(at)
            await data.raftLog.write([{ group: 1, work: work([entry(at + 1, 1)]) }])
          } finally {
            await data.close()
          }
        }
      }))
})
