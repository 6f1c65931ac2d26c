/** Tests the co-location of the leaders of busy groups, with stub replicas and on whole nodes in simulated time. */
import { expect } from 'chai'
import { LeaderColocation, type SampledReplica } from '../../../src/cluster/balance/leader-colocation.js'
import { withSimulatedCluster } from '../check/support.js'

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

  it('moves the leaders of busy groups to one node, but respects a manual transfer', () =>
    withSimulatedCluster(
      'abc',
      async (cluster) => {
        const { runtime } = cluster
        const leaders = () => [cluster.leaderOf(1), cluster.leaderOf(2)]
        const haveLeaders = () => !leaders().includes(undefined)
        const areTogether = () => haveLeaders() && new Set(leaders()).size === 1
        // Only elections can separate the leaders, because the result of a transfer would be respected.
        const depose = async (leader: string) => {
          cluster.network.isolate(leader)
          await runtime.sleep(3000)
          cluster.network.heal()
          await runtime.sleep(1000)
          await cluster.until(haveLeaders, 100)
        }
        for (let round = 0; areTogether(); round++) {
          await depose(cluster.leaderOf(1)!)
          if (!areTogether()) break
          // Groups that lose their leader at the same time tend to elect the same one, so now only one loses it.
          const other = [...'abc'].filter((id) => id !== cluster.leaderOf(1))[(round >> 1) % 2]!
          await cluster.node('a').cluster.transfer(2, other)
          await depose(other)
        }
        const { kv } = await cluster.openClient()
        const write = async (durationMs: number) => {
          for (const endMs = runtime.nowMs() + durationMs; runtime.nowMs() < endMs; await runtime.sleep(15))
            await Promise.all(Array.from({ length: 8 }, (_, at) => kv.put(`key ${at}`, 'value')))
        }
        await write(4000)
        expect(areTogether()).to.equal(true)
        // Of two nodes with one leader each, the rule prefers the first, so it would never choose c.
        const place = cluster.leaderOf(1)
        expect(place).to.not.equal('c')
        await cluster.node('a').cluster.transfer(1, 'c')
        await write(4000)
        expect(leaders()).to.deep.equal(['c', place])
      },
      { groups: 2 },
    ))
})
