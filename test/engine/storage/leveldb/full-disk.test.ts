/** Tests that quorate's build of LevelDB continues after a full disk (native/patches). */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { isUnwritten } from '../../../../src/engine/storage/leveldb/file-names.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SimulatedRuntime } from '../../../../src/testing/simulated-runtime.js'
import { SmallDisk } from '../../../processes/support/small-disk.js'
import { forkChild, killChild, nextMessage, sendTo } from '../../../support/child.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'
import { notRun } from '../../../support/not-run.js'
import { Reaper } from '../../../support/reaper.js'
import { newSeed } from '../../../support/seed.js'
import { sized } from '../../../support/thorough.js'

const options = { cacheBytes: 1 << 20, writeBufferBytes: 256 * 1024 }
const allKeys = { gte: Uint8Array.of(0), lt: Uint8Array.of(0xff) }

describe("quorate's build of LevelDB on a disk that fills again and again", () => {
  let reaper: Reaper
  beforeEach(() => {
    reaper = new Reaper()
  })
  afterEach(() => reaper.end())

  async function mount(context: Mocha.Context, bytes: number): Promise<SmallDisk> {
    requireOwnBuild(context)
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper.add('folder', directory)
    const disk = await SmallDisk.mount(join(directory, 'disk'), bytes, reaper)
    return disk ?? notRun(context, 'this process may not mount a file system')
  }

  it('matches a model through compactions, checkpoints, reopening and SIGKILL', async function () {
    await matchModel(this, process.env)
  })

  it('matches it even if allocated blocks are refused, as on a copy-on-write file system', function () {
    return withTempDirectory(async (directory) => {
      const library = join(directory, 'no-allocation.so')
      const input = 'int fallocate64(int file, int mode, long offset, long bytes) { return 0; }'
      execFileSync('cc', ['-shared', '-fPIC', '-o', library, '-xc', '-'], { input })
      await matchModel(this, { ...process.env, LD_PRELOAD: library })
    })
  })

  async function matchModel(context: Mocha.Context, env: NodeJS.ProcessEnv): Promise<void> {
    context.timeout(120_000)
    const { location } = await mount(context, 32 << 20)
    const seed = newSeed()
    const random = new SimulatedRuntime({ seed })
    const filler = join(location, 'filler')
    const zeros = Buffer.alloc(32 << 20)
    const program = new URL('../../support/full-disk-writer.js', import.meta.url)
    let [acknowledged, refusals] = [0, 0]
    for (let runs = sized(3, 6); runs > 0; runs--) {
      const child = forkChild(program, [location, `${seed}`, `${acknowledged}`], { reaper, env })
      try {
        for (let step = 0; step < 250; step++) {
          const { count, isFull } = await nextMessage<{ count: number; isFull: boolean }>(child)
          acknowledged = Math.max(acknowledged, count)
          if (isFull) refusals++
          sendTo(child, 'continue')
          if (random.random() > (isFull ? 0.3 : 0.05)) continue
          if (isFull) rmSync(filler, { force: true })
          const { bavail, bsize } = statfsSync(location)
          const bytes = Math.max(0, bavail * bsize - random.random() ** 3 * (8 << 20))
          try {
            writeFileSync(filler, zeros.subarray(0, bytes), { flag: 'a' })
          } catch (error) {
            expect(error).to.include({ code: 'ENOSPC' })
          }
        }
      } finally {
        await killChild(child)
      }
    }
    expect(acknowledged).to.be.above(100)
    expect(refusals).to.be.above(10)
  }

  it('says that a corrupt log file remains if its replacement does not fit', async function () {
    const disk = await mount(this, 8 << 20)
    const database = await openLevel(disk.location, options)
    const verify = async () => (await database.verifyFiles!()).map(({ remains }) => remains)
    try {
      for (const key of [1, 2]) {
        const batch = database.batch()
        batch.put(Uint8Array.of(key), Buffer.alloc(100))
        await batch.write({ sync: true })
      }
      writeFileSync(join(disk.location, '000003.log'), 'bad', { flag: 'r+' })
      await disk.fill(0)
      expect(await verify()).to.deep.equal([true])
      await disk.free()
      expect([await verify(), await verify()]).to.deep.equal([[undefined], []])
    } finally {
      await database.close()
    }
  })

  it('compacts by itself again as soon as a requested compaction has succeeded', async function () {
    const disk = await mount(this, 32 << 20)
    const database = await openLevel(disk.location, options)
    const writeTables = async (count: number) => {
      for (let table = 0; table < count; table++) {
        const batch = database.batch()
        batch.put(Uint8Array.of(1), Uint8Array.of(table))
        await batch.write({ sync: true })
        await database.compact!({ gte: new Uint8Array(0), lt: new Uint8Array(0) })
      }
      return readdirSync(disk.location).filter((name) => name.endsWith('.ldb')).length
    }
    try {
      await disk.fill(1 << 19)
      expect(await writeTables(30), 'tables while compactions are paused').to.equal(30)
      await disk.free()
      await database.compact!(allKeys)
      // Writes wait for a compaction once level 0 has 12 tables.
      expect(await writeTables(30)).to.be.below(20)
    } finally {
      await database.close()
    }
  })

  it('repeats batches, flushes and compactions, and loses nothing', async function () {
    const disk = await mount(this, 128 << 20)
    const random = new SimulatedRuntime({ seed: newSeed() })
    const below = (limit: number) => Math.floor(random.random() * limit)
    const written = new Map<number, Uint8Array>()
    let database = await openLevel(disk.location, options)
    /** Resolves to whether the disk was full. It has space again in that case. */
    const put = async () => {
      const [key, value] = [below(200), random.randomBytes(below(40_000))]
      const batch = database.batch()
      batch.put(Uint8Array.of(key), value)
      written.set(key, value)
      const error = await failureOf(batch.write({ sync: true }))
      if (error === undefined) return false
      expect(isUnwritten(error), String(error)).to.equal(true)
      await database.compact!(allKeys)
      await disk.free()
      await batch.write({ sync: true })
      return true
    }
    try {
      for (let round = 1; round <= 30; round++) {
        await disk.fill(below(1 << 20))
        for (let puts = 0; puts < 200 && !(await put());) puts++
        await disk.free()
        if (round % 3 === 0) await database.compact!(allKeys)
        if (round % 7 !== 0) continue
        await database.close()
        database = await openLevel(disk.location, options)
      }
      for (const [key, value] of written)
        expect(Buffer.compare(database.getSync(Uint8Array.of(key))!, value)).to.equal(0)
      expect(await database.verifyFiles!()).to.deep.equal([])
      const logs = readdirSync(disk.location).filter((name) => name.endsWith('.log'))
      expect(logs.map((name) => readFileSync(join(disk.location, name)).length)).to.deep.equal([0])
    } finally {
      await database.close()
    }
  })
})
