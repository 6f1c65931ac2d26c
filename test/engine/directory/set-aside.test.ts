/** Tests what a node's data directory does with corrupt databases, and that it is checked before it is migrated. */
import fs, { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { expect } from 'chai'
import { CorruptionError } from '../../../src/base/errors.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { setAllAside } from '../../../src/engine/directory/set-aside.js'
import { openLocal, openNode } from '../../../src/index.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { isStock } from '../../support/leveldb-build.js'
import { notRun } from '../../support/not-run.js'
import { releases, unpackRelease } from '../../support/release-directories.js'
import { newSeed } from '../../support/seed.js'

const identity = { nodeId: 'node-a', clusterId: '0102030405060708', originId: '0102030405060708', directoryId: 0 }
const rejoin = { identity: { ...identity, directoryId: 7 }, map: Buffer.from('new map') }
const record = { group: 1, incarnation: 0, initialMembers: [], isPendingDeletion: false }
const key = Buffer.from('key')
const value = Buffer.from(new SeededRandom(newSeed()).bytes(5000))

async function withOpen(location: string, run: (directory: DataDirectory) => unknown): Promise<void> {
  const directory = await DataDirectory.open(location, undefined, 1 << 20)
  try {
    await run(directory)
  } finally {
    await directory.close()
  }
}

/** The state gets one table, with the identity in its first block and `key` in the second. */
const create = (location: string) =>
  withOpen(location, async (directory) => {
    await directory.assign(identity, Buffer.from('old map'), [record])
    const batch = directory.state.batch()
    batch.put(Buffer.from('first'), Buffer.from(value).reverse())
    batch.put(key, value)
    await batch.write({ sync: true })
    await directory.state.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
  })

function flipInState(location: string, at: (table: Buffer) => number): void {
  const path = join(location, 'state', readdirSync(join(location, 'state')).find((name) => name.endsWith('.ldb'))!)
  const bytes = readFileSync(path)
  bytes[at(bytes)]! ^= 1
  writeFileSync(path, bytes)
}

/** Runs a function whose changes to files fail from this step on, and returns whether that step was reached. */
async function crashingAt(step: number, run: () => Promise<unknown>): Promise<boolean> {
  const { mkdir, rename, rm, writeFile } = fs.promises
  let steps = 0
  for (const [name, original] of Object.entries({ mkdir, rename, rm, writeFile }))
    Reflect.set(fs.promises, name, (...parameters: unknown[]) =>
      ++steps >= step ? Promise.reject(new Error('crash')) : Reflect.apply(original, undefined, parameters),
    )
  syncBuiltinESMExports()
  await failureOf(run())
  Object.assign(fs.promises, { mkdir, rename, rm, writeFile })
  syncBuiltinESMExports()
  return steps >= step
}

async function expectJoining(directory: DataDirectory): Promise<void> {
  expect(directory.identity()).to.deep.equal(rejoin.identity)
  expect(directory.pendingAdmission()).to.deep.equal({ kind: 'joining', directoryId: 7 })
  expect(directory.map()).to.deep.equal(rejoin.map)
  expect(await directory.replicas()).to.deep.equal([])
  expect(directory.state.getSync(key)).to.equal(undefined)
}

describe('a data directory with corrupt databases', () => {
  it('is unchanged or joins with all old files kept, after a crash at any step of setting it aside', () =>
    withTempDirectory(async (root) => {
      const original = join(root, 'original')
      await create(original)
      rmSync(join(original, 'state', 'CURRENT'))
      const filesIn = (location: string) => ['log', 'state'].map((name) => readdirSync(join(location, name)))
      const outcomes: string[] = []
      for (let step = 1, hasCrashed = true; hasCrashed; step++) {
        const location = join(root, String(step))
        fs.cpSync(original, location, { recursive: true })
        hasCrashed = await crashingAt(step, async () => {
          await setAllAside(location, rejoin, 'the reason', 1500)
          await withOpen(location, () => {})
        })
        const error = await failureOf(
          withOpen(location, async (directory) => {
            await expectJoining(directory)
            const path = join(directory.location, 'corrupt-1970-01-01T00-00-01.500Z')
            expect(directory.setAside).to.deep.equal([{ path, reason: 'the reason', atMs: 1500 }])
            expect(filesIn(path)).to.deep.equal(filesIn(original))
            expect(readdirSync(location)).to.have.length(4)
          }),
        )
        if (error !== undefined && !(error instanceof CorruptionError)) throw error
        outcomes.push(error === undefined ? 'joins' : 'unchanged')
      }
      expect(outcomes.lastIndexOf('unchanged')).to.equal(1)
      expect(outcomes.length).to.be.above(15)
    }))

  it('has its old state or an empty one, after a crash at any step of replacing the state', () =>
    withTempDirectory(async (root) => {
      const outcomes: boolean[] = []
      await create(join(root, 'original'))
      for (let step = 1, hasCrashed = true; hasCrashed; step++) {
        const location = join(root, String(step))
        fs.cpSync(join(root, 'original'), location, { recursive: true })
        await withOpen(location, async (directory) => {
          hasCrashed = await crashingAt(step, () => directory.replaceState())
        })
        await withOpen(location, async (directory) => {
          expect(await directory.replicas()).to.deep.equal([record])
          outcomes.push(directory.state.getSync(key) === undefined)
          expect(existsSync(join(location, 'state.corrupt', 'state', 'CURRENT'))).to.equal(outcomes.at(-1))
          await directory.removeReplacedState()
          expect(existsSync(join(location, 'state.corrupt'))).to.equal(false)
        })
      }
      expect(outcomes.join()).to.match(/^(false,)+(true,)+true$/)
    }))

  it('keeps the files of a database on that database’s own file system', function () {
    return withTempDirectory(async (location) => {
      if (!existsSync('/dev/shm') || fs.statSync('/dev/shm').dev === fs.statSync(location).dev)
        notRun(this, 'there is no second file system')
      const other = fs.mkdtempSync('/dev/shm/quorate-test-')
      try {
        fs.symlinkSync(other, join(location, 'state'))
        await create(location)
        const files = readdirSync(other)
        await setAllAside(location, rejoin, 'the reason', 0)
        await withOpen(location, expectJoining)
        expect(readdirSync(join(other, 'corrupt-1970-01-01T00-00-00.000Z'))).to.deep.equal(files)
      } finally {
        rmSync(other, { recursive: true })
      }
    })
  })

  it('opens if the identity or the index in a table of its state is corrupt', async () => {
    for (const at of [(table: Buffer) => table.indexOf('node-a'), (table: Buffer) => table.length - 60])
      await withTempDirectory(async (location) => {
        await create(location)
        flipInState(location, at)
        await withOpen(location, async (directory) => {
          expect(directory.identity()).to.deep.equal(identity)
          expect(await directory.state.verifyFiles!()).to.have.length(1)
        })
      })
  })

  it('rejects a corrupt block of its state, with the stock LevelDB only after a crash soon after its start', () =>
    withTempDirectory(async (root) => {
      const [location, crashed, later] = ['closed', 'crashed', 'later'].map((name) => join(root, name)) as string[]
      await create(location!)
      flipInState(location!, (table) => table.indexOf(value.subarray(100, 120)))
      await withOpen(location!, () => {
        for (const copy of [crashed!, later!]) fs.cpSync(location!, copy, { recursive: true })
      })
      if (isStock) fs.utimesSync(join(later!, 'state', 'running'), 0, 0)
      for (const each of [location!, later!, crashed!])
        await withOpen(each, ({ state }) =>
          isStock && each !== crashed
            ? expect(state.getSync(key)).to.have.length(5000)
            : expect(() => state.getSync(key)).to.throw(CorruptionError),
        )
    }))
})

describe('a data directory of an earlier release', () => {
  for (const commit of releases)
    for (const ending of ['closed', 'killed'] as const)
      it(`is not migrated for another node id or number of shards: ${commit}, ${ending}`, () =>
        withTempDirectory(async (root) => {
          const passes: string[] = []
          const onUpgrade = ({ database }: { database: string }) => void passes.push(database)
          await unpackRelease(`single-${ending}`, join(root, 'node'), commit)
          await unpackRelease(`local-${ending}`, join(root, 'local'), commit)
          const node = { location: join(root, 'node', 'a'), transport: new MemoryNetwork().transport('a'), onUpgrade }
          const local = { location: join(root, 'local'), onUpgrade }
          expect(await failureOf(openNode({ ...node, id: 'b' }))).to.include({ code: 'WRONG_NODE' })
          expect(await failureOf(openLocal({ ...local, shards: 3 }))).to.include({ code: 'WRONG_FOLDER' })
          expect(passes).to.deep.equal([])
          await (await openNode({ ...node, id: 'a' })).close()
          await (await openLocal(local)).close()
          expect(passes).to.include.members(['log', 'state', 'local'])
        }))
})
