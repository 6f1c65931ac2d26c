/** Runs a real build of 0.2.0, which has no relays or snapshots, beside this build on real directories and sockets. */

import { createWriteStream } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromKv, type Node, type Transaction, toArray } from '../../../src/index.js'
import { shell } from '../../command/support.js'
import { CheckedWorkload, SharedState } from '../../support/checked-workload.js'
import { forkChild, killChild } from '../../support/child.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { unpackRelease, withStores } from '../../support/release-directories.js'
import { type Build, currentBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'

const commit = releaseCommits['0.2.0']
const ids = ['a', 'b', 'c']

async function lead({ cluster }: Node, leader: string): Promise<void> {
  for (const group of [0, 1, 2]) await cluster.transfer(group, leader, patient)
}

async function restart(cluster: ProxiedCluster, id: string, build: Build): Promise<void> {
  await cluster.stop(id)
  await (await cluster.start(id, build)).ready(patient)
}

describe(`a cluster of a real build of ${commit}`, () => {
  let old: Build
  before(async function () {
    old = await releasedBuild(this, commit)
  })

  it('is upgraded under load, serves old clients throughout, and lets a node go back until the last upgrade', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      const [first] = await Promise.all(ids.map((id) => cluster.start(id, old)))
      const shared = new SharedState()
      await Promise.all(shared.fixedKeys.map((key) => first!.kv.put(key, key)))
      const builds = [old, currentBuild]
      const clients = await Promise.all(builds.map((build) => cluster.openClient({}, build)))
      const workloads = await Promise.all(
        clients.map((client, at) => CheckedWorkload.start(builds[at]!, client, `client ${at}`, shared)),
      )
      try {
        for (const [id, build] of [
          ['a', currentBuild],
          ['a', old],
          ...ids.map((id) => [id, currentBuild] as const),
        ] as const) {
          await restart(cluster, id, build)
          await lead(clients[0]!, id)
          await Promise.all(workloads.map((workload) => workload.progress()))
          for (const client of clients)
            await until(async () => (await client.clusterStatus()).problems.length === 0, 'a healthy status')
        }
        await Promise.all(workloads.map((workload) => workload.stop()))
      } finally {
        await Promise.allSettled(workloads.map((workload) => workload.close()))
      }
      const late = await cluster.openClient({}, old)
      await late.kv.transaction((tx) => ids.map((key) => tx.increment(key)))
      await withTempDirectory(async (directory) => {
        await clients[1]!.cluster.backup(createWriteStream(join(directory, 'backup')), patient)
        const transport = new old.MemoryNetwork().transport('x')
        const node = await old.openNode({ location: join(directory, 'x'), transport, bootstrap: true })
        try {
          await node.cluster.restore(join(directory, 'backup'), patient)
          await workloads[0]!.checkKeys(node.kv)
        } finally {
          await node.close()
        }
      })
      expect(await failureOf(restart(cluster, 'c', old))).to.have.property('code', 'WRONG_PROTOCOL')
      await (await cluster.start('c')).ready(patient)
    }))

  it('commits each contending call of both releases once, before, during and after the last upgrade', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      await Promise.all(ids.map((id) => cluster.start(id, id === 'c' ? old : currentBuild)))
      const clients = [await cluster.openClient(), await cluster.openClient({}, old)]
      const prefix = '{orders}/'
      const calls = ({ kv }: Node) => [
        kv.transaction((tx) => tx.increment('hot'), patient),
        kv.update('hot', (entry) => `${Number(entry?.value ?? 0) + 1}`, patient),
        kv.transaction(async (tx) => tx.put(prefix + (await tx.count({ prefix })), ''), patient),
      ]
      const contend = () => Promise.all(Array.from({ length: 10 }, () => clients.flatMap(calls)).flat())
      await contend()
      // The old node must have been able to apply every entry.
      const { kv, cluster: administration } = clients[0]!
      for (const { group } of administration.groups()) await administration.transfer(group, 'c', patient)
      expect([`${(await kv.get('hot'))!.value}`, await kv.count({ prefix })]).to.deep.equal(['40', 20])
      await Promise.all([contend(), restart(cluster, 'c', currentBuild)])
      await (await kv.snapshot(patient)).close()
      await contend()
      expect([`${(await kv.get('hot'))!.value}`, await kv.count({ prefix })]).to.deep.equal(['120', 60])
    }))

  it('has no snapshots while an old node remains, but runs reports, exports and jobs as before', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      await Promise.all(ids.map((id) => cluster.start(id, id === 'c' ? old : currentBuild)))
      const { kv } = await cluster.openClient()
      let runs = 0
      const report = async (tx: Transaction) => [await tx.count(), runs++ < 2 && (await kv.put('key', 'value'))]
      await kv.transaction(report, { readOnly: true })
      expect(runs).to.equal(3)
      const refusal = await failureOf(kv.snapshot({ timeoutMs: 200 }))
      expect(refusal).to.have.property('code', 'WRONG_PROTOCOL')
      expect(refusal).to.have.property('message').that.matches(/\bc$/)
      const command = `quorate export - --prefix k --seeds ${cluster.addressOf('a')}`
      const { out } = await withTempDirectory((directory) => shell(directory, command))
      expect(out).to.equal('{"key":"key","value":"value"}\n')
      const job = { job: 'word-count', input: fromKv({ prefix: 'k' }), output: toArray(), reducers: 1 }
      const [a, c] = [cluster.nodes.get('a')!, cluster.nodes.get('c')!]
      const overView = failureOf(a.mapReduce({ ...job, input: fromKv(a.kv.view('k', 'text')) }).result())
      // Each release follows a job that the other coordinates.
      for (const handle of [c.job(a.mapReduce(job).jobId), a.job(c.mapReduce(job).jobId)])
        expect((await handle.result()).output).to.deep.include({ pairs: [['value', 1]] })
      expect(await overView).to.have.property('code', 'WRONG_PROTOCOL')
      expect((await a.jobs()).map(({ job }) => job)).to.have.members(['word-count', undefined])
      expect(cluster.refusals).to.deep.equal([])
      await restart(cluster, 'c', currentBuild)
      await using snapshot = await kv.snapshot({ ...patient, withCursor: true })
      await kv.delete('key')
      expect(await snapshot.count({ prefix: 'k' })).to.equal(1)
      await using watch = (await cluster.openClient({}, old)).kv.watch({ cursor: snapshot.cursor })
      expect((await watch[Symbol.asyncIterator]().next()).value).to.include({ type: 'delete' })
    }))

  it('relays nothing and refuses nothing while an old node remains, and relays after its upgrade', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      const [, b] = await Promise.all(ids.map((id) => cluster.start(id, id === 'c' ? old : currentBuild)))
      const client = await cluster.openClient()
      await client.kv.put('key', 'value')
      await lead(b!, 'a')
      await client.kv.get('key')
      cluster.refusals.length = 0
      cluster.silence('a')
      const readFromA = async () => {
        await lead(b!, 'a')
        const failure = await failureOf(client.kv.get('key', { timeoutMs: 2000 }))
        return { failure, link: client.status().brokenLinks!.find(({ node }) => node === 'a') }
      }
      await until(async () => (await readFromA()).link !== undefined, 'a broken link')
      expect(b!.status().relayRequests).to.deep.equal({ forwarded: 0, dropped: 0 })
      expect(client.status().brokenLinks).to.deep.include({ node: 'a', relay: null })
      expect(cluster.refusals).to.deep.equal([])

      await restart(cluster, 'c', currentBuild)
      await until(async () => {
        const { failure, link } = await readFromA()
        return failure === undefined && Boolean(link?.relay)
      }, 'a relayed read')
    }))

  it('lets a new client leave a suspended old leader without waiting for a timeout', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      const program = new URL('../../support/released-member.js', import.meta.url)
      const child = forkChild(program, [commit, JSON.stringify(cluster.optionsOf('a'))])
      try {
        const [b] = await Promise.all([cluster.start('b', old), cluster.start('c', old)])
        await until(async () => (await b.clusterStatus()).problems.length === 0, 'a healthy status')
        const { kv } = await cluster.openClient({ silenceTimeoutMs: 600_000 }, currentBuild, {
          attemptTimeoutMs: 600_000,
        })
        await lead(b, 'a')
        await kv.increment('counter')
        child.kill('SIGSTOP')
        await kv.increment('counter')
        expect(String((await kv.get('counter'))?.value)).to.equal('2')
      } finally {
        await killChild(child)
      }
    }))

  it('opens a local store that this build has written to', () =>
    withTempDirectory(async (directory) => {
      await unpackRelease('local-closed', directory, commit)
      const ignore = () => {}
      await withStores('local-closed', directory, ignore, ({ kv }) => kv.put('new', 'value'))
      const entry = await withStores('local-closed', directory, ignore, ({ kv }) => kv.get('new'), old)
      expect(String(entry?.value)).to.equal('value')
    }))
})
