/** Tests how a node's copy of the cluster map stays up to date. Peers are stubbed. */
import { expect } from 'chai'
import { UnavailableError } from '../../src/base/errors.js'
import { encodeIntroduction } from '../../src/cluster/discovery/introduction.js'
import { MapKeeper } from '../../src/cluster/map-keeper.js'
import type { KvClient } from '../../src/shard/client/kv-client.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { encodeClusterMap } from '../../src/shard/map/map-codec.js'
import { Router } from '../../src/shard/router.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import type { MessengerFace } from '../../src/transport/rpc/messenger.js'

const refreshIntervalMs = 1000
/** No refresh is later than that. */
const longestPauseMs = 1250

describe('MapKeeper', () => {
  const map = makeClusterMap({ nodes: ['a', 'b', 'c'].map((id) => ({ id, address: `${id}:1` })) })
  const seeds = Array.from({ length: 9 }, (_, at) => `seed:${at}`)
  let runtime: SimulatedRuntime
  let router: Router
  let keeper: MapKeeper
  let messenger: MessengerFace
  /** Where somebody answers, with this epoch. */
  let answering: { readonly address: string; readonly epoch: number } | null
  let asked: string[]

  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: 1 })
    router = new Router(map)
    answering = null
    asked = []
    const request = async (address: string) => {
      asked.push(address)
      if (answering?.address !== address) throw new UnavailableError(`nobody at ${address}`)
      const { epoch } = answering
      return encodeIntroduction({
        nodeId: 'b',
        directoryId: 0,
        address,
        epoch,
        map: encodeClusterMap({ ...map, epoch }),
      })
    }
    messenger = { address: 'client:1', request } as unknown as MessengerFace
    const client = {} as KvClient
    const nothing = { self: null, local: () => undefined, store: async () => {} }
    keeper = new MapKeeper({
      runtime,
      messenger,
      router,
      client,
      hints: seeds,
      refreshIntervalMs,
      ...nothing,
    })
  })

  afterEach(() => keeper.close())

  it('hazard n16: finds the only responsive address among dead ones by the next refresh', async () => {
    keeper.start()
    answering = { address: 'b:1', epoch: 2 }
    await runtime.advance(2 * longestPauseMs)
    expect(router.map.epoch).to.equal(2)
    // All the others are in turn before it.
    answering = { address: 'b:1', epoch: 3 }
    await runtime.advance(2 * longestPauseMs)
    expect(router.map.epoch).to.equal(3)
  })

  it('catches up with the newest map when a node with a stale one responds first', async () => {
    const stub = messenger as { request: unknown }
    stub.request = async (address: string) => {
      const epoch = address === 'b:1' ? 2 : 1
      await runtime.sleep(address === 'c:1' ? 60_000 : 10 * epoch)
      return encodeIntroduction({
        nodeId: '',
        directoryId: 0,
        address,
        epoch,
        map: encodeClusterMap({ ...map, epoch }),
      })
    }
    const startMs = runtime.nowMs()
    const caughtUp = keeper.catchUp(2000).then(() => [router.map.epoch, runtime.nowMs() - startMs < 100])
    await runtime.advance(2000)
    expect(await caughtUp).to.deep.equal([2, true])
  })

  it('polls each address once per interval while none responds', async () => {
    keeper.start()
    await runtime.advance(0)
    const addresses = new Set(asked)
    expect(addresses.size).to.equal(seeds.length + map.nodes.length)
    asked.length = 0
    await runtime.advance(10 * refreshIntervalMs)
    const counts = [...addresses].map((address) => asked.filter((each) => each === address).length)
    expect(Math.min(...counts)).to.be.at.least(5)
    expect(Math.max(...counts)).to.be.at.most(13)
  })
})
