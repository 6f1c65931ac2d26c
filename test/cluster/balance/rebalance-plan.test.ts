/** Tests the rebalancer's decisions on groups, members and shards as pure functions, on maps of any size. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../../src/base/errors.js'
import {
  afterNodeLeft,
  missingGroups,
  type ShardLoad,
  withClosing,
  withExtraGroup,
  withFewerGroups,
  withGroupStarted,
  withGroups,
  withLoadBalanced,
  withoutGroup,
  withPlacement,
  withStrayShardsReassigned,
} from '../../../src/cluster/balance/rebalance-plan.js'
import { withEvenReplicas } from '../../../src/cluster/balance/replica-plan.js'
import { assignmentsOf, type ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { wantedGroups } from '../../../src/shard/map/group-count.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { withDrained, withNode, withoutNode, withUndrained } from '../../../src/shard/map/node-changes.js'
import { withOwners, withTargets } from '../../../src/shard/map/shard-changes.js'
import { fc } from '../../support/fast-check.js'

const nodesOf = (count: number) =>
  Array.from({ length: count }, (_, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${7001 + at}` }))

const founded = (nodes: number, groups = 2, shards = 64) => makeClusterMap({ nodes: nodesOf(nodes), groups, shards })

function joined(map: ClusterMap, count: number): ClusterMap {
  let next = map
  for (let at = 0; at < count; at++)
    next = withNode(next, { id: `m${next.epoch}`, address: `later ${next.epoch}`, directoryId: 1 + at })!
  return next
}

const withOneMore = (map: ClusterMap) => withExtraGroup(map, `request ${map.epoch}`)!

/** The groups to which the shards are to go, or where they stay. */
const wantedPlaces = (map: ClusterMap) => assignmentsOf(map).map(({ group, target }) => target || group)

function sizes(map: ClusterMap): number[] {
  const places = wantedPlaces(map)
  return map.groups
    .filter(({ id, isClosing }) => id !== 0 && !isClosing)
    .map(({ id }) => places.filter((group) => group === id).length)
}

/** Does all that the map wants of groups and shards. */
function settled(map: ClusterMap): ClusterMap {
  let next = map
  for (const { id } of map.groups) next = withGroupStarted(next, id) ?? next
  const moving = assignmentsOf(next).filter(({ target }) => target !== 0)
  for (const group of new Set(moving.map(({ target }) => target))) {
    const arrived = moving.filter(({ target }) => target === group)
    next = withOwners(
      next,
      group,
      arrived.map(({ shard, epoch }) => [shard, epoch + 2]),
      0,
    )!
  }
  for (const { id } of next.groups) next = withoutGroup(next, id) ?? next
  return next
}

/** With the groups that its nodes ask for. */
const grown = (map: ClusterMap) => (missingGroups(map) === 0 ? map : settled(withGroups(map, missingGroups(map))))

const spread = (numbers: readonly number[]) => Math.max(...numbers) - Math.min(...numbers)

const countMoved = (before: ClusterMap, after: ClusterMap) => {
  const places = wantedPlaces(before)
  return wantedPlaces(after).filter((group, shard) => group !== places[shard]).length
}

const everybody = ({ nodes }: ClusterMap) => new Set(nodes.map(({ id }) => id))

function placesOf(map: ClusterMap): number[] {
  return map.nodes
    .filter(({ isDrained }) => !isDrained)
    .map(({ id }) => map.groups.filter(({ members }) => members.includes(id)).length)
}

