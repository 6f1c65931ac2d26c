/** Tests that no removal or drain stops a group because other nodes are down, on complete nodes in simulated time. */
import { expect } from 'chai'
import { RefusedError } from '../../src/base/errors.js'
import { groupsAtRisk } from '../../src/cluster/majority-check.js'
import type { PeerStatus } from '../../src/cluster/peer-status.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { withoutNode } from '../../src/shard/map/node-changes.js'
import { inProcess } from '../labs/support/cluster-lab.js'
import type { ShardLab } from '../labs/support/shard-lab.js'
import { shardScenario as scenario } from '../labs/support/shard-scenario.js'
import { failureOf } from '../support/conditions.js'
import { withWarnings } from '../support/warnings.js'

const force = { force: true }

/** Returns a server's node, and its administration interface that runs in the server's own process. */
function serverOf(lab: ShardLab, server: number) {
  const { node, process } = lab.servers[server]!.node
  return { node: node!, cluster: inProcess(process!, node!.cluster) }
}

async function close(lab: ShardLab, server: number): Promise<void> {
  lab.servers[server]!.node.close()
  await lab.eventually('the node closes', 40_000, () => !lab.up(server))
}

async function expectRefusal(change: Promise<void>, ...parts: string[]): Promise<void> {
  const error = (await failureOf(change)) as Error
  expect(error).to.be.instanceOf(RefusedError).and.include({ code: 'QUORUM_AT_RISK', retryable: false })
  for (const part of parts) expect(error.message).to.include(part)
}

async function expectWrites(lab: ShardLab): Promise<void> {
  const kv = await lab.createClient()
  await kv.put('key', 'value', { timeoutMs: 10_000 })
}

async function addServer(lab: ShardLab): Promise<number> {
  const [server] = lab.startServers(1)
  await lab.eventually('the node joins', 10_000, () => lab.servers[server!]!.node.node?.status().state === 'member')
  return server!
}

describe('a node that is leaving while another one is down', () => {
  scenario('is neither removed, replaced nor drained until the other one is back', {}, async (lab) => {
    const cluster = await lab.controller()
    // The groups become idle, so that their leaders do not notice the crash by themselves.
    await lab.sleep(20_000)
    lab.crash(2)
    await expectRefusal(cluster.remove('n2'), 'Cannot remove node n2: groups 0, 1', 'node n3 is unreachable', '`force')
    await expectRefusal(cluster.replace('n2', 'n1'), 'Cannot replace node n2')
    await expectRefusal(serverOf(lab, 1).cluster.drain('n2', { timeoutMs: 1000 }), 'Cannot drain node n2')
    expect(await cluster.membersOf(0)).to.deep.equal(['n1', 'n2', 'n3'])
    await lab.restart(2)
    await cluster.remove('n2')
    await close(lab, 1)
    await expectWrites(lab)
  })

  scenario(
    'is removed after the other one, whose removal waits for no timeout and may be repeated',
    {},
    async (lab) => {
      const cluster = await lab.controller()
      await cluster.transfer(0, 'n1')
      await cluster.transfer(1, 'n1')
      lab.crash(2)
      const startMs = lab.runtime.nowMs()
      await serverOf(lab, 0).cluster.remove('n3')
      expect(lab.runtime.nowMs() - startMs).to.be.below(500)
      for (const id of ['n3', 'n2', 'n2']) await cluster.remove(id)
      await close(lab, 1)
      await expectWrites(lab)
    },
  )

  scenario('is removed if a running node replaces it, but not if that node is down too', {}, async (lab) => {
    const cluster = await lab.controller()
    const spare = await addServer(lab)
    lab.crash(spare)
    lab.crash(2)
    await expectRefusal(cluster.replace('n2', 'n4'), 'nodes n3, n4 are unreachable')
    await lab.restart(spare)
    await cluster.replace('n2', 'n4')
    await close(lab, 1)
    await expectWrites(lab)
  })

  scenario('is not removed if only the caller can reach the other one', {}, async (lab) => {
    const cluster = await lab.controller()
    lab.disconnect(2)
    await lab.sleep(5000)
    await expectRefusal(cluster.remove('n2'), 'node n3 is unreachable')
  })

  scenario('is removed by force, and reports when it stops waiting for its groups', {}, (lab) =>
    withWarnings('QUORATE_REMOVAL', async (warnings) => {
      const { node, cluster } = serverOf(lab, 1)
      lab.crash(2)
      await cluster.remove('n2', force)
      await close(lab, 1)
      const text = 'gave up waiting for its removal from groups 0, 1 after 30000 ms'
      expect(warnings).to.have.lengthOf(1)
      expect(warnings[0]).to.include(`node n2 ${text}`)
      expect(node.status().troubles.filter((each) => each.text.includes(text))).to.have.lengthOf(1)
    }),
  )
})

