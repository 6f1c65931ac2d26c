/** Tests the guards against damage that a real LevelDB would hide, or that would make it abort the process. */
import {
  appendFileSync,
  cpSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { CorruptionError } from '../../../../../src/base/errors.js'
import {
  checkBeforeOpen,
  disableCorruptBlocks,
} from '../../../../../src/engine/storage/leveldb/corruption/before-open.js'
import type { Database, DatabaseReader } from '../../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../../src/engine/storage/leveldb/open-level.js'
import { SeededRandom } from '../../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../../support/conditions.js'
import { withTempDirectory } from '../../../../support/directories.js'
import { newSeed } from '../../../../support/seed.js'

const open = (location: string) => openLevel(location, { cacheBytes: 1 << 20, writeBufferBytes: 1 << 24 })
const keyOf = (number: number) => Buffer.from(`key ${String(number).padStart(4, '0')}`)
const flush = (database: Database) => database.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
const newest = (location: string, pattern: RegExp) =>
  join(
    location,
    readdirSync(location)
      .filter((name) => pattern.test(name))
      .sort()
      .at(-1)!,
  )
const present = (reader: DatabaseReader, count: number) =>
  Array.from({ length: count }, (_, number) => reader.getSync(keyOf(number)) !== undefined)

async function put(database: Database, first: number, count: number, value: Uint8Array): Promise<void> {
  const batch = database.batch()
  for (let number = first; number < first + count; number++) batch.put(keyOf(number), value)
  await batch.write({ sync: true })
}

function change(path: string, edit: (bytes: Buffer) => unknown): void {
  const bytes = readFileSync(path)
  edit(bytes)
  writeFileSync(path, bytes, { flag: 'r+' })
}

const flip = (path: string, at: number, bit = 0) =>
  change(path, (bytes) => bytes.writeUInt8(bytes[at]! ^ (1 << bit), at))

/** Writes a database, and passes `run` a function that returns a fresh copy of it. */
function withDatabase(write: (database: Database) => Promise<void>, run: (fresh: () => string) => Promise<void>) {
  return withTempDirectory(async (directory) => {
    const [original, copy] = [join(directory, 'original'), join(directory, 'copy')]
    const database = await open(original)
    await write(database).finally(() => database.close())
    await run(() => {
      rmSync(copy, { recursive: true, force: true })
      cpSync(original, copy, { recursive: true })
      return copy
    })
  })
}

async function presentIn(location: string, count: number): Promise<boolean[]> {
  const database = await open(location)
  const found = present(database, count)
  await database.close()
  return found
}

describe('a LevelDB that is opened', () => {
  /** Two small records, and one that spans several blocks. */
  const writeLog = async (database: Database) => {
    for (const [number, bytes] of [20, 20, 100_000].entries()) await put(database, number, 1, Buffer.alloc(bytes, 1))
  }

  it('is refused if a write is missing from the middle of its log, or the log itself', () =>
    withDatabase(writeLog, async (fresh) => {
      const random = new SeededRandom(newSeed())
      const location = fresh()
      const log = newest(location, /\.log$/)
      // The first two records have 50 bytes each.
      for (let at = 0; at < 100; at++) {
        const bit = random.integer(0, 7)
        flip(log, at, bit)
        expect(await failureOf(open(location)), `byte ${at}`).to.be.instanceOf(CorruptionError)
        flip(log, at, bit)
      }
      rmSync(log)
      expect(await failureOf(open(location)))
        .to.have.property('message')
        .that.matches(/its log file \d+.log is missing/)
    }))

  it('is not refused if a power failure has torn its last write', () =>
    withDatabase(writeLog, async (fresh) => {
      const faults: ((log: string) => void)[] = [
        (log) => truncateSync(log, 103),
        (log) => truncateSync(log, 65_536),
        (log) => change(log, (bytes) => bytes.fill(0, 100, 4096)),
        (log) => change(log, (bytes) => bytes.fill(0, 32_768, 36_864)),
        (log) => change(log, (bytes) => bytes.fill(0, 100)),
      ]
      for (const fault of faults) {
        const location = fresh()
        fault(newest(location, /\.log$/))
        appendFileSync(newest(location, /^MANIFEST/), Buffer.alloc(60))
        expect(await presentIn(location, 3), String(fault)).to.deep.equal([true, true, false])
      }
    }))

  it('is refused, or has all its data, after a flipped bit in any byte of MANIFEST', () =>
    withDatabase(
      async (database) => {
        await put(database, 0, 1, Buffer.alloc(1))
        await flush(database)
      },
      async (fresh) => {
        let location = fresh()
        for (let at = 0; at < statSync(newest(location, /^MANIFEST/)).size; at++) {
          // This bit makes a length reach beyond the end of the file, but not beyond its block.
          flip(newest(location, /^MANIFEST/), at, 6)
          const error = await failureOf(checkBeforeOpen(location))
          if (error === undefined) expect(await presentIn(location, 1), `byte ${at}`).to.deep.equal([true])
          else expect(error).to.be.instanceOf(CorruptionError)
          location = fresh()
        }
        rmSync(newest(location, /^MANIFEST/))
        expect(await failureOf(open(location))).to.be.instanceOf(CorruptionError)
      },
    ))

  it('returns the right value or CorruptionError, and survives a compaction, once its corrupt blocks are disabled', () =>
    withDatabase(
      async (database) => {
        for (const value of ['old', 'new']) {
          await put(database, 0, 600, Buffer.from(value))
          await flush(database)
        }
      },
      async (fresh) => {
        const random = new SeededRandom(newSeed())
        const outcomes = new Set<string>()
        for (let run = 0; run < 24; run++) {
          const location = fresh()
          const table = newest(location, /\.ldb$/)
          const footerStart = statSync(table).size - 48
          const scope = run % 2 === 0 ? 'all' : 'indexes'
          // The filter has 750 bytes, and the two indexes follow it.
          const start = scope === 'all' ? 0 : footerStart - (run % 4 === 1 ? 750 : 80)
          flip(table, random.integer(start, footerStart - 1), random.integer(0, 7))
          await disableCorruptBlocks(location, scope)
          const database = await open(location)
          try {
            for (let number = 0; number < 600; number++) {
              try {
                outcomes.add(String(database.getSync(keyOf(number))))
              } catch (error) {
                outcomes.add(error instanceof CorruptionError ? 'corrupt' : String(error))
              }
            }
            expect(await database.verifyFiles!()).to.have.length(1)
            await database.compact!({ gte: keyOf(0), lt: keyOf(600) })
          } finally {
            await database.close()
          }
        }
        expect([...outcomes]).to.have.members(['new', 'corrupt'])
      },
    ))

  it('reports a truncated table as CorruptionError', () =>
    withDatabase(
      (database) => put(database, 0, 1, Buffer.alloc(1)).then(() => flush(database)),
      async (fresh) => {
        const location = fresh()
        truncateSync(newest(location, /\.ldb$/), 10)
        const database = await open(location)
        try {
          expect(() => database.getSync(keyOf(0))).to.throw(CorruptionError)
          expect(await database.verifyFiles!(undefined, { gte: keyOf(0), lt: keyOf(1) })).to.have.length(1)
          expect(await database.verifyFiles!(undefined, { gte: keyOf(1), lt: keyOf(2) })).to.deep.equal([])
        } finally {
          await database.close()
        }
      },
    ))
})

describe('an open LevelDB whose log file is corrupt', () => {
  const faults: Record<string, (log: string) => void> = {
    'in a record': (log) => flip(log, 30),
    'in the length of its last record': (log) => flip(log, 55, 6),
    'because it was deleted': (log) => rmSync(log),
  }
  for (const [name, fault] of Object.entries(faults))
    it(`${name} still yields a complete checkpoint, and opens again`, () =>
      withTempDirectory(async (directory) => {
        const location = join(directory, 'db')
        const database = await open(location)
        try {
          for (const number of [0, 1]) await put(database, number, 1, Buffer.alloc(20))
          fault(newest(location, /\.log$/))
          const checkpoint = await database.copy!(join(directory, 'copy'))
          const found = present(checkpoint, 2)
          await checkpoint.close()
          expect(found).to.deep.equal([true, true])
        } finally {
          await database.close()
        }
        expect(await presentIn(location, 2)).to.deep.equal([true, true])
      }))

  it('reports the file once, and replaces it', () =>
    withTempDirectory(async (location) => {
      const database = await open(location)
      try {
        await put(database, 0, 1, Buffer.alloc(20))
        flip(newest(location, /\.log$/), 30)
        expect((await database.verifyFiles!()).map(({ keys }) => keys)).to.deep.equal([null])
        expect(await database.verifyFiles!()).to.deep.equal([])
      } finally {
        await database.close()
      }
      expect(await presentIn(location, 1)).to.deep.equal([true])
    }))
})
