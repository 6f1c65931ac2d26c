/** Tests the co-location of the leaders of busy groups, with stub replicas and on real nodes. */
import { expect } from 'chai'
import { LeaderColocation, type SampledReplica } from '../../../src/cluster/balance/leader-colocation.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'

const same = () => ['a', 'b', 'c']

/** Groups 1, 2, … with these leaders, which have so many entries. */
function replicas(leaders: readonly (string | null)[], lastIndex: number): SampledReplica[] {
  return leaders.map((leader, at) => ({ group: at + 1, stopped: false, core: { leader, lastIndex } }))
}

function placesOf(
  leaders: readonly (string | null)[],
  entries: number,
  membersOf: (group: number) => readonly string[] = same,
): (string | undefined)[] {
  const gathering = new LeaderColocation()
  gathering.sample(replicas(leaders, 0), membersOf, 0)
  gathering.sample(replicas(leaders, entries), membersOf, 1000)
  return leaders.map((_, at) => gathering.preferredLeader(at + 1, membersOf(at + 1)))
}

describe('leader co-location', () => {
  it('targets the node with the most leaders, and breaks ties by node id', () => {
    expect(placesOf(['b', 'c', 'b'], 1000)).to.deep.equal(['b', 'b', 'b'])
    expect(placesOf(['c', 'b', 'a'], 1000)).to.deep.equal(['a', 'a', 'a'])
    expect(placesOf(['c#12', null, 'c#12'], 1000), 'lives of nodes').to.deep.equal(['c', 'c', 'c'])
  })

  it('has no target for idle groups', () => {
    expect(placesOf(['b', 'c', 'b'], 5)).to.deep.equal([undefined, undefined, undefined])
  })

  it('counts only groups with the same members', () => {
    const membersOf = (group: number) => (group < 3 ? ['a', 'b', 'c'] : ['b', 'c', 'd'])
    expect(placesOf(['a', 'a', 'd', 'b', 'd'], 1000, membersOf)).to.deep.equal(['a', 'a', 'd', 'd', 'd'])
  })

  it('moves the leaders of busy groups to one node, but respects a manual transfer', async function () {
    this.timeout(600_000)
    const cluster = await TestCluster.open(3)
    let isWriting = true
    const { kv } = cluster.nodes.get('n1')!
    // Read below, which may come before any writer's first put is through: leaders can be on one node from the start.
    await kv.put('key 0 0', 'value')
    const writers = Array.from({ length: 16 }, async (_, writer) => {
      for (let count = 0; isWriting; count++) await kv.put(`key ${writer} ${count % 100}`, 'value')
    })
    const leaders = () =>
      [...cluster.nodes.values()].flatMap((node) =>
        node.status().groups.flatMap(({ group, role }) => (role === 'leader' && group > 0 ? [node.id] : [])),
      )
    try {
      await until(() => leaders().length > 1 && new Set(leaders()).size === 1)
      const [place] = leaders()
      const other = [...cluster.nodes.keys()].find((id) => id !== place)!
      await cluster.nodes.get('n1')!.cluster.transfer(1, other)
      const written = async () => (await kv.get('key 0 0'))!.version
      // Time enough for several looks, by what is written meanwhile.
      const version = await written()
      // Each round has its own time limit, because a single one would demand a minimum throughput.
      for (let round = 0; round <= 20; round++)
        await until(async () => (await written()) > version + round, 'another round of writes')
      expect(leaders()).to.include(other)
    } finally {
      isWriting = false
      await Promise.all(writers)
      await cluster.close()
    }
  })
})
