/**
 * Tests edited bootstrap lists, initial members that change address, and clusters that fail to form, on real sockets.
 */
import { connect, createServer, type Socket } from 'node:net'
import { expect } from 'chai'
import { Writer } from '../../../src/base/codec.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import type { DatabaseBatch, OpenDatabase } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import type { Identity } from '../../../src/engine/storage/metadata/identity.js'
import { InvalidArgumentError, openNode } from '../../../src/index.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { DiskGate } from '../../engine/support/engine-fixture.js'
import { failureOf, until } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { withSite } from '../../support/site.js'
import { onOwnThread, usualThreadMode } from '../../support/thread-mode.js'

const ids = ['a', 'b', 'c']
const text = (found: { value: Uint8Array } | undefined) => found && Buffer.from(found.value).toString()

describe('the list of initial members', () => {
  it('applies only at bootstrap: nodes with data rejoin even if it has changed', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap(...ids)
      await a!.kv.put('key', '1')
      const { clusterId } = a!.status()
      const nodes = site.list(...ids)
      await site.assignAddresses('d')
      const edits = [
        { nodes: [...nodes, ...site.list('d')] },
        { nodes: nodes.slice(0, 2) },
        { nodes, groups: 5, replicas: 1, shards: 7, name: 'other' },
        { nodes, shards: 1 },
        { nodes: nodes.map(({ id }) => ({ id, address: site.address('d') })) },
      ]
      for (const [at, bootstrap] of edits.entries()) {
        const id = ids[at % 3]!
        await site.close(id)
        const node = await site.open(id, { bootstrap })
        expect(text(await node.kv.get('key')), JSON.stringify(bootstrap)).to.equal('1')
        expect(node.status()).to.include({ clusterId, state: 'member', failure: null })
        await until(() => site.isReplicatedOn(...ids))
      }
    }))

  it('lets a wiped initial member rejoin even if it was edited, and an unknown node reports its refusal', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap(...ids)
      await a!.kv.put('key', '1')
      await site.assignAddresses('d')
      const bootstrap = { nodes: site.list(...ids, 'd'), shards: 32 }
      await site.wipe('b')
      await site.open('b', { bootstrap })
      await until(() => site.isReplicatedOn(...ids))
      const stranger = await site.open('d', { bootstrap })
      await until(() =>
        stranger.status().waitingFor!.every(({ reason }) => reason.includes('use `seeds` instead of `bootstrap`')),
      )
      await site.wipe('d')
      const d = await site.open('d', { seeds: [site.address('b')] })
      expect(text(await d.kv.get('key'))).to.equal('1')
      expect(d.status().clusterId).to.equal(a!.status().clusterId)
      await until(
        () =>
          d.cluster
            .nodes()
            .map(({ id }) => id)
            .join() === 'a,b,c,d',
      )
    }))

  it('cannot be extended for a new node, which is advised to use seeds and can keep its directory', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap('a')
      await a!.kv.put('key', '1')
      await site.assignAddresses('b')
      const refused = await site.open('b', { bootstrap: { nodes: site.list('a', 'b') } })
      await until(() => refused.status().waitingFor![0]!.reason.includes('use `seeds` instead of `bootstrap`'))
      await site.close('b')
      const b = await site.open('b', { seeds: [site.address('a')] })
      expect(text(await b.kv.get('key'))).to.equal('1')
    }))

  it('creates no cluster if its nodes have different secrets, and they report why', () =>
    withSite(async (site) => {
      await site.assignAddresses('a', 'b')
      const bootstrap = { nodes: site.list('a', 'b') }
      for (const id of ['a', 'b'])
        await site.open(id, { bootstrap, transport: tcp({ listen: site.address(id), secret: id.repeat(32) }) })
      const reasons = () => [...site.nodes.values()].map((node) => node.status().waitingFor![0]!.reason)
      await until(() => reasons().every((reason) => reason.includes('another secret')), reasons)
      await until(() => site.refusals.length > 0, 'the accepting side reports a refusal')
      expect(site.refusals[0]?.detail).to.include('another secret')
    }))

  it('lets the other nodes become members before the first has loaded its replicas', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const bootstrap = { nodes: site.list(...ids) }
      const gate = new DiskGate()
      const openDatabase: OpenDatabase = async (directory, options) => {
        const database = await openLevel(directory, options)
        const batch = (): DatabaseBatch => {
          const { put, del, write } = database.batch()
          let isLog = false
          return {
            put: (key, value) => {
              // The keys of the node's metadata start with 0, and the others hold its Raft log.
              isLog ||= key[0] !== 0
              return put(key, value)
            },
            del,
            write: async (writeOptions) => {
              if (isLog) await gate.pass()
              await write(writeOptions)
            },
          }
        }
        return directory.endsWith('log') ? { ...database, batch } : database
      }
      gate.close()
      const [a, b, c] = await Promise.all(
        ids.map((id) => site.open(id, id === 'a' ? { bootstrap, openDatabase } : { bootstrap })),
      )
      await until(() => [b, c].every((node) => node!.status().state === 'member'))
      expect(a!.status().state).to.equal('founding')
      gate.open()
      await until(() => site.isReplicatedOn(...ids))
    }))

  it('creates a new cluster after all nodes are wiped, which refuses a cursor of the old one', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap(...ids)
      const watch = a!.kv.watch()
      await watch.ready
      const { cursor } = watch
      const { clusterId } = a!.status()
      const bootstrap = { nodes: site.list(...ids) }
      await site.close(...ids)
      for (const id of ids) await site.wipe(id)
      const again = await Promise.all(ids.map((id) => site.open(id, { bootstrap })))
      // Before the cluster is known the cursor is believed; then it is not.
      expect(await failureOf(again[1]!.kv.watch({ cursor })[Symbol.asyncIterator]().next())).to.include({
        code: 'BAD_CURSOR',
      })
      await again[0]!.ready()
      expect(again[0]!.status().clusterId)
        .to.match(/^[0-9a-f]{16}$/)
        .and.not.to.equal(clusterId)
      expect(() => again[0]!.kv.watch({ cursor })).to.throw(InvalidArgumentError)
    }))

  it('can be corrected during bootstrap, and the waiting nodes report which members are missing', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids, 'x')
      const right = { nodes: site.list(...ids) }
      const wrong = { nodes: site.list('a', 'b', 'x') }
      const a = await site.open('a', { bootstrap: right, ...onOwnThread })
      const b = await site.open('b', { bootstrap: wrong, ...onOwnThread })
      expect(a.status()).to.include({ state: 'founding', clusterId: '' })
      await until(() =>
        a.status().waitingFor!.some(({ id, reason }) => id === 'b' && /a different bootstrap list/.test(reason)),
      )
      expect(a.status().waitingFor!.map(({ id, address }) => `${id} ${address}`)).to.deep.equal([
        `b ${site.address('b')}`,
        `c ${site.address('c')}`,
      ])
      const calls = [
        a.kv.put('k', 'v', { timeoutMs: 50 }),
        a.kv.get('k', { timeoutMs: 50 }),
        a.cluster.remove('b', { timeoutMs: 50 }),
        a.lock('l').acquire({ timeoutMs: 50 }),
      ]
      for (const error of (await Promise.all(calls.map(failureOf))) as Error[]) {
        expect(error).to.include({ retryable: true })
        expect(error.message)
          .to.include(`initial member c at ${site.address('c')}`)
          .and.to.include(`initial member b at ${site.address('b')} (it was started with a different bootstrap list`)
      }
      const client = await failureOf(
        openNode({ role: 'client', transport: tcp(), seeds: [site.address('a')], openTimeoutMs: 300 }),
      )
      expect((client as Error).message).to.include('initial member c at')
      await site.close('b')
      expect(b.status().waitingFor).to.deep.equal([
        { id: 'a', address: site.address('a'), reason: b.status().waitingFor![0]!.reason },
        b.status().waitingFor![1],
      ])
      await Promise.all(['b', 'c'].map((id) => site.open(id, { bootstrap: right, ...onOwnThread })))
      await a.kv.put('k', 'v')
      expect(a.status().waitingFor).to.deep.equal([])
    }))

  it('bootstraps and restarts without refusals or failures if it uses host names', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      // `localhost` is the same place.
      const bootstrap = {
        nodes: site.list(...ids).map(({ id, address }) => ({ id, address: address.replace('127.0.0.1', 'localhost') })),
      }
      for (const id of ids) await site.open(id, { bootstrap })
      await until(() => site.isReplicatedOn(...ids))
      for (const id of ids) {
        await site.close(id)
        await site.open(id, { bootstrap, seeds: site.list(...ids).map(({ address }) => address) })
        await until(() => site.isReplicatedOn(...ids))
      }
      expect(site.refusals).to.deep.equal([])
      expect(site.failures).to.deep.equal([])
    }))

  it('is overridden by a member that has already bootstrapped with an earlier release', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const options = { nodes: site.list(...ids) }
      const map = makeClusterMap({ ...options, groups: 2 })
      const { clusterId } = map
      for (const [at, id] of ids.entries()) {
        const directory = await DataDirectory.open(site.location(id), undefined, 1 << 20)
        const identity: Identity = { nodeId: id, clusterId, originId: clusterId, directoryId: 0 }
        const replicas = map.groups.map(({ id: group, members }) => ({
          group,
          incarnation: 0,
          initialMembers: members.map(String),
          isPendingDeletion: false,
        }))
        if (id === 'b') await directory.assign(identity, encodeClusterMap(map), replicas)
        else await directory.assign(identity, encodeClusterMap(map), [], { kind: 'founding', directoryId: 5 + at })
        if (id === 'b') for (const [other, founder] of ids.entries()) await directory.bind(founder, 5 + other)
        await directory.close()
      }
      const nodes = await Promise.all(
        ids.map((id) => site.open(id, { bootstrap: id === 'c' ? { ...options, name: 'edited' } : options })),
      )
      await nodes[2]!.kv.put('key', '1')
      await until(() => site.isReplicatedOn(...ids))
      for (const node of nodes) expect(node.status()).to.include({ clusterId, state: 'member' })
    }))

  it('`bootstrap: false` creates nothing', () =>
    withSite(async (site) => {
      await site.assignAddresses('a', 'b')
      expect(await failureOf(site.open('b', { bootstrap: false }))).to.include({ code: 'NO_DATA' })
      await site.open('a', { bootstrap: true })
      await site.open('b', { bootstrap: false, seeds: [site.address('a')] })
      await until(() => site.isReplicatedOn('a', 'b'))
    }))
})

