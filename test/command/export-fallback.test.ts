/** Tests `export --prefix` when it cannot read a snapshot. The command runs in this process, where reads can fail. */
import { readdir, readFile } from 'node:fs/promises'
import { devNull } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { exportKeys } from '../../src/command/transfer/export.js'
import { openLocal, UnavailableError } from '../../src/index.js'
import { OpenSnapshot } from '../../src/kv/snapshots/open-snapshot.js'
import { withTempDirectory } from '../support/directories.js'

describe('an export of a prefix without a snapshot', () => {
  const { expiries } = OpenSnapshot.prototype
  afterEach(() => {
    OpenSnapshot.prototype.expiries = expiries
  })

  /** Exports three blocks, and loses the snapshot after the first. */
  async function exportTo(file: string, directory: string, prefix = 'a/') {
    const local = join(directory, 'data')
    const store = await openLocal({ location: local })
    for (const key of ['a/1', 'a/2', 'a/3', 'b']) await store.kv.put(key, 'x'.repeat(300_000))
    await store.close()
    let blocks = 0
    OpenSnapshot.prototype.expiries = function (...args) {
      return blocks++ === 0 ? expiries.apply(this, args) : Promise.reject(new UnavailableError('lost', 'SNAPSHOT_LOST'))
    }
    return exportKeys.run([file], { local, prefix }, async () => {})
  }

  it('starts a file again from a backup', () =>
    withTempDirectory(async (directory) => {
      const file = join(directory, 'out')
      expect(await exportTo(file, directory)).to.include('3 keys exported')
      const lines = (await readFile(file, 'utf8')).trim().split('\n')
      expect(lines.map((line) => JSON.parse(line).key)).to.have.members(['a/1', 'a/2', 'a/3'])
      expect(await readdir(directory)).to.have.members(['data', 'out'])
    }))

  it('fails on a stream, which has received a part already', () =>
    withTempDirectory(async (directory) => {
      expect(await exportTo(devNull, directory).catch((error) => error)).to.include({ code: 'SNAPSHOT_LOST' })
    }))

  it('finds nothing under a prefix that is longer than any key', () =>
    withTempDirectory(async (directory) => {
      expect(await exportTo(join(directory, 'out'), directory, 'a'.repeat(5000))).to.include('0 keys exported')
    }))
})
