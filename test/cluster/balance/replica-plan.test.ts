/** Tests the placement of replicas by zone, and the choice of successors, on cluster maps alone. */
import { expect } from 'chai'
import { nextMembers } from '../../../src/cluster/balance/placement.js'
import {
  missingGroups,
  withClosing,
  withFewerGroups,
  withGroupStarted,
  withGroups,
} from '../../../src/cluster/balance/rebalance-plan.js'
import {
  findNewcomer,
  withEvenReplicas,
  withMemberReplaced,
  withSuccession,
  withZonesSpread,
} from '../../../src/cluster/balance/replica-plan.js'
import type { BootstrapOptions, ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { withDrained, withNode, withoutNode, withReturned } from '../../../src/shard/map/node-changes.js'
import { countReplicas, Zones } from '../../../src/shard/map/replica-placement.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { firstSeed } from '../../support/seed.js'

const everybody = ({ nodes }: ClusterMap) => new Set(nodes.map(({ id }) => id))
const layoutOf = ({ groups }: ClusterMap) => groups.map(({ members }) => members.join(' '))

/** Starts or restarts a node. Its zone defaults to the first letter of its id, and is unset if empty. */
function started(map: ClusterMap, id: string, zone = id[0]): ClusterMap {
  const directoryId = map.nodes.find((node) => node.id === id)?.directoryId ?? 7
  const next = withNode(map, { id, address: id, directoryId, ...(zone && { zone }) })
  return decodeClusterMap(encodeClusterMap(next ?? map))
}

function cluster(list: string, options: BootstrapOptions = {}): ClusterMap {
  const ids = list.split(' ')
  const first = makeClusterMap({ ...options, nodes: ids.map((id) => ({ id, address: id })) })
  return ids.reduce((map, id) => started(map, id), first)
}

/** Returns the largest number of the nodes that share a zone. */
function crowdOf({ nodes }: ClusterMap, ids: readonly string[]): number {
  const zones = nodes.filter(({ id }) => ids.includes(id)).map(({ id, zone = id }) => zone)
  return Math.max(...zones.map((zone) => zones.filter((other) => other === zone).length))
}

/** Takes the rebalancer's steps until none is left. No step may put more of a group into its largest zone. */
function settled(first: ClusterMap): ClusterMap {
  let map = first
  for (let step = 0; step <= 2 * map.groups.length * map.replicas; step++) {
    const next = withZonesSpread(map, everybody(map)) ?? withEvenReplicas(map, everybody(map))
    if (next === null) return map
    for (const [at, { members }] of next.groups.entries())
      expect(crowdOf(next, members)).to.be.at.most(crowdOf(map, map.groups[at]!.members))
    map = next
  }
  return expect.fail(`The moves do not end: ${JSON.stringify(first)}`)
}

function expectBestSpread(map: ClusterMap): void {
  const eligible = map.nodes.filter(({ isDrained }) => !isDrained)
  const sizes = [...new Set(eligible.map(({ zone }) => zone))].map(
    (zone) => eligible.filter((node) => node.zone === zone).length,
  )
  for (const { id, members } of map.groups) {
    let best = 1
    while (sizes.reduce((sum, size) => sum + Math.min(size, best), 0) < members.length) best++
    if (crowdOf(map, members) !== best) expect.fail(`Group ${id} is crowded: ${JSON.stringify(map)}`)
  }
}

describe('placement by zone', () => {
  it('reaches the best spread in a bounded number of moves, for any zones and changes', () => {
    for (let seed = firstSeed; seed < firstSeed + 300; seed++) {
      const random = new SeededRandom(seed, 'zones')
      const zones = [...random.pick(['a', 'aaab', 'abc', 'aaaabbc', 'aaaaaabcd', 'abcde'])]
      const ids = Array.from({ length: random.integer(3, 12) }, (_, at) => `n${at}`)
      let map = cluster(ids.join(' '), {
        replicas: random.pick([1, 2, 3, 3, 3, 5, 5, 7]),
        groups: random.pick([undefined, 1, 9]),
      })
      for (const id of ids) map = started(map, id, '')
      for (const id of ids) map = settled(started(map, id, random.pick(zones)))
      for (const id of ids.slice(2, 7)) {
        expectBestSpread(map)
        const counts = countReplicas(map)
        for (const name of new Set(zones)) {
          const held = map.nodes.flatMap((node) => (node.zone === name && !node.isDrained ? counts.get(node.id)! : []))
          expect(Math.max(...held) - Math.min(...held), `seed ${seed}`).to.be.at.most(1)
        }
        const grown = withGroups(map, 1)
        const planned = [
          withoutNode(map, id, null)!,
          withoutNode(map, id, 'n0')!,
          withDrained(map, id)!,
          withGroupStarted(grown, grown.lastGroup!)!,
        ]
        // These changes need no repair afterwards.
        planned.forEach(expectBestSpread)
        const replaced = withMemberReplaced(map, 0, id, everybody(map))
        const others = [
          started(map, id, random.pick(zones)),
          started(map, `new-${id}`, random.pick(zones)),
          replaced ? withReturned(replaced, id)! : map,
        ]
        map = settled(random.pick([...planned, ...others]))
      }
      expectBestSpread(map)
    }
  })

  it('moves the replicas of several groups at once, each to another node', () => {
    const map = cluster('a1 a2 a3 b1 b2 b3 c1 c2 c3')
    const { groups } = withZonesSpread(map, everybody(map))!
    const added = groups.flatMap(({ members }, at) => members.filter((id) => !map.groups[at]!.members.includes(id)))
    expect(added.length).to.be.above(3).and.equal(new Set(added).size)
  })

  it('spreads nothing to a member that has restarted without a zone, or cannot take replicas', () => {
    const map = cluster('a1 a2 b1 c1', { groups: 1 })
    expect(withZonesSpread(started(map, 'c1', ''), everybody(map))).to.equal(null)
    expect(withZonesSpread(map, new Set(['a1', 'a2', 'b1']))).to.equal(null)
  })

  it('keeps the voters spread while two of them are being replaced', () => {
    const next = nextMembers({
      configuration: { voters: ['a1', 'b1', 'c1'], votersOutgoing: [], learners: ['a2', 'b2'] } as never,
      desiredNodes: ['a2', 'b2', 'c1'],
      reportedMembers: new Map(),
      isCaughtUp: (member) => member === 'a2',
      isActive: () => true,
      zones: new Zones(cluster('a1 a2 b1 b2 c1')),
    })
    expect(next?.voters).to.deep.equal(['a2', 'b1', 'c1'])
  })
})

describe('the replicas of a silent member', () => {
  const silent = new Set(['c1'])
  const three = cluster('a1 b1 c1')

  it('go to a new node in another zone only once the member is dead, and then all at once', () => {
    const map = started(three, 'a2')
    expect(findNewcomer(map, everybody(map), silent)).to.equal(undefined)
    expect(withEvenReplicas(map, everybody(map), silent)).to.equal(null)
    const next = withMemberReplaced(map, 1, 'c1', everybody(map), silent)!
    expect(next.successors).to.deep.equal([{ node: 'a2', groups: [0, 1, 2] }])
  })

  it('go to its own zone if that has a working node', () => {
    const map = started(started(three, 'a2'), 'c2')
    expect(layoutOf(withMemberReplaced(map, 0, 'c1', everybody(map))!)[0]).to.equal('a1 b1 c2')
  })

  it('are the first to move when the counts are evened out', () => {
    const map = started(cluster('a b c d e f'), 'g')
    expect(countReplicas(map).get('f')).to.equal(2)
    expect(countReplicas(withEvenReplicas(map, new Set('g'), new Set('f'))!).get('f')).to.equal(1)
  })

  it('stay if their group has no majority to replace them', () => {
    expect(findNewcomer(started(three, 'c2'), new Set(['c2']), new Set(['b1', 'c1']))).to.equal(undefined)
  })

  it('do not go to a returned member or to a standing spare during a restart', () => {
    const map = started(three, 'c2')
    const first = withReturned(withSuccession(map, findNewcomer(map, everybody(map), silent)!), 'c1')!
    const second = withReturned(withMemberReplaced(first, 0, 'c2', silent, new Set(['c2']))!, 'c2')!
    expect(findNewcomer(second, everybody(second), silent)).to.equal(undefined)
    const large = settled([...'defg'].reduce((each, id) => started(each, id), cluster('a b c', { groups: 1 })))
    expect(findNewcomer(large, everybody(large), new Set('a'))).to.equal(undefined)
  })

  it('close no group by their absence, and bring no removed group back by their return', () => {
    const six = [...'def'].reduce((each, id) => started(each, id), cluster('a b c', { groups: 1 }))
    const grown = withGroupStarted(withGroups(six, 1), 2)!
    const map = withSuccession(grown, { from: 'f', to: 'a', groups: grown.groups.slice(2) })
    expect(withFewerGroups(map)).to.equal(null)
    expect(missingGroups(withReturned(withClosing(map, 2)!, 'f')!)).to.equal(0)
  })

  it('move on through many successors without making the cluster add groups', () => {
    let map = three
    for (let number = 2; number < 9; number++) {
      map = started(map, `c${number}`)
      map = withSuccession(map, findNewcomer(map, everybody(map), new Set([`c${number - 1}`]))!)
      expect(missingGroups(map)).to.equal(0)
    }
    expect(layoutOf(map)).to.deep.equal(Array(3).fill('a1 b1 c8'))
  })
})
