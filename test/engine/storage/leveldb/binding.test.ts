/** Tests the choice between LevelDB's two binaries, in real processes, and what quorate's build does differently. */
import { execFile } from 'node:child_process'
import { cp, mkdir, readdir, readFile, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { ClassicLevel } from 'classic-level'
import { ClosedError, CorruptionError } from '../../../../src/base/errors.js'
import { packageFileUrl } from '../../../../src/base/package-files.js'
import { type Database, readPage } from '../../../../src/engine/storage/leveldb/database.js'
import { Level } from '../../../../src/engine/storage/leveldb/level.js'
import { readManifest } from '../../../../src/engine/storage/leveldb/manifest.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf, until } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'
import { newSeed } from '../../../support/seed.js'

const root = fileURLToPath(packageFileUrl(''))
const run = (args: string[], env: NodeJS.ProcessEnv) =>
  promisify(execFile)(process.execPath, args, { env: { ...process.env, QUORATE_LEVELDB: undefined, ...env } })

/** Opens a node of the package in `from`, counts the visit in its directory, and reports what it runs on. */
async function visit(location: string, env: NodeJS.ProcessEnv, from = root) {
  const urlOf = (path: string) => JSON.stringify(pathToFileURL(join(from, 'dist/bundle', path)))
  const program = `
    const { openNode } = await import(${urlOf('index.js')})
    const { tcp } = await import(${urlOf('transport/tcp.js')})
    const { statusHandler } = await import(${urlOf('status/index.js')})
    try {
      const transport = tcp({ listen: '127.0.0.1:0' })
      const node = await openNode({ id: 'a', location: ${JSON.stringify(location)}, transport, bootstrap: true })
      const { version } = await node.kv.put('visits', '')
      const { leveldb, warnings } = node.status()
      const { createServer, get } = await import('node:http')
      const server = createServer(statusHandler(node)).listen(0, '127.0.0.1')
      await new Promise((resolve) => server.once('listening', resolve))
      const response = await new Promise((resolve) => get('http://127.0.0.1:' + server.address().port + '/metrics', resolve))
      const metrics = Buffer.concat(await response.toArray()).toString()
      server.close().closeAllConnections()
      const metric = /^quorate_leveldb_verifies_checksums.* (\\d)$/m.exec(metrics)[1]
      console.log(JSON.stringify({ version, ...leveldb, metric, warning: warnings.find((text) => /LevelDB/.test(text)) }))
      await node.close()
    } catch ({ code, message }) {
      console.log(JSON.stringify({ code, message }))
    }`
  return JSON.parse((await run(['--input-type=module', '--eval', program], env)).stdout)
}

/** Copies the package without its binaries, as it is on a platform for which it has none. */
async function copyWithoutBinary(directory: string): Promise<string> {
  const copy = join(directory, 'package')
  for (const path of ['package.json', 'dist/bundle', 'native', 'scripts'])
    await cp(join(root, path), join(copy, path), { recursive: true })
  await symlink(join(root, 'node_modules'), join(copy, 'node_modules'), 'junction')
  return copy
}

describe("the choice of LevelDB's binary", () => {
  it("is quorate's build by default, and both binaries continue each other's directory", () =>
    withTempDirectory(async (location) => {
      expect(await visit(location, {})).to.deep.equal({ version: 1, build: 'quorate', metric: '1' })
      const stock = await visit(location, { QUORATE_LEVELDB: 'stock' })
      expect(stock).to.include({ version: 2, build: 'stock', metric: '0' })
      expect(stock.warning).to.match(/wrong read.*QUORATE_LEVELDB/)
      expect(await visit(location, { QUORATE_LEVELDB: 'quorate' })).to.include({ version: 3, build: 'quorate' })
      expect(await visit(location, { QUORATE_LEVELDB: 'own' })).to.include({ code: 'INVALID_ARGUMENT' })
    }))

  it('refuses both kinds of store, with both remedies, if the binary is missing or does not load', () =>
    withTempDirectory(async (directory) => {
      const [location, copy] = [join(directory, 'data'), await copyWithoutBinary(directory)]
      const withoutCompiler = { CXX: join(directory, 'missing') }
      const { stderr } = await run([join(copy, 'scripts/native.mjs')], withoutCompiler)
      expect(stderr).to.match(/QUORATE_LEVELDB=stock.*was not found/)
      const command = run([join(copy, 'dist/bundle/command/main.js'), 'compile'], withoutCompiler)
      expect(await failureOf(command))
        .to.have.property('stderr')
        .that.includes('was not found')

      const local = `
        const { openLocal } = await import('${pathToFileURL(join(copy, 'dist/bundle/index.js'))}')
        const report = ({ code, message }) => console.log(JSON.stringify({ code, message }))
        await openLocal({ location: ${JSON.stringify(location)} }).then((store) => store.close(), report)`
      const expectRefusals = async (problem: string) => {
        const ofLocal = JSON.parse((await run(['--input-type=module', '--eval', local], {})).stdout)
        for (const { code, message } of [ofLocal, await visit(location, {}, copy)])
          expect(`${code} ${message}`).to.match(RegExp(`^NOT_INSTALLED .*${problem}.*quorate compile.*LEVELDB=stock`))
      }
      await expectRefusals('is missing')
      await mkdir(join(copy, 'dist/native'), { recursive: true })
      for (const name of await readdir(join(root, 'dist/native')))
        await writeFile(join(copy, 'dist/native', name), 'text')
      await expectRefusals('does not load')
      expect(await readdir(directory)).to.deep.equal(['package'])
      expect(await visit(location, { QUORATE_LEVELDB: 'stock' }, copy)).to.include({ version: 1, build: 'stock' })
    }))
})

const keyOf = (number: number) => Buffer.from(`key ${String(number).padStart(6, '0')}`)
const options = { cacheBytes: 1 << 20, writeBufferBytes: 1 << 24 }

/** Writes or deletes keys, and turns them into one table. */
async function writeTable(database: Database, count: number, value: (() => Uint8Array) | null): Promise<void> {
  const batch = database.batch()
  for (let number = 0; number < count; number++)
    if (value === null) batch.del(keyOf(number))
    else batch.put(keyOf(number), value())
  await batch.write({ sync: true })
  await database.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
}

const tablesOf = async (location: string) => [...(await readManifest(location)).tables.keys()]

describe("quorate's build of LevelDB", () => {
  before(function () {
    requireOwnBuild(this)
  })

  /** Runs a test on a closed database with one table, whose bytes it may change. */
  const withTable = (change: (table: Buffer) => void, check: (location: string) => Promise<void>) =>
    withTempDirectory(async (location) => {
      const random = new SeededRandom(newSeed())
      const database = await openLevel(location, options)
      await writeTable(database, 1, () => random.bytes(1000))
      await database.close()
      const path = join(location, (await readdir(location)).find((name) => name.endsWith('.ldb'))!)
      const table = await readFile(path)
      change(table)
      await writeFile(path, table)
      await check(location)
    })
  const expectCorrupt = async (location: string) => {
    const database = await openLevel(location, options)
    expect(() => database.getSync(keyOf(0))).to.throw(CorruptionError)
    await database.close()
  }

  it("reports a damaged key, which the application's own classic-level in the same process still misses", () =>
    withTable(
      (table) => table.write('K', table.indexOf(keyOf(0))),
      async (location) => {
        await expectCorrupt(location)
        const stock = new ClassicLevel(location)
        expect(await stock.get(keyOf(0).toString())).to.equal(undefined)
        await stock.close()
      },
    ))

  it('reports a footer that names an enormous block', () =>
    withTable((table) => table.set([0, 0, 0, ...Array(8).fill(0xff), 0x0f], table.length - 48), expectCorrupt))

  it('compacts the deleted front of a queue because of scans, but no table because of gets', () =>
    withTempDirectory(async (location) => {
      const database = await openLevel(location, options)
      try {
        await writeTable(database, 20_001, () => Buffer.alloc(10))
        await writeTable(database, 10_000, () => Buffer.alloc(10))
        const tables = await tablesOf(location)
        // These keys lie within both tables, and are in neither.
        for (let number = 0; number < 1000; number++) database.getSync(Buffer.concat([keyOf(number), Buffer.of(0)]))
        // This waits for the compaction thread.
        await database.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
        await writeTable(database, 20_000, null)
        expect(await tablesOf(location)).to.include.members(tables)

        const all = { gte: keyOf(0), lt: keyOf(999_999) }
        // LevelDB's own rule needs more than a hundred of these scans.
        for (let scans = 0; scans < 5; scans++)
          expect((await readPage(database, all, 1))[0]![0]).to.deep.equal(keyOf(20_000))
        await until(async () => !(await tablesOf(location)).includes(tables.at(-1)!), 'a compaction')
      } finally {
        await database.close()
      }
    }))
})

describe('a LevelDB that is closed', () => {
  it('lets the read in flight finish, and refuses every later call', () =>
    withTempDirectory(async (location) => {
      const level = await Level.open(location, { cacheSize: 1 << 20, writeBufferSize: 1 << 20 })
      const [written, unwritten] = [level.batch(), level.batch()]
      written.put(keyOf(0), keyOf(1))
      await written.write({ sync: true })
      expect(() => written.del(keyOf(0))).to.throw(ClosedError)
      const iterator = level.iterator({ highWaterMarkBytes: 1000 })
      const [page] = await Promise.all([iterator.nextv(10), level.close()])
      expect(page).to.deep.equal([[keyOf(0), keyOf(1)]])
      iterator.close()
      for (const call of [() => level.getSync(keyOf(0)), () => iterator.nextv(1), () => unwritten.del(keyOf(0))])
        expect(call).to.throw(ClosedError)
      expect(await failureOf(unwritten.write({ sync: true }))).to.be.instanceOf(ClosedError)
    }))
})
