/** Tests the reclaimer on a real LevelDB. The tests run its checks themselves, and control its clock and its volume. */
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Runtime, systemRuntime } from '../../../../src/base/runtime.js'
import { Reclaimer } from '../../../../src/engine/space/reclaim/reclaimer.js'
import { lastBytes } from '../../../../src/engine/space/space-keeper.js'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { tableName } from '../../../../src/engine/storage/leveldb/file-names.js'
import { readManifest } from '../../../../src/engine/storage/leveldb/manifest.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { withTempDirectory } from '../../../support/directories.js'
import { isStock } from '../../../support/leveldb-build.js'
import { seedRange } from '../../../support/seed.js'
import { sized } from '../../../support/thorough.js'

const mebibyte = 1024 * 1024
const valueBytes = 4096
const keysPerMebibyte = mebibyte / valueBytes
const noise = Buffer.from(new SeededRandom(1).bytes(mebibyte))
const keyOf = (index: number) => Buffer.from(`key/${String(index).padStart(8, '0')}`)
const keysFor = (mebibytes: number) => Array.from({ length: mebibytes * keysPerMebibyte }, (_, index) => index)

class Fixture {
  readonly location: string
  readonly random = new SeededRandom(2)
  readonly volume = { freeBytes: 1e12, reserveBytes: 18 * mebibyte, refresh: async () => {} }
  readonly model = new Map<number, Buffer | undefined>()
  reclaimer!: Reclaimer
  inner!: Database
  nowMs = 0
  compactions = 0
  reads = 0
  beforeCompaction = () => {}
  onCompaction = () => {}
  onPause = (_delayMs: number) => {}

  constructor(directory: string) {
    this.location = join(directory, 'state')
  }

  async open(writeBufferBytes = mebibyte): Promise<void> {
    await this.reclaimer?.database.close()
    const { location, volume } = this
    const options = { cacheBytes: mebibyte, writeBufferBytes, tableBytes: mebibyte }
    const inner = await openLevel(location, options)
    const runtime: Runtime = {
      ...systemRuntime,
      nowMs: () => this.nowMs,
      // Only the short pauses within a sweep end.
      schedule: (delayMs, task) => {
        this.onPause(delayMs)
        return delayMs < 1000 ? systemRuntime.schedule(0, task) : () => {}
      },
    }
    const observed: Database = {
      ...inner,
      getSync: (key) => {
        this.reads++
        return inner.getSync(key)
      },
      compact: (range) => {
        this.compactions++
        this.beforeCompaction()
        return inner.compact!(range).then(this.onCompaction)
      },
    }
    this.inner = inner
    this.reclaimer = new Reclaimer(observed, { ...options, location, volume, runtime })
  }

  /** Writes values of this size, or deletes the keys. */
  async write(keys: readonly number[], bytes: number | null = valueBytes): Promise<void> {
    for (let start = 0; start < keys.length; start += 128) {
      const batch = this.reclaimer.database.batch()
      for (const key of keys.slice(start, start + 128)) {
        const at = this.random.integer(0, noise.length - (bytes ?? 0))
        const value = bytes === null ? undefined : noise.subarray(at, at + bytes)
        this.model.set(key, value)
        if (value === undefined) batch.del(keyOf(key))
        else batch.put(keyOf(key), value)
      }
      await batch.write({ sync: false })
    }
  }

  /** Writes the keys, and leaves LevelDB with no compaction of its own to do. */
  async fill(keys: readonly number[]): Promise<void> {
    await this.write(keys)
    await this.inner.compact!({ gte: keyOf(0), lt: keyOf(keys.length) })
  }

  /** Runs the checks of a few minutes without writes. */
  async idle(): Promise<void> {
    for (let idleChecks = 0; idleChecks < 3; this.nowMs += 30_000) if (!(await this.reclaimer.check())) idleChecks++
  }

  get mebibytes(): number {
    const sizeOf = (name: string) => statSync(join(this.location, name), { throwIfNoEntry: false })?.size ?? 0
    return readdirSync(this.location).reduce((sum, name) => sum + sizeOf(name), 0) / mebibyte
  }

