/**
 * Tests that an address locates a node but does not identify it: host names, mapped ports, dead addresses, and the
 * errors that mention them.
 */

import { expect } from 'chai'
import { type Node, openNode, UnavailableError } from '../../../src/index.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { Router } from '../../../src/shard/router.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { usualThreadMode } from '../../support/thread-mode.js'
import { quickTimers } from '../../support/timers.js'

describe('addresses', () => {
  const nodes: Node[] = []
  const open = async (...[options]: Parameters<typeof openNode>): Promise<Node> => {
    const node = await openNode(options.role === 'client' ? options : { ...usualThreadMode, ...options })
    nodes.push(node)
    return node
  }
  const closeAll = async (): Promise<void> => {
    for (const node of nodes.splice(0).reverse()) await node.close()
  }
  /** Runs with a folder; nodes are closed before it goes. */
  const within = (run: (directory: string) => Promise<void>) =>
    withTempDirectory((directory) => run(directory).finally(closeAll))

  it('nodes form one cluster although bootstrap lists, seeds and transports use different addresses', () =>
    within(async (directory) => {
      const ports = await freePorts(4)
      const hosts = ['127.0.0.1', 'localhost', 'LocalHost']
      const founders = ['a', 'b', 'c'].map((id, number) => {
        const list = ['a', 'b', 'c'].map((other, at) => ({
          id: other,
          address: `${hosts[(number + at) % 3]}:${ports[at]}`,
        }))
        return open({
          id,
          location: `${directory}/${id}`,
          transport: tcp({ listen: `127.0.0.1:${ports[number]}` }),
          bootstrap: { nodes: list },
        })
      })
      const [a] = await Promise.all(founders)
      await a!.kv.put('key', 'value')
      const seeds = [`LOCALHOST:${ports[1]}`]
      const joined = await open({
        id: 'd',
        location: `${directory}/d`,
        transport: tcp({ listen: `localhost:${ports[3]}` }),
        seeds,
      })
      const clients = [{}, { listen: '127.0.0.1:0' }].map((options) =>
        open({ role: 'client', transport: tcp(options), seeds }),
      )
      for (const node of [joined, ...(await Promise.all(clients))])
        expect(String((await node.kv.get('key'))?.value)).to.equal('value')
    }))

  it('an initial member is found at an address other than the listed one, and the map records it', () =>
    within(async (directory) => {
      const ports = await freePorts(4)
      const listed = ['a', 'b', 'c'].map((id, at) => ({ id, address: `127.0.0.1:${ports[at]}` }))
      const real = [ports[3], ports[1], ports[2]].map((port) => `127.0.0.1:${port}`)
      const founders = await Promise.all(
        listed.map(({ id }, at) =>
          open({
            id,
            location: `${directory}/${id}`,
            transport: tcp({ listen: real[at]! }),
            bootstrap: { nodes: listed },
            tuning: quickTimers,
          }),
        ),
      )
      for (const node of founders) await node.kv.put(node.id, 'value')
      const client = await open({ role: 'client', transport: tcp(), seeds: [real[1]!] })
      await until(() => client.cluster.nodes().some(({ address }) => address === real[0]))
      for (const { id } of listed) expect(String((await client.kv.get(id))?.value)).to.equal('value')
    }))

  it('a client works through a mapped port although the node advertises an unreachable address', () =>
    within(async (directory) => {
      const [listen, advertised] = (await freePorts(2)).map((port) => `127.0.0.1:${port}`) as [string, string]
      const node = await open({
        location: directory,
        transport: tcp({ listen, advertise: advertised }),
        bootstrap: true,
      })
      await node.kv.put('key', 'value')
      const client = await open({ role: 'client', transport: tcp(), seeds: [listen] })
      expect(client.cluster.nodes()[0]?.address).to.equal(advertised)
      expect(String((await client.kv.get('key'))?.value)).to.equal('value')
    }))

  it("a failed call names the group that it waited for, and each node's address and error", async () => {
    const cluster = await TestCluster.open(3, { node: { tuning: quickTimers } })
    try {
      const [first, ...others] = cluster.members
      const node = cluster.nodes.get(first!.id)!
      await node.kv.put('key', 'value')
      for (const { id } of others) await cluster.nodes.get(id)!.close()
      const error = await node.kv.get('key', { timeoutMs: 1000 }).catch((thrown: unknown) => thrown)
      expect(error).to.be.instanceOf(UnavailableError).and.include({ code: 'TIMEOUT' })
      const { message } = error as Error
      expect(message).to.match(/no leader known for group [12]/)
      for (const { id, address } of others)
        expect(message).to.include(`node ${id} could not be reached at ${address}: ECONNREFUSED`)
    } finally {
      await cluster.close()
    }
  })

  it('a client gets an explicit error from a node that is at capacity', () =>
    within(async (directory) => {
      const node = await open({
        location: `${directory}/a`,
        transport: tcp({ listen: '127.0.0.1:0', maxConnections: 1 }),
        bootstrap: true,
      })
      const seeds = node.cluster.nodes().map(({ address }) => address)
      await open({ role: 'client', transport: tcp(), seeds })
      const error = await openNode({ role: 'client', transport: tcp(), seeds, openTimeoutMs: 300 }).catch(
        (thrown: unknown) => thrown,
      )
      expect(error).to.be.instanceOf(UnavailableError)
      expect(((error as Error).cause as Error).message).to.include('it has too many connections')
      // Members are not counted with them.
      await open({ location: `${directory}/b`, transport: tcp({ listen: '127.0.0.1:0' }), seeds })
    }))

  it('a router does not look for a node at an address that another node has taken', () => {
    const map = makeClusterMap({ nodes: ['a', 'b'].map((id) => ({ id, address: `${id}:1` })) })
    const router = new Router(map)
    const addresses = () => ['a', 'b'].map((id) => router.addressOf(id))
    router.recordAdvertised('b', 'a:1')
    expect(addresses()).to.deep.equal([undefined, 'a:1'])
    expect(router.nodeAt('a:1')).to.equal('b')
    router.recordResponse('a', 'mapped:1')
    expect(addresses()).to.deep.equal(['mapped:1', 'a:1'])
    router.recordAdvertised('b', 'b:2')
    expect(addresses()).to.deep.equal(['a:1', 'b:2'])
    // A later map is more recent than what b has advertised.
    const nodes = map.nodes.map((node) => (node.id === 'a' ? { ...node, address: 'b:2' } : node))
    router.update({ ...map, epoch: map.epoch + 1, nodes })
    expect(router.addressOf('a')).to.equal('b:2')
  })

  it('a router finds a node at any of its known addresses, and tries another when one fails', () => {
    const router = new Router(makeClusterMap({ nodes: ['a', 'b'].map((id) => ({ id, address: `${id}:1` })) }))
    router.recordAdvertised('a', 'a:2')
    router.recordResponse('a', 'door:1')
    for (const address of ['a:1', 'a:2', 'door:1']) expect(router.nodeAt(address), address).to.equal('a')
    expect(router.nodeAt('nobody:1')).to.equal(undefined)
    expect(router.addressOf('a')).to.equal('a:2')
    router.recordLoss('a', 'a:2')
    expect(router.addressOf('a')).to.equal('door:1')
    router.recordLoss('a', 'door:1')
    expect(router.addressOf('a')).to.equal('a:2')
    // One that has no other address is asked where it is.
    router.recordLoss('b', 'b:1')
    expect(router.addressOf('b')).to.equal('b:1')
    // The door leads elsewhere now.
    router.recordResponse('b', 'door:1')
    expect(router.nodeAt('door:1')).to.equal('b')
    router.recordLoss('a', 'a:2')
    expect(router.addressOf('a')).to.equal('a:2')
  })
})
