import { randomBytes } from 'node:crypto'
import fs, { existsSync, readdirSync, statSync } from 'node:fs'
import { cp, rm } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import type { FixtureContent } from '../../../scripts/fixtures/basic.js'
import { directoryKinds, upgradeDirectory } from '../../../src/engine/migrations/upgrade.js'
import { openLocal, QuorateError } from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { SmallDisk } from '../../processes/support/small-disk.js'
import { exitOf, forkChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { withLevel } from '../../support/legacy-records.js'
import { notRun } from '../../support/not-run.js'
import { Reaper } from '../../support/reaper.js'
import {
  checkContent,
  locationsOf,
  type ReleasedCommit,
  type ReleaseFixture,
  releases,
  unpackRelease,
  withStores,
} from '../../support/release-directories.js'
import { releaseCommits } from '../../support/released-build.js'
import { newSeed } from '../../support/seed.js'
import {
  checkShardSizes,
  type DirectoryRecords,
  expectSameRecords,
  raftLogsOf,
  recordsOf,
} from '../support/upgrade-records.js'
import { type Kind, openAndClose, openInSteps } from '../support/upgrade-steps.js'

const program = fileURLToPath(new URL('../support/upgrade-program.js', import.meta.url))
const mebibyte = 1024 * 1024
const fixtures = [
  ['single-killed', 'node'],
  ['local-closed', 'local'],
] as const
const ignore = () => {}
/** Some file systems do not report their size. The upgrade then starts however little space there is. */
const silentStatfs = async () => ({ frsize: 4096, blocks: 0, bavail: 0 })

/** Resolves to the signal that killed the process, or to null if it finished first. */
async function upgradeInProcess(
  location: string,
  kind: Kind,
  trigger: 'steps' | 'progress' | 'later',
  number = 0,
): Promise<string | null> {
  const child = forkChild(program, [location, kind, trigger, String(number)])
  await exitOf(child)
  expect(child.exitCode).to.be.oneOf([0, null])
  return child.signalCode
}

/** Kills an upgrade of an unpacked fixture before each step, and yields a copy of the fixture as that left it. */
async function* killedAtEachStep(name: ReleaseFixture, kind: Kind, directory: string) {
  const original = locationsOf(name, directory)[0]!
  expect(await upgradeInProcess(original, kind, 'steps')).to.equal('SIGKILL')
  for (let step = 1; existsSync(`${original}-${step}`); step++) {
    const root = `${directory}-step`
    const location = locationsOf(name, root)[0]!
    await cp(`${original}-${step}`, location, { recursive: true })
    yield { step, root, location }
    await rm(root, { recursive: true })
  }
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

function withSmallDisk(context: Mocha.Context, run: (disk: SmallDisk) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const reaper = new Reaper()
    const disk = await SmallDisk.mount(join(directory, 'disk'), 256 * mebibyte, reaper)
    try {
      await run(disk ?? notRun(context, 'no permission to mount a file system'))
    } finally {
      await disk?.close()
      await reaper.end()
    }
  })
}

/** Adds incompressible keys and values to the database of a local fixture, in the layout of the earlier releases. */
function addValues(directory: string, count: number, keyBytes: number, valueBytes: number): Promise<void> {
  const operations = Array.from({ length: count }, () => {
    const key = Buffer.from(`more ${randomBytes(keyBytes / 2).toString('hex')}`)
    return {
      type: 'put' as const,
      key: Buffer.concat([Buffer.from([0, 1, 0, 0, shardOf(key, 8), 1]), key]),
      value: Buffer.concat([Buffer.from([2, 1]), randomBytes(valueBytes)]),
    }
  })
  return withLevel(join(directory, 'local'), (level) => level.batch(operations))
}

/**
 * Returns a fixture's records, and a function that completes an interrupted upgrade of the fixture and compares the
 * result with that of an undisturbed one. That costs much less than starting a node.
 */
function undisturbed(name: ReleaseFixture, kind: Kind, commit: ReleasedCommit) {
  const upgrade = (location: string) => (kind === 'node' ? raftLogsOf(location) : openAndClose(location, kind))
  return withTempDirectory(async (directory) => {
    await unpackRelease(name, directory, commit)
    const original = locationsOf(name, directory)[0]!
    const records = await recordsOf(original, kind)
    const logs = await upgrade(original)
    const checkCompletes = async (location: string, message: string) => {
      expect(await upgrade(location), message).to.equal(logs)
      expectSameRecords((await recordsOf(location, kind)).state, records.state, message)
    }
    return { records, checkCompletes }
  })
}

function checkOpens(name: ReleaseFixture, directory: string, content: FixtureContent, others = 0): Promise<void> {
  return withStores(name, directory, ignore, (store) => checkContent(store, content, others))
}