  /** The output of each requested merge so far, from LevelDB's own diagnostic log. */
  get mergedBytes(): number[] {
    const log = readFileSync(join(this.location, 'LOG'), 'latin1')
    return [...log.matchAll(/will stop at '[\s\S]*?files => (\d+) bytes/g)].map((match) => Number(match[1]))
  }

  expectContents(): void {
    const isWrong = ([key, value]: [number, Buffer | undefined]) => {
      const found = this.inner.getSync(keyOf(key))
      return found && value ? !value.equals(found) : found !== value
    }
    expect([...this.model].filter(isWrong).map(([key]) => key)).to.deep.equal([])
  }
}

function test(title: string, run: (fixture: Fixture) => Promise<void>): void {
  it(title, () =>
    withTempDirectory(async (directory) => {
      const fixture = new Fixture(directory)
      await fixture.open()
      await run(fixture).finally(() => fixture.reclaimer.database.close())
    }),
  )
}

describe('Reclaimer', function () {
  // The thorough campaign writes up to four times as much.
  this.timeout(sized(60_000, 240_000))
  const keys = keysFor(10)
  const nineOfTen = keys.filter((key) => key % 10 > 0)

  const causes: Record<string, (fixture: Fixture) => Promise<void>> = {
    'a deleted range': (fixture) => fixture.write(keys.slice(keys.length / 10), null),
    'scattered deletes': (fixture) => fixture.write(nineOfTen, null),
    'overwrites with smaller values': (fixture) => fixture.write(nineOfTen, 10),
    'deletes before a restart': (fixture) => fixture.write(nineOfTen, null).then(() => fixture.open()),
  }
  for (const [cause, makeGarbage] of Object.entries(causes))
    test(`frees the space of ${cause}`, async (fixture) => {
      await fixture.fill(keys)
      await fixture.idle()
      await makeGarbage(fixture)
      await fixture.idle()
      expect(fixture.mebibytes).to.be.below(1.5)
      fixture.expectContents()
    })

  for (const [title, reads, freeBytes, rests] of [
    ['gives way to a store that is busy reading', 50, 1e12, true],
    ['sweeps an idle store at full speed', 0, 1e12, false],
    ['sweeps a busy store at full speed when space is short', 50, 1e9, false],
  ] as const)
    test(title, async (fixture) => {
      await fixture.fill(keys)
      await fixture.write(nineOfTen, null)
      fixture.volume.freeBytes = freeBytes
      fixture.onCompaction = () => {
        fixture.nowMs += 1000
      }
      let restedMs = 0
      fixture.onPause = (delayMs) => {
        restedMs += delayMs
        for (let key = 0; key < reads; key++) fixture.reclaimer.database.getSync(keyOf(key))
      }
      await fixture.idle()
      expect(fixture.mebibytes).to.be.below(1.5)
      expect(restedMs / fixture.compactions).to.be.within(rests ? 9000 : 500, rests ? 11_000 : 500)
    })

  test('frees values that were deleted in the write buffer, which becomes the deepest table', async (fixture) => {
    await fixture.open(64 * mebibyte)
    await fixture.write(keys)
    await fixture.write(nineOfTen, null)
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(1.5)
    fixture.expectContents()
  })

  test('leaves the garbage of steady overwrites to LevelDB until they end', async (fixture) => {
    await fixture.open(64 * mebibyte)
    for (let round = 0; round < 10; round++) {
      await fixture.write(keysFor(1))
      for (let check = 0; check < 3; check++, fixture.nowMs += 5000) await fixture.reclaimer.check()
    }
    expect([fixture.compactions, fixture.reads]).to.deep.equal([0, 0])
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(1.5)
  })

  test('tolerates a little garbage, and reads nothing, until space is low', async (fixture) => {
    await fixture.fill(keys)
    await fixture.write(keysFor(1), null)
    await fixture.idle()
    fixture.reads = 0
    await fixture.idle()
    expect([fixture.compactions, fixture.reads]).to.deep.equal([0, 0])
    fixture.volume.freeBytes = 22 * mebibyte
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(9.5)
  })

  test('waits until the live data of a compaction fits, and needs no space for its garbage', async (fixture) => {
    await fixture.fill(keys)
    fixture.volume.freeBytes = 5 * mebibyte
    await fixture.write(
      nineOfTen.filter((key) => key % 10 < 4),
      null,
    )
    await fixture.idle()
    expect(fixture.compactions).to.equal(0)
    await fixture.write(nineOfTen, null)
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(1.5)
  })

  test("frees tables that are all garbage with the last bytes of the disk, in quorate's build", async (fixture) => {
    await fixture.fill(keys)
    await fixture.write(keys, null)
    fixture.volume.freeBytes = lastBytes
    await fixture.idle()
    expect(fixture.mebibytes).to.be.closeTo(isStock ? 10 : 0, 0.5)
    expect(fixture.mergedBytes.filter((bytes) => bytes > lastBytes)).to.deep.equal([])
  })

  test('frees tables of one large value with little room, and reads each value only a few times', async (fixture) => {
    const large = keys.slice(0, 10)
    await fixture.write(large, mebibyte)
    await fixture.write(large, mebibyte)
    await fixture.inner.compact!({ gte: keyOf(0), lt: keyOf(10) })
    await fixture.write([0, 2, 4, 6, 7, 9], null)
    fixture.volume.freeBytes = 8 * mebibyte
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(4.5)
    expect(fixture.reads).to.be.below(50)
    fixture.expectContents()
  })

  test('waits while a checkpoint has links to the tables', async (fixture) => {
    await fixture.fill(keys)
    const checkpoint = await fixture.reclaimer.database.copy!(`${fixture.location}-copy`)
    await fixture.write(nineOfTen, null)
    await fixture.idle().finally(() => checkpoint.close())
    expect(fixture.compactions).to.equal(0)
    await fixture.idle()
    expect(fixture.mebibytes).to.be.below(1.5)
  })

  test('keeps compactions away from a corrupt table, so that writes go on', async (fixture) => {
    await fixture.fill(keys)
    await fixture.write(nineOfTen, null)
    const name = tableName([...(await readManifest(fixture.location)).tables.keys()][3]!)
    const bytes = readFileSync(join(fixture.location, name))
    bytes[1000]! ^= 1
    writeFileSync(join(fixture.location, name), bytes)
    await fixture.idle()
    await fixture.write([0])
    expect((await fixture.inner.verifyFiles!()).map(({ file }) => file)).to.deep.equal([name])
  })

  test('starts no further step once the database is closing', async (fixture) => {
    await fixture.fill(keysFor(40))
    await fixture.write(keysFor(40), null)
    fixture.onCompaction = () => void fixture.reclaimer.database.close()
    await fixture.idle().catch(() => {})
    expect(fixture.compactions).to.equal(1)
  })

  test('frees space before a database below the reserve is used', async (fixture) => {
    await fixture.fill(keys)
    await fixture.write(nineOfTen, null)
    fixture.volume.freeBytes = 17 * mebibyte
    await fixture.open()
    await fixture.reclaimer.start()
    expect(fixture.mebibytes).to.be.below(1.5)
  })

  test("abandons a compaction on closing with quorate's build, and loses nothing with either", async (fixture) => {
    await fixture.fill(keys)
    await fixture.open(64 * mebibyte)
    await fixture.write(keys)
    await Promise.all([fixture.inner.compact!({ gte: keyOf(0), lt: keyOf(keys.length) }), fixture.inner.close()])
    expect(fixture.mebibytes).to.be.closeTo(isStock ? 10 : 25, 5)
    await fixture.open()
    fixture.expectContents()
  })

  test('compacts one database at a time', async (fixture) => {
    const both = [fixture, new Fixture(join(fixture.location, '../other'))]
    const concurrency = new Set<number>()
    let running = 0
    for (const each of both) {
      await each.open()
      await each.fill(keys)
      await each.write(nineOfTen, null)
      each.beforeCompaction = () => concurrency.add(++running)
      each.onCompaction = () => running--
    }
    await Promise.all(both.map((each) => each.idle())).finally(() => both[1]!.reclaimer.database.close())
    expect([...concurrency]).to.deep.equal([1])
    for (const each of both) expect(each.mebibytes).to.be.below(1.5)
  })

  for (const seed of seedRange(sized(1, 20)))
    test(`never writes more than is free, and changes no record (seed ${seed})`, async (fixture) => {
      const random = new SeededRandom(seed)
      const all = keysFor(random.pick(sized([30], [20, 40, 130])))
      await fixture.write(random.chance(0.5) ? all : random.shuffle(all))
      // From level 3 on, the stock binary needs room for a merge that drops nothing.
      const isDeep = isStock && all.length > 100 * keysPerMebibyte
      fixture.volume.freeBytes = (isDeep ? 18 : random.between(6, 16)) * mebibyte
      const doomed = random.chance(0.5) ? all : random.shuffle(all)
      for (let quarter = 0; quarter < 4; quarter++) {
        await fixture.write(doomed.slice((quarter * all.length) / 4, ((quarter + 0.95) * all.length) / 4), null)
        await fixture.idle()
      }
      expect(fixture.mergedBytes.filter((bytes) => bytes > fixture.volume.freeBytes)).to.deep.equal([])
      expect(fixture.mebibytes).to.be.below(all.length / keysPerMebibyte / 5)
      fixture.expectContents()
    })
})
