/** Tests which address an initial member advertises when the bootstrap list is wrong, in simulated time. */
import { expect } from 'chai'
import { OwnAddress } from '../../../src/cluster/discovery/own-address.js'
import { openNode, UnavailableError } from '../../../src/index.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { OwnAddressError } from '../../../src/transport/rpc/requests.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { firstSeed as seed } from '../../support/seed.js'

const ids = ['a', 'b', 'c']

describe('an initial member whose listed address is wrong', () => {
  // The first member decides while its peers still wait. Any other member learns the decision from an active peer.
  for (const [when, moved] of [
    ['before', 'a'],
    ['after', 'c'],
  ])
    it(`advertises its real address if it finishes the bootstrap ${when} its peers`, async () => {
      const runtime = new SimulatedRuntime({ seed })
      // Frames to the wrong address vanish silently. A refused connection would make the peers try the real address.
      const network = new MemoryNetwork({ runtime, seed, peerStates: false })
      const bootstrap = { nodes: ids.map((id) => ({ id, address: id === moved ? 'wrong' : id })), groups: 1 }
      const options = { runtime, bootstrap, openDatabase: memoryDatabases(runtime), workers: 0 }
      const open = (id: string) =>
        openNode({ ...options, id, location: `/simulated/${id}`, transport: network.transport(id) })
      const nodes = await runtime.settle(Promise.all(ids.map(open)))
      await runtime.advance(20_000)
      for (const node of nodes) {
        expect(node.cluster.nodes().map(({ address }) => address)).to.deep.equal(ids)
        await runtime.settle(node.kv.put(node.id, 'value'))
      }
      await runtime.settle(Promise.all(nodes.map((node) => node.close())))
    })
})

describe('a member behind a proxy', () => {
  it('keeps its listed address although the first probe times out', async () => {
    const errors = [new UnavailableError('No reply', 'TIMEOUT'), new OwnAddressError('It leads back')]
    const context = {
      messenger: { address: 'new', request: () => Promise.reject(errors.shift()) },
      directory: { advertisedAddress: () => ({ listed: 'proxy', transport: 'old', address: 'proxy' }) },
      router: { map: makeClusterMap({ nodes: [{ id: 'a', address: 'proxy' }] }) },
    }
    const own = new OwnAddress(context as never, 'proxy', true)
    expect(own.address).to.equal('new')
    await own.probeListed()
    expect(own.address).to.equal('proxy')
  })
})