describe('two of three nodes that remove themselves and close', () => {
  for (const delayMs of [0, 5, 20, 60])
    scenario(`both leave without a warning, ${delayMs} ms apart`, {}, (lab) =>
      withWarnings('QUORATE_REMOVAL', async (warnings) => {
        await expectWrites(lab)
        const leave = async (server: number) => {
          await lab.sleep(server * delayMs)
          await serverOf(lab, server).cluster.remove(`n${server + 1}`)
          await close(lab, server)
        }
        await Promise.all([0, 1].map(leave))
        await serverOf(lab, 2).cluster.explain('key', { timeoutMs: 5000 })
        expect(warnings).to.deep.equal([])
      }),
    )

  scenario('the second one is not refused because the first one has left during its check', {}, async (lab) => {
    await expectWrites(lab)
    await serverOf(lab, 2).cluster.transfer(0, 'n3')
    await serverOf(lab, 2).cluster.transfer(1, 'n3')
    // This makes n2 learn the new leader of the meta group.
    await serverOf(lab, 1).cluster.undrain('n2')
    // n1 cannot answer n2, so the check lasts until n1 has left.
    lab.partition([0], [1])
    const second = serverOf(lab, 1).cluster.remove('n2')
    await lab.sleep(200)
    await serverOf(lab, 0).cluster.remove('n1', force)
    await close(lab, 0)
    await second
  })
})

describe('the groups that a removal puts at risk', () => {
  const ids = ['a', 'b', 'c', 'd', 'e']
  const initial = makeClusterMap({ nodes: ids.map((id) => ({ id, address: `${id}:1` })), groups: 1 })
  const before = {
    ...initial,
    groups: [
      { id: 0, members: ['a', 'b', 'c'] },
      { id: 1, members: ['c', 'd', 'e'] },
    ],
  }

  /** Removes a node while only these nodes respond, and returns `group: unreachable nodes` for each group at risk. */
  function risks(nodeId: string, replacement: string, up: Record<string, Partial<PeerStatus>>): string[] {
    const healthy = { state: 'member', problems: [], failure: null, groups: [] }
    const responses = new Map(Object.entries(up).map(([id, more]) => [id, { id, ...healthy, ...more }]))
    const departure = { action: 'remove', nodeId, before, after: withoutNode(before, nodeId, replacement)! } as const
    return groupsAtRisk(departure, responses).map(({ group, unreachable }) => `${group}: ${unreachable}`)
  }

  it('include a group that needs the unreachable node back, but no group that the node is not in', () => {
    expect(risks('d', 'a', { a: {}, b: {}, c: {} })).to.deep.equal(['1: d,e'])
    expect(risks('a', 'd', { a: {}, b: {}, c: {} })).to.deep.equal([])
  })

  it('include the meta group alone', () => {
    expect(risks('a', 'd', { a: {}, c: {}, e: {} })).to.deep.equal(['0: b,d'])
  })

  it('count a node that has failed or is closing as unreachable', () => {
    const up = { a: {}, b: { failure: 'The log could not be written' }, c: {}, d: { isClosed: true as const } }
    expect(risks('a', 'd', up)).to.deep.equal(['0: b,d'])
  })

  it('count a corrupt replica as unreachable, but not the other replicas of its node', () => {
    const view = {
      group: 1,
      role: 'follower' as const,
      term: 2,
      leader: null,
      voters: [],
      silent: [],
      learners: [],
      receiving: null,
      commitIndex: 1,
      lastIndex: 1,
      durableIndex: 1,
    }
    const c = { failure: 'corrupt', failureScope: 'replica' as const, groups: [{ ...view, isStopped: true as const }] }
    expect(risks('a', 'd', { a: {}, c, d: {} })).to.deep.equal([])
    expect(risks('d', 'a', { a: {}, c, d: {} })).to.deep.equal(['1: c,e'])
  })

  it('follow the actual voters while they differ from the map', () => {
    const view = {
      group: 1,
      role: 'follower' as const,
      term: 2,
      leader: null,
      voters: ['a', 'b', 'c'],
      silent: [],
      learners: [],
      receiving: null,
      commitIndex: 1,
      lastIndex: 1,
      durableIndex: 1,
    }
    expect(risks('c', 'a', { c: { groups: [view] }, d: {}, e: {} })).to.include('1: a,b')
  })
})
