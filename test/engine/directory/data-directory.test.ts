/** Tests how DataDirectory handles the failure of each kind of write, and which files it leaves alone on opening. */
import { mkdir, readdir, rename, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClosedError } from '../../../src/base/errors.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import type { DatabaseBatch, OpenDatabase } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import type { Identity, ReplicaRecord } from '../../../src/engine/storage/metadata/identity.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

const identity: Identity = { nodeId: 'a', clusterId: '0123456789abcdef', originId: '0123456789abcdef', directoryId: 0 }
const record: ReplicaRecord = { group: 1, incarnation: 0, initialMembers: ['a'], isPendingDeletion: false }
const map = Buffer.from('a map')

describe('DataDirectory', () => {
  it('hazard d12, D7: syncs every write, and reports each failed one as STORAGE_FAILED', () =>
    withTempDirectory(async (location) => {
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
      const directory = await DataDirectory.open(location, openFailing, 1024 * 1024)
      const failures: unknown[] = []
      directory.onFailure = (error) => failures.push(error)
      const writes: (() => Promise<void>)[] = [
        () => directory.assign(identity, map, [record]),
        () => directory.markAdmitted(),
        () => directory.bind('b', 7),
        () => directory.storeMap(map),
        () => directory.storeReplica(record),
        () => directory.removeReplica(1),
      ]
      try {
        for (const write of writes) await write()
        expect(failures).to.deep.equal([])
        expect(synced.every((sync) => sync)).to.equal(true)
        for (const write of writes) {
          failure = new Error(`write ${failures.length} failed`)
          expect(await failureOf(write())).to.equal(failure)
          expect(failures.at(-1)).to.include({ code: 'STORAGE_FAILED', cause: failure })
        }
        expect(failures).to.have.length(writes.length)
      } finally {
        await directory.close()
      }
    }))

  it('completes the writes in flight when it closes, and refuses later ones without reporting a disk failure', () =>
    withTempDirectory(async (location) => {
      const directory = await DataDirectory.open(location, openLevel, 1024 * 1024)
      const failures: unknown[] = []
      directory.onFailure = (error) => failures.push(error)
      const inFlight = [directory.storeMap(map), directory.storeReplica(record), directory.bind('c', 1)]
      await Promise.all([directory.close(), ...inFlight])
      expect(await failureOf(directory.bind('b', 7))).to.be.instanceOf(ClosedError)
      expect(failures).to.deep.equal([])
    }))

  it('refuses a database without its CURRENT file, and keeps its tables', () =>
    withTempDirectory(async (location) => {
      const open = () => DataDirectory.open(location, undefined, 1024 * 1024)
      const first = await open()
      await first.assign(identity, map, [record])
      await first.close()
      // On the first open the directory has no marker yet, so the upgrade check reads it.
      for (const name of ['state', 'log', 'state']) {
        const current = join(location, name, 'CURRENT')
        await rename(current, join(location, 'aside'))
        expect(await failureOf(open().then((directory) => directory.close())), name).to.include({ code: 'CORRUPTION' })
        await rename(join(location, 'aside'), current)
        const directory = await open()
        const found = directory.identity()
        await directory.close()
        expect(found).to.deep.equal(identity)
      }
    }))

  it("removes checkpoints left by a crash, but not the application's files", () =>
    withTempDirectory(async (location) => {
      const directory = await DataDirectory.open(location, undefined, 1024 * 1024)
      await directory.close()
      await mkdir(directory.checkpointLocation(0), { recursive: true })
      await mkdir(join(location, 'copies'), { recursive: true })
      await writeFile(join(location, 'copies', 'monday'), '')
      await (await DataDirectory.open(location, undefined, 1024 * 1024)).close()
      expect(await readdir(location)).to.have.members(['copies', 'log', 'owner', 'state'])
      expect(await readdir(join(location, 'copies'))).to.deep.equal(['monday'])
    }))
})
