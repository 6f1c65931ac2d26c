/** Tests how a group's leader handles silent members, over hours of simulated time. */
import { expect } from 'chai'
import { SimulatedProcess, World } from '../../../sim/nodes/world.js'
import { InvalidArgumentError } from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import { withGroups } from '../../../src/cluster/balance/rebalance-plan.js'
import { Rebalancer } from '../../../src/cluster/balance/rebalancer.js'
import { withEvenReplicas, withMemberReplaced } from '../../../src/cluster/balance/replica-plan.js'
import type { BalanceContext } from '../../../src/cluster/member-context.js'
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { withDrained, withoutNode } from '../../../src/shard/map/node-changes.js'
import { Router } from '../../../src/shard/router.js'

/** Both groups are on a, b and c. */
const founded = (ids: string) => makeClusterMap({ nodes: [...ids].map((id) => ({ id, address: id })), groups: 1 })
const withoutC = (map: ClusterMap) =>
  [0, 1].reduce((each, group) => withMemberReplaced(each, group, 'c', new Set('de'))!, map)

/** A node that leads group 1. Of the wanted members those become peers that are not silent. */
function leader(map: ClusterMap, nodeId = 'a') {
  const world = new World(1)
  const runtime = new SimulatedProcess(world, nodeId, 1, 1)
  const router = new Router(map)
  const silent = new Set<string>()
  const progress = () =>
    [...new Set(['b', 'c', ...router.membersOf(1).filter((id) => id !== nodeId && !silent.has(id))])].map((peer) => ({
      peer,
      isActive: !silent.has(peer),
    }))
  const replica = { group: 1, stopped: false, isCurrent: true, core: { progress } }
  const context: Partial<BalanceContext> = {
    runtime,
    router,
    ownership: router.ownership,
    intervalMs: 10_000,
    messenger: { handle: () => {}, request: async (node: string) => Uint8Array.of(Number(!silent.has(node))) } as never,
    links: { silentForMs: () => 0 },
    host: { replicas: [replica] } as never,
    engine: { disk: { fault: null } } as never,
    isFull: () => false,
    nodeId,
    directoryId: () => 0,
    refreshMap: async () => {},
    changeMap: async (change) => router.update(decodeClusterMap(encodeClusterMap(change(router.map) ?? router.map))),
  }
  new Rebalancer(context as BalanceContext).start()
  const pass = (minutes: number) => world.settle(pause(runtime, minutes * 60_000), 1e12, 'time')
  return { router, silent, replica, pass, members: () => router.membersOf(1).join('') }
}

describe('an unresponsive member', () => {
  it('is replaced after 15 minutes, and so is a replacement that fails before it is a peer', async () => {
    const { silent, pass, members } = leader(founded('abcde'))
    silent.add('c')
    await pass(14)
    expect(members()).to.equal('abc')
    await pass(2)
    expect(members()).to.equal('abd')
    silent.add('d')
    await pass(16)
    expect(members()).to.equal('abe')
  })

  it('is replaced only by a node that can write', async () => {
    const { silent, pass, members } = leader(founded('abcde'))
    silent.add('c').add('d').add('e')
    await pass(16)
    expect(members()).to.equal('abc')
    silent.delete('e')
    await pass(1)
    expect(members()).to.equal('abe')
  })

  it('is not replaced for two short outages between which another node was leader', async () => {
    const { silent, pass, members, replica } = leader(founded('abcd'))
    silent.add('c')
    await pass(1)
    replica.isCurrent = false
    await pass(60)
    replica.isCurrent = true
    await pass(1)
    expect(members()).to.equal('abc')
  })

  it('gets no new replicas after it was replaced, although it has the fewest', () => {
    const map = withoutC(founded('abcde'))
    for (const next of [withGroups(map, 2), withDrained(map, 'a')!, withoutNode(map, 'a', null)!])
      expect(next.groups.flatMap(({ members }) => members)).to.not.include('c')
  })

  it('gets replicas again when it returns, even as an initial member', async () => {
    const { router, pass, replica } = leader(withoutC(founded('abcd')), 'c')
    replica.isCurrent = false
    await pass(1)
    expect(withEvenReplicas(router.map, new Set('abcd'))?.groups[1]?.members).to.include('c')
  })
})

describe('a drained node', () => {
  it('cannot take over the replicas of a removed node', () => {
    expect(() => withoutNode(withDrained(founded('ab'), 'b')!, 'a', null)).to.throw(InvalidArgumentError)
    expect(() => withoutNode(withDrained(founded('abcd'), 'd')!, 'a', 'd')).to.throw(InvalidArgumentError)
  })
})