describe('the plan for scaling out', () => {
  it('keeps the initial ratio of groups to nodes, rounded down, from 1 to 30 nodes', () => {
    let map = founded(1)
    const counts: number[] = []
    for (let nodes = 1; nodes <= 30; nodes++) {
      if (nodes > 1) map = joined(map, 1)
      expect(missingGroups(map), `${nodes} nodes`).to.be.within(0, 1)
      map = grown(map)
      counts.push(map.groups.length - 1)
      expect(spread(sizes(map))).to.be.at.most(1)
    }
    expect([1, 3, 4, 5, 6, 30].map((nodes) => counts[nodes - 1])).to.deep.equal([2, 2, 2, 3, 4, 20])
  })

  it('scales a map of an earlier release in the same way, even if nodes joined after bootstrap', () => {
    const map = joined(founded(3), 3)
    const { initialSize: founding, ...old } = map
    expect(founding).to.deep.equal({ groups: 2, nodes: 3 })
    expect(missingGroups(old)).to.equal(2)
    expect(grown(old)).to.deep.equal(grown(map))
  })

  it('S8: keeps shard counts within one of each other with minimal moves as groups are added and removed', async () => {
    const change = fc.constantFrom('add', 'add', 'remove', 'node', 'drain')
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 6 }),
        fc.integer({ min: 1, max: 5 }),
        fc.integer({ min: 5, max: 200 }),
        fc.array(fc.tuple(change, fc.nat()), { maxLength: 20 }),
        (nodes, groups, shards, changes) => {
          let map = founded(nodes, groups, shards)
          for (const [kind, at] of changes) {
            const before = map
            const present = map.groups.filter(({ id }) => id !== 0)
            if (kind === 'add' && present.length < shards) {
              map = settled(withOneMore(map))
              expect(countMoved(before, map)).to.equal(Math.floor(shards / (present.length + 1)))
            } else if (kind === 'remove' && present.length > 1) {
              const { id } = present[at % present.length]!
              const had = wantedPlaces(map).filter((group) => group === id).length
              map = settled(withClosing(map, id)!)
              expect(countMoved(before, map)).to.equal(had)
              expect(map.groups.some((group) => group.id === id)).to.equal(false)
            } else if (kind === 'node') map = grown(joined(map, 1))
            else if (kind === 'drain' && map.nodes.filter(({ isDrained }) => !isDrained).length > 1)
              map = withDrained(map, map.nodes.find(({ isDrained }) => !isDrained)!.id)!
            else continue
            expect(spread(sizes(map))).to.be.at.most(1)
            expect(decodeClusterMap(encodeClusterMap(map))).to.deep.equal(map)
            // What somebody has decided about groups by hand nobody undoes.
            if (kind === 'add' || kind === 'remove') expect(missingGroups(map)).to.equal(0)
            // Its members are on nodes that can have them, as many as there should be.
            const able = map.nodes.filter(({ isDrained }) => !isDrained).map(({ id }) => id)
            for (const { members } of map.groups) {
              expect(able).to.include.members([...members])
              expect(members.length).to.equal(Math.min(map.replicas, able.length))
            }
          }
        },
      ),
      { numRuns: 100 },
    )
  })

  it('keeps a manual change of the group count until the node count calls for the same number', () => {
    const three = founded(3)
    const more = settled(withOneMore(three))
    expect([wantedGroups(more), wantedGroups(joined(more, 1)), wantedGroups(joined(more, 3))]).to.deep.equal([3, 3, 4])
    const six = grown(joined(three, 3))
    const fewer = settled(withClosing(six, 4)!)
    expect(missingGroups(fewer)).to.equal(0)
    expect(missingGroups(joined(fewer, 3))).to.equal(2)
    let back = fewer
    for (const { id } of six.nodes.slice(0, 3)) back = withoutNode(back, id, null)!
    expect(back).to.not.have.property('extraGroups')
  })

  it('assigns no shards to a group that has not started, and can pick another node to start it', () => {
    const map = joined(founded(3), 3)
    const planned = withGroups(map, 1)
    const { id, beginsOn } = planned.groups.at(-1)!
    expect(() => withTargets(planned, [[0, id]])).to.throw(InvalidArgumentError)
    expect(wantedPlaces(planned)).to.not.include(id)
    const other = withGroups(map, 1, new Set([beginsOn!.node])).groups.at(-1)!
    expect(other.beginsOn!.node).to.not.equal(beginsOn!.node)
    const only = withGroups(map, 1, everybody(map)).groups.at(-1)!
    expect(only.beginsOn).to.not.equal(undefined)
    // Nor is anything left of it when its node goes before it has begun.
    const without = withoutNode(planned, beginsOn!.node, null)!
    expect(without.groups.map((group) => group.id)).to.deep.equal([0, 1, 2])
    expect(decodeClusterMap(encodeClusterMap(without))).to.deep.equal(without)
  })

  it('reassigns a shard that arrives at a closing group, and ignores reports from a closed group', () => {
    const moving = withTargets(founded(3), [[0, 2]])!
    const closing = withClosing(moving, 2)!
    expect(withStrayShardsReassigned(closing)).to.equal(null)
    const late = withOwners(closing, 2, [[0, 2]], 0)!
    const placed = withStrayShardsReassigned(late) ?? late
    expect(wantedPlaces(placed)).to.not.include(2)
    const gone = settled(placed)
    expect(gone.groups.map(({ id }) => id)).to.deep.equal([0, 1])
    expect(withOwners(gone, 2, [[1, 100]], 0)).to.equal(null)
    expect(withClosing(gone, 2), 'who repeats it is done').to.equal(null)
    expect(() => withClosing(gone, 3)).to.throw(InvalidArgumentError)
    expect(settled(withOneMore(gone)).groups.map(({ id }) => id)).to.deep.equal([0, 1, 3])
  })

  it('closes groups only if there are twice as many as needed, and keeps the initial ones', () => {
    let map = grown(joined(founded(3), 9))
    expect(map.groups.length - 1).to.equal(8)
    const leave = (count: number) => {
      for (let left = count; left > 0; left--) map = withoutNode(map, map.nodes.at(-1)!.id, null)!
    }
    leave(5)
    expect(wantedGroups(map)).to.equal(4)
    let closed = 0
    for (let next = withFewerGroups(map); next !== null; next = withFewerGroups(map)) {
      expect(withFewerGroups(next), 'one at a time').to.equal(null)
      map = settled(next)
      closed++
    }
    expect(closed).to.equal(1)
    leave(6)
    for (let next = withFewerGroups(map); next !== null; next = withFewerGroups(map)) map = settled(next)
    expect(map.groups.length - 1).to.equal(3)
    expect(withFewerGroups(founded(1))).to.equal(null)
  })

  it('moves replicas to new nodes one at a time, and leaves the bootstrap placement alone', () => {
    for (const nodes of [1, 2, 3, 5, 7])
      expect(withEvenReplicas(founded(nodes), everybody(founded(nodes)))).to.equal(null)
    for (const [founders, more] of [
      [3, 1],
      [3, 2],
      [1, 6],
      [5, 4],
    ] as const) {
      let map = joined(founded(founders, 4), more)
      let steps = 0
      for (
        let next = withEvenReplicas(map, everybody(map));
        next !== null;
        next = withEvenReplicas(map, everybody(map))
      ) {
        const before = map
        const changed = next.groups.filter((group, at) => group !== before.groups[at])
        expect(changed).to.have.length(1)
        expect(changed[0]!.members.length).to.equal(3)
        map = next
        steps++
      }
      expect(Math.min(...placesOf(map)), `${founders} founders and ${more} more`).to.be.above(0)
      expect(steps).to.be.below(20)
      expect(Math.max(...placesOf(map)) - placesOf(map).at(0)!).to.be.at.most(1)
    }
    const map = joined(founded(3), 1)
    expect(withEvenReplicas(map, new Set(['n1', 'n2', 'n3'])), 'nobody gives places to who is not there').to.equal(null)
  })
})

