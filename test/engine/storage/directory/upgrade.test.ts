/**
 * Tests the upgrade of data directories from earlier releases on first open. No data is lost, overwritten records that
 * LevelDB's `get` would return are removed, and the process may be killed at any point.
 */

import { fork } from 'node:child_process'
import { once } from 'node:events'
import fs, { existsSync, readdirSync, readFileSync } from 'node:fs'
import { rename, symlink, unlink, writeFile } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { isMarkedUpToDate } from '../../../../src/engine/storage/directory/format-version.js'
import { directoryKinds, type OnUpgrade, upgradeDirectory } from '../../../../src/engine/storage/directory/upgrade.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { openLocal, openNode, QuorateError, RefusedError, type UpgradeProgress } from '../../../../src/index.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { MemoryNetwork } from '../../../../src/transport/memory.js'
import { SmallDisk } from '../../../processes/support/small-disk.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { buryLatest, withLevel } from '../../../support/legacy-records.js'
import { notRun } from '../../../support/not-run.js'
import { Reaper } from '../../../support/reaper.js'
import {
  checkContent,
  locationsOf,
  type ReleaseFixture,
  releaseFixtures,
  unpackRelease,
  withStores,
} from '../../../support/release-directories.js'
import { newSeed } from '../../../support/seed.js'

const program = fileURLToPath(new URL('../../support/upgrade-program.js', import.meta.url))
const coveredKey = Buffer.from([0xff])
const afterAll = Buffer.alloc(16, 0xff)

/** Fails the test if an up-to-date directory is upgraded. */
const unexpected: OnUpgrade = ({ database }) => {
  throw new Error(`${database} was upgraded again`)
}

/** Reopens an upgraded directory, and checks whether anything is copied again. */
async function checkAgain(
  name: ReleaseFixture,
  directory: string,
  content: Awaited<ReturnType<typeof unpackRelease>>,
): Promise<void> {
  const reports: UpgradeProgress[] = []
  await withStores(
    name,
    directory,
    (progress) => reports.push(progress),
    (store) => checkContent(store, content),
  )
  expect(reports).to.deep.equal([])
}

/**
 * Returns a directory's records by database and key, except the identities and the write-ahead log's position. Opening
 * the log database replays its write-ahead log.
 */
async function recordsOf(
  location: string,
  kind: 'node' | 'local',
): Promise<{ identities: string[]; records: Map<string, string> }> {
  const identities: string[] = []
  const records = new Map<string, string>()
  for (const name of directoryKinds[kind].databases) {
    const database = await openLevel(join(location, name), {
      cacheBytes: 1 << 20,
      writeBufferBytes: 1 << 24,
      isJournaled: name === 'log',
    })
    try {
      const iterator = database.iterate({ gte: new Uint8Array(0), lt: afterAll })
      for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000)) {
        for (const [key, value] of page) {
          const text = Buffer.from(key).toString('hex')
          if (text === '00') identities.push(Buffer.from(value).toString('hex'))
          else if (text !== 'ff') records.set(`${name} ${text}`, Buffer.from(value).toString('hex'))
        }
      }
      await iterator.close()
    } finally {
      await database.close()
    }
  }
  return { identities, records }
}

/** Resolves to the signal that killed the process, or to null if it finished first. */
async function upgradeInProcess(
  location: string,
  kind: 'node' | 'local',
  trigger: 'step' | 'progress' | 'later',
  number: number,
): Promise<string | null> {
  const child = fork(program, [location, kind, trigger, String(number)], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })
  const [exitCode, signal] = (await once(child, 'exit')) as [number | null, string | null]
  expect(exitCode).to.be.oneOf([0, null])
  return signal
}

/** Runs a callback with one file system function replaced. */
async function withReplaced<T>(name: 'statfs' | 'copyFile', replacement: unknown, run: () => Promise<T>): Promise<T> {
  const original = fs.promises[name]
  Object.assign(fs.promises, { [name]: replacement })
  syncBuiltinESMExports()
  try {
    return await run()
  } finally {
    Object.assign(fs.promises, { [name]: original })
    syncBuiltinESMExports()
  }
}

