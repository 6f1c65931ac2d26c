/** Tests which groups can do without a node, given the statuses of the other nodes. */
import { expect } from 'chai'
import { groupsWithoutMajority } from '../../src/cluster/bootstrap/rejoin.js'
import type { PeerStatus } from '../../src/cluster/peer-status.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'

type Replica = PeerStatus['groups'][number]

const voters = ['a', 'b', 'c']
const map = makeClusterMap({ nodes: voters.map((id) => ({ id, address: id })), groups: 1 })

/** Node b leads both groups. `replica` changes only group 1. */
function status(id: string, replica: Partial<Replica> | null = {}, node: Partial<PeerStatus> = {}): PeerStatus {
  const role = id === 'b' ? 'leader' : 'follower'
  const meta: Replica = {
    group: 0,
    role,
    term: 2,
    leader: 'b',
    voters,
    learners: [],
    silent: [],
    receiving: null,
    commitIndex: 1,
    lastIndex: 1,
    durableIndex: 1,
  }
  return {
    id,
    state: 'member',
    problems: [],
    failure: null,
    groups: replica ? [meta, { ...meta, group: 1, ...replica }] : [meta],
    ...node,
  }
}

describe('the groups that need a node with a corrupt directory', () => {
  const [b, c] = [status('b'), status('c')]
  const cases: [string, PeerStatus[], number[]][] = [
    ['two healthy nodes', [b, c], []],
    ['one node that responds at two addresses', [b, b], [0, 1]],
    ['a process with the same id', [b, status('a')], [0, 1]],
    ['a node that is joining', [b, status('c', {}, { state: 'joining' })], [0, 1]],
    ['a node that is closing', [b, status('c', {}, { isClosed: true })], [0, 1]],
    ['a node that has failed', [b, status('c', {}, { failureScope: 'node' })], [0, 1]],
    ['a replica that is being rebuilt', [b, status('c', {}, { failedReplicas: [{ group: 1 }] })], [1]],
    ['a stopped replica', [b, status('c', { isStopped: true })], [1]],
    ['a missing replica, which the leader has not noticed', [b, status('c', null)], [1]],
    ['an empty replica', [b, status('c', { voters: [] })], [1]],
    ['a new incarnation that does not vote yet', [status('b', { learners: ['c'] }), c], [1]],
    ['a voter that the leader cannot reach', [status('b', { silent: ['c'] }), c], [1]],
    ['a deposed leader', [b, status('c', { term: 3 })], [1]],
    ['no leader', [status('b', { role: 'candidate', leader: null }), c], [1]],
    ['four voters', [status('b', { voters: [...voters, 'd'] }), c], [1]],
    ['no replica that responds', [status('b', null), status('c', null)], [1]],
  ]
  for (const [name, statuses, groups] of cases)
    it(`are ${JSON.stringify(groups)} with ${name}`, () =>
      expect(groupsWithoutMajority(map, 'a', statuses)).to.deep.equal(groups))

  it('do not include a group of other nodes, unless the node still votes in it', () => {
    const moved = { ...map, groups: [map.groups[0]!, { id: 1, members: ['b', 'd', 'e'] }] }
    const ask = (voters: string[]) =>
      groupsWithoutMajority(moved, 'a', [status('b', { role: 'follower', voters }), status('c', null)])
    expect(ask(['b', 'd', 'e'])).to.deep.equal([])
    expect(ask(['a', 'b', 'd'])).to.deep.equal([1])
  })
})