describe('the plan for undraining a node', () => {
  it('restores the share of an initial or later member, and moves no replicas to other nodes', () => {
    for (const [founders, more, id] of [
      [3, 0, 'n1'],
      [4, 0, 'n1'],
      [5, 0, 'n2'],
      [3, 3, 'n3'],
      [3, 3, 'm2'],
    ] as const) {
      const what = `${id} of ${founders} founders and ${more} more`
      const even = (from: ClusterMap) => {
        let map = from
        for (
          let next = withEvenReplicas(map, everybody(map));
          next !== null;
          next = withEvenReplicas(map, everybody(map))
        )
          map = next
        return map
      }
      const placesIn = ({ groups }: ClusterMap, node: string) =>
        groups.filter(({ members }) => members.includes(node)).length
      const drained = withDrained(even(grown(joined(founded(founders), more))), id)!
      expect(placesIn(drained, id), what).to.equal(0)
      expect(placesIn(even(drained), id), what).to.equal(0)
      const back = even(withUndrained(drained, id)!)
      expect(Math.max(...placesOf(back)) - placesIn(back, id), what).to.be.within(0, 1)
      for (const { id: group, members } of back.groups) {
        expect(members.length).to.equal(3)
        const before = drained.groups.find((each) => each.id === group)!.members
        for (const member of members) if (member !== id) expect(before, what).to.include(member)
      }
      expect(missingGroups(back), what).to.equal(0)
    }
  })
})