/** Carries connections from an address of its own to another one, which may change. */
async function proxyTo(target: () => string): Promise<{ address: string; close: () => void }> {
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    const onward = connect(Number(target().split(':')[1]), '127.0.0.1')
    for (const [one, other] of [
      [socket, onward],
      [onward, socket],
    ] as const) {
      sockets.add(one)
      one.on('error', () => other.destroy())
      one.on('close', () => other.destroy())
      one.pipe(other)
    }
  })
  const [port] = await freePorts(1)
  await new Promise<void>((resolve) => server.listen(port, '127.0.0.1', resolve))
  const close = () => {
    server.close()
    for (const socket of sockets) socket.destroy()
  }
  return { address: `127.0.0.1:${port}`, close }
}

describe('a node’s address', () => {
  it('may change under the same list, even for a wiped node, and the cluster then survives a node failure', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap(...ids)
      const bootstrap = { nodes: site.list(...ids) }
      await a!.kv.put('key', '1')
      for (const isLost of [false, true]) {
        if (isLost) await site.wipe('b')
        else await site.close('b')
        await site.assignAddresses('b')
        const b = await site.open('b', { bootstrap })
        // Its new replicas have come, and count.
        await until(
          () =>
            b.status().groups.length === 3 &&
            b.status().groups.every(({ voters, learners }) => voters.includes('b') && learners.length === 0),
        )
        await until(() => site.isReplicatedOn(...ids))
        await until(() => a!.cluster.nodes()[1]!.address === site.address('b'))
        await site.close('c')
        await a!.kv.put('key', '2')
        await site.open('c', { bootstrap })
        await until(() => site.isReplicatedOn(...ids))
      }
    }))

  it('may be taken over from another member while a third is down', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap(...ids)
      await a!.kv.put('key', '1')
      await site.close(...ids)
      const [b, c] = [site.address('b'), site.address('c')]
      site.addresses.set('b', c)
      site.addresses.set('c', b)
      await Promise.all(ids.map((id) => site.open(id)))
      await until(() => site.isReplicatedOn(...ids))
      const nodes = () => site.nodes.get('a')!.cluster.nodes()
      await until(() => nodes()[1]!.address === c && nodes()[2]!.address === b)
      expect((await site.nodes.get('a')!.kv.put('key', '2')).version).to.equal(2)
      // Who still takes the one for the other is told so, and gets no replica of the wrong one.
      const clusterId = Buffer.from(site.nodes.get('a')!.status().clusterId, 'hex')
      const asker = new Messenger({ transport: tcp(), runtime: systemRuntime, clusterId, nodeId: 'asker' })
      await asker.open()
      const question = new Writer(8).varint(1).text('c').finish()
      const error = await failureOf(asker.request(site.address('b'), 'prepare-replica', question, { timeoutMs: 5000 }))
      await asker.close()
      expect((error as Error).message).to.include('this is node b, not c')
    }))

  it('stays the listed proxy address across restarts, and when the node moves behind the proxy', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const proxy = await proxyTo(() => site.address('b'))
      try {
        const nodes = site.list(...ids).map((node) => (node.id === 'b' ? { id: 'b', address: proxy.address } : node))
        const [a, first] = await Promise.all(ids.map((id) => site.open(id, { bootstrap: { nodes } })))
        let b = first!
        for (const moves of [false, true]) {
          await until(() => site.isReplicatedOn(...ids))
          // By the map: others may reach it by where it answered them. If the way there was slow it takes a moment.
          await until(() => b.cluster.nodes()[1]!.address === proxy.address)
          await site.close('b')
          if (moves) await site.assignAddresses('b')
          b = await site.open('b', { bootstrap: { nodes } })
          // A node advertises nothing until it knows that it is no clone.
          await b.ready()
        }
        await until(() => site.isReplicatedOn(...ids))
        await a!.kv.put('key', '1')
        await site.close('b')
        // What it has told the others.
        const directory = await DataDirectory.open(site.location('b'), undefined, 1 << 20)
        const whereabouts = directory.advertisedAddress()
        await directory.close()
        expect(whereabouts).to.deep.equal({
          listed: proxy.address,
          transport: site.address('b'),
          address: proxy.address,
        })
      } finally {
        await site.close(...ids)
        proxy.close()
      }
    }))

  it('may be among its own seeds under any name, but is refused as the only seed of a new node', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const seeds = ['c', 'b', 'a'].map((id) => site.address(id).replace('127.0.0.1', 'localhost'))
      const joining = ['b', 'c'].map((id) => site.open(id, { seeds }))
      await site.open('a', { bootstrap: true })
      await Promise.all(joining)
      await until(() => site.isReplicatedOn(...ids))
      await site.assignAddresses('d')
      for (const seed of [site.address('d'), site.address('d').replace('127.0.0.1', 'localhost')])
        expect(await failureOf(site.open('d', { seeds: [seed] }))).to.be.instanceOf(InvalidArgumentError)
      await site.close('b')
      await site.open('b', { seeds: [site.address('b')] })
      await until(() => site.isReplicatedOn(...ids))
      expect(site.refusals).to.deep.equal([])
    }))
})