/**
 * Checks that an interrupted migration has changed none of the records that count until its commit. Resolves to whether
 * it has committed.
 */
async function checkIntact(location: string, kind: Kind, old: DirectoryRecords, message?: string): Promise<boolean> {
  const found = await recordsOf(location, kind)
  expectSameRecords(found.state, old.state, message)
  if (!found.isMigrated) expectSameRecords(found.log, old.log, message)
  return found.isMigrated
}

describe('an upgrade that is killed', () => {
  for (const commit of releases) {
    for (const [name, kind] of fixtures) {
      it(`leaves one whole directory before any of its steps: ${name} of ${commit}`, () =>
        withTempDirectory(async (directory) => {
          const { databases, guard } = directoryKinds[kind]
          await unpackRelease(name, join(directory, 'killed'), commit)
          const { records: old, checkCompletes } = await undisturbed(name, kind, commit)
          const phases: boolean[] = []
          for await (const { step, location } of killedAtEachStep(name, kind, join(directory, 'killed'))) {
            // Without the guard file, an earlier release would create a new database here.
            const isInterrupted = !databases.every((database) => existsSync(join(location, database, 'CURRENT')))
            if (isInterrupted) expect(existsSync(join(location, guard)), `guard file at step ${step}`).to.equal(true)
            await upgradeDirectory(location, directoryKinds[kind])
            expect(readdirSync(location).sort(), `after step ${step}`).to.deep.equal([...databases, 'owner'].sort())
            phases.push(await checkIntact(location, kind, old, `after step ${step}`))
            await checkCompletes(location, `after step ${step}`)
          }
          const minSteps = {
            [releaseCommits['0.1.0-preview']]: { node: 19, local: 9 },
            [releaseCommits['0.1.0']]: { node: 4, local: 1 },
          }[commit][kind]
          expect(phases.indexOf(true), 'steps before the commit').to.be.above(minSteps)
          expect(phases.lastIndexOf(false), 'the last step before the commit').to.equal(phases.indexOf(true) - 1)
        }))
    }

    it(`leaves one whole directory at any moment: 20 MB of ${commit}`, () =>
      withTempDirectory(async (directory) => {
        const content = await unpackRelease('local-closed', directory, commit)
        await addValues(directory, 100, 10, 200_000)
        const seed = newSeed()
        const random = new SeededRandom(seed, 'upgrade')
        let kills = 0
        for (let round = 0; round < 4; round++) {
          const signal =
            round < 2
              ? await upgradeInProcess(directory, 'local', 'progress', random.integer(1, 15 * (round + 1)))
              : await upgradeInProcess(directory, 'local', 'later', random.integer(0, 200))
          if (signal === null) break
          kills++
        }
        expect(kills, `seed ${seed}`).to.be.at.least(1)
        await checkOpens('local-closed', directory, content, 100)
        checkShardSizes(await recordsOf(directory, 'local'))
      }))
  }

  // 0.1.0 could open a directory until its migration had committed, and change what the migration had copied already.
  it('starts over, and so keeps no copy of a key that was deleted since', () =>
    withTempDirectory(async (directory) => {
      const killed = join(directory, 'killed')
      const content = await unpackRelease('local-closed', killed, releaseCommits['0.1.0'])
      const [deleted, ...entries] = content.entries
      let staleCopies = 0
      for await (const { location } of killedAtEachStep('local-closed', 'local', killed)) {
        if ((await recordsOf(location, 'local')).isMigrated) break
        await withLevel(join(location, 'local'), async (level) => {
          const keys = (await level.keys().all()).filter((key) => Buffer.from(key).toString().endsWith(deleted!.key))
          const isOld = (key: Uint8Array) => key[2] === 0
          staleCopies += keys.filter((key) => !isOld(key)).length
          await level.batch(keys.filter(isOld).map((key) => ({ type: 'del', key })))
        })
        await checkOpens('local-closed', location, { ...content, entries })
      }
      expect(staleCopies).to.be.above(0)
    }))
})

