/** What a real LevelDB behind the lock does after a failed write. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SmallDisk } from '../../../processes/support/small-disk.js'
import { failureOf } from '../../../support/conditions.js'
import { isStock } from '../../../support/leveldb-build.js'
import { notRun } from '../../../support/not-run.js'
import { Reaper } from '../../../support/reaper.js'

const options = { cacheBytes: 1 << 20, writeBufferBytes: 4 << 20 }

function put(database: Database, key: string, bytes: number): Promise<void> {
  const batch = database.batch()
  batch.put(Buffer.from(key), Buffer.alloc(bytes, 7))
  return batch.write({ sync: true })
}

describe('a LevelDB on a full disk', () => {
  it('refuses every write after one that may be torn, and opens again with all that it acknowledged', async function () {
    const reaper = new Reaper()
    const directory = await mkdtemp(join(tmpdir(), 'quorate-full-disk-'))
    const disk = await SmallDisk.mount(join(directory, 'disk'), 64 << 20, reaper)
    let database: Database | undefined
    try {
      if (disk === null) return notRun(this, 'this process may not mount a file system')
      database = await openLevel(disk.location, options)
      await put(database, 'before', 100)
      await disk.fill(0)
      const failure = await failureOf(put(database, 'torn', 200_000))
      expect(String(failure)).to.include('No space left')
      await disk.free()
      // quorate's build has written nothing of the failed batch.
      expect(await failureOf(put(database, 'after', 70_000))).to.equal(isStock ? failure : undefined)
      await database.close()

      const reopened = await openLevel(disk.location, options)
      database = reopened
      await put(reopened, 'reopened', 100)
      const keys = ['before', 'torn', 'after', 'reopened'].filter((key) => reopened.getSync(Buffer.from(key)))
      expect(keys).to.deep.equal(isStock ? ['before', 'reopened'] : ['before', 'after', 'reopened'])
    } finally {
      await database?.close()
      await disk?.close()
      await rm(directory, { recursive: true })
      await reaper.end()
    }
  })
})
