/** Tests the search for the leader of a group, in simulated time. */
import { expect } from 'chai'
import { encodeLeaderResponse, LeaderMethod } from '../../src/shard/leader-messages.js'
import { Leaders } from '../../src/shard/leaders.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { Router } from '../../src/shard/router.js'
import { failureOf } from '../support/conditions.js'
import { World } from '../transport/support/simulated-nodes.js'

describe('Leaders', () => {
  it('does not go back to a silent node while the other members hold an election', async () => {
    const world = new World()
    const { runtime } = world
    const electedAtMs = runtime.nowMs() + 1200
    const nodes = ['a', 'b', 'c'].map((id) => ({ id, address: id }))
    const router = new Router(makeClusterMap({ nodes }))
    const [silent, successor] = router.membersOf(1)
    for (const { id } of nodes) {
      const { messenger } = await world.node(id)
      messenger.handle(LeaderMethod.hold, async () =>
        encodeLeaderResponse(
          id === successor && runtime.nowMs() >= electedAtMs
            ? { isLeader: true, isDone: true, version: 0, index: 1 }
            : { isLeader: false, leader: '' },
        ),
      )
    }
    const { messenger } = await world.node('client')
    world.network.isolate(silent!)
    const leaders = new Leaders({ nodeId: 'client', runtime, messenger, router })
    const { signal } = new AbortController()
    const { node } = await runtime.settle(
      leaders.request({ group: 1, method: LeaderMethod.hold, timeoutMs: 10_000, signal }),
    )
    expect(node).to.equal(successor)
    expect(runtime.nowMs() - electedAtMs).to.be.at.most(50)
    await world.close()
  })

  it('names the disk as a possible cause if the leader has the request and does not complete it', async () => {
    const world = new World()
    const { runtime } = world
    const router = new Router(makeClusterMap({ nodes: [{ id: 'a', address: 'a' }] }))
    const leader = await world.node('a')
    leader.messenger.handle(LeaderMethod.hold, () => new Promise(() => {}))
    const { messenger } = await world.node('client')
    const leaders = new Leaders({ nodeId: 'client', runtime, messenger, router })
    const { signal } = new AbortController()
    const request = leaders.request({ group: 1, method: LeaderMethod.hold, timeoutMs: 10_000, signal })
    expect(await runtime.settle(failureOf(request)))
      .to.include({ code: 'TIMEOUT' })
      .and.to.have.property('message')
      .that.includes('full or stalled disk')
    await world.close()
  })
})
