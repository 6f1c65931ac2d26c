/** Tests the database with a write-ahead log: reads, durability across crashes, and the detection of corruption. */
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { fromLatin1, toLatin1 } from '../../../../src/base/bytes.js'
import { ClosedError, CorruptionError } from '../../../../src/base/errors.js'
import type { Database, DatabaseReader } from '../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { WalDatabase } from '../../../../src/engine/storage/leveldb/wal-database.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { memoryDatabases } from '../../../support/memory-database.js'
import { newSeed } from '../../../support/seed.js'

type Content = Map<string, string>

const everything = { gte: Buffer.alloc(0), lt: Buffer.from([0xff]) }
const sectorBytes = 512
const halfBytes = 64 * 1024

/** Returns a reader's contents, without the write-ahead log's own record. */
async function read(database: Pick<DatabaseReader, 'iterate'>, reverse = false): Promise<string[]> {
  const iterator = database.iterate({ ...everything, reverse })
  const found: string[] = []
  for (let page = await iterator.nextv(7); page.length > 0; page = await iterator.nextv(7))
    found.push(...page.map(([key, value]) => `${toLatin1(key)}=${toLatin1(value)}`))
  await iterator.close()
  return found
}

const linesOf = (content: Content) => [...content.keys()].sort().map((key) => `${key}=${content.get(key)}`)

class PowerLoss extends Error {}

/** A disk that loses power at a chosen write. A write in flight is then stored completely, partly or not at all. */
class Disk {
  readonly #random: SeededRandom
  readonly #databases = memoryDatabases()
  bytes = new Uint8Array(0)
  writesLeft = 0
  /** Batches are acknowledged but lost, as when the end of LevelDB's own log is corrupt. */
  losesBatches = false

  constructor(random: SeededRandom) {
    this.#random = random
  }

  get hasPower(): boolean {
    return this.writesLeft > 0
  }

  #spend(): boolean {
    if (this.writesLeft > 0) this.writesLeft--
    return this.hasPower
  }

  async open(): Promise<WalDatabase> {
    const random = this.#random
    const database = await this.#databases('', { cacheBytes: 0, writeBufferBytes: 0 })
    const behind: Database = {
      ...database,
      batch: () => {
        const batch = database.batch()
        return {
          put: (key, value) => batch.put(key, value),
          del: (key) => batch.del(key),
          write: async (options) => {
            for (let ticks = random.integer(0, 8); ticks > 0; ticks--)
              await new Promise((resolve) => setImmediate(resolve))
            // A batch is atomic.
            const isWritten = this.#spend() || random.chance(0.5)
            if (isWritten && !this.losesBatches) await batch.write(options)
            if (!this.hasPower) throw new PowerLoss()
          },
        }
      },
    }
    const file = {
      read: async () => Uint8Array.from(this.bytes),
      write: async (bytes: Uint8Array, position: number) => {
        const isComplete = this.#spend()
        const written = new Uint8Array(Math.max(this.bytes.length, position + bytes.length))
        written.set(this.bytes)
        for (let at = 0; at < bytes.length; at += sectorBytes)
          if (isComplete || random.chance(0.5)) written.set(bytes.subarray(at, at + sectorBytes), position + at)
        await new Promise((resolve) => setImmediate(resolve))
        this.bytes = written
        if (!isComplete) throw new PowerLoss()
      },
      close: async () => {},
    }
    return WalDatabase.open({
      database: behind,
      file,
      halfBytes,
      randomBytes: (count) => Uint8Array.from({ length: count }, () => random.integer(0, 255)),
    })
  }
}

interface Write {
  readonly key: string
  readonly value: string | null
}

function apply(content: Content, writes: readonly Write[]): void {
  for (const { key, value } of writes) {
    if (value === null) content.delete(key)
    else content.set(key, value)
  }
}

