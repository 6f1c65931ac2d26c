/** Tests which nodes the cluster map records as taking the place of another. */
import { expect } from 'chai'
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { withDrained, withNode, withoutNode, withUndrained } from '../../../src/shard/map/node-changes.js'

const mapOf = (ids: string) => makeClusterMap({ nodes: [...ids].map((id) => ({ id, address: id })), groups: 3 })
const add = (map: ClusterMap, id: string) => withNode(map, { id, address: id, directoryId: 1 })!
const groups = [0, 1, 2, 3]

describe('the successors in the cluster map', () => {
  it('are not the nodes that make a cluster grow, or that share the replicas of a removed one', () => {
    expect(add(add(add(mapOf('a'), 'b'), 'c'), 'd')).to.not.have.property('successors')
    expect(withoutNode(mapOf('abcd'), 'a', null)).to.not.have.property('successors')
  })

  it('include a named replacement, with only the groups that it takes over', () => {
    const map = mapOf('abcd')
    const gained = map.groups.filter(({ members }) => !members.includes('d')).map(({ id }) => id)
    expect(withoutNode(map, 'a', 'd')!.successors).to.deep.equal([{ node: 'd', groups: gained }])
  })

  it('include a node that is undrained into its old place', () => {
    expect(withUndrained(withDrained(mapOf('abc'), 'c')!, 'c')!.successors).to.deep.equal([{ node: 'c', groups }])
  })

  it('survive other changes and the encoding, until they leave', () => {
    const map = decodeClusterMap(encodeClusterMap(add(add(withoutNode(mapOf('abc'), 'c', null)!, 'd'), 'e')))
    expect(map).to.deep.include({ removed: ['c'], successors: [{ node: 'd', groups }] })
    expect(withoutNode(map, 'd', null)).to.deep.include({ removed: ['c', 'd'], successors: [{ node: 'e', groups }] })
  })

  it('come with a limited list of removed nodes', () => {
    let map = mapOf('abc')
    for (let number = 0; number < 40; number++) map = withoutNode(add(map, `n${number}`), `n${number}`, null)!
    expect(map.removed).to.have.length(32).and.include('n39')
  })
})
