/** A client whose map has the leader where it is no more. */
import { expect } from 'chai'
import { encodeIntroduction } from '../../../src/cluster/bootstrap/introduction.js'
import { MapKeeper } from '../../../src/cluster/map-keeper.js'
import { ReplyStatus } from '../../../src/engine/kv/codec/kv-protocol.js'
import { encodeClusterMap } from '../../../src/shard/map/cluster-map.js'
import { Router } from '../../../src/shard/router.js'
import type { MessengerFace } from '../../../src/transport/rpc/messenger.js'
import { ClientFixture, keyIn, router as known, watch } from '../support/client-fixture.js'

/** Far longer than the test: what is found is not found by the usual look at the map. */
const refreshIntervalMs = 60_000

describe('a leader that has moved', () => {
  it('is found as soon as it cannot be reached, and the map is not asked for in a tight loop', async () => {
    const router = new Router(known.map)
    const fixture = new ClientFixture({ router, onMapInDoubt: () => keeper.refreshSoon() })
    const { runtime, client } = fixture
    const nodes = known.map.nodes.map((node) => (node.id === 'b' ? { ...node, address: 'new address of b' } : node))
    const later = encodeClusterMap({ ...known.map, nodes, epoch: known.map.epoch + 1 })
    let hasLater = false
    let timesAsked = 0
    const request = async () => {
      timesAsked++
      const map = hasLater ? later : new Uint8Array(0)
      return encodeIntroduction({ nodeId: '', incarnation: 0, address: '', epoch: 0, map })
    }
    const messenger = { address: 'client:1', request } as unknown as MessengerFace
    const nothing = { hints: [], self: null, local: () => undefined, store: async () => {} }
    const keeper = new MapKeeper({ runtime, messenger, router, client, refreshIntervalMs, ...nothing })

    const put = watch(client.put(keyIn(1), 'value'))
    const startMs = runtime.nowMs()
    let asked = await fixture.request()
    while (asked.node !== 'new b' && runtime.nowMs() - startMs < 2000) {
      if (asked.node === 'b') client.onPeerLost('b', 'its address: gone')
      else fixture.refuse(asked, ReplyStatus.notLeader, 'b')
      // The others learn only after a while where it is.
      hasLater = runtime.nowMs() - startMs > 500
      asked = await fixture.request()
    }
    expect(runtime.nowMs() - startMs).to.be.within(500, 800)
    expect(timesAsked).to.be.within(2, 17)
    fixture.acknowledge(asked)
    await runtime.advance(0)
    expect(put.state).to.equal('resolved')
    client.close()
    await keeper.close()
  })
})
