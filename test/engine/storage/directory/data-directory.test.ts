/** DataFolder: what a write that fails does, whatever was being written, and what opening leaves alone. */
import { mkdir, readdir, rename, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClosedError } from '../../../../src/base/errors.js'
import { DataFolder } from '../../../../src/engine/storage/directory/data-directory.js'
import type { DatabaseBatch, OpenDatabase } from '../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { failureOf } from '../../../support/conditions.js'
import { withFolder } from '../../../support/directories.js'

const identity = { nodeId: 'a', clusterId: '0123456789abcdef', originId: '0123456789abcdef', incarnation: 0 }
const record = { group: 1, life: 0, founders: ['a'], isDoomed: false }
const map = Buffer.from('a map')

describe('DataFolder', () => {
  it('hazard d12, D7: every write that fails is told, since what is on disk is unknown from then on; a sound one is synced and is not', () =>
    withFolder(async (location) => {
      let failure: Error | null = null
      const synced: boolean[] = []
      const openFailing: OpenDatabase = async (path, options) => {
        const database = await openLevel(path, options)
        const failing = (batch: DatabaseBatch): DatabaseBatch => ({
          put: (key, value) => batch.put(key, value),
          del: (key) => batch.del(key),
          write: async (writeOptions) => {
            if (failure !== null) throw failure
            synced.push(writeOptions.sync)
            await batch.write(writeOptions)
          },
        })
        return { ...database, batch: () => failing(database.batch()) }
      }
      const folder = await DataFolder.open(location, openFailing, 1024 * 1024)
      const told: unknown[] = []
      folder.onFailure = (error) => told.push(error)
      const writes: (() => Promise<void>)[] = [
        () => folder.claim(identity, map, [record]),
        () => folder.entered(),
        () => folder.bind('b', 7),
        () => folder.storeMap(map),
        () => folder.storeReplica(record),
        () => folder.forgetReplica(1),
      ]
      try {
        for (const write of writes) await write()
        expect(told).to.deep.equal([])
        expect(synced.every((sync) => sync)).to.equal(true)
        for (const write of writes) {
          failure = new Error(`write ${told.length} failed`)
          expect(await failureOf(write())).to.equal(failure)
          expect(told.at(-1)).to.equal(failure)
        }
        expect(told).to.have.length(writes.length)
      } finally {
        await folder.close()
      }
    }))

  it('a write after the close is refused, and is no failure of the disk', () =>
    withFolder(async (location) => {
      const folder = await DataFolder.open(location, openLevel, 1024 * 1024)
      const told: unknown[] = []
      folder.onFailure = (error) => told.push(error)
      await folder.close()
      expect(await failureOf(folder.bind('b', 7))).to.be.instanceOf(ClosedError)
      expect(told).to.deep.equal([])
    }))

  it('a database that has lost its file CURRENT is refused, and keeps its tables', () =>
    withFolder(async (location) => {
      const open = () => DataFolder.open(location, undefined, 1024 * 1024)
      const first = await open()
      await first.claim(identity, map, [record])
      await first.close()
      // At the first of these the folder has no mark yet, and is looked at for an upgrade.
      for (const name of ['state', 'log', 'state']) {
        const current = join(location, name, 'CURRENT')
        await rename(current, join(location, 'aside'))
        expect(await failureOf(open().then((folder) => folder.close())), name).to.include({ code: 'CORRUPTION' })
        await rename(join(location, 'aside'), current)
        const folder = await open()
        const found = folder.identity()
        await folder.close()
        expect(found).to.deep.equal(identity)
      }
    }))

  it('removes the copies that a crash left, and not those of the application', () =>
    withFolder(async (location) => {
      const folder = await DataFolder.open(location, undefined, 1024 * 1024)
      await folder.close()
      await mkdir(folder.locationOfCopy(0), { recursive: true })
      await mkdir(join(location, 'copies'), { recursive: true })
      await writeFile(join(location, 'copies', 'monday'), '')
      await (await DataFolder.open(location, undefined, 1024 * 1024)).close()
      expect(await readdir(location)).to.have.members(['copies', 'log', 'owner', 'state'])
      expect(await readdir(join(location, 'copies'))).to.deep.equal(['monday'])
    }))
})
