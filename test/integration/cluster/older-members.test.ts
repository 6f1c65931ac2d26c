/** Tests that processes of a release below the oldest supported protocol version are refused, with its real build. */
import { expect } from 'chai'
import { type MemberOptions, type Node, RefusedError } from '../../../src/index.js'
import { failureOf, until } from '../../support/conditions.js'
import { ProxiedCluster, patient } from '../../support/proxied-cluster.js'
import { type Build, currentBuild, lastRelease, releaseCommits, releasedBuild } from '../../support/released-build.js'

const ids = ['a', 'b', 'c']
const inThisThread = { thread: false }

function expectRefusal(error: unknown, step: RegExp): void {
  expect(error).to.include({ code: 'WRONG_PROTOCOL', retryable: false })
  expect((error as Error).message).to.match(step)
}

describe('a process of a release that is too old', () => {
  let older: Build
  let last: Build
  before(async function () {
    older = await releasedBuild(this, releaseCommits['0.4.0'])
    last = await releasedBuild(this, releaseCommits[lastRelease])
  })

  const start = (cluster: ProxiedCluster, id: string, build: Build, options: Partial<MemberOptions> = {}) =>
    cluster.start(id, build, { ...inThisThread, ...options })
  const read = async ({ kv }: Node) => String((await kv.get('key', patient))?.value)

  async function startOlder(cluster: ProxiedCluster): Promise<Node[]> {
    const bootstrap = { nodes: ids.map((id) => ({ id, address: cluster.addressOf(id) })) }
    const nodes = await Promise.all(ids.map((id) => start(cluster, id, older, { bootstrap })))
    // A transaction waits until all members have announced their version.
    for (const { kv } of nodes) await kv.transaction((tx) => tx.put('key', 'stored'), patient)
    return nodes
  }

  it('keeps members, joining nodes and clients of this release out of its running cluster, and is not disturbed', () =>
    ProxiedCluster.run([...ids, 'd'], async (cluster) => {
      const [, b] = await startOlder(cluster)
      await cluster.stop('a')
      const step = /Stop all its members, and then start them with this release.* run quorate 0\.5\.0 here .*: a, b, c$/
      for (const thread of [false, true]) {
        const error = await failureOf(start(cluster, 'a', currentBuild, { thread }))
        expect(error).to.be.instanceOf(RefusedError)
        expectRefusal(error, step)
      }
      const joining = { bootstrap: undefined, seeds: [cluster.addressOf('b')] }
      expectRefusal(await failureOf(start(cluster, 'd', currentBuild, joining)), step)
      expectRefusal(await failureOf(cluster.openClient()), step)

      await b!.kv.put('key', 'changed')
      expect(await read(await start(cluster, 'a', older))).to.equal('changed')
      expect(b!.cluster.nodes().map(({ id }) => id)).to.deep.equal(ids)
    }))

  it('is refused as a member, a joining node and a client after a full stop, and joins once it is upgraded', () =>
    ProxiedCluster.run([...ids, 'd'], async (cluster) => {
      await startOlder(cluster)
      await Promise.all(ids.map((id) => cluster.stop(id)))
      const a = await start(cluster, 'a', currentBuild)
      // Without a majority the stored map cannot change, but a client must be able to ask what is wrong.
      const client = await cluster.openClient()
      expect((await client.clusterStatus()).problems.join()).to.include('node b does not respond')
      await start(cluster, 'b', currentBuild)
      await a.kv.transaction((tx) => tx.put('key', 'changed'), patient)

      const late = await start(cluster, 'c', older)
      await until(() => late.status().failure !== null)
      expectRefusal(late.status().failure, /start a release that supports version 5/)
      await cluster.stop('c')
      const step = /stop it, and start it with 0\.5\.0 or later/
      const seeds = [cluster.addressOf('a')]
      expectRefusal(await failureOf(cluster.openClient({}, older, { seeds })), step)
      expectRefusal(await failureOf(start(cluster, 'd', older, { bootstrap: undefined, seeds })), step)

      const c = await start(cluster, 'c', currentBuild)
      await c.ready(patient)
      await cluster.stop('a')
      expect(await read(c)).to.equal('changed')
    }))

  it('exchanges no Raft message with a member of this release that has started first', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      await startOlder(cluster)
      await Promise.all(ids.map((id) => cluster.stop(id)))
      const a = await start(cluster, 'a', currentBuild)
      const terms = () => a.status().groups.map(({ term }) => term)
      const before = terms()
      const details: string[] = []
      a.on('refused', ({ detail }) => details.push(detail))
      const [b] = await Promise.all(['b', 'c'].map((id) => start(cluster, id, older)))
      await b!.kv.put('key', 'changed', patient)
      await until(() =>
        details.some((text) => /node [bc] uses a protocol from before quorate 0\.5\.0: stop it/.test(text)),
      )
      expect(terms()).to.deep.equal(before)
      expect(String((await a.kv.get('key', { consistency: 'stale' }))?.value)).to.equal('stored')

      await Promise.all(['b', 'c'].map((id) => cluster.stop(id)))
      await Promise.all(['b', 'c'].map((id) => start(cluster, id, currentBuild)))
      expect(await read(a)).to.equal('changed')
    }))

  it('holds up the rolling upgrade of the last release while the map lists it, even if it is gone', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      await startOlder(cluster)
      await Promise.all(ids.map((id) => cluster.stop(id)))
      const [, b] = await Promise.all(['a', 'b'].map((id) => start(cluster, id, last)))
      const seeds = [cluster.addressOf('b')]
      // The members announce their new version in the background.
      const namesOnlyC = (error: unknown) => /remove them with its command if they are gone: c$/.test(String(error))
      await until(async () => namesOnlyC(await failureOf(cluster.openClient({}, currentBuild, { seeds }))))
      await cluster.stop('a')
      expect(await failureOf(start(cluster, 'a', currentBuild))).to.satisfy(namesOnlyC)

      await (await start(cluster, 'a', last)).ready(patient)
      await b!.cluster.remove('c', patient)
      await cluster.stop('a')
      expect(await read(await start(cluster, 'a', currentBuild))).to.equal('stored')
    }))

  it('cannot write as a client that has stayed open throughout the upgrades', () =>
    ProxiedCluster.run(['a'], async (cluster) => {
      await (await start(cluster, 'a', last)).ready(patient)
      const [olderClient, lastClient] = [await cluster.openClient({}, older), await cluster.openClient({}, last)]
      await olderClient.kv.put('key', 'stored', patient)
      await cluster.stop('a')
      const a = await start(cluster, 'a', currentBuild)
      await lastClient.kv.put('other', 'stored', patient)
      for (const write of [
        () => olderClient.kv.put('key', 'changed', patient),
        () => olderClient.kv.transaction((tx) => tx.put('key', 'changed'), patient),
      ])
        expect(await failureOf(write())).to.match(/stop it, and start it with 0\.5\.0 or later/)
      expect(await read(a)).to.equal('stored')
    }))

  for (const olderId of ['a', 'c'])
    it(`is named as the initial member ${olderId} that a new cluster waits for`, () =>
      ProxiedCluster.run(ids, async (cluster) => {
        const buildOf = (id: string) => (id === olderId ? older : currentBuild)
        const nodes = await Promise.all(ids.map((id) => start(cluster, id, buildOf(id))))
        const reason = `node ${olderId} uses a protocol from before quorate 0.5.0: stop it`
        await until(() => nodes[1]!.status().problems.join().includes(reason))
        expect(nodes.map((node) => node.status().state)).to.deep.equal(ids.map(() => 'founding'))

        await cluster.stop(olderId)
        await (await start(cluster, olderId, currentBuild)).kv.put('key', 'stored', patient)
      }))
})
