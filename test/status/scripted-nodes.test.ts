/** Tests the status of a cluster whose nodes' responses are scripted here. */
import { expect } from 'chai'
import { RefusedError } from '../../src/base/errors.js'
import { systemRuntime } from '../../src/base/runtime.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { withDrained } from '../../src/shard/map/node-changes.js'
import { Router } from '../../src/shard/router.js'
import { statusOfCluster } from '../../src/status/cluster-status.js'
import type { NodeStatus } from '../../src/status/node-status.js'
import type { MessengerFace } from '../../src/transport/rpc/messenger.js'

const ids = ['a', 'b', 'c']
const map = makeClusterMap({ nodes: ids.map((id) => ({ id, address: id })), groups: 1 })
const forbidden = new RefusedError('NOT_ALLOWED', 'not allowed')

function messengerOf(respond: (address: string) => Uint8Array | Error): MessengerFace {
  const request = async (address: string) => {
    const response = respond(address)
    if (response instanceof Error) throw response
    return response
  }
  return { request } as unknown as MessengerFace
}

/** A report with only the required fields. Node `a` leads both groups. */
function reportOf(id: string): Uint8Array {
  const role = id === 'a' ? 'leader' : 'follower'
  const groups = [0, 1].map((group) => ({ group, role, term: 1, leader: 'a', voters: ids, learners: [], silent: [] }))
  return Buffer.from(JSON.stringify({ id, state: 'member', groups, problems: [], failure: null }))
}

function statusWith(respond: (address: string) => Uint8Array | Error, router = new Router(map)) {
  const own = () => ({ role: 'client' }) as NodeStatus
  return statusOfCluster({ messenger: messengerOf(respond), router, nodeId: 'client', runtime: systemRuntime, own }, {})
}

describe('the status of a cluster', () => {
  it('takes draining and the shortage of nodes from the map', async () => {
    const { nodes, problems } = await statusWith(reportOf, new Router(withDrained(map, 'c')!))
    expect(nodes.map(({ drain }) => drain)).to.deep.equal([undefined, undefined, 'draining'])
    expect(problems.join()).to.include('too few nodes')
  })

  it('has the highest protocol version that a node reports, and the release that it names', async () => {
    const extras = { a: { protocolVersion: 4 }, b: { protocolVersion: 5, release: '9.0.0' } } as Record<string, object>
    const { protocolVersion, nodes } = await statusWith((id) =>
      Buffer.from(JSON.stringify({ ...JSON.parse(String(reportOf(id))), ...extras[id] })),
    )
    expect([protocolVersion, nodes[1]!.status!.release]).to.deep.equal([5, '9.0.0'])
  })

  it('does not show a node that refuses a restricted client as dead, even if it leads', async () => {
    for (const refusing of ids) {
      const { groups, problems, warnings } = await statusWith((id) => (id === refusing ? forbidden : reportOf(id)))
      expect(problems).to.deep.equal([])
      expect(warnings?.join()).to.include(`node ${refusing} does not permit`)
      for (const group of groups) expect(group).to.deep.include({ leader: 'a', responding: ids })
    }
  })
})

describe('the status of a cluster with an invalid response', () => {
  const valid = JSON.parse(Buffer.from(reportOf('c')).toString())
  const responses = {
    'is not JSON': '{',
    'is null': 'null',
    'has no groups': JSON.stringify({ ...valid, groups: undefined }),
    'has a number among its problems': JSON.stringify({ ...valid, problems: [1] }),
    'has a group without voters': JSON.stringify({ ...valid, groups: [{ ...valid.groups[0], voters: null }] }),
  }
  for (const [fault, text] of Object.entries(responses))
    it(`reports a node whose response ${fault} as not responding`, async () => {
      const { problems } = await statusWith((id) => (id === 'c' ? Buffer.from(text) : reportOf(id)))
      expect(problems).to.deep.equal(['node c does not respond: The response is not the status of a node'])
    })

  it('names the node that has taken over an address', async () => {
    const { problems } = await statusWith((id) => reportOf(id === 'c' ? 'b' : id))
    expect(problems).to.deep.equal(['node c does not respond: its address c is used by node b'])
  })
})
