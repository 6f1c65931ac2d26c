/** Tests the inputs of a restore: streams that can be read only once, gzip, and inputs that fail or change. */
import { randomBytes } from 'node:crypto'
import { createReadStream, renameSync, writeFileSync } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { PassThrough, Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { type LocalStore, openLocal, type RestoreInput, verifyBackup } from '../../src/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

/** Provides a new local store, and makes its parent the temporary directory. */
const withStore = (test: (store: LocalStore, directory: string) => Promise<void>) =>
  withTempDirectory(async (directory) => {
    const store = await openLocal({ location: join(directory, 'store') })
    const { TMPDIR } = process.env
    process.env['TMPDIR'] = directory
    try {
      await test(store, directory)
    } finally {
      if (TMPDIR === undefined) delete process.env['TMPDIR']
      else process.env['TMPDIR'] = TMPDIR
      await store.close()
    }
  })

describe('the input of a restore', () => {
  const value = randomBytes(500_000)
  /** This is larger than the part of a stream that is kept in memory. */
  let backup: Buffer
  let compressed: Buffer
  before(() =>
    withStore(async (store) => {
      for (const key of 'abcdefghij') await store.kv.put(key, value)
      const stream = new PassThrough()
      ;[backup] = await Promise.all([buffer(stream), store.backup(stream)])
      compressed = gzipSync(backup, { level: 1 })
    }),
  )

  async function* splitAfterOneByte(bytes: Buffer) {
    yield bytes.subarray(0, 1)
    yield bytes.subarray(1)
  }

  const accepted: Record<string, (directory: string) => RestoreInput> = {
    'a stream': () => Readable.from(backup),
    'a web stream': () => new Blob([new Uint8Array(backup)]).stream(),
    'a compressed stream whose first chunk has one byte': () => splitAfterOneByte(compressed),
    'a function that always returns the same stream': () => {
      const stream = Readable.from(backup)
      return () => stream
    },
    'a function, without a temporary directory': (directory) => {
      process.env['TMPDIR'] = join(directory, 'missing')
      return () => Readable.from(backup)
    },
  }
  for (const [name, inputOf] of Object.entries(accepted))
    it(`may be ${name}`, () =>
      withStore(async (store, directory) => {
        expect(await store.restore(inputOf(directory))).to.include({ entries: 10, bytes: backup.length })
        for (const key of 'aj') expect(value.equals((await store.kv.get(key))!.value)).to.equal(true)
        expect(await readdir(directory)).to.deep.equal(['store'])
      }))

  it('may be a compressed file, even if a newer file replaces it meanwhile', () =>
    withStore(async (store, directory) => {
      const path = join(directory, 'backup')
      writeFileSync(path, compressed)
      expect(await verifyBackup(path)).to.include({ entries: 10 })
      const onProgress = () => {
        writeFileSync(`${path}.new`, 'newer')
        renameSync(`${path}.new`, path)
      }
      expect(await store.restore(path, { onProgress })).to.include({ entries: 10 })
    }))

  it('changes nothing if it is refused', () =>
    withStore(async (store, directory) => {
      const failure = (input: unknown, options = {}) => failureOf(store.restore(input as RestoreInput, options))
      for (const bytes of [backup.subarray(0, -1), compressed.subarray(0, -1), Buffer.alloc(0), gzipSync('other')])
        expect(await failure(Readable.from(bytes))).to.include({ code: 'BAD_BACKUP' })
      for (const input of [undefined, 5, '', 'a\0', backup, () => 5, Readable.from(['text']), directory])
        expect(await failure(input)).to.include({ code: 'INVALID_ARGUMENT' })
      expect(await failure(createReadStream(join(directory, 'missing')))).to.include({ code: 'ENOENT' })
      const stalled = new PassThrough()
      stalled.write(compressed.subarray(0, 1000))
      expect(await failure(stalled, { timeoutMs: 20 })).to.include({ code: 'TIMEOUT' })
      expect(stalled.destroyed).to.equal(true)

      process.env['TMPDIR'] = join(directory, 'missing')
      expect(String(await failure(Readable.from(backup)))).to.include('set TMPDIR')
      const once = Readable.from(backup)
      expect(String(await failure(() => once))).to.include('changed after it was verified')
      expect(await store.kv.put('key', 'value', { timeoutMs: 10_000 })).to.deep.equal({ version: 1, revision: 1 })
    }))
})