describe('a journaled database', () => {
  it('hazard d1, d2, d3: after a power loss at any moment it holds all that was acknowledged, in the order of the writes, and nothing in part', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    let losses = 0
    for (let disks = 0; disks < 15; disks++) {
      const disk = new Disk(random)
      const content: Content = new Map()
      for (let run = 0; run < 12; run++) {
        disk.writesLeft = random.integer(1, random.pick([3, 30, 300]))
        const where = `seed ${seed}, disk ${disks}, run ${run}`
        let database: WalDatabase
        try {
          database = await disk.open()
        } catch (error) {
          expect(error, where).to.be.instanceOf(PowerLoss)
          continue
        }
        expect(await read(database), where).to.deep.equal(linesOf(content))
        const issued: Write[][] = []
        let acknowledged = 0
        while (disk.hasPower) {
          const writes = Array.from({ length: random.integer(1, 4) }, () => {
            const batch = database.batch()
            const changes = Array.from({ length: random.integer(1, 4) }, (): Write => {
              const key = `k${random.integer(0, 20)}`
              const bytes = random.pick([1, 50, 4000, 9000, 20_000])
              const value = random.chance(0.2) ? null : `${issued.length}`.padEnd(random.integer(1, bytes), '.')
              if (value === null) batch.del(fromLatin1(key))
              else batch.put(fromLatin1(key), fromLatin1(value))
              return { key, value }
            })
            issued.push(changes)
            return batch.write({ sync: true })
          })
          const results = await Promise.allSettled(writes)
          const failed = results.findIndex(({ status }) => status === 'rejected')
          acknowledged += failed < 0 ? results.length : failed
          if (failed >= 0)
            expect(
              results.slice(failed).every(({ status }) => status === 'rejected'),
              where,
            ).to.equal(true)
          else {
            const now: Content = new Map(content)
            for (const changes of issued) apply(now, changes)
            const reverse = random.chance(0.5)
            expect(await read(database, reverse), where).to.deep.equal(reverse ? linesOf(now).reverse() : linesOf(now))
          }
        }
        await database.close()
        losses++
        // The recovered state is a prefix of the writes that includes all acknowledged ones.
        disk.writesLeft = Number.POSITIVE_INFINITY
        const found = await disk.open()
        const lines = (await read(found)).join()
        await found.close()
        for (const changes of issued.slice(0, acknowledged)) apply(content, changes)
        for (const changes of issued.slice(acknowledged)) {
          if (linesOf(content).join() === lines) break
          apply(content, changes)
        }
        expect(linesOf(content).join(), where).to.equal(lines)
      }
    }
    expect(losses).to.be.greaterThan(100)
  })

  it('hazard d12: after a write that failed nothing more is written, though the disk may work again', async () => {
    const disk = new Disk(new SeededRandom(1))
    disk.writesLeft = 10
    const database = await disk.open()
    const write = (value: string) => {
      const batch = database.batch()
      batch.put(fromLatin1('k'), fromLatin1(value))
      return batch.write({ sync: true })
    }
    await write('first')
    disk.writesLeft = 0
    expect(await failureOf(write('second'))).to.be.instanceOf(PowerLoss)
    disk.writesLeft = 100
    const { bytes } = disk
    expect(await failureOf(write('third'))).to.be.instanceOf(PowerLoss)
    expect(disk.bytes).to.equal(bytes)
    expect(toLatin1(database.getSync(fromLatin1('k'))!)).to.equal('first')
    await database.close()
  })

  it('a close in the midst of writes loses none that is acknowledged, and refuses those that come after it', async () => {
    for (let ticks = 0; ticks < 12; ticks++) {
      const disk = new Disk(new SeededRandom(6))
      disk.writesLeft = 1000
      const database = await disk.open()
      const acknowledged: string[] = []
      const writing = (async () => {
        for (let count = 0; count < 30; count++) {
          const batch = database.batch()
          const key = `k${String(count).padStart(2, '0')}`
          batch.put(fromLatin1(key), Buffer.alloc(1))
          await batch.write({ sync: true })
          acknowledged.push(key)
        }
      })()
      for (let tick = 0; tick < ticks; tick++) await new Promise((resolve) => setImmediate(resolve))
      const closed = database.close()
      expect(await failureOf(writing)).to.be.instanceOf(ClosedError)
      await closed
      expect((await read(await disk.open())).map((line) => line.slice(0, 3))).to.deep.equal(acknowledged)
    }
  })

  it('a large write can be read when it is durable, not before; one that the database behind has lost is missed', async () => {
    const disk = new Disk(new SeededRandom(7))
    disk.writesLeft = 1000
    const database = await disk.open()
    const write = (key: string, bytes: number) => {
      const batch = database.batch()
      batch.put(fromLatin1(key), Buffer.alloc(bytes))
      return batch.write({ sync: true })
    }
    await write('a', 1)
    let isDurable = false
    const large = write('b', halfBytes).then(() => {
      isDurable = true
    })
    while (database.getSync(fromLatin1('b')) === undefined) await new Promise((resolve) => setImmediate(resolve))
    expect(isDurable).to.equal(true)
    await large
    disk.losesBatches = true
    await write('c', halfBytes)
    await write('d', 1)
    disk.losesBatches = false
    expect(await failureOf(disk.open())).to.be.instanceOf(CorruptionError)
  })

  it('what a client wrote is never taken for a record', async () => {
    const write = async (disk: Disk, key: string, value: Uint8Array) => {
      disk.writesLeft = 1000
      const database = await disk.open()
      const batch = database.batch()
      batch.put(fromLatin1(key), value)
      await batch.write({ sync: true })
    }
    const other = new Disk(new SeededRandom(4))
    await write(other, 'x', Buffer.alloc(10))
    const record = other.bytes.slice(0, 4096)
    // Forge the second record. Anyone can compute the checksum.
    new DataView(record.buffer).setUint32(12, 2)
    const end = 20 + new DataView(record.buffer).getUint32(16)
    new DataView(record.buffer).setUint32(end, crc32(record.subarray(0, end)))
    const disk = new Disk(new SeededRandom(5))
    const beforeValue = 24
    await write(disk, 'k', Buffer.concat([Buffer.alloc(4096 - beforeValue), record]))
    expect(Buffer.compare(disk.bytes.subarray(4096, 8192), record), 'it lies where a record would').to.equal(0)
    expect((await read(await disk.open())).map((line) => line.split('=')[0])).to.deep.equal(['k'])
  })

  it('a record that is damaged, or whose file is gone, is noticed when a later one was acknowledged', async () => {
    const disk = new Disk(new SeededRandom(2))
    disk.writesLeft = 1000
    const database = await disk.open()
    for (const value of ['first', 'second', 'third']) {
      const batch = database.batch()
      batch.put(fromLatin1(value), Buffer.alloc(12_000, value))
      await batch.write({ sync: true })
    }
    const intact = disk.bytes
    const positions = [0, 1, 2].map((record) => record * 4 * 4096)
    const reopen = async (bytes: Uint8Array) => {
      disk.bytes = Uint8Array.from(bytes)
      return await disk.open()
    }
    for (const position of positions.slice(0, 2)) {
      const corrupt = Uint8Array.from(intact)
      corrupt[position + 100]! ^= 1
      expect(await failureOf(reopen(corrupt)), `damage at ${position}`).to.be.instanceOf(CorruptionError)
    }
    expect(await failureOf(reopen(new Uint8Array(0)))).to.be.instanceOf(CorruptionError)
    const torn = Uint8Array.from(intact)
    torn[positions[2]! + 100]! ^= 1
    const found = await reopen(torn)
    expect((await read(found)).map((line) => line.split('=')[0])).to.deep.equal(['first', 'second'])
  })

  it('a snapshot, and an iterator, show what was there when they were made', async () => {
    const disk = new Disk(new SeededRandom(3))
    disk.writesLeft = 1000
    const database = await disk.open()
    const write = async (key: string, value: string | null) => {
      const batch = database.batch()
      if (value === null) batch.del(fromLatin1(key))
      else batch.put(fromLatin1(key), fromLatin1(value))
      await batch.write({ sync: true })
    }
    await write('a', '1')
    await write('b', '1')
    // This write bypasses the write-ahead log.
    await write('large', '.'.repeat(halfBytes))
    await write('b', null)
    await write('c', '1')
    const snapshot = database.snapshot()
    const iterator = database.iterate({ gte: fromLatin1('a'), lt: fromLatin1('d') })
    await write('a', '2')
    await write('c', null)
    await write('large', null)
    expect((await iterator.nextv(10)).map(([key, value]) => toLatin1(key) + toLatin1(value))).to.deep.equal([
      'a1',
      'c1',
    ])
    expect((await read(snapshot)).map((line) => line.slice(0, 3))).to.deep.equal(['a=1', 'c=1', 'lar'])
    expect(await read(database)).to.deep.equal(['a=2'])
    expect([database.getSync(fromLatin1('c')), database.getSync(fromLatin1('large'))]).to.deep.equal([
      undefined,
      undefined,
    ])
    await Promise.all([iterator.close(), snapshot.close()])
    await database.close()
  })

  it('on a real disk: what was acknowledged is in the folder, whether it was closed or not; a folder without its journal is refused', () =>
    withTempDirectory(async (directory) => {
      const options = { cacheBytes: 1 << 20, writeBufferBytes: 1 << 20, isJournaled: true }
      const location = join(directory, 'log')
      const database = await openLevel(location, options)
      const expected: string[] = []
      for (let count = 0; count < 300; count++) {
        const batch = database.batch()
        const key = `k${String(count).padStart(5, '0')}`
        // 300 blocks and some large values make the log reuse both halves.
        const value = '.'.repeat(count % 3 === 0 ? 100_000 : 10)
        batch.put(fromLatin1(key), fromLatin1(value))
        expected.push(`${key}=${value}`)
        await batch.write({ sync: true })
      }
      const copy = join(directory, 'copy')
      await cp(location, copy, { recursive: true })
      await database.close()
      for (const path of [copy, location]) {
        const opened = await openLevel(path, options)
        expect(await read(opened)).to.deep.equal(expected)
        await opened.close()
        await rm(join(path, 'journal'))
        expect(await failureOf(openLevel(path, options))).to.be.instanceOf(CorruptionError)
        // After closing, the underlying database holds everything.
        const plain = await openLevel(path, { ...options, isJournaled: false })
        expect(await read(plain)).to.deep.equal(expected)
        await plain.close()
      }
    }))
})
