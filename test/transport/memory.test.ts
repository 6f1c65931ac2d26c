/**
 * Tests MemoryNetwork: first with ports of the MIT labs' network tests (labrpc test_test.go), under their original
 * names, and then its own fault injection.
 */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { MemoryNetwork, networkPresets } from '../../src/transport/memory.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import { clusterId, ignoreRejection, pattern, World } from './support/simulated-nodes.js'

const nothing = new Uint8Array(0)

describe('labrpc on the memory network', () => {
  it('TestBasic: two handlers respond', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler2', (_, payload) => Buffer.from(`handler2-${Buffer.from(payload)}`))
    server.messenger.handle('Handler1', (_, payload) => Buffer.from(String(Number(Buffer.from(payload)) + 1)))
    expect(
      String(await world.runtime.settle(client.messenger.request('server', 'Handler2', Buffer.from('111')))),
    ).to.equal('handler2-111')
    expect(
      String(await world.runtime.settle(client.messenger.request('server', 'Handler1', Buffer.from('9099')))),
    ).to.equal('9100')
  })

  it('TestDisconnect: a call fails while the endpoint is disconnected, and succeeds after it reconnects', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    let calls = 0
    server.messenger.handle('Handler2', () => {
      calls++
      return nothing
    })
    world.network.isolate('client')
    expect(
      (await world.failure(client.messenger.request('server', 'Handler2', nothing, { timeoutMs: 100 }))).code,
    ).to.equal('TIMEOUT')
    expect(calls).to.equal(0)
    world.network.heal('client')
    await world.runtime.settle(client.messenger.request('server', 'Handler2', nothing, { timeoutMs: 100 }))
    expect(calls).to.equal(1)
  })

  it('TestCounts: 17 calls are counted as 17', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler2', (_, payload) => payload)
    for (let call = 0; call < 17; call++)
      await world.runtime.settle(client.messenger.request('server', 'Handler2', Buffer.from(String(call))))
    expect(server.messenger.counters.requestsHandled).to.equal(17)
    // Each call is one request frame and one reply frame.
    expect(world.network.counters.sent).to.equal(34)
    expect(world.network.counters.delivered).to.equal(34)
  })

  it('TestBytes: bytes are counted, and a call has less than 64 bytes of overhead each way', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler6', (_, payload) => Buffer.from(String(payload.length)))
    server.messenger.handle('Handler7', (_, payload) => Buffer.alloc(Number(Buffer.from(payload)), 'y'))
    const { counters } = world.network
    for (let call = 0; call < 17; call++)
      await world.runtime.settle(client.messenger.request('server', 'Handler6', Buffer.alloc(284, 'x')))
    expect(counters.sentBytes).to.be.within(17 * 284, 17 * (284 + 3 + 2 * 64))
    const before = counters.sentBytes
    for (let call = 0; call < 17; call++)
      await world.runtime.settle(client.messenger.request('server', 'Handler7', Buffer.from('107')))
    expect(counters.sentBytes - before).to.be.within(17 * 107, 17 * (107 + 3 + 2 * 64))
  })

  it('TestConcurrentMany: 20 clients with 10 calls each all succeed, and are counted', async () => {
    const world = new World()
    const server = await world.node('server')
    server.messenger.handle('Handler2', (_, payload) => payload)
    const clients = []
    for (let number = 0; number < 20; number++) clients.push(await world.node(`client-${number}`))
    await world.runtime.settle(
      Promise.all(
        clients.map(async ({ messenger }, number) => {
          for (let call = 0; call < 10; call++) {
            const payload = `${number} ${call}`
            expect(String(await messenger.request('server', 'Handler2', Buffer.from(payload)))).to.equal(payload)
          }
        }),
      ),
    )
    expect(server.messenger.counters.requestsHandled).to.equal(200)
  })

  it('TestUnreliable: some but not all of 300 calls succeed without retries', async () => {
    const world = new World(7, { faults: networkPresets.unreliable })
    const server = await world.node('server')
    server.messenger.handle('Handler2', (_, payload) => payload)
    let succeeded = 0
    const calls = []
    for (let number = 0; number < 300; number++) {
      const { messenger } = await world.node(`client-${number}`)
      calls.push(
        messenger.request('server', 'Handler2', nothing, { timeoutMs: 100 }).then(
          () => succeeded++,
          () => {},
        ),
      )
    }
    await world.runtime.settle(Promise.all(calls))
    // One frame in ten is lost in each direction, so 81 of 100 calls succeed.
    expect(succeeded).to.be.within(210, 275)
    // When only the reply was lost, the handler did run.
    expect(server.messenger.counters.requestsHandled).to.be.above(succeeded)
  })

  it('TestConcurrentOne: 20 concurrent calls from one endpoint are each delivered once', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    const seen: string[] = []
    server.messenger.handle('Handler2', async (_, payload) => {
      seen.push(String(Buffer.from(payload)))
      return payload
    })
    const replies = await world.runtime.settle(
      Promise.all(
        Array.from({ length: 20 }, (_, call) =>
          client.messenger.request('server', 'Handler2', Buffer.from(String(call))),
        ),
      ),
    )
    expect(replies.map(String)).to.deep.equal(Array.from({ length: 20 }, (_, call) => String(call)))
    expect(new Set(seen).size).to.equal(20)
    expect(seen).to.have.length(20)
  })

  it('TestRegression1: 20 calls stuck in a partition neither delay a later call nor arrive after it', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler2', () => nothing)
    world.network.cut('client', 'server')
    const stuck = Array.from({ length: 20 }, () =>
      ignoreRejection(client.messenger.request('server', 'Handler2', nothing, { timeoutMs: 7000 })),
    )
    await world.runtime.advance(100)
    world.network.heal('client', 'server')
    const startMs = world.runtime.nowMs()
    await world.runtime.settle(client.messenger.request('server', 'Handler2', nothing))
    expect(world.runtime.nowMs() - startMs).to.be.at.most(30)
    expect(server.messenger.counters.requestsHandled).to.equal(1)
    for (const call of stuck) await world.failure(call)
    expect(server.messenger.counters.requestsHandled).to.equal(1)
  })

  it('TestKilled: a call to a hanging handler fails as soon as the server is killed', async () => {
    const world = new World()
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler3', () => new Promise(() => {}))
    let settled = false
    const call = ignoreRejection(client.messenger.request('server', 'Handler3', nothing, { timeoutMs: 60_000 }))
    call.catch(() => {
      settled = true
    })
    await world.runtime.advance(1100)
    expect(settled).to.equal(false)
    world.network.crash('server')
    await world.runtime.advance(100)
    expect(settled).to.equal(true)
  })

  it('TestLongDelayRace: changing the delays while calls are in flight is safe', async () => {
    const world = new World(3)
    const [client, server] = [await world.node('client'), await world.node('server')]
    server.messenger.handle('Handler2', (_, payload) => payload)
    const calls = []
    for (let round = 0; round < 100; round++) {
      world.network.setFaults(round % 2 === 0 ? networkPresets.longReordering : { maxDelayMs: round })
      for (let call = 0; call < 3; call++)
        calls.push(ignoreRejection(client.messenger.request('server', 'Handler2', nothing, { timeoutMs: 3000 })))
      await world.runtime.advance(5)
    }
    world.network.setFaults({})
    await world.runtime.settle(Promise.allSettled(calls))
    await world.runtime.settle(client.messenger.request('server', 'Handler2', nothing))
  })
})

