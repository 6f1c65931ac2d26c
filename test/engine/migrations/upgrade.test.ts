/**
 * Tests the upgrade of data directories from earlier releases on first open. No data is lost, overwritten records that
 * LevelDB's `get` would return are removed, and the migrated state serves every kind of read. Crashes and full disks
 * are in upgrade-faults.test.ts.
 */

import { createWriteStream, readdirSync, readFileSync } from 'node:fs'
import { rename, symlink, unlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import type { FixtureContent } from '../../../scripts/fixtures/basic.js'
import { Seams } from '../../../sim/nodes/seams.js'
import { directoryKinds, upgradeDirectory } from '../../../src/engine/migrations/upgrade.js'
import type { OnUpgrade } from '../../../src/engine/migrations/upgrade-progress.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { isMarkedUpToDate } from '../../../src/engine/storage/metadata/format-version.js'
import { AreaPair } from '../../../src/engine/storage/state/area-pair.js'
import {
  type KV,
  type LocalStore,
  type Node,
  openLocal,
  openNode,
  RefusedError,
  type UpgradeProgress,
} from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import type { KvClient } from '../../../src/shard/client/kv-client.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import type { Store } from '../../../src/view/store.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { buryLatest, withLevel } from '../../support/legacy-records.js'
import {
  checkContent,
  clockOf,
  contentOf,
  fixturePath,
  isLockKey,
  keysOf,
  locationsOf,
  type ReleaseFixture,
  releaseFixtures,
  releases,
  unpackRelease,
  withStores,
} from '../../support/release-directories.js'
import { allReleases, releaseCommits } from '../../support/released-build.js'
import { checkShardSizes, expectSameRecords, recordsOf, valuesOf } from '../support/upgrade-records.js'
import { openAndClose } from '../support/upgrade-steps.js'

const shards = 8
const coveredKey = Buffer.from([0xff])

/** Fails the test if an up-to-date directory is upgraded. */
const unexpected: OnUpgrade = ({ database }) => {
  throw new Error(`${database} was upgraded again`)
}

const ignore: OnUpgrade = () => {}

/** Reopens an upgraded directory, and checks whether anything is copied again. */
async function checkAgain(name: ReleaseFixture, directory: string, content: FixtureContent): Promise<void> {
  const reports: UpgradeProgress[] = []
  await withStores(
    name,
    directory,
    (progress) => reports.push(progress),
    (store) => checkContent(store, content),
    clockOf(content),
  )
  expect(reports).to.deep.equal([])
}

const kindOf = (name: ReleaseFixture) => (name.startsWith('local') ? 'local' : 'node')

/** Checks that the scans of single shards, which read the index, return exactly the fixture's keys. */
async function checkShardScans(kv: KV, { entries, endingKeys }: FixtureContent): Promise<void> {
  const keys = [...entries.map(({ key }) => key), ...endingKeys].sort()
  for (let shard = 0; shard < shards; shard++) {
    const found = await keysOf(((kv as Store).backend as KvClient).scanShard(shard, { pageEntries: 3 }))
    expect(found.filter((key) => !isLockKey(key))).to.deep.equal(
      keys.filter((key) => shardOf(Buffer.from(key), shards) === shard),
    )
  }
}

/** Restores a backup into a new store, which must then hold the fixture's keys, except those attached to a lease. */
async function checkBackup(file: string, content: FixtureContent): Promise<void> {
  const { entries, endingKeys } = content
  await withTempDirectory(async (location) => {
    const store = await openLocal({ location, shards: 3, ...clockOf(content) })
    try {
      await store.restore(file)
      const found: unknown[] = []
      for await (const entry of store.kv.scan()) {
        const [key, value] = [entry.key, entry.value].map((bytes) => Buffer.from(bytes).toString())
        if (key !== endingKeys[0] && !isLockKey(key!)) found.push({ ...entry, key, value })
      }
      expect(found).to.deep.equal(entries)
      expect(await store.kv.ttlMs(endingKeys[0]!)).to.be.within(29 * 86_400_000, 30 * 86_400_000)
    } finally {
      await store.close()
    }
  })
}

/** Checks that each pass over a database starts at 0, never goes back, and ends at its total. Returns the passes. */
function passesOf(reports: readonly UpgradeProgress[]): string[] {
  const passes: UpgradeProgress[][] = []
  for (const report of reports) {
    const last = passes.at(-1)?.at(-1)
    if (last?.database === report.database && last.doneBytes <= report.doneBytes) passes.at(-1)!.push(report)
    else passes.push([report])
  }
  return passes.map((pass) => {
    const { database, doneBytes, totalBytes } = pass.at(-1)!
    expect([pass[0]!.doneBytes, doneBytes], database).to.deep.equal([0, totalBytes])
    expect(new Set(pass.map((report) => report.totalBytes)).size, database).to.equal(1)
    return database
  })
}

for (const commit of releases) {
  describe(`the data of release ${commit}`, () => {
    // test/stored-data opens the closed cluster, and the next test compares its records.
    for (const name of releaseFixtures.filter((each) => each !== 'cluster-closed')) {
      it(`opens whole, by key and by shard, and can be backed up: ${name}`, () =>
        withTempDirectory(async (root) => {
          const directory = join(root, 'fixture')
          const content = await unpackRelease(name, directory, commit)
          const databases = new Set<string>()
          const onUpgrade = ({ database, doneBytes, totalBytes }: UpgradeProgress) => {
            databases.add(doneBytes >= 0 && doneBytes <= totalBytes ? database : 'out of range')
            throw new Error('a listener that fails')
          }
          const { revision } = await withStores(name, directory, onUpgrade, async (store) => {
            await checkContent(store, content)
            await checkShardScans(store.kv, content)
            await ('cluster' in store ? store.cluster : store).backup(createWriteStream(join(root, 'backup')))
            return store.kv.put('key 0', 'written by this release')
          })
          expect([...databases]).to.have.members([...directoryKinds[kindOf(name)].databases])
          await checkBackup(join(root, 'backup'), content)
          const [first, ...others] = content.entries.filter(({ key }) => key === 'key 0')
          expect(others).to.deep.equal([])
          const changed = { key: 'key 0', value: 'written by this release', version: first!.version + 1, revision }
          await checkAgain(name, directory, {
            ...content,
            entries: content.entries.map((entry) => (entry === first ? changed : entry)),
          })
          for (const location of locationsOf(name, directory)) checkShardSizes(await recordsOf(location, kindOf(name)))
        }))
    }

    for (const name of ['cluster-killed', 'cluster-closed', 'local-closed'] as const) {
      it(`keeps every record of the state, gets the sizes of its shards, and reports its progress: ${name}`, () =>
        withTempDirectory(async (directory) => {
          const { moves } = await unpackRelease(name, join(directory, 'old'), commit)
          await unpackRelease(name, join(directory, 'new'), commit)
          const kind = kindOf(name)
          const oldLocations = locationsOf(name, join(directory, 'old'))
          let snapshots = 0
          for (const [at, location] of locationsOf(name, join(directory, 'new')).entries()) {
            const reports: UpgradeProgress[] = []
            await openAndClose(location, kind, (report) => reports.push(report))
            const old = await recordsOf(oldLocations[at]!, kind)
            const migrated = await recordsOf(location, kind)
            expectSameRecords(migrated.state, old.state)
            checkShardSizes(migrated)
            // Earlier releases refuse these versions.
            expect(migrated.identities).to.deep.equal(
              old.identities.map((text) => (kind === 'local' ? `4c05${text.slice(4)}` : `04${text.slice(2)}`)),
            )
            // The copy of a log is not reported if its identity is still in the write-ahead log.
            const copies =
              commit === releaseCommits['0.1.0-preview'] ? { local: 'local ', node: '(log )?state ' }[kind] : ''
            const migrations = { local: 'local', node: 'state log' }[kind]
            expect(passesOf(reports).join(' ')).to.match(new RegExp(`^${copies}${migrations}$`))
            // Without snapshots and leftovers of moves, the fixture would be incomplete.
            snapshots += [...old.state.keys()].filter((key) => key.endsWith('\xff\xffo')).length
            for (const moved of Object.values(moves ?? {})) {
              const shard = String.fromCharCode(0, shardOf(Buffer.from(moved), shards))
              const holders = valuesOf(old.state).filter((value) => value.shard === shard)
              expect(new Set(holders.map(({ group }) => group)).size, `groups with ${moved}`).to.equal(2)
            }
          }
          if (kind === 'node') expect(snapshots, 'snapshots that were installed').to.be.above(0)
        }))
    }

    it('can be sent as a snapshot, and moved shard by shard', () =>
      withTempDirectory(async (directory) => {
        const content = await unpackRelease('cluster-killed', directory, commit)
        const network = new MemoryNetwork()
        const tuning = { flushAfterMs: 20, compactLogEntries: 10 }
        const open = (id: string) =>
          openNode({ location: join(directory, id), transport: network.transport(id), tuning })
        const installed = new Set<string>()
        const seams = new Seams()
        seams.replace(AreaPair, 'swap', (swap) => {
          return function () {
            swap.call(this)
            installed.add(this.prefix.slice(0, 2))
          }
        })
        const nodes: Node[] = await Promise.all(['a', 'b'].map(open))
        try {
          const { kv, cluster } = nodes[0]!
          // The third node misses these entries, and the others compact them. The deletes leave the content unchanged.
          for (let round = 0; round < 50; round++)
            await Promise.all(Array.from({ length: 32 }, (_, at) => kv.delete(`absent ${at}`)))
          nodes.push(await open('c'))
          await until(() => installed.has('\0\x01') && installed.has('\0\x02'), 'snapshots of both groups')
          for (const group of [1, 2]) await cluster.transfer(group, 'c', { timeoutMs: 60_000 })
          await checkContent(nodes[2]!, content)
          await checkShardScans(kv, content)
          for (const group of [1, 2]) {
            await Promise.all(Array.from({ length: shards }, (_, shard) => cluster.moveShard(shard, group)))
            await checkContent(nodes[2]!, content)
            await checkShardScans(kv, content)
          }
        } finally {
          seams.remove()
          await Promise.all(nodes.map((node) => node.close()))
        }
        for (const location of locationsOf('cluster-killed', directory))
          checkShardSizes(await recordsOf(location, 'node'))
      }))
  })
}

// Their clusters and unfinished work are in test/stored-data.
for (const release of allReleases.slice(releases.length))
  describe(`a data directory of release ${release}`, () => {
    for (const name of releaseFixtures.filter((each) => !each.startsWith('cluster'))) {
      it(`opens with all its data, and needs no migration: ${name}`, () =>
        withTempDirectory(async (directory) =>
          checkAgain(name, directory, await unpackRelease(name, directory, releaseCommits[release])),
        ))
    }
  })

for (const release of allReleases.slice(1)) {
  const commit = releaseCommits[release]
  describe(`the backups and moves of release ${release}`, () => {
    it('restores its backup', () =>
      checkBackup(fixturePath(commit, 'cluster.backup'), contentOf('cluster-closed', commit)))

    it('finishes the moves whose leftovers are in the state, and purges those', () =>
      withTempDirectory(async (directory) => {
        const content = await unpackRelease('single-killed', directory, commit)
        const check = async (store: Node | LocalStore) => {
          const { cluster } = store as Node
          for (const key of Object.values(content.moves!)) {
            await until(async () => (await cluster.explain(key)).target === undefined, key, 90_000, 50)
            const { shard, group } = await cluster.explain(key)
            // A shard can return to a group only after that group has purged it.
            await cluster.moveShard(shard, 3 - group)
          }
          await checkContent(store, content)
          await checkShardScans(store.kv, content)
        }
        await withStores('single-killed', directory, ignore, check, clockOf(content))
      }))
  })
}

describe('the copy of a data directory of release 0.1.0-preview', () => {
  for (const name of ['cluster-killed', 'local-killed'] as const) {
    it(`changes only the identity record: ${name}`, () =>
      withTempDirectory(async (directory) => {
        await unpackRelease(name, join(directory, 'old'))
        await unpackRelease(name, join(directory, 'new'))
        const kind = kindOf(name)
        const oldLocations = locationsOf(name, join(directory, 'old'))
        for (const [at, location] of locationsOf(name, join(directory, 'new')).entries()) {
          await upgradeDirectory(location, directoryKinds[kind])
          const old = await recordsOf(oldLocations[at]!, kind)
          const upgraded = await recordsOf(location, kind)
          expectSameRecords(upgraded.log, old.log)
          expectSameRecords(upgraded.stored, old.stored)
          // That release refuses these versions.
          expect(upgraded.identities).to.deep.equal(
            old.identities.map((text) => (kind === 'local' ? `4c02${text.slice(4)}` : `03${text.slice(2)}`)),
          )
          expect(readdirSync(location).sort()).to.deep.equal([...directoryKinds[kind].databases, 'owner'].sort())
        }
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

  it('copies the latest version of a record for which LevelDB returns a stale one', () =>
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
      await withStores('local-closed', directory, ignore, (store) => checkContent(store, content))
    }))

  it('omits a deleted record that LevelDB still returns', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('local-closed', directory)
      const database = join(directory, 'local')
      const key = Buffer.concat([(await storedKey(database, 'key 7')).subarray(0, 5), Buffer.from('\x01gone')])
      const old = Buffer.from('\x02\x01an old value')
      await buryLatest(database, key, old)
      expect(await getSync(database, key)).to.deep.equal(old)
      await upgradeDirectory(directory, directoryKinds.local)
      expect(await getSync(database, key)).to.equal(undefined)
      await withStores('local-closed', directory, ignore, async (store) => {
        expect(await store.kv.get('gone')).to.equal(undefined)
        await checkContent(store, content)
      })
    }))

  it('replays the write-ahead log although LevelDB returns a stale position for it', () =>
    withTempDirectory(async (directory) => {
      const content = await unpackRelease('single-killed', directory)
      const database = join(directory, 'a', 'log')
      const journal = readFileSync(join(database, 'journal'))
      const old = Buffer.from('of a life before')
      await buryLatest(database, coveredKey, old)
      await writeFile(join(database, 'journal'), journal)
      expect(await getSync(database, coveredKey)).to.deep.equal(old)
      await withStores('single-killed', directory, ignore, (store) => checkContent(store, content))
    }))

  it('refuses a directory of the other kind or with a conflicting file, and changes neither', () =>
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

  it('upgrades a database behind a symbolic link, and an old copy that replaces an upgraded one', () =>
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

  it('checks a directory of this release once, and copies nothing', () =>
    withTempDirectory(async (location) => {
      const marks: boolean[] = []
      for (let round = 0; round < 3; round++) {
        const store = await openLocal({ location, onUpgrade: unexpected })
        await store.kv.increment('rounds')
        await store.close()
        marks.push(await isMarkedUpToDate(location, ['local']))
      }
      expect(marks).to.deep.equal([false, true, true])
      expect((await recordsOf(location, 'local')).identities[0]).to.match(/^4c05/)
    }))

  for (const commit of releases) {
    it(`migrates a directory of ${commit} without copying it if the caller opens the databases`, () =>
      withTempDirectory(async (directory) => {
        const content = await unpackRelease('local-killed', directory, commit)
        const reports: UpgradeProgress[] = []
        const store = await openLocal({
          location: directory,
          onUpgrade: (report) => reports.push(report),
          openDatabase: (path, options) => openLevel(path, options),
        })
        await checkContent(store, content).finally(() => store.close())
        expect(passesOf(reports)).to.deep.equal(['local'])
        expect((await recordsOf(directory, 'local')).identities[0]).to.match(/^4c05/)
        await checkAgain('local-killed', directory, content)
      }))
  }
})
