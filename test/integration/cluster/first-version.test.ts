/** Tests the protocol version at which a new cluster begins, and how the status names it and each node's release. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { packageFileUrl } from '../../../src/base/package-files.js'
import { protocol } from '../../../src/base/protocol.js'
import { MapKeeper } from '../../../src/cluster/map-keeper.js'
import { fromKv, type MemberOptions, type Node, type Refusal, toArray } from '../../../src/index.js'
import { describeReleases } from '../../../src/status/cluster-status.js'
import { toMetrics } from '../../../src/status/metrics.js'
import { toPage } from '../../../src/status/page.js'
import { failureOf } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { currentBuild, lastRelease, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { type Release, useNextRelease } from '../../support/releases.js'
import { usualThreadMode } from '../../support/thread-mode.js'

const { version: thisRelease } = JSON.parse(readFileSync(packageFileUrl('package.json'), 'utf8'))
const ids = ['a', 'b', 'c']
const job = { job: 'sort', id: 'report', input: fromKv({ prefix: 'k' }), output: toArray() }
const patient = { timeoutMs: 60_000 }

type Start = (id: string, build?: Release, options?: Partial<MemberOptions>) => Promise<Node>

function withMembers(members: string[], test: (start: Start) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const ports = await freePorts(members.length)
    const nodes = members.map((id, at) => ({ id, address: `127.0.0.1:${ports[at]}` }))
    const opened: Node[] = []
    const start: Start = async (id, { openNode, tcp } = currentBuild, options = {}) => {
      const transport = tcp({ listen: nodes[members.indexOf(id)]!.address })
      const node = await openNode({
        id,
        location: join(directory, id),
        transport,
        bootstrap: { nodes },
        ...usualThreadMode,
        ...options,
      })
      opened.push(node)
      return node
    }
    try {
      await test(start)
      expect(opened.flatMap((node) => node.status().failure ?? [])).to.deep.equal([])
    } finally {
      await Promise.all(opened.map((node) => node.close()))
    }
  })
}

async function useAllFeatures(node: Node): Promise<void> {
  await node.kv.transaction((tx) => tx.put('key', 'value'), patient)
  await using snapshot = await node.kv.snapshot(patient)
  expect(String((await snapshot.get('key'))?.value)).to.equal('value')
}

describe('the first protocol version of a cluster', () => {
  const next = useNextRelease()
  const seams = new Seams()
  afterEach(() => seams.remove())
  /** The seam reaches only the engines that run in this thread. */
  const inThisThread = { thread: false }
  const suppressAnnouncements = (keeper = MapKeeper) => seams.replace(keeper, 'changeAndAnnounce', () => async () => {})

  it('is the latest when a member is ready, and the loss of that member takes no feature away', () =>
    withMembers(ids, async (start) => {
      const [a, , c] = await Promise.all(ids.map((id) => start(id)))
      await c!.ready()
      expect(c!.status().protocolVersion).to.equal(protocol.latest)
      await c!.close()
      await useAllFeatures(a!)
    }))

  for (const members of [['a'], ids])
    it(`needs no announcement from any of ${members.length} members, also after a restart`, () =>
      withMembers(members, async (start) => {
        suppressAnnouncements()
        for (let round = 0; round < 2; round++) {
          const nodes = await Promise.all(members.map((id) => start(id, currentBuild, inThisThread)))
          await Promise.all(nodes.map((node) => node.ready()))
          for (const node of nodes) expect(node.status().protocolVersion).to.equal(protocol.latest)
          await useAllFeatures(nodes[0]!)
          await Promise.all(nodes.map((node) => node.close()))
        }
      }))

  for (const upgraded of [ids, ['a', 'b'], ['b', 'c']])
    it(`is the highest that all support if ${upgraded.join(', ')} run the next release`, () =>
      withMembers(ids, async (start) => {
        suppressAnnouncements()
        suppressAnnouncements((await next.load('cluster/map-keeper.js')).MapKeeper as typeof MapKeeper)
        const buildOf = (id: string) => (upgraded.includes(id) ? next : currentBuild)
        const nodes = await Promise.all(ids.map((id) => start(id, buildOf(id), inThisThread)))
        await Promise.all(nodes.map((node) => node.ready()))
        const expected = upgraded === ids ? protocol.latest + 1 : protocol.latest
        for (const node of nodes) expect(node.status().protocolVersion).to.equal(expected)
        await useAllFeatures(nodes[0]!)
      }))

  it('is unknown during the bootstrap, where a job names the missing member instead of asking for an upgrade', () =>
    withMembers(ids, async (start) => {
      const a = await start('a', currentBuild, { requestTimeoutMs: 200 })
      expect(a.status()).to.include({ release: thisRelease }).and.not.to.have.property('protocolVersion')
      expect(await a.clusterStatus()).not.to.have.property('protocolVersion')
      expect(toMetrics(a.status())).not.to.match(/^quorate_cluster_protocol_version/m)
      const error = await failureOf(a.mapReduce(job).result())
      expect(error).to.include({ code: 'TIMEOUT' })
      expect((error as Error).message).to.include('waiting for initial member b')
      // A job that did not wait would end with the same error, but only after a minute of attempts to reserve its id.
      expect(a.monitor.operations.kinds.transaction.errors.get('TIMEOUT'), 'failed transactions').to.equal(0)
    }))

  for (const oldId of ['a', 'c'])
    it(`suits an initial member ${oldId} of the last release, which the status names`, async function () {
      const old = await releasedBuild(this, releaseCommits[lastRelease])
      await withMembers(ids, async (start) => {
        const nodes = await Promise.all(ids.map((id) => start(id, id === oldId ? old : currentBuild, inThisThread)))
        const refusals: Refusal[] = []
        for (const node of nodes) node.on('refused', (refusal) => refusals.push(refusal))
        for (const node of nodes) await useAllFeatures(node)
        expect(refusals.filter(({ kind }) => kind === 'wrong-protocol')).to.deep.equal([])
        const b = nodes[1]!
        const status = await b.clusterStatus(patient)
        expect(status.protocolVersion).to.equal(protocol.oldest)
        expect(status.nodes.map(({ status }) => [status?.release, status?.maxProtocolVersion])).to.deep.equal(
          ids.map((id) => (id === oldId ? [lastRelease, protocol.oldest] : [thisRelease, protocol.latest])),
        )
        expect(toMetrics(b.status()))
          .to.include(`quorate_build_info{release="${thisRelease}",protocol="${protocol.latest}"} 1\n`)
          .and.include(`quorate_cluster_protocol_version ${protocol.oldest}\n`)
        expect(toPage({ ...status, nodeId: 'b', locks: [], moreLocks: 0, locksFailure: null }, '', 0))
          .to.include(`<td>${lastRelease}</td>`)
          .and.include(`uses protocol version ${protocol.oldest}.`)
      })
    })

  for (const isMixed of [false, true])
    it(`decides how the conditional puts from before the bootstrap are checked, ${isMixed ? 'with' : 'without'} a member of the last release`, async function () {
      const other = isMixed ? await releasedBuild(this, releaseCommits[lastRelease]) : currentBuild
      await withMembers(['a', 'b'], async (start) => {
        const { kv } = await start('a')
        const lease = kv.lease({ ttlMs: 3_600_000 })
        const writes = Promise.all([
          kv.put('code', '1', { keepExpiry: true, ttlMs: 3_600_000, ...patient }),
          kv.put('worker', '1', { keepExpiry: true, lease, ...patient }),
          kv.txn({ if: [{ key: 'state', value: '' }], else: [{ put: 'state', value: '1' }] }, patient),
          // Only the replicas' own check keeps the order of the calls.
          ...(isMixed ? [] : [0, 1, 2].map((ifVersion) => kv.put('chain', '', { ifVersion, ...patient }))),
          kv.delete('chain', patient),
        ])
        await start('b', other)
        await writes
        for (const key of ['code', 'worker']) expect(await kv.ttlMs(key), key).to.be.at.most(3_600_000)
        expect(await kv.count()).to.equal(3)
      })
    })

  it('is described with a line for each release', () => {
    const nodes = ids.map((id) => ({ id, status: { release: id === 'b' ? '9.0.0' : '8.0.0' } }))
    expect(describeReleases([...nodes, { id: 'd', status: null }])).to.deep.equal([
      'release 8.0.0: a, c',
      'release 9.0.0: b',
      'release unknown: d',
    ])
  })
})