describe('MemoryNetwork', () => {
  /** Creates endpoints that record the frames that they receive. */
  async function ends(network: MemoryNetwork, ...addresses: string[]) {
    const received: Record<string, string[]> = {}
    const transports = []
    for (const address of addresses) {
      const inbox: string[] = []
      received[address] = inbox
      const transport = network.transport(address)
      await transport.open((from, frame) => inbox.push(`${from}:${Buffer.from(frame)}`))
      transports.push(transport)
    }
    return { received, transports }
  }

  it('uses the default of a fault that is undefined', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime })
    const { received, transports } = await ends(network, 'a', 'b', 'c')
    const faults = { minDelayMs: undefined, maxDelayMs: 100_000 }
    network.setFaults(faults)
    network.setLink('a', 'c', faults)
    for (const to of ['b', 'c']) transports[0]!.send(to, Buffer.from('x'))
    await runtime.advance(1)
    expect(received).to.deep.equal({ a: [], b: [], c: [] })
    await runtime.advance(100_000)
    expect(received).to.deep.equal({ a: [], b: ['a:x'], c: ['a:x'] })
  })

  it('behaves the same for the same seed, and differently for another seed', async () => {
    const run = async (seed: number): Promise<string> => {
      const runtime = new SimulatedRuntime({ seed: 1 })
      const network = new MemoryNetwork({
        runtime,
        seed,
        faults: { ...networkPresets.longReordering, repeatProbability: 0.3 },
      })
      const { received, transports } = await ends(network, 'a', 'b')
      for (let number = 0; number < 200; number++) transports[0]?.send('b', Buffer.from(String(number)))
      await runtime.advance(10_000)
      return JSON.stringify([received, network.counters])
    }
    expect(await run(5)).to.equal(await run(5))
    expect(await run(5)).to.not.equal(await run(6))
  })

  it('drops, duplicates and delays frames at about the configured rates, and counts them', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({
      runtime,
      seed: 11,
      faults: {
        dropProbability: 0.2,
        repeatProbability: 0.1,
        reorderProbability: 0.5,
        reorderMinMs: 200,
        reorderMaxMs: 2199,
      },
    })
    const { received, transports } = await ends(network, 'a', 'b')
    for (let number = 0; number < 10_000; number++) transports[0]?.send('b', Buffer.from(String(number)))
    await runtime.advance(199)
    const early = received['b']?.length as number
    await runtime.advance(3000)
    const { dropped, repeated, heldBack, delivered } = network.counters
    expect(dropped).to.be.within(1800, 2200)
    expect(repeated).to.be.within(650, 950)
    expect(heldBack).to.be.within(4000, 4800)
    expect(delivered).to.equal(10_000 - dropped + repeated)
    expect(received['b']).to.have.length(delivered)
    expect(early).to.equal(delivered - heldBack)
  })

  it('preserves the order without faults, and reorders frames with variable delays', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime })
    const { received, transports } = await ends(network, 'a', 'b')
    const numbers = Array.from({ length: 100 }, (_, number) => `a:${number}`)
    const send = (): void => {
      for (let number = 0; number < 100; number++) transports[0]?.send('b', Buffer.from(String(number)))
    }
    send()
    await runtime.advance(1)
    expect(received['b']).to.deep.equal(numbers)
    network.setLink('a', 'b', { minDelayMs: 1, maxDelayMs: 20 })
    received['b']!.length = 0
    send()
    await runtime.advance(30)
    expect(received['b']).to.not.deep.equal(numbers)
    expect([...received['b']!].sort()).to.deep.equal([...numbers].sort())
  })

  it('blocks links one way or both, including frames in flight, and can isolate, partition and heal', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime, faults: { minDelayMs: 5, maxDelayMs: 5 } })
    const { received, transports } = await ends(network, 'a', 'b', 'c')
    const addresses = ['a', 'b', 'c']
    const reach = async (): Promise<string> => {
      for (const inbox of Object.values(received)) inbox.length = 0
      for (const transport of transports)
        for (const to of addresses) if (to !== transport.address) transport.send(to, Buffer.from('x'))
      await runtime.advance(10)
      return addresses
        .flatMap((to) => (received[to] as string[]).map((from) => `${from[0]}${to}`))
        .sort()
        .join(' ')
    }
    expect(await reach()).to.equal('ab ac ba bc ca cb')
    network.cut('a', 'b', { oneWay: true })
    expect(await reach()).to.equal('ac ba bc ca cb')
    network.cut('a', 'b')
    expect(await reach()).to.equal('ac bc ca cb')
    network.heal('b', 'a')
    expect(await reach()).to.equal('ab ac ba bc ca cb')
    network.isolate('c')
    expect(await reach()).to.equal('ab ba')
    network.heal('c')
    network.partition(['a'], ['b', 'c'])
    expect(await reach()).to.equal('bc cb')
    network.partition(['a', 'b'], ['c'])
    expect(await reach()).to.equal('ab ba')
    network.heal()
    expect(await reach()).to.equal('ab ac ba bc ca cb')
    transports[0]?.send('b', Buffer.from('under way'))
    await runtime.advance(2)
    network.cut('a', 'b')
    await runtime.advance(10)
    expect(received['b']).to.not.include('a:under way')
  })

  it('silences a crashed endpoint immediately, and delivers none of its frames to a successor at its address', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime, faults: { minDelayMs: 5, maxDelayMs: 5 } })
    const { received, transports } = await ends(network, 'a', 'b')
    transports[0]?.send('b', Buffer.from('old'))
    await runtime.advance(1)
    network.crash('b')
    transports[1]?.send('a', Buffer.from('from the grave'))
    const again = await ends(network, 'b')
    transports[0]?.send('b', Buffer.from('new'))
    await runtime.advance(20)
    expect(received['b']).to.deep.equal([])
    expect(received['a']).to.deep.equal([])
    expect(again.received['b']).to.deep.equal(['a:new'])
    expect(network.counters.unreachable).to.equal(1)
  })

  it('hazard p6: holds the frames for a paused process until it resumes', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime })
    const paused = runtime.process('paused')
    const node = new Messenger({
      transport: network.transport('b', { runtime: paused }),
      runtime: paused,
      clusterId,
      nodeId: 'b',
    })
    const requester = new Messenger({ transport: network.transport('a'), runtime, clusterId, nodeId: 'a' })
    await node.open()
    await requester.open()
    node.handle('echo', (_, payload) => payload)
    paused.pause()
    let answered = false
    const reply = requester.request('b', 'echo', pattern(10)).then(() => {
      answered = true
    })
    await runtime.advance(1000)
    expect(answered).to.equal(false)
    paused.resume()
    await runtime.settle(reply)
    await node.close()
    await requester.close()
  })

  it('copies frames, so that endpoints share no memory', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime })
    const { received, transports } = await ends(network, 'a', 'b')
    const frame = Buffer.from('true')
    transports[0]?.send('b', frame)
    frame.fill('x')
    await runtime.advance(1)
    expect(received['b']).to.deep.equal(['a:true'])
  })

  it('limits the data in flight to an endpoint, and rejects invalid addresses', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const network = new MemoryNetwork({ runtime, maxQueueBytes: 1000, faults: { minDelayMs: 10, maxDelayMs: 10 } })
    const { received, transports } = await ends(network, 'a', 'b')
    for (let number = 0; number < 20; number++) transports[0]?.send('b', new Uint8Array(100))
    await runtime.advance(20)
    expect(received['b']).to.have.length(10)
    expect(network.counters.overLimit).to.equal(10)
    for (const address of ['', '*', 'a\0b']) expect(() => network.transport(address)).to.throw(InvalidArgumentError)
  })
})