describe('the plan for balancing load', () => {
  const six = grown(joined(founded(3), 3))
  const idle: ShardLoad = { operationsPerSecond: 0, bytes: 0 }
  const loadsOf = (map: ClusterMap, load: (shard: number, group: number) => Partial<ShardLoad>) =>
    new Map(assignmentsOf(map).map(({ shard, group }) => [shard, { ...idle, ...load(shard, group) }]))
  const burdens = (map: ClusterMap, loads: ReadonlyMap<number, ShardLoad>, kind: keyof ShardLoad) =>
    map.nodes.map(({ id }) =>
      wantedPlaces(map).reduce(
        (sum, group, shard) =>
          sum + (map.groups.find((each) => each.id === group)!.members.includes(id) ? loads.get(shard)![kind] : 0),
        0,
      ),
    )
  /** Moves one shard after the other until nothing is to be gained. */
  function relieve(from: ClusterMap, loads: ReadonlyMap<number, ShardLoad>): { map: ClusterMap; moves: number } {
    let map = from
    let moves = 0
    for (let next = withLoadBalanced(map, loads); next !== null; next = withLoadBalanced(map, loads)) {
      map = settled(next)
      expect(++moves).to.be.at.most(map.shards)
    }
    return { map, moves }
  }

  it('moves nothing if every node has a replica of every group', () => {
    for (const nodes of [1, 2, 3])
      expect(
        withLoadBalanced(
          founded(nodes),
          loadsOf(founded(nodes), (shard) => ({ operationsPerSecond: shard * 1000 })),
        ),
      ).to.equal(null)
  })

  it('moves nothing if the cluster is idle or balanced', () => {
    expect(
      withLoadBalanced(
        six,
        loadsOf(six, (shard) => ({ operationsPerSecond: shard === 0 ? 400 : 0 })),
      ),
    ).to.equal(null)
    expect(
      withLoadBalanced(
        six,
        loadsOf(six, () => ({ operationsPerSecond: 1000, bytes: 2 ** 30 })),
      ),
    ).to.equal(null)
  })

  it('moves shards away from the node with the most operations or the most bytes', () => {
    for (const kind of ['operationsPerSecond', 'bytes'] as const) {
      const loads = loadsOf(six, (_, group) => ({ [kind]: (group <= 2 ? 9 : 1) * 2 ** 28 }))
      const before = Math.max(...burdens(six, loads, kind))
      const { map, moves } = relieve(six, loads)
      const after = burdens(map, loads, kind)
      const mean = after.reduce((sum, each) => sum + each, 0) / after.length
      expect(Math.max(...after)).to.be.below(before)
      expect(Math.max(...after)).to.be.at.most(mean * 1.31)
      expect(moves).to.be.below(20)
    }
  })

  it('keeps a hot shard in place, and moves other shards away from it', () => {
    const loads = loadsOf(six, (shard) => ({ operationsPerSecond: shard === 0 ? 50_000 : 1000 }))
    const { map } = relieve(six, loads)
    expect(wantedPlaces(map)[0]).to.equal(wantedPlaces(six)[0])
    const hot = map.groups.find(({ id }) => id === wantedPlaces(map)[0])!.members
    const beside = wantedPlaces(map).filter((group) =>
      map.groups.find(({ id }) => id === group)!.members.some((node) => hot.includes(node)),
    )
    expect(beside.length).to.be.below(map.shards / 2)
  })

  it('terminates for any load, and never increases the highest load of a node', async () => {
    await fc.assert(
      fc.property(fc.array(fc.nat({ max: 5000 }), { minLength: 64, maxLength: 64 }), (paces) => {
        const loads = loadsOf(six, (shard) => ({ operationsPerSecond: paces[shard]! }))
        const { map } = relieve(six, loads)
        expect(Math.max(...burdens(map, loads, 'operationsPerSecond'))).to.be.at.most(
          Math.max(...burdens(six, loads, 'operationsPerSecond')),
        )
      }),
      { numRuns: 50 },
    )
  })
})

