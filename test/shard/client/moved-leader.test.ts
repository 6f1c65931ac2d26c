/** Tests a client whose cluster map has an outdated address for the leader. */
import { expect } from 'chai'
import { encodeIntroduction } from '../../../src/cluster/discovery/introduction.js'
import { MapKeeper } from '../../../src/cluster/map-keeper.js'
import { ReplyStatus } from '../../../src/protocol/messages/kv-protocol.js'
import { encodeClusterMap } from '../../../src/shard/map/map-codec.js'
import { Router } from '../../../src/shard/router.js'
import type { MessengerFace } from '../../../src/transport/rpc/messenger.js'
import { ClientFixture, keyIn, router as known, trackPromise } from '../support/client-fixture.js'

/** Far longer than the test, so that the periodic refresh of the map cannot be what finds the leader. */
const refreshIntervalMs = 60_000

describe('a leader that has moved', () => {
  it('is found once its old address is unreachable, without polling the map in a tight loop', async () => {
    const router = new Router(known.map)
    const fixture = new ClientFixture({ router, onMapStale: () => keeper.refreshSoon() })
    const { runtime, client } = fixture
    const nodes = known.map.nodes.map((node) => (node.id === 'b' ? { ...node, address: 'new address of b' } : node))
    const later = encodeClusterMap({ ...known.map, nodes, epoch: known.map.epoch + 1 })
    let hasNewerMap = false
    let timesAsked = 0
    const request = async () => {
      timesAsked++
      const map = hasNewerMap ? later : new Uint8Array(0)
      return encodeIntroduction({ nodeId: '', directoryId: 0, address: '', epoch: 0, map })
    }
    const messenger = { address: 'client:1', request } as unknown as MessengerFace
    const nothing = { hints: [], self: null, local: () => undefined, store: async () => {} }
    const keeper = new MapKeeper({
      runtime,
      messenger,
      router,
      client,
      refreshIntervalMs,
      ...nothing,
    })

    const put = trackPromise(client.kv.put(keyIn(1), 'value'))
    const startMs = runtime.nowMs()
    let asked = await fixture.request()
    while (asked.node !== 'new b' && runtime.nowMs() - startMs < 2000) {
      if (asked.node === 'b') fixture.channel.links.onLost('b', 'its address', 'gone')
      else fixture.refuse(asked, ReplyStatus.notLeader, 'b')
      // The other nodes learn the new address only after a delay.
      hasNewerMap = runtime.nowMs() - startMs > 500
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

  it('counts as unreachable only after a loss at its current address, and until it replies', () => {
    const { channel, client } = new ClientFixture()
    const { links } = channel
    links.onLost('b', 'its former address', 'refused')
    expect(links.whyUnreachable('b')).to.equal(undefined)
    links.onLost('b', known.addressOf('b')!, 'refused')
    links.onConnected('b')
    expect(links.whyUnreachable('b')).to.equal('refused')
    links.onReply('b', 1)
    expect(links.whyUnreachable('b')).to.equal(undefined)
    client.close()
  })
})
