/** Tests `restoreFrom`: a cluster or a local store that starts with a backup. test/command/serve.test.ts kills one. */
import { copyFile, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import { expect } from 'chai'
import type { ServedReplica } from '../../src/engine/served-replica.js'
import { lagsBehindRestore } from '../../src/engine/service/shard-gate.js'
import { type MemberOptions, type Node, openLocal, openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { threadModes } from '../support/thread-mode.js'
import { savedCount, writeBackupFile } from './support/backup-file.js'

const count = 300
const tuning = { electionTimeoutMs: 400 }
const briefly = { timeoutMs: 100 }

describe('restoreFrom', () => {
  let directory: string
  let file: string
  let cluster: TestCluster

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    file = await writeBackupFile(join(directory, 'backup'), count)
    const nodes = (await freePorts(3)).map((port, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${port}` }))
    cluster = new TestCluster(directory, { nodes, groups: 2 })
  })
  afterEach(() => cluster.close())

  const start = (id: string, restoreFrom?: string, options: Partial<MemberOptions> = {}) =>
    cluster.start(id, { bootstrap: { ...cluster.bootstrap, ...(restoreFrom && { restoreFrom }) }, tuning, ...options })
  const startAlone = (restoreFrom?: string, options: Partial<MemberOptions> = {}) =>
    cluster.start('n1', { bootstrap: { groups: 2, ...(restoreFrom && { restoreFrom }) }, tuning, ...options })
  const countKeys = ({ kv }: Pick<Node, 'kv'>) => kv.count({ prefix: 'key/' })

  for (const thread of threadModes)
    it(`fills the cluster before the first calls of any member, and only once (thread: ${thread})`, async () => {
      // All members have the file in one mode, and only one in the other.
      const paths = thread ? [file, file, file] : [file, undefined, undefined]
      const startAll = () => Promise.all(paths.map((path, at) => start(`n${at + 1}`, path, { thread })))
      const nodes = await startAll()
      const [counters, counts] = await Promise.all([
        Promise.all(nodes.map(async ({ kv }) => (await kv.increment('counter')).value - savedCount)),
        Promise.all(nodes.map(countKeys)),
      ])
      expect(counters.sort()).to.deep.equal([1n, 2n, 3n])
      expect(counts).to.deep.equal([count, count, count])
      expect(
        nodes.flatMap((node) => node.status().troubles).filter(({ text }) => /bootstrap list/.test(text)),
      ).to.deep.equal([])
      await Promise.all(nodes.map(({ id }) => cluster.stop(id)))

      await rm(file)
      const restarted = await startAll()
      expect((await restarted[1]!.kv.increment('counter')).value).to.equal(savedCount + 4n)
      // A group that is added later has no restore of its own, and serves only once the map records the end.
      await restarted[1]!.cluster.addGroup()
      await until(() => restarted[1]!.status().groups.length === 4 && restarted[1]!.status().restoring!.length === 0)
      expect(await countKeys(restarted[2]!)).to.equal(count)
      await Promise.all(restarted.map((node) => node.ready()))
    })

  it('fills a cluster with the default groups, whose empty group accepts a shard afterwards', async () => {
    cluster = new TestCluster(directory, { nodes: cluster.members })
    const nodes = await Promise.all([start('n1', file), start('n2'), start('n3')])
    await Promise.all(nodes.map((node) => node.ready()))
    expect(nodes[1].cluster.groups().map(({ shards }) => shards)).to.deep.equal([64, 0])
    await nodes[1].cluster.moveShard(0, 2)
    expect(await countKeys(nodes[2])).to.equal(count)
  })

  it('serves no calls while the file is unavailable, and accepts only that backup', async () => {
    const copy = join(directory, 'copy')
    await copyFile(file, copy)
    const holder = await start('n3', file)
    await rm(file)
    const [one] = await Promise.all([start('n1'), start('n2')])
    await until(() => holder.status().failure !== null, 'the restore has failed')
    expect(holder.status().failure)
      .to.have.property('message')
      .that.includes(`${file} in \`restoreFrom\` cannot be read`)
    await until(() => one.status().groups.every(({ leader }) => leader !== null))
    const client = await cluster.openClient()
    try {
      expect(client.status().restoring).to.deep.equal([1, 2])
      const calls = [one, client].flatMap((node) => [
        node.ready(briefly),
        node.kv.put('early', 'write', briefly),
        node.kv.get('counter', briefly),
        node.kv.get('counter', { ...briefly, consistency: 'stale' }),
      ])
      for (const error of await Promise.all(calls.map(failureOf))) expect(error).to.have.property('code')
      expect(one.status().restoring).to.deep.equal([1, 2])
      expect(await failureOf(client.cluster.backup(new PassThrough().resume()))).to.include({ code: 'UNAVAILABLE' })
      const other = await writeBackupFile(join(directory, 'other'), 1)
      expect(await failureOf(client.cluster.restore(other))).to.include({ code: 'WRONG_CLUSTER' })

      // A follower that misses the whole restore must not answer from its empty state.
      await cluster.stop('n3')
      await client.cluster.restore(copy)
      expect(await countKeys(one)).to.equal(count)
      const late = await start('n3', file)
      expect(await late.kv.get('counter', { consistency: 'stale' })).to.include({ version: 1 })
      await late.ready()
    } finally {
      await client.close()
    }
  })

  it('does not bootstrap members that have different backups', async () => {
    const other = await writeBackupFile(join(directory, 'other'), 1)
    const [one] = await Promise.all([start('n1', file), start('n2', other), start('n3')])
    await until(() => one.status().waitingFor!.some(({ id, reason }) => id === 'n2' && /different/.test(reason)))
    await Promise.all(['n2', 'n3'].map((id) => cluster.stop(id)))
    await Promise.all([start('n2'), start('n3')])
    expect(await countKeys(one)).to.equal(count)
  })

  it('refuses a bad file before it creates a cluster', async () => {
    const bytes = await readFile(file)
    const [truncated, corrupt] = [join(directory, 'truncated'), join(directory, 'corrupt')]
    await writeFile(truncated, bytes.subarray(0, -1))
    await writeFile(
      corrupt,
      bytes.map((byte, at) => (at === 2000 ? byte ^ 1 : byte)),
    )
    const cases = [
      [join(directory, 'missing'), 'INVALID_ARGUMENT'],
      [directory, 'INVALID_ARGUMENT'],
      [truncated, 'BAD_BACKUP'],
      [corrupt, 'BAD_BACKUP'],
    ] as const
    for (const [path, code] of cases) {
      const open = [startAlone(path), openLocal({ location: join(directory, 'local'), restoreFrom: path })]
      for (const error of await Promise.all(open.map(failureOf)))
        expect(error).to.include({ code }).and.have.property('message').that.includes(path)
    }
    const location = join(directory, 'n1')
    expect(await failureOf(openNode({ location, transport: tcp(), thread: false }))).to.include({ code: 'NO_DATA' })
    expect(await countKeys(await startAlone(file))).to.equal(count)
  })

  it('refuses a cluster that was bootstrapped without it', async () => {
    const nodes = await Promise.all(['n1', 'n2', 'n3'].map((id) => start(id)))
    await Promise.all(nodes.map((node) => node.ready()))
    await cluster.stop('n1')
    expect(await failureOf(start('n1', file))).to.include({ code: 'NOT_EMPTY' })
    await rm(join(directory, 'n1'), { recursive: true })
    const emptied = await start('n1', file)
    await until(() => emptied.status().failure !== null, 'the node has noticed')
    expect(emptied.status().failure).to.include({ code: 'NOT_EMPTY' })
  })

  it('fills a new local store once, continues an interrupted restore, and refuses a store with other data', async () => {
    const location = join(directory, 'local')
    const interrupted = await openLocal({ location })
    const onProgress = () => {
      throw new Error('interrupted')
    }
    expect(await failureOf(interrupted.restore(file, { onProgress }))).to.include({ message: 'interrupted' })
    await interrupted.close()
    const used = await openLocal({ location: join(directory, 'used') })
    await used.kv.put('key', 'value').finally(() => used.close())
    const refused = await failureOf(openLocal({ location: join(directory, 'used'), restoreFrom: file }))
    expect(refused).to.include({ code: 'NOT_EMPTY' })
    for (const increments of [1n, 2n]) {
      await using store = await openLocal({ location, restoreFrom: file })
      expect((await store.kv.increment('counter')).value).to.equal(savedCount + increments)
      expect(await countKeys(store)).to.equal(count)
      await rm(file, { force: true })
    }
  })
})

describe('a replica of a restored cluster', () => {
  it('refuses stale reads until it has applied the restore, even as a new leader', () => {
    const cluster = { restore: { backupId: '', isDone: true }, shardsOf: (group: number) => (group === 1 ? [0] : []) }
    const replica = (group: number, isDone: boolean, isCurrent = false) =>
      ({ group, isLeader: true, isCurrent, machine: { restoration: { isDone } } }) as ServedReplica
    const replicas = [replica(1, false), replica(1, true), replica(1, false, true), replica(2, false)]
    expect(replicas.map((each) => lagsBehindRestore(each, cluster))).to.deep.equal([true, false, false, false])
    expect(lagsBehindRestore(replicas[0]!, { ...cluster, restore: undefined })).to.equal(false)
  })
})