describe('after a retryable error', () => {
  for (const kind of ['tcp', 'memory'] as const) {
    it(`the same call with the same objects can succeed: ${kind}`, () =>
      withTempDirectory(async (directory) => {
        const network = new MemoryNetwork()
        const [first, second] = (await freePorts(2)).map((port) => `127.0.0.1:${port}`) as [string, string]
        const transport = (address?: string) =>
          kind === 'memory' ? network.transport(address ?? 'client') : tcp({ listen: address })
        const joining = {
          id: 'b',
          location: `${directory}/b`,
          transport: transport(second),
          seeds: [first],
          openTimeoutMs: 200,
        }
        const asking = { role: 'client' as const, transport: transport(), seeds: [first], openTimeoutMs: 200 }
        for (const options of [joining, joining, asking])
          expect(await failureOf(openNode(options))).to.include({ code: 'TIMEOUT', retryable: true })
        const a = await openNode({
          id: 'a',
          location: `${directory}/a`,
          transport: transport(first),
          bootstrap: true,
          ...usualThreadMode,
        })
        // The address is taken: that passes too.
        const taken = {
          id: 'x',
          location: `${directory}/x`,
          transport: transport(second),
          bootstrap: true as const,
          ...usualThreadMode,
        }
        const b = await openNode({ ...joining, openTimeoutMs: 10_000 })
        expect(await failureOf(openNode(taken))).to.include({ retryable: true })
        const client = await openNode({ ...asking, openTimeoutMs: 10_000 })
        await client.kv.put('key', '1')
        expect(text(await b.kv.get('key'))).to.equal('1')
        await client.close()
        await b.close()
        await (await openNode(taken)).close()
        await a.close()
      }))
  }
})