describe('a map of 4,096 shards', () => {
  it('grows from 2 groups to 100 and back, and encodes to less than 64 KiB', () => {
    let map = grown(joined(founded(3, 2, 4096), 147))
    expect(map.groups.length - 1).to.equal(100)
    expect(spread(sizes(map))).to.be.at.most(1)
    const encoded = encodeClusterMap(map)
    expect(encoded.length).to.be.below(64 * 1024)
    expect(decodeClusterMap(encoded)).to.deep.equal(map)
    for (const { id } of map.groups.slice(3)) map = withClosing(map, id)!
    map = settled(map)
    expect(sizes(map)).to.deep.equal([2048, 2048])
  })
})

describe('the shard controller tests of the labs', () => {
  const join = (map: ClusterMap) => settled(withOneMore(map))
  const leave = (map: ClusterMap, ...ids: number[]) => settled(ids.reduce((next, id) => withClosing(next, id)!, map))
  /** No shard goes from one group to another when both are there before and after. */
  const isMinimal = (before: ClusterMap, after: ClusterMap) => {
    const stays = (id: number) => after.groups.some((group) => group.id === id)
    const isOld = (id: number) => before.groups.some((group) => group.id === id)
    const places = wantedPlaces(after)
    return wantedPlaces(before).every((group, shard) => {
      const now = places[shard]!
      return now === group || !stays(group) || !isOld(now)
    })
  }

  it('shardcfg TestBasic: every shard has a group while two groups join and two leave', () => {
    const one = founded(3, 1, 12)
    const two = join(one)
    const three = join(two)
    const left = leave(three, 1)
    const last = leave(left, 2)
    const counts = [one, two, three, left, last].map((map) => sizes(map).sort())
    expect(counts).to.deep.equal([[12], [6, 6], [4, 4, 4], [6, 6], [12]])
    expect(last.groups.map(({ id }) => id)).to.deep.equal([0, 3])
  })

  it('TestBasic: manual moves persist and raise the epoch, and joins and leaves move the fewest shards', () => {
    let map = join(founded(3, 1, 10))
    for (let shard = 0; shard < 10; shard++) {
      const before = map
      const to = shard < 5 ? 2 : 1
      map = settled(withTargets(map, [[shard, to]]) ?? map)
      if (wantedPlaces(before)[shard] !== to) expect(map.epoch).to.be.above(before.epoch)
    }
    expect(wantedPlaces(map)).to.deep.equal([2, 2, 2, 2, 2, 1, 1, 1, 1, 1])
    for (let count = 0; count < 5; count++) {
      const before = map
      map = join(map)
      expect(isMinimal(before, map)).to.equal(true)
    }
    for (const id of [3, 4, 5, 6, 7]) {
      const before = map
      map = leave(map, id)
      expect(isMinimal(before, map)).to.equal(true)
    }
  })

  it('TestMinimalAgain: at most four of ten shards move when a third group joins or one leaves', () => {
    const two = join(founded(3, 1, 10))
    const three = join(two)
    expect(countMoved(two, three)).to.be.at.most(4)
    expect(countMoved(three, leave(three, 1))).to.be.at.most(4)
  })

  it('TestMulti: several groups join and leave at once, and the plan is deterministic', () => {
    const one = founded(3, 1, 10)
    const four = settled(withGroups(one, 3))
    expect(sizes(four).sort()).to.deep.equal([2, 2, 3, 3])
    expect(isMinimal(one, four)).to.equal(true)
    const two = leave(four, 2, 3)
    expect(sizes(two).sort()).to.deep.equal([5, 5])
    expect(isMinimal(four, two)).to.equal(true)
    expect(withGroups(decodeClusterMap(encodeClusterMap(one)), 3)).to.deep.equal(withGroups(one, 3))
  })
})

describe('a node that leaves before it has started its group', () => {
  it('does not leave another new group without shards', () => {
    const map = withGroupStarted(withGroups(joined(founded(3), 3), 2), 3)!
    const { node } = map.groups.find(({ id }) => id === 4)!.beginsOn!
    for (const next of [withoutNode(map, node, null), withDrained(map, node)]) {
      expect(sizes(next!)).to.deep.equal([32, 32, 0])
      expect(sizes(afterNodeLeft(map, next)!)).to.have.members([21, 21, 22])
    }
  })
})