describe('upgrade of a data folder', () => {
  for (const name of releaseFixtures) {
    it(`finds everything in a folder of release 5accc0d: ${name}`, () =>
      withTempDirectory(async (directory) => {
        const content = await unpackRelease(name, directory)
        const databases = new Set<string>()
        const onUpgrade = ({ database, doneBytes, totalBytes }: UpgradeProgress) => {
          expect(doneBytes).to.be.within(0, totalBytes)
          databases.add(database)
          throw new Error('a listener that fails')
        }
        await withStores(name, directory, onUpgrade, async (store) => {
          await checkContent(store, content)
          await store.kv.put('key 0', 'written by this release')
        })
        expect([...databases]).to.include(name.startsWith('local') ? 'local' : 'state')
        const [first, ...others] = content.entries.filter(({ key }) => key === 'key 0')
        expect(others).to.deep.equal([])
        const { version, revision } = await withStores(
          name,
          directory,
          unexpected,
          async ({ kv }) => (await kv.get('key 0'))!,
        )
        expect(version).to.equal(first!.version + 1)
        const changed = { key: 'key 0', value: 'written by this release', version, revision }
        await checkAgain(name, directory, {
          ...content,
          entries: content.entries.map((entry) => (entry === first ? changed : entry)),
        })
      }))
  }

  for (const name of ['cluster-killed', 'local-killed'] as const) {
    it(`changes no record but the identity: ${name}`, () =>
      withTempDirectory(async (directory) => {
        await unpackRelease(name, join(directory, 'old'))
        await unpackRelease(name, join(directory, 'new'))
        const kind = name === 'local-killed' ? 'local' : 'node'
        const oldLocations = locationsOf(name, join(directory, 'old'))
        let snapshots = 0
        for (const [at, location] of locationsOf(name, join(directory, 'new')).entries()) {
          await upgradeDirectory(location, directoryKinds[kind])
          const old = await recordsOf(oldLocations[at]!, kind)
          const upgraded = await recordsOf(location, kind)
          expect([...upgraded.records]).to.deep.equal([...old.records])
          // Earlier releases refuse these versions.
          expect(upgraded.identities).to.deep.equal(
            old.identities.map((text) => (kind === 'local' ? `4c02${text.slice(4)}` : `03${text.slice(2)}`)),
          )
          expect(readdirSync(location).sort()).to.deep.equal([...directoryKinds[kind].databases, 'owner'].sort())
          for (const key of upgraded.records.keys()) if (/^state .*ffff6f$/.test(key)) snapshots++
        }
        // Otherwise the fixture would be incomplete.
        if (kind === 'node') expect(snapshots, 'snapshots that were installed').to.be.above(0)
      }))
  }

  /** Returns the database key under which a local store keeps a user's key. */
  const storedKey = (database: string, key: string) =>
    withLevel(database, async (level) => {
      for await (const found of level.keys())
        if (Buffer.from(found).toString('latin1').endsWith(`\x01${key}`)) return found
      throw new Error(`there is no ${key}`)
    })
  const getSync = (database: string, key: Uint8Array) => withLevel(database, async (level) => level.getSync(key))

  it('takes the latest record where LevelDB gives an old one', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-closed', directory)
      const database = join(directory, 'local')
      const key = await storedKey(database, 'key 7')
      const old = Buffer.from('\x02\x01an old value')
      const latest = await getSync(database, key)
      await buryLatest(database, key, old)
      expect(await getSync(database, key)).to.deep.equal(old)
      await upgradeDirectory(directory, directoryKinds.local)
      expect(await getSync(database, key)).to.deep.equal(latest)
      await checkAgain('local-closed', directory, content)
    }))

  it('takes no record where LevelDB gives one that was deleted', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-closed', directory)
      const database = join(directory, 'local')
      const key = Buffer.concat([(await storedKey(database, 'key 7')).subarray(0, 5), Buffer.from('\x01gone')])
      const old = Buffer.from('\x02\x01an old value')
      await buryLatest(database, key, old)
      expect(await getSync(database, key)).to.deep.equal(old)
      await withStores(
        'local-closed',
        directory,
        () => {},
        async (store) => {
          expect(await store.kv.get('gone')).to.equal(undefined)
          await checkContent(store, content)
        },
      )
      expect(await getSync(database, key)).to.equal(undefined)
    }))

  it('takes in the journal of a log whose place in it LevelDB gives wrong', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('single-killed', directory)
      const database = join(directory, 'a', 'log')
      const journal = readFileSync(join(database, 'journal'))
      const old = Buffer.from('of a life before')
      await buryLatest(database, coveredKey, old)
      await writeFile(join(database, 'journal'), journal)
      expect(await getSync(database, coveredKey)).to.deep.equal(old)
      await withStores(
        'single-killed',
        directory,
        () => {},
        (store) => checkContent(store, content),
      )
    }))

  for (const [name, kind] of [
    ['single-killed', 'node'],
    ['local-closed', 'local'],
  ] as const) {
    it(`leaves one whole folder when it is killed before any of its steps: ${name}`, () =>
      withTempDirectory(async (directory) => {
        const { databases, guard } = directoryKinds[kind]
        await unpackRelease(name, join(directory, 'old'))
        const { records } = await recordsOf(locationsOf(name, join(directory, 'old'))[0]!, kind)
        let step = 0
        const killBeforeNext = async (): Promise<void> => {
          const at = ++step
          const root = join(directory, String(at))
          await unpackRelease(name, root)
          const location = locationsOf(name, root)[0]!
          if ((await upgradeInProcess(location, kind, 'step', at)) === null) return
          // Without the guard file, an earlier release would create a new database here.
          const isInterrupted = !databases.every((database) => existsSync(join(location, database, 'CURRENT')))
          if (isInterrupted) expect(existsSync(join(location, guard)), `guard file at step ${at}`).to.equal(true)
          await upgradeDirectory(location, directoryKinds[kind])
          expect(readdirSync(location).sort(), `after step ${at}`).to.deep.equal([...databases, 'owner'].sort())
          const upgraded = await recordsOf(location, kind)
          expect([...upgraded.records], `after step ${at}`).to.deep.equal([...records])
          await killBeforeNext()
        }
        await Promise.all([killBeforeNext(), killBeforeNext()])
        expect(step).to.be.above(kind === 'node' ? 15 : 7)
      }))
  }

  it('leaves one whole folder when it is killed at any moment', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-closed', directory)
      const database = join(directory, 'local')
      const key = await storedKey(database, 'key 7')
      const count = 100
      const filler = (at: number) => Buffer.concat([key.subarray(0, 5), Buffer.from(`\x01more ${at}`)])
      const seed = newSeed()
      const values = new SeededRandom(seed, 'values')
      // Write 20 MB of incompressible data.
      await withLevel(database, (level) =>
        level.batch(
          Array.from({ length: count }, (_, at) => ({
            type: 'put',
            key: filler(at),
            value: Buffer.concat([Buffer.from([2, 1]), values.bytes(200_000)]),
          })),
        ),
      )
      const random = new SeededRandom(seed, 'upgrade')
      let kills = 0
      for (let round = 0; round < 6; round++) {
        const signal =
          round < 3
            ? await upgradeInProcess(directory, 'local', 'progress', random.integer(1, 15))
            : await upgradeInProcess(directory, 'local', 'later', random.integer(0, 200))
        if (signal !== null) kills++
      }
      expect(kills, `seed ${seed}`).to.be.at.least(1)
      await withStores(
        'local-closed',
        directory,
        () => {},
        async (store) => {
          expect(await store.kv.count({ prefix: 'more' }), `seed ${seed}`).to.equal(count)
          await checkContent(store, content, count)
        },
      )
    }))

  /** Expects the upgrade to fail with this code and to leave the directory unchanged. */
  async function expectRefusal(directory: string, code: string): Promise<string> {
    const error = await failureOf(openLocal({ location: directory }))
    expect(error).to.be.instanceOf(QuorateError).and.include({ code })
    expect(readdirSync(directory)).to.deep.equal(['local', 'owner'])
    expect(readdirSync(join(directory, 'local'))).to.not.include('copy')
    return (error as Error).message
  }

  it('does not begin when the disk has too little room, and says how much it needs', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-killed', directory)
      const statfs = async () => ({ bsize: 4096, blocks: 1000, bavail: 3 })
      const message = await withReplaced('statfs', statfs, () => expectRefusal(directory, 'OPEN_FAILED'))
      expect(message).to.match(/needs 1[01]\d{5} bytes of free disk space, but only 12288 are available$/)
      // Earlier releases can still open it.
      expect((await recordsOf(directory, 'local')).identities[0]).to.match(/^4c01/)
      // Some file systems do not report their size.
      const silent = async () => ({ bsize: 4096, blocks: 0, bavail: 0 })
      await withReplaced('statfs', silent, () => upgradeDirectory(directory, directoryKinds.local))
      await checkAgain('local-killed', directory, content)
    }))

  it('leaves the folder as it was when a write fails on the way', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('single-killed', directory)
      const location = join(directory, 'a')
      const copyFile = async () => {
        throw new Error('no space left on device')
      }
      const error = await withReplaced('copyFile', copyFile, () =>
        failureOf(upgradeDirectory(location, directoryKinds.node)),
      )
      expect(error).to.be.instanceOf(QuorateError).and.include({ code: 'OPEN_FAILED' })
      expect(readdirSync(location).sort()).to.deep.equal(['log', 'state'])
      expect(readdirSync(join(location, 'log'))).to.not.include('copy')
      await withStores(
        'single-killed',
        directory,
        () => {},
        (store) => checkContent(store, content),
      )
    }))

  it('leaves the folder as it was when the disk is full on the way', function () {
    return withTempDirectory(async (directory) => {
      const reaper = new Reaper()
      const disk = await SmallDisk.mount(join(directory, 'disk'), 64 * 1024 * 1024, reaper)
      try {
        if (disk === null) notRun(this, 'no permission to mount a file system')
        const location = join(directory, 'disk')
        const content = await unpackRelease('local-closed', location)
        await withLevel(join(location, 'local'), (level) =>
          level.put(Buffer.from('\xff large', 'latin1'), new SeededRandom(newSeed(), 'values').bytes(8 * 1024 * 1024)),
        )
        await disk.fill(12 * 1024 * 1024)
        const statfs = async () => ({ bsize: 4096, blocks: 0, bavail: 0 })
        expect(await withReplaced('statfs', statfs, () => expectRefusal(location, 'OPEN_FAILED'))).to.include(
          'could not be copied',
        )
        await disk.free()
        await upgradeDirectory(location, directoryKinds.local)
        await checkAgain('local-closed', location, content)
      } finally {
        await disk?.close()
        await reaper.end()
      }
    })
  })

  it('leaves alone what is none of its own: a folder of the other kind, and a file that stands in the way', () =>
    withTempDirectory(async (directory) => {
      await unpackRelease('local-closed', join(directory, 'store'))
      const transport = new MemoryNetwork().transport('a')
      const error = await failureOf(
        openNode({ location: join(directory, 'store'), transport, bootstrap: true, onUpgrade: unexpected }),
      )
      expect(error).to.be.instanceOf(RefusedError).and.include({ code: 'WRONG_FOLDER' })
      expect((await recordsOf(join(directory, 'store'), 'local')).identities[0]).to.match(/^4c01/)
      await writeFile(join(directory, 'store', 'log'), 'what an application has to tell')
      expect(await failureOf(openLocal({ location: join(directory, 'store') }))).to.be.instanceOf(RefusedError)
      expect(readFileSync(join(directory, 'store', 'log'), 'utf8')).to.equal('what an application has to tell')
    }))

  it('upgrades a database behind a link, and an old copy that takes the place of an upgraded one', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-killed', join(directory, 'store'))
      await unpackRelease('local-killed', join(directory, 'backup'))
      await rename(join(directory, 'store', 'local'), join(directory, 'elsewhere'))
      await symlink(join(directory, 'elsewhere'), join(directory, 'store', 'local'), 'junction')
      const restore = async () => {
        await unlink(join(directory, 'store', 'local'))
        await rename(join(directory, 'backup', 'local'), join(directory, 'store', 'local'))
      }
      for (const put of [async () => {}, restore]) {
        await put()
        const reports: UpgradeProgress[] = []
        const onProgress = (progress: UpgradeProgress) => reports.push(progress)
        await withStores('local-killed', join(directory, 'store'), onProgress, (store) => checkContent(store, content))
        expect(reports.length).to.be.above(0)
        await checkAgain('local-killed', join(directory, 'store'), content)
      }
    }))

  it('looks once at a folder that this release made, and copies nothing', () =>
    withTempDirectory(async (location) => {
      const marks: boolean[] = []
      for (let round = 0; round < 3; round++) {
        const store = await openLocal({ location, onUpgrade: unexpected })
        await store.kv.increment('rounds')
        await store.close()
        marks.push(await isMarkedUpToDate(location, ['local']))
      }
      expect(marks).to.deep.equal([false, true, true])
      expect((await recordsOf(location, 'local')).identities[0]).to.match(/^4c02/)
    }))

  it('reads a folder of an earlier release as it is where the caller opens the databases', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-killed', directory)
      const store = await openLocal({
        location: directory,
        onUpgrade: unexpected,
        openDatabase: (path, options) => openLevel(path, options),
      })
      await checkContent(store, content)
      await store.close()
      expect((await recordsOf(directory, 'local')).identities[0]).to.match(/^4c01/)
    }))
})
