/** Tests that new data directories are durable and private, however they are created. */
import { execFile } from 'node:child_process'
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join, relative } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { setStateAside } from '../../../../src/engine/directory/set-aside.js'
import { openLocal, openNode } from '../../../../src/index.js'
import { tcp } from '../../../../src/transport/tcp.js'
import { failureOf } from '../../../support/conditions.js'

const command = fileURLToPath(new URL('../../../../bundle/command/main.js', import.meta.url))

/** Returns the path of the directory with the given inode, if it is `directory` or below it. */
function findDirectory(directory: string, wanted: fs.Stats): string | undefined {
  const { dev, ino } = fs.statSync(directory)
  if (dev === wanted.dev && ino === wanted.ino) return directory
  return fs
    .readdirSync(directory, { withFileTypes: true })
    .filter((entry) => entry.isDirectory())
    .map(({ name }) => findDirectory(join(directory, name), wanted))
    .find((path) => path !== undefined)
}

describe('a new data directory', () => {
  const { fsync } = fs
  let root: string
  let location: string
  let umask: number
  /** The entries that were in a directory when it was synced, relative to `root`. */
  let durable: string[]
  /** The error code with which a sync of `root` fails. */
  let rootError: string | undefined

  beforeEach(() => {
    root = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'quorate-test-')))
    location = join(root, 'a/b/data')
    umask = process.umask(0o022)
    durable = []
    rootError = undefined
    fs.fsync = ((descriptor, done) => {
      const path = findDirectory(root, fs.fstatSync(descriptor))
      if (path === root && rootError) return done(Object.assign(new Error(rootError), { code: rootError }))
      if (path !== undefined) durable.push(...fs.readdirSync(path).map((name) => relative(root, join(path, name))))
      fsync(descriptor, done)
    }) as typeof fsync
    syncBuiltinESMExports()
  })

  afterEach(() => {
    fs.fsync = fsync
    syncBuiltinESMExports()
    process.umask(umask)
    fs.rmSync(root, { recursive: true })
  })

  const modes = (...paths: string[]) =>
    paths.map((path) => fs.statSync(join(location, path)).mode.toString(8).slice(-3))
  const createLocal = async () => (await openLocal({ location })).close()

  function expectDurable(database: string): void {
    expect(durable).to.include.members(['a', 'a/b', 'a/b/data', `a/b/data/${database}`, `a/b/data/${database}/CURRENT`])
  }

  it('of a node is synced with its ancestors, and private', async () => {
    const node = await openNode({ location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true, thread: false })
    await node.close()
    expectDurable('log')
    expectDurable('state')
    await setStateAside(location)
    expect(modes('..', '.', 'log', 'state', 'state.corrupt')).to.deep.equal(['755', '700', '700', '700', '700'])
  })

  it('of a local store is synced with its ancestors, and private', async () => {
    await createLocal()
    expectDurable('local')
    expect(modes('..', '.', 'local')).to.deep.equal(['755', '700', '700'])
  })

  it('of `quorate restore` is private', async () => {
    const store = await openLocal({ location: join(root, 'source') })
    await store.backup(fs.createWriteStream(join(root, 'backup'))).finally(() => store.close())
    await promisify(execFile)(process.execPath, [command, 'restore', join(root, 'backup'), '--local', location])
    expect(modes('..', '.')).to.deep.equal(['755', '700'])
  })

  it('that the user has created is synced too, and keeps its permissions', async () => {
    fs.mkdirSync(location, { recursive: true })
    await createLocal()
    expectDurable('local')
    expect(modes('.', 'local')).to.deep.equal(['755', '700'])
  })

  it('does not open if an ancestor fails to sync, and is synced by the next attempt', async () => {
    rootError = 'EIO'
    expect(await failureOf(createLocal())).to.include({ code: 'OPEN_FAILED' })
    rootError = undefined
    await createLocal()
    expectDurable('local')
  })

  it("does not open if the database's own directory refuses the sync", async () => {
    root = join(location, 'local')
    rootError = 'EACCES'
    fs.mkdirSync(root, { recursive: true })
    const error = await failureOf(createLocal())
    root = join(location, '../../..')
    expect(error).to.include({ code: 'OPEN_FAILED' }).and.to.have.property('message').that.includes('cannot be flushed')
  })

  for (const code of ['EACCES', 'NotCapable'])
    it(`opens below an ancestor that refuses the sync with ${code}`, async () => {
      rootError = code
      await createLocal()
      expect(durable).to.include.members(['a/b', 'a/b/data'])
    })
})
