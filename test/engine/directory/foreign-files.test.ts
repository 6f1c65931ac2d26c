/** Tests that a new store takes over no file of another program or store. */
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { openLocal } from '../../../src/index.js'
import { withTempDirectory } from '../../support/directories.js'
import { withWarnings } from '../../support/warnings.js'

const asNode = async (location: string) => (await DataDirectory.open(location, undefined, 1024 * 1024)).close()
const asLocal = async (location: string) => (await openLocal({ location })).close()

async function write(path: string): Promise<void> {
  await mkdir(dirname(path), { recursive: true })
  await writeFile(path, 'mine')
}

describe('a new data directory', () => {
  for (const file of [
    'log/journal',
    'log/20260301.log',
    'log/segment-1',
    'state/notes',
    'local/copy/notes',
    'state/running',
    'quorate-copies/monday',
  ])
    it(`is refused and unchanged if it holds ${file}`, () =>
      withTempDirectory(async (location) => {
        await write(join(location, file))
        for (const open of [asNode, asLocal])
          expect(await open(location).catch((error) => error)).to.include({ code: 'WRONG_FOLDER' })
        expect(await readFile(join(location, file), 'utf8')).to.equal('mine')
        expect(await readdir(location)).to.have.length(1)
      }))

  for (const [file, open, openOther] of [
    ['log/app.log', asNode, asLocal],
    ['local/notes', asLocal, asNode],
  ] as const)
    it(`keeps ${file} beside its database, and warns once`, () =>
      withTempDirectory((location) =>
        withWarnings('QUORATE_DIRECTORY', async (messages) => {
          await write(join(location, file))
          expect(await openOther(location).catch((error) => error)).to.include({ code: 'WRONG_FOLDER' })
          expect(await readdir(location)).to.have.length(1)
          await open(location)
          await open(location)
          expect(await readFile(join(location, file), 'utf8')).to.equal('mine')
          expect(messages).to.have.length(1)
        }),
      ))

  it('may hold other files and newly mounted volumes', () =>
    withTempDirectory(async (location) => {
      for (const file of ['notes', 'owner', 'log/lost+found/1', 'state/.gitkeep']) await write(join(location, file))
      await asNode(location)
    }))

  it("keeps the application's own file `owner` when it is opened again", () =>
    withTempDirectory(async (location) => {
      await write(join(location, 'owner'))
      await asLocal(location)
      await asLocal(location)
      expect(await readFile(join(location, 'owner'), 'utf8')).to.equal('mine')
    }))

  it('is refused where another store would delete it', () =>
    withTempDirectory(async (location) => {
      await asLocal(location)
      for (const path of ['quorate-copies/db', 'temporary/quorate-jobs/node-local'])
        expect(await asLocal(join(location, path)).catch((error) => error)).to.include({ code: 'INVALID_ARGUMENT' })
    }))
})