describe('the placement without `bootstrap.groups`', () => {
  const byDefault = (nodes: number, options = {}) => makeClusterMap({ nodes: nodesOf(nodes), ...options })
  const shrunk = (map: ClusterMap) => map.nodes.slice(3).reduce((next, { id }) => withoutNode(next, id, null)!, map)

  /** Takes the rebalancer's steps until none is left, and passes each map through its encoding. */
  function rebalanced(start: ClusterMap): ClusterMap {
    const map = decodeClusterMap(encodeClusterMap(grown(settled(start))))
    const present = new Set(map.nodes.map(({ id }) => id))
    const next = withFewerGroups(map) ?? withEvenReplicas(map, present) ?? withPlacement(map)
    return next === null ? map : rebalanced(next)
  }

  it('leaves the second group empty while every member holds all data', () => {
    for (const map of [byDefault(1), byDefault(3), byDefault(5, { replicas: 5 }), joined(byDefault(1), 2)]) {
      expect(sizes(map)).to.deep.equal([64, 0])
      expect(rebalanced(map)).to.deep.equal(map)
    }
  })

  it('has another list id than two filled groups', () => {
    expect(byDefault(3).clusterId).not.to.equal(founded(3).clusterId)
  })

  it('gives each initial member a share, and needs no rebalancing', () => {
    for (const replicas of [1, 2, 3, 5, 7])
      for (let count = replicas + 1; count <= 30; count++) {
        const map = byDefault(count, { replicas })
        const held = map.nodes.map(({ id }) => map.groups.slice(1).filter(({ members }) => members.includes(id)).length)
        for (const groups of held) expect(groups, `${count} nodes, ${replicas} replicas`).to.be.within(1, 2)
        expect(Math.max(...sizes(map)) - Math.min(...sizes(map))).to.be.at.most(1)
        expect(rebalanced(map)).to.deep.equal(map)
      }
    expect(sizes(byDefault(30, { shards: 3 }))).to.deep.equal([1, 1, 1])
  })

  it('spreads the shards as the cluster grows, and gathers them as it shrinks', () => {
    const four = rebalanced(joined(byDefault(3), 1))
    expect(sizes(four)).to.deep.equal([32, 32])
    expect(sizes(rebalanced(shrunk(four)))).to.deep.equal([64, 0])
    expect(sizes(rebalanced(withDrained(four, 'n1')!))).to.deep.equal([64, 0])
    const six = rebalanced(joined(byDefault(1), 5))
    expect(sizes(six)).to.deep.equal([16, 16, 16, 16])
    expect(sizes(rebalanced(shrunk(six)))).to.deep.equal([64, 0, 0])
    expect(sizes(rebalanced(shrunk(byDefault(6))))).to.deep.equal([64, 0, 0, 0])
  })

  it('leaves a shard where an operator has moved it, and still spreads the others later', () => {
    const map = rebalanced(withTargets(byDefault(3), [[0, 2]])!)
    expect(sizes(map)).to.deep.equal([63, 1])
    expect(sizes(rebalanced(joined(map, 1)))).to.deep.equal([32, 32])
    expect(sizes(rebalanced(joined(map, 3)))).to.deep.equal([16, 16, 16, 16])
  })

  it('spreads the shards while an operator has added a group', () => {
    const map = rebalanced(withOneMore(byDefault(3)))
    expect(sizes(map)).to.deep.equal([22, 21, 21])
    expect(sizes(rebalanced(withClosing(map, 3)!))).to.deep.equal([64, 0])
  })

  it('does not refill an empty group when another group is removed', () => {
    const map = rebalanced(shrunk(byDefault(6)))
    for (const group of [1, 4]) expect(sizes(rebalanced(withClosing(map, group)!))).to.deep.equal([64, 0, 0])
  })

  it('does not apply to a cluster with explicit groups', () => {
    expect(sizes(rebalanced(shrunk(rebalanced(joined(founded(3), 1)))))).to.deep.equal([32, 32])
  })
})
