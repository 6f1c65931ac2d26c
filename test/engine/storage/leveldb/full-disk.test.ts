/** Tests that quorate's build of LevelDB continues after a full disk (native/full-disk.mjs). */
import { mkdtempSync, readdirSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { isUnwritten } from '../../../../src/engine/storage/leveldb/file-names.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SimulatedRuntime } from '../../../../src/testing/simulated-runtime.js'
import { SmallDisk } from '../../../processes/support/small-disk.js'
import { failureOf } from '../../../support/conditions.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'
import { notRun } from '../../../support/not-run.js'
import { Reaper } from '../../../support/reaper.js'
import { newSeed } from '../../../support/seed.js'

const options = { cacheBytes: 1 << 20, writeBufferBytes: 256 * 1024 }
const allKeys = { gte: Uint8Array.of(0), lt: Uint8Array.of(0xff) }

describe("quorate's build of LevelDB on a disk that fills again and again", () => {
  it('repeats batches, flushes and compactions, and loses nothing', async function () {
    requireOwnBuild(this)
    const reaper = new Reaper()
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    reaper.add('folder', directory)
    const disk = await SmallDisk.mount(join(directory, 'disk'), 128 << 20, reaper)
    if (disk === null) return reaper.end().then(() => notRun(this, 'this process may not mount a file system'))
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
        for (let puts = 0; puts < 200 && !(await put()); ) puts++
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
      await reaper.end()
    }
  })
})