describe('the migration of a directory of 0.1.0 on a full disk', () => {
  for (const [name, kind] of fixtures) {
    it(`fails cleanly at any step, and succeeds once there is space: ${name}`, async function () {
      await withSmallDisk(this, async (disk) => {
        const root = join(disk.location, 'fixture')
        const location = locationsOf(name, root)[0]!
        const { records, checkCompletes } = await undisturbed(name, kind, releaseCommits['0.1.0'])
        let failures = 0
        for (let step = 1, isFull = true; isFull; step++) {
          await unpackRelease(name, root, releaseCommits['0.1.0'])
          isFull = false
          const error = await failureOf(
            openInSteps(location, kind, step, () => {
              isFull = true
              return disk.fill(0)
            }),
          )
          await disk.free()
          // A small write may still fit into the last block of its file.
          if (error !== undefined) {
            expect(error, `step ${step}`).to.be.instanceOf(QuorateError).and.include({ code: 'OPEN_FAILED' })
            expect((error as Error).message).to.match(/no space left|free disk space/i)
            failures++
          }
          await checkIntact(location, kind, records, `after step ${step}`)
          await checkCompletes(location, `after step ${step}`)
          await rm(root, { recursive: true })
        }
        expect(failures).to.be.above(kind === 'node' ? 3 : 0)
      })
    })
  }

  it('fails in the middle of a large copy, and succeeds once there is space', async function () {
    await withSmallDisk(this, async (disk) => {
      const content = await unpackRelease('local-closed', disk.location, releaseCommits['0.1.0'])
      await addValues(disk.location, 100, 10, 100_000)
      await withLevel(join(disk.location, 'local'), async () => {})
      await disk.fill(5 * mebibyte)
      const error = await withReplaced('statfs', silentStatfs, () => failureOf(openAndClose(disk.location, 'local')))
      expect(error).to.include({ code: 'OPEN_FAILED' })
      expect((error as Error).message).to.match(/could not be converted.*no space left/i)
      await disk.free()
      expect((await recordsOf(disk.location, 'local')).isMigrated).to.equal(false)
      await checkOpens('local-closed', disk.location, content, 100)
    })
  })

  for (const [shape, count, keyBytes, valueBytes] of [
    ['large values', 200, 10, 200_000],
    ['long keys', 10_000, 4000, 1],
  ] as const) {
    it(`says how much space it needs, and that is enough: ${shape}`, function () {
      return withSmallDisk(this, async (disk) => {
        const content = await unpackRelease('local-closed', disk.location, releaseCommits['0.1.0'])
        await addValues(disk.location, count, keyBytes, valueBytes)
        await withLevel(join(disk.location, 'local'), async () => {})
        await disk.fill(mebibyte)
        const error = await failureOf(openAndClose(disk.location, 'local'))
        expect(error).to.include({ code: 'OPEN_FAILED' })
        const [, needed] = /needs (\d+) bytes of free disk space, but only \d+ are/.exec((error as Error).message)!
        await disk.fill(Number(needed) + 64 * 1024)
        await checkOpens('local-closed', disk.location, content, count)
      })
    })
  }
})

describe('the disk space of a migrated directory', () => {
  it('is free again once the old state has been deleted in the background', () =>
    withTempDirectory(async (directory) => {
      await unpackRelease('local-closed', directory, releaseCommits['0.1.0'])
      await addValues(directory, 50, 10, 100_000)
      const database = join(directory, 'local')
      const sizeOf = (name: string) => statSync(join(database, name), { throwIfNoEntry: false })?.size ?? 0
      const usedBytes = () =>
        readdirSync(database)
          .filter((name) => name !== 'quorate-ballast')
          .reduce((sum, name) => sum + sizeOf(name), 0)
      await withStores('local-closed', directory, ignore, () =>
        until(() => usedBytes() < 6_000_000, usedBytes, 90_000, 100),
      )
    }))
})

describe('the copy of a directory of 0.1.0-preview on a full disk', () => {
  /** Expects the upgrade to fail and to leave the directory unchanged. */
  async function expectRefusal(directory: string): Promise<string> {
    const error = await failureOf(openLocal({ location: directory }))
    expect(error).to.be.instanceOf(QuorateError).and.include({ code: 'OPEN_FAILED' })
    expect(readdirSync(directory).sort()).to.deep.equal(['local', 'owner'])
    expect(readdirSync(join(directory, 'local'))).to.not.include('copy')
    return (error as Error).message
  }

  it('does not begin when the disk has too little space, and says how much it needs', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-killed', directory)
      const statfs = async () => ({ frsize: 4096, blocks: 1000, bavail: 3 })
      const message = await withReplaced('statfs', statfs, () => expectRefusal(directory))
      expect(message).to.match(/needs 1[01]\d{5} bytes of free disk space, but only 12288 are available$/)
      expect((await recordsOf(directory, 'local')).identities[0]).to.match(/^4c01/)
      await withReplaced('statfs', silentStatfs, () => checkOpens('local-killed', directory, content))
    }))

  it('leaves the directory unchanged if a write fails midway', () =>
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
      await checkOpens('single-killed', directory, content)
    }))

  it('leaves the directory unchanged if the disk fills up midway', function () {
    return withSmallDisk(this, async (disk) => {
      const content = await unpackRelease('local-closed', disk.location)
      await addValues(disk.location, 1, 10, 8 * mebibyte)
      await disk.fill(12 * mebibyte)
      const message = await withReplaced('statfs', silentStatfs, () => expectRefusal(disk.location))
      expect(message).to.include('could not be copied')
      await disk.free()
      await checkOpens('local-closed', disk.location, content, 1)
    })
  })
})
