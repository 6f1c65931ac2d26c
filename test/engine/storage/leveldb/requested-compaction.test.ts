/** Tests what may happen to a LevelDB while a requested compaction runs (native/patches). */
import { randomBytes } from 'node:crypto'
import { readdirSync } from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import { expect } from 'chai'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { readManifest } from '../../../../src/engine/storage/leveldb/manifest.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { withTempDirectory } from '../../../support/directories.js'

const options = { cacheBytes: 0, writeBufferBytes: 64 * 1024 }
const tablesIn = (location: string) => readdirSync(location).filter((name) => name.endsWith('.ldb'))

function prepare(database: Database, prefix: string, keys: number) {
  const batch = database.batch()
  const value = randomBytes(8)
  for (let at = 0; at < keys; at++) batch.put(Buffer.from(`${prefix}${at}`), value)
  return () => batch.write({ sync: false })
}

/** Starts to merge two tables of level 1 into two of level 2, with no table between the keys `a` and `z`. */
async function startCompaction(database: Database, location: string) {
  for (const prefix of 'azaz') {
    await prepare(database, prefix, 100_000)()
    await database.compact!({ gte: Buffer.of(), lt: Buffer.of() })
  }
  let isDone = false
  const done = database.compact!({ gte: Buffer.from('a'), lt: Buffer.from('zz') }).then(() => (isDone = true))
  while (!isDone && tablesIn(location).length === 4) await setImmediate()
  return { done }
}

describe('a requested compaction', () => {
  it('loses no keys if a write buffer that lies between its tables is flushed meanwhile', () =>
    withTempDirectory(async (location) => {
      const database = await openLevel(location, options)
      try {
        const writes = [prepare(database, 'm', 5000), prepare(database, 'n', 1)]
        const { done } = await startCompaction(database, location)
        for (const write of writes) await write()
        await done
        expect(['a0', 'm0', 'n0', 'z0'].filter((key) => !database.getSync(Buffer.from(key)))).to.deep.equal([])
      } finally {
        await database.close()
      }
    }))

  it('leaves no unfinished table if the database is closed meanwhile', () =>
    withTempDirectory(async (location) => {
      const database = await openLevel(location, options)
      await startCompaction(database, location)
      await database.close()
      expect(tablesIn(location)).to.have.length((await readManifest(location)).tables.size)
    }))
})
