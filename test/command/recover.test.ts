/** Tests both forms of `quorate recover`, and their functions, on real directories. */
import { createHash, randomBytes } from 'node:crypto'
import { createWriteStream, readdirSync, readFileSync, statSync } from 'node:fs'
import { mkdir, rename, rm, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { identifyBackup } from '../../src/backup/restore.js'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { encodeLineage, lineageKey } from '../../src/engine/old-copies/own-lineage.js'
import { inspectFolder, openLocal, openNode, recoverFromQuorumLoss, recoverToBackup } from '../../src/index.js'
import { encodeMoveEntry, MoveAction } from '../../src/protocol/entries/move-entry.js'
import { encodeRestoreEntry, RestoreAction } from '../../src/protocol/entries/restore-entry.js'
import { EntryKind } from '../../src/raft/types.js'
import { tcp } from '../../src/transport/tcp.js'
import { endOf } from '../support/child.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { locationsOf, unpackRelease } from '../support/release-directories.js'
import { releaseCommits } from '../support/released-build.js'
import { type Site, withSite } from '../support/site.js'
import { start } from './support.js'

const keys = Array.from({ length: 200 }, (_, number) => `key-${number}`)
const recover = (site: Site, line: string) => endOf(start(site.directory, 'recover', ...line.split(' ')))

/** Describes the names, times and contents of everything in these directories. */
function fingerprint(locations: readonly string[]): string[] {
  return locations.flatMap((location) =>
    ['', ...readdirSync(location, { recursive: true, encoding: 'utf8' })].sort().map((name) => {
      const path = join(location, name)
      const found = statSync(path)
      return `${path} ${found.ctimeMs} ${found.isFile() && createHash('sha1').update(readFileSync(path)).digest('hex')}`
    }),
  )
}

async function restored(file: string, names: readonly string[]) {
  const store = await openLocal({ location: `${file}-store`, restoreFrom: file })
  const entries = await store.kv.getMany(names).finally(() => store.close())
  return entries.flatMap((entry) => (entry ? [Buffer.from(entry.value).toString()] : []))
}

/** Leaves the stopped nodes a and b. With two replicas, each has applied all writes. */
async function fill(site: Site, replicas: number, groups = 2): Promise<string[]> {
  await site.assignAddresses('a', 'b')
  const bootstrap = { nodes: site.list('a', 'b'), groups, replicas }
  for (const { id, address } of bootstrap.nodes)
    site.nodes.set(
      id,
      await openNode({ id, location: site.location(id), transport: tcp({ listen: address }), bootstrap }),
    )
  const values = keys.map(() => randomBytes(2000).toString('hex'))
  await Promise.all(keys.map((key, at) => site.nodes.get('a')!.kv.put(key, values[at]!, { timeoutMs: 60_000 })))
  // A follower that has not learned of the commit has the writes only in its log, but some tests damage the state.
  const replicasOf = (id: string) => site.nodes.get(id)!.status().groups
  const isApplied = ({ appliedIndex, lastIndex }: { appliedIndex: number; lastIndex: number }) =>
    appliedIndex === lastIndex
  await until(() => ['a', 'b'].flatMap(replicasOf).every(isApplied), 'both nodes have applied their logs')
  await site.close('a', 'b')
  return values
}

/** Appends commands to a group's log in a stopped node's directory. */
async function append(location: string, group: number, ...commands: Uint8Array[]): Promise<void> {
  const directory = await DataDirectory.open(location, undefined, 0)
  const { hardState, lastIndex } = (await directory.raftLog.load(group))!
  const entries = commands.map((data, at) => ({
    term: hardState.term,
    index: lastIndex + 1 + at,
    kind: EntryKind.command,
    data,
  }))
  await directory.raftLog.write([{ group, work: { sequence: 1, hardState, reset: null, truncateFrom: null, entries } }])
  await directory.close()
}

describe('recovery in place', () => {
  it('keeps a group whose log cannot be replayed, and raises the revisions of the others', () =>
    withSite(async (site) => {
      await fill(site, 2)
      const location = site.location('a')
      await append(location, 2, Uint8Array.of(2))
      const { code, out, error } = await recover(site, 'a --yes')
      // The unreadable log may have had one half of a transaction.
      expect(code).to.equal(3)
      expect(out).to.include('in doubt: any transaction')
      expect(error).to.match(/warning: .*group 2 .* is corrupt/)
      expect((await inspectFolder({ location })).missing).to.deep.equal([])
      expect((await (await site.open('a')).kv.put('a', 'in group 1')).revision).to.be.above(2 ** 50)
    }))

  it('starts a shard empty that its destination never received, but only on request', () =>
    withSite(async (site) => {
      await site.assignAddresses('a')
      await (await site.open('a', { bootstrap: { groups: 2, shards: 2 } })).kv.put('a', 'in shard 0')
      await site.close('a')
      const location = site.location('a')
      await append(location, 1, encodeMoveEntry(0, 2, { action: MoveAction.refuse, group: 2 }))
      expect(await failureOf(recoverFromQuorumLoss({ location }))).to.include({ code: 'GROUPS_LOST' })
      await recoverFromQuorumLoss({ location, acceptLostGroups: true })
      const { kv, cluster } = await site.open('a')
      expect((await kv.put('a', 'again')).version).to.equal(1)
      await cluster.moveShard(0, 2)
      expect(await kv.count({})).to.equal(1)
    }))

  it('lets an interrupted restore be repeated, of which no backup can be made', () =>
    withSite(async (site) => {
      const [location, file] = [site.location('a'), site.location('backup')]
      const [node] = await site.bootstrap('a')
      await node!.cluster.backup(createWriteStream(file))
      await site.close('a')
      const id = Buffer.from(await identifyBackup(file), 'hex')
      await append(location, 1, encodeRestoreEntry(id, { action: RestoreAction.begin, revision: 0, shards: [] }))
      expect((await recover(site, 'a --to new')).error).to.include('is being restored')
      await recoverFromQuorumLoss({ location })
      const { kv, cluster } = await site.open('a')
      await cluster.restore(file)
      expect((await kv.put('key', 'value')).revision).to.be.above(2 ** 50)
    }))
})

describe('the report on transactions', () => {
  const doubt = /^in doubt: any transaction/m
  const transact = async (site: Site, ...ids: string[]) => {
    const [node] = await Promise.all(ids.map((id) => site.open(id)))
    await node!.kv.transaction((tx) => keys.map((key) => tx.put(key, 'new')), { timeoutMs: 60_000 })
    await site.close(...ids)
  }

  it('exits with 3 in both forms if a transaction spans groups without a majority, also when it is repeated', () =>
    withSite(async (site) => {
      await fill(site, 2)
      expect(await recover(site, 'a --to unused')).to.include({ code: 0 })
      await transact(site, 'a', 'b')
      expect(await recover(site, 'a b --to both')).to.include({ code: 0 })
      for (const line of ['a --to one', 'a --yes', 'a --yes']) {
        const { code, out } = await recover(site, line)
        expect(code, line).to.equal(3)
        expect(out, line).to.match(doubt)
      }
      // The node is now the majority of each group.
      await transact(site, 'a')
      expect(await recover(site, 'a --yes')).to.include({ code: 0 })
    }))

  it('has no doubt if there is one data group', () =>
    withSite(async (site) => {
      await fill(site, 2, 1)
      await transact(site, 'a', 'b')
      for (const line of ['a --to one', 'a --yes', 'a --yes'])
        expect(await recover(site, line), line).to.include({ code: 0 })
    }))
})

describe('quorate recover --to', () => {
  it('merges directories without changing them, and omits a group only on request', () =>
    withSite(async (site) => {
      const values = await fill(site, 1)
      await rename(site.location('b/state'), site.location('volume'))
      await symlink(site.location('volume'), site.location('b/state'))
      const sources = ['a', 'b', 'volume'].map((name) => site.location(name))
      const before = fingerprint(sources)
      const merged = await recover(site, 'a b --to all')
      expect(merged).to.include({ code: 0 })
      expect(merged.out).to.match(/^(group \d: from node [ab], .*; a majority survived\n){2}all: 200 entries/)
      const refused = await recover(site, 'a --to half')
      expect(refused.code).to.equal(1)
      expect(refused.error).to.match(
        /32 of the 64 shards \(group \d was on b\).* --accept-lost-groups\] \(GROUPS_LOST\)/,
      )
      const accepted = await recover(site, 'a --to half --accept-lost-groups --json')
      expect(accepted.code).to.equal(3)
      expect(JSON.parse(accepted.out).lostShards).to.have.length(32)
      expect(fingerprint(sources)).to.deep.equal(before)
      expect(readdirSync(site.directory)).to.have.members(['a', 'b', 'volume', 'all', 'half'])
      expect(await restored(site.location('all'), keys)).to.deep.equal(values)
      expect((await recover(site, 'a --yes')).error).to.include('--to FILE')
    }))

  for (const commit of Object.values(releaseCommits))
    it(`reads the killed cluster of ${commit} without upgrading it`, () =>
      withTempDirectory(async (directory) => {
        const { entries, deletedKeys } = await unpackRelease('cluster-killed', directory, commit)
        const locations = locationsOf('cluster-killed', directory)
        const before = fingerprint(locations)
        const file = join(directory, 'recovered')
        await recoverToBackup(locations, createWriteStream(file))
        expect(fingerprint(locations)).to.deep.equal(before)
        const names = [...entries.map(({ key }) => key), ...deletedKeys]
        expect(await restored(file, names)).to.deep.equal(entries.map(({ value }) => value))
      }))

  it('skips a corrupt replica, and a corrupt directory, in favour of an intact one', () =>
    withSite(async (site) => {
      const values = await fill(site, 2)
      const merge = (name: string, locations: string[]) =>
        recoverToBackup(locations, createWriteStream(site.location(name)))
      const locations = ['a', 'b'].map((id) => site.location(id))
      const { location } = (await merge('intact', locations)).groups[0]!
      // Opening the state moves its records into a table, whose first half belongs to group 1.
      await inspectFolder({ location })
      const state = join(location, 'state')
      for (const name of readdirSync(state).filter((each) => each.endsWith('.ldb'))) {
        const bytes = readFileSync(join(state, name))
        bytes[bytes.length >> 2]! ^= 1
        await writeFile(join(state, name), bytes)
      }
      expect((await merge('replica', locations)).skipped[0]).to.include({ location, group: 1 })
      await rm(join(state, 'CURRENT'))
      const [skipped] = (await merge('directory', locations)).skipped
      expect(skipped).to.include({ location, group: null })
      expect(skipped!.reason).to.include('/state').and.include(`is a temporary copy of ${location})`)
      for (const name of ['replica', 'directory'])
        expect(await restored(site.location(name), keys)).to.deep.equal(values)
      expect(await failureOf(merge('none', [location]))).to.include({ code: 'CORRUPTION' })
    }))

  it('uses a recognized old copy, but does not count it towards a majority', () =>
    withSite(async (site) => {
      await fill(site, 2)
      const directory = await DataDirectory.open(site.location('a'), undefined, 0)
      const lineage = { directoryId: 0, generation: 1, runs: [], witness: 'b', held: [{ group: 1, incarnation: 0 }] }
      await directory.storeRecord(lineageKey, encodeLineage(lineage)).finally(() => directory.close())
      expect((await recover(site, 'a b --to both')).out).to.match(/may be missing\n.*a majority survived\n/)
      expect((await recover(site, 'a --to alone')).out).to.include('200 entries')
    }))

  it('refuses wrong arguments, other clusters and running nodes, and leaves nothing behind', () =>
    withSite(async (site) => {
      await fill(site, 2)
      await recoverFromQuorumLoss({ location: site.location('b') })
      await (await openLocal({ location: site.location('store') })).close()
      await mkdir(site.location('empty'))
      await symlink('a', site.location('alias'))
      await writeFile(site.location('monday'), 'the last backup')
      const names = readdirSync(site.directory)
      const refuses = async (line: string, code: number, message: string) => {
        const ending = await recover(site, line)
        expect(ending, line).to.include({ code, out: '' })
        expect(ending.error, line).to.include(message)
      }
      await refuses('a b --to new', 1, 'WRONG_CLUSTER')
      await refuses('a empty --to new', 1, 'NO_DATA')
      await refuses('a store --to new', 1, 'WRONG_FOLDER')
      await refuses('a --to new --timeout-ms 1', 1, 'TIMEOUT')
      await refuses('a alias --to new', 2, 'named twice')
      await refuses('a --to monday', 2, 'exists already')
      await refuses('b a --to alias/new', 2, 'is inside a')
      await refuses('a --to new --temporary a/tmp', 2, 'to another directory [command line: --temporary]')
      await refuses('a b --yes', 2, 'pass --to')
      await refuses('a --yes --timeout-ms 5', 2, 'only with --to')
      await site.open('b')
      await refuses('b --to new', 1, 'FOLDER_IN_USE')
      expect(readdirSync(site.directory)).to.deep.equal(names)
    }))
})
