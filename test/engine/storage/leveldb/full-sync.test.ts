/** Tests the flush of the drive that follows LevelDB's own fsync on macOS. The platform is passed in. */
import { expect } from 'chai'
import { syncPath } from '../../../../src/base/files.js'
import type { UnlockedDatabase } from '../../../../src/engine/storage/leveldb/database.js'
import { withFullSync } from '../../../../src/engine/storage/leveldb/full-sync.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { withTempDirectory } from '../../../support/directories.js'

const key = Buffer.from('key')

function withLevel(run: (level: UnlockedDatabase, location: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (location) => {
    const level = await openLevel(location, { cacheBytes: 1 << 20, writeBufferBytes: 1 << 20 })
    await run(level as UnlockedDatabase, location).finally(() => level.close())
  })
}

function put(database: UnlockedDatabase, value: string, sync: boolean): Promise<void> {
  const batch = database.batch()
  batch.put(key, Buffer.from(value))
  return batch.write({ sync })
}

describe('withFullSync', () => {
  it('flushes the drive on opening, and between a synced write and its result', () =>
    withLevel(async (level, location) => {
      const events: string[] = []
      const database = await withFullSync(level, location, 'darwin', async (path) => {
        const stored = level.getSync(key)
        await syncPath(path)
        events.push(`flushed ${stored}`)
      })
      events.push('opened')
      await put(database, 'unsynced', false)
      await put(database, 'synced', true)
      events.push('written')
      expect(events).to.deep.equal(['flushed undefined', 'opened', 'flushed synced', 'written'])
    }))

  it('fails a write whose flush fails', () =>
    withLevel(async (level, location) => {
      const failure = new Error('EIO')
      let flushes = 0
      const database = await withFullSync(level, location, 'darwin', async () => {
        if (flushes++ > 0) throw failure
      })
      expect(await put(database, 'value', true).catch((error) => error)).to.equal(failure)
    }))

  it('closes the database if the first flush fails', () =>
    withLevel(async (level, location) => {
      const error = await withFullSync(level, `${location}/missing`, 'darwin').catch((reason) => reason)
      expect(error).to.include({ code: 'ENOENT' })
      expect(() => level.getSync(key)).to.throw(/is closed/)
    }))

  it('leaves the database unchanged on other platforms', () =>
    withLevel(async (level, location) => {
      for (const platform of ['linux', 'win32'] as const)
        expect(await withFullSync(level, location, platform, () => expect.fail('flushed'))).to.equal(level)
    }))
})
