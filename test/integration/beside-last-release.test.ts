/**
 * Tests jobs, queues, indexed views and the expiry rules of puts in a cluster of two members: this build, and a real
 * build of the last release.
 */
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import { defaultLimits } from '../../src/protocol/limits.js'
import { writeTownsJob } from '../mapreduce/support/towns-job.js'
import { failureOf, until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'
import { declareDerivedWrites } from '../support/kv-suite/derived-writes.js'
import { kvSuite } from '../support/kv-suite/kv-suite.js'
import { type Build, currentBuild, lastRelease, releaseCommits, releasedBuild } from '../support/released-build.js'
import { usualThreadMode } from '../support/thread-mode.js'

describe('a member of this build beside one of the last release', () => {
  const members: { readonly build: Build; readonly node: Node }[] = []
  let directory: string

  before(async function () {
    this.timeout(120_000)
    directory = await mkdtemp(join(tmpdir(), 'quorate-beside-'))
    const builds = [currentBuild, await releasedBuild(this, releaseCommits[lastRelease])]
    const jobs = await writeTownsJob(directory)
    const nodes = (await freePorts(2)).map((port, at) => ({ id: `n${at}`, address: `127.0.0.1:${port}` }))
    for (const [at, { id, address }] of nodes.entries()) {
      const build = builds[at]!
      const options = { id, location: join(directory, id), jobs, workers: 1, bootstrap: { nodes, groups: 1 } }
      members.push({
        build,
        node: await build.openNode({ ...options, ...usualThreadMode, transport: build.tcp({ listen: address }) }),
      })
    }
    await Promise.all(members.map(({ node }) => node.ready()))
  })

  after(async () => {
    await Promise.all(members.map(({ node }) => node.close()))
    await rm(directory, { recursive: true, force: true })
  })

  kvSuite({
    describe,
    it,
    name: 'this build, which applies the expiry rules in the client',
    manifest: { manyClients: false, cut: false, store: true },
    create: () => ({ kv: members[0]!.node.kv, ...defaultLimits }),
    parts: [declareDerivedWrites],
  })

  it('refuses a conditional put if the key gets an expiry between the check and the write', async () => {
    const [{ kv }, { kv: other }] = members.map(({ node }) => node) as [Node, Node]
    await kv.put('raced', 'permanent')
    const { backend } = kv
    const { read } = backend
    backend.read = async (...args) => {
      backend.read = read
      const found = await backend.read(...args)
      await other.delete('raced')
      await other.put('raced', 'expiring', { ttlMs: 3_600_000 })
      return found
    }
    expect(await failureOf(kv.put('raced', 'new', { ifVersion: 1 }))).to.include({ code: 'EXPIRY_REQUIRED' })
    await other.put('raced', 'as before', { ifVersion: 1 })
    expect(await kv.ttlMs('raced')).to.equal(Number.POSITIVE_INFINITY)
  })

  for (const [at, role] of ['this build', 'the last release'].entries()) {
    const pair = () => [members[at]!, members[1 - at]!] as const

    it(`runs a job that ${role} coordinates, and the other follows`, async () => {
      const [{ build, node }, other] = pair()
      const path = join(directory, 'towns.csv')
      await writeFile(path, `id,town\n${Array.from({ length: 90 }, (_, id) => `${id},"town ${id % 3}"\n`).join('')}`)
      const expected = [0, 1, 2].map((town) => [`town ${town}`, 30])
      const common = { input: build.fromFiles(path), output: build.toArray(), splitBytes: 300 }
      const job = node.mapReduce({ ...common, job: 'towns' })
      const followed = other.node.job(job.jobId).result()
      const { output } = await job.result()
      expect(output.pairs).to.have.deep.members(expected)
      expect((await followed).output).to.deep.equal(output)

      const builtIn = await node.mapReduce({ ...common, job: 'count-by', params: { column: 'town' } }).result()
      expect(builtIn.output.pairs).to.have.deep.members(expected)
    })

    it(`reads and replaces the output that ${role} has written at a prefix`, async () => {
      const prefix = `words ${at}/`
      const job = { engine: 'inline', reducers: 1 } as const
      const write = ({ build, node }: (typeof members)[number], words: string[]) => {
        const output = build.toKv({ prefix, overwrite: true, allowEmpty: true })
        return node.mapReduce({ ...job, job: 'word-count', input: build.fromItems(words), output }).result()
      }
      const read = ({ build, node }: (typeof members)[number], from = prefix) =>
        node.mapReduce({ ...job, job: 'sort', input: build.fromKv({ prefix: from }), output: build.toArray() }).result()
      const [one, other] = pair()
      for (const [writer, reader, words, count] of [
        [one, other, ['a b b'], 2],
        [other, one, ['a b b b'], 3],
        [one, other, [], undefined],
      ] as const) {
        await write(writer, [...words])
        expect(await (await reader.build.openOutput(reader.node.kv, prefix)).get('b')).to.equal(count)
        expect((await read(reader)).output).to.deep.equal((await read(writer)).output)
        expect(await failureOf(read(members[0]!, prefix.slice(0, -1)))).to.include({ code: 'INPUT_UNREADABLE' })
      }
    })

    it(`runs, moves and cancels the queue jobs that ${role} adds`, async () => {
      const [producer, consumer] = pair().map(({ build, node }) => new build.Queue<string>(node.kv, `work ${at}`))
      const options = {
        plain: {},
        named: { id: 'named', keepResultMs: 60_000 },
        parked: { priority: 1, delayMs: 50 },
        'own retries': { maxAttempts: 1 },
      }
      for (const [data, each] of Object.entries(options)) await producer!.add(data, each)
      expect(await consumer!.cancel(await producer!.add('cancelled'))).to.equal(true)
      expect(await consumer!.reschedule(await producer!.add('moved', { delayMs: 1e9 }), { delayMs: 0 })).to.equal(true)
      const runs: string[] = []
      await using _worker = consumer!.work(({ data }) => runs.push(data) && data)
      expect(await producer!.result('named')).to.equal('named')
      await until(async () => (await producer!.count()) === 0)
      expect(runs).to.have.members([...Object.keys(options), 'moved'])
    })

    it(`maintains a unique index that ${role} has built`, async () => {
      const [first, second] = pair().map(({ node }) =>
        node.kv.view<{ email: string }>(`users ${at}/`).withUniqueIndex('email', ({ email }) => email),
      )
      await first!.put('ada', { email: 'a' })
      await first!.buildIndexes()
      expect(await failureOf(second!.put('bob', { email: 'a' }))).to.include({ code: 'NOT_UNIQUE' })
      await second!.put('ada', { email: 'b' })
      await first!.put('bob', { email: 'a' })
      for (const { indexes } of [first!, second!])
        expect([(await indexes.email.get('a'))?.key, (await indexes.email.get('b'))?.key]).to.deep.equal(['bob', 'ada'])
    })
  }
})
