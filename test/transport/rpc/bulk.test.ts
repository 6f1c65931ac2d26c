/** Tests the bulk lane on a simulated clock and network: chunking, the window, retransmission and limits. */

import { expect } from 'chai'
import { OverloadedError } from '../../../src/base/errors.js'
import { varintBytes } from '../../../src/base/varint.js'
import { networkPresets } from '../../../src/transport/memory.js'
import { encodeHeader, FrameBuilder, FrameReader, SystemChannel } from '../../../src/transport/rpc/frame.js'
import { Channel } from '../../../src/transport/rpc/messenger.js'
import { fc } from '../../support/fast-check.js'
import { seedRange } from '../../support/seed.js'
import {
  clusterId,
  ignoreRejection,
  pattern,
  type SimulatedNode,
  sameBytes,
  World,
} from '../support/simulated-nodes.js'

/** Returns the channel and the size of each section of a frame. */
function sections(frame: Uint8Array): { channel: number; bytes: number }[] {
  const reader = new FrameReader(frame)
  expect(reader.check()).to.equal(null)
  const found = []
  while (reader.next()) found.push({ channel: reader.channel, bytes: reader.remaining })
  return found
}

async function echoes(world: World, options = {}): Promise<[SimulatedNode, SimulatedNode]> {
  const nodes: [SimulatedNode, SimulatedNode] = [await world.node('a', options), await world.node('b', options)]
  for (const { messenger } of nodes) messenger.handle('echo', (_, payload) => payload)
  return nodes
}

interface Chunk {
  readonly session?: number
  readonly stream?: number
  readonly index: number
  readonly count: number
  readonly channel?: number
  readonly data?: Uint8Array
}

/** Builds a frame with one chunk, whose fields need not be valid. */
function chunkFrame({
  session = 7,
  stream = 1,
  index,
  count,
  channel = Channel.raft,
  data = new Uint8Array(2000),
}: Chunk): Buffer {
  const builder = new FrameBuilder(encodeHeader(clusterId, 'node-x'), 100_000)
  builder.begin(
    SystemChannel.chunk,
    4 + varintBytes(stream) + varintBytes(index) + varintBytes(count) + 1 + 1 + data.length,
  )
  builder.u32(session)
  builder.varint(stream)
  builder.varint(index)
  builder.varint(count)
  builder.varint(0)
  builder.u8(channel)
  builder.raw(data)
  return builder.seal()
}

describe('Messenger: bulk lane', () => {
  it('carries messages larger than a frame, one-way and as request and reply, to others and to itself', async () => {
    const world = new World(1, { maxFrameBytes: 10_000 })
    const [a, b] = await echoes(world)
    const got: Uint8Array[] = []
    b.messenger.onMessage(Channel.raft, (_, body) => got.push(body))
    for (const size of [9_900, 9_990, 10_000, 10_001, 65_536, 1_000_000]) {
      const body = pattern(size, size)
      a.messenger.send('b', Channel.raft, body)
      for (const to of ['a', 'b'])
        expect(sameBytes(await world.runtime.settle(a.messenger.request(to, 'echo', body)), body)).to.equal(true)
      expect(got).to.have.length(1)
      expect(sameBytes(got.pop() as Uint8Array, body)).to.equal(true)
    }
    for (const { frame } of [...a.transport.sent, ...b.transport.sent]) expect(frame.length).to.be.at.most(10_000)
  })

  it('sends a control message in its own frame, ahead of the bulk chunks of the same tick', async () => {
    const world = new World()
    const [a, b] = await echoes(world)
    const large = a.messenger.request('b', 'echo', pattern(20_000_000), { lane: 'bulk' })
    let done = false
    large.then(() => {
      done = true
    })
    let controlDelivered = 0
    b.messenger.onMessage(Channel.raft, () => controlDelivered++)
    let controlSent = 0
    while (!done) {
      a.messenger.send('b', Channel.raft, Buffer.from('urgent'))
      controlSent++
      const before = a.transport.sent.length
      await world.runtime.advance(0)
      const frames = a.transport.sent.slice(before)
      const first = frames.find(({ frame }) => sections(frame).some(({ channel }) => channel === Channel.raft))
      // No chunk is sent before the control message.
      expect(frames.indexOf(first!)).to.equal(0)
      expect(sections(first!.frame).some(({ channel }) => channel === SystemChannel.chunk)).to.equal(false)
      await world.runtime.advance(0.01)
    }
    expect((await large).length).to.equal(20_000_000)
    expect(controlDelivered).to.equal(controlSent)
  })

  it('sends at most 256 KiB plus one chunk per tick, and stops at its window without acknowledgements', async () => {
    const world = new World()
    const [a] = await echoes(world)
    // The window opens fully on a quick link.
    await world.runtime.settle(a.messenger.request('b', 'echo', pattern(3_000_000)))
    a.transport.sent.length = 0
    world.network.cut('b', 'a', { oneWay: true })
    ignoreRejection(a.messenger.request('b', 'echo', pattern(20_000_000), { lane: 'bulk', timeoutMs: 200 }))
    await world.runtime.advance(100)
    const bytes = a.transport.sent.map(({ frame }) => frame.length)
    expect(Math.max(...bytes)).to.be.at.most(256 * 1024 + 65_536)
    const total = bytes.reduce((sum, each) => sum + each, 0)
    expect(total).to.be.within(1024 * 1024 - 65_536, 1024 * 1024 + 65_536)
    await world.close()
  })

  it('resumes at the first frame after a silence, without waiting for its backoff', async () => {
    const world = new World()
    const [a, b] = await echoes(world)
    let delivered = 0
    b.messenger.onMessage(Channel.raft, () => delivered++)
    a.messenger.onMessage(Channel.raft, () => {})
    const { send } = a.transport
    a.transport.send = () => {}
    a.messenger.send('b', Channel.raft, pattern(2_000_000))
    await world.runtime.advance(4200)
    a.transport.send = send
    b.messenger.send('a', Channel.raft, pattern(1))
    await world.runtime.advance(100)
    expect(delivered).to.equal(1)
    await world.close()
  })

  it('stops a reply whose request has been cancelled', async () => {
    const world = new World(1, { faults: { minDelayMs: 1, maxDelayMs: 1 } })
    const [a, b] = await echoes(world)
    b.messenger.handle('large', () => pattern(5_000_000))
    const cancel = new AbortController()
    ignoreRejection(
      a.messenger.request('b', 'large', pattern(1), { signal: cancel.signal, onProgress: () => cancel.abort() }),
    )
    await world.runtime.advance(1000)
    expect(b.messenger.counters.bytesSent).to.be.within(65_536, 500_000)
    await world.close()
  })

  it('interleaves messages, so that a small one does not wait for a large one', async () => {
    const world = new World(1, { faults: { minDelayMs: 1, maxDelayMs: 1 } })
    const [a] = await echoes(world)
    const order: string[] = []
    const ask = (name: string, size: number): Promise<unknown> =>
      a.messenger.request('b', 'echo', pattern(size), { lane: 'bulk' }).then(() => order.push(name))
    await world.runtime.settle(Promise.all([ask('large', 20_000_000), ask('small', 10_000)]))
    expect(order).to.deep.equal(['small', 'large'])
  })

  for (const [name, faults] of Object.entries({
    unreliable: networkPresets.unreliable,
    'heavily reordering': networkPresets.longReordering,
    repeating: { repeatProbability: 0.5, maxDelayMs: 20 },
    'losing half of its frames': { dropProbability: 0.5, maxDelayMs: 5 },
  }))
    it(`delivers each message intact, once per stream, on a network that is ${name}`, async () => {
      for (const seed of seedRange(5)) {
        const world = new World(seed, { faults, maxFrameBytes: 20_000, peerStates: false })
        const [a, b] = [await world.node('a'), await world.node('b')]
        const got: Uint8Array[] = []
        b.messenger.onMessage(Channel.raft, (_, body) => got.push(body))
        for (let number = 0; number < 5; number++)
          a.messenger.send('b', Channel.raft, pattern(100_000 + number, number))
        await world.runtime.advance(60_000)
        expect(got.map((body) => body.length).sort(), `seed ${seed}`).to.deep.equal([
          100_000, 100_001, 100_002, 100_003, 100_004,
        ])
        for (const body of got)
          expect(sameBytes(body, pattern(body.length, body.length - 100_000)), `seed ${seed}`).to.equal(true)
        await world.close()
      }
    })

  it('resumes after a partition, and after the receiver restarts in the middle of a message', async () => {
    const world = new World(1, { faults: { minDelayMs: 1, maxDelayMs: 1 } })
    const [a, b] = [await world.node('a'), await world.node('b')]
    let got = 0
    b.messenger.onMessage(Channel.raft, (_, body) => {
      got += body.length
    })
    a.messenger.send('b', Channel.raft, pattern(10_000_000))
    await world.runtime.advance(4)
    world.network.cut('a', 'b')
    await world.runtime.advance(3000)
    world.network.heal()
    await world.runtime.advance(3)
    expect(got).to.equal(0)
    world.network.crash('b', { silent: true })
    const again = await world.node('b')
    again.messenger.onMessage(Channel.raft, (_, body) => {
      got += body.length
    })
    await world.runtime.advance(20_000)
    expect(got).to.equal(10_000_000)
    expect(a.messenger.counters.chunksResent).to.be.above(0)
  })

  it('abandons and releases a message after a long time without a response', async () => {
    const world = new World(1, { peerStates: false })
    const a = await world.node('a', { maxMessageBytes: 1_000_000, maxBulkQueueBytes: 1_500_000 })
    a.messenger.send('silence', Channel.raft, pattern(1_000_000, 1).subarray(0, 999_999))
    a.messenger.send('silence', Channel.raft, new Uint8Array(1_000_000))
    // Only messages that exceed a frame use the bulk lane. This network's frames hold 1 MiB, so these two were sent
    // directly.
    expect(a.messenger.counters.messagesDropped).to.equal(0)
    const error = await world.failure(
      a.messenger.request('silence', 'x', new Uint8Array(900_000), { lane: 'bulk', timeoutMs: 60_000 }),
    )
    expect(error.code).to.equal('TIMEOUT')
    expect(a.messenger.counters.bulkAbandoned).to.equal(1)
  })

  it('resends overdue chunks as soon as the peer is connected', async () => {
    const world = new World()
    const [a, b] = await echoes(world)
    let received = 0
    b.messenger.onMessage(Channel.raft, () => received++)
    world.network.cut('a', 'b')
    a.messenger.send('b', Channel.raft, pattern(2_000_000))
    await world.runtime.advance(4000)
    world.network.heal()
    b.messenger.send('a', Channel.raft, pattern(1))
    await world.runtime.advance(100)
    expect(received).to.equal(1)
  })

  it('limits the size of its queue', async () => {
    const world = new World(1, { peerStates: false })
    const a = await world.node('a', { maxMessageBytes: 1_000_000, maxBulkQueueBytes: 1_500_000 })
    const first = ignoreRejection(
      a.messenger.request('silence', 'x', new Uint8Array(900_000), { lane: 'bulk', timeoutMs: 1000 }),
    )
    expect(
      await world.failure(a.messenger.request('silence', 'x', new Uint8Array(900_000), { lane: 'bulk' })),
    ).to.be.instanceOf(OverloadedError)
    await world.failure(first)
    // A finished request frees its capacity for the next one.
    expect(
      (
        await world.failure(
          a.messenger.request('silence', 'x', new Uint8Array(900_000), { lane: 'bulk', timeoutMs: 1000 }),
        )
      ).code,
    ).to.equal('TIMEOUT')
  })

  it('hazard E1.2, E1.11: rejects oversized, inconsistent and invalid chunks before it buffers anything', async () => {
    const world = new World()
    const b = await world.node('b')
    let delivered = 0
    b.messenger.onMessage(Channel.raft, () => delivered++)
    const x = world.network.transport('x')
    await x.open(() => {})
    const bad: Chunk[] = [
      { index: 0, count: 0 },
      { index: 2, count: 2 },
      { index: 0, count: Number.MAX_SAFE_INTEGER },
      { index: 0, count: 2, data: new Uint8Array(0) },
      { index: 0, count: 2, channel: SystemChannel.chunk },
      { index: 0, count: 1, channel: SystemChannel.chunkAck },
      { stream: 2 ** 40, index: 0, count: 2 },
    ]
    for (const chunk of bad) x.send('b', chunkFrame(chunk))
    await world.runtime.advance(1)
    expect(b.messenger.counters.malformed + b.messenger.counters.bulkDropped).to.equal(bad.length)
    // A second chunk that contradicts the first.
    x.send('b', chunkFrame({ stream: 5, index: 0, count: 3 }))
    x.send('b', chunkFrame({ stream: 5, index: 1, count: 4 }))
    x.send('b', chunkFrame({ stream: 5, index: 1, count: 3, channel: 17 }))
    await world.runtime.advance(1)
    expect(b.messenger.counters.malformed + b.messenger.counters.bulkDropped).to.equal(bad.length + 2)
    expect(delivered).to.equal(0)
    // A valid message is still delivered afterwards.
    for (const index of [2, 1]) x.send('b', chunkFrame({ stream: 5, index, count: 3 }))
    await world.runtime.advance(1)
    expect(delivered).to.equal(1)
  })

  it('hazard E1.25: incomplete messages are bounded in bytes, in number and in time', async () => {
    const world = new World()
    const b = await world.node('b', {
      maxMessageBytes: 100_000,
      maxReassemblyBytes: 150_000,
      reassemblyTimeoutMs: 5000,
    })
    let delivered = 0
    b.messenger.onMessage(Channel.raft, () => delivered++)
    const x = world.network.transport('x')
    await x.open(() => {})
    const counters = b.messenger.counters
    const data = new Uint8Array(60_000)
    // One message exceeds the size limit.
    for (const index of [0, 1]) x.send('b', chunkFrame({ stream: 1, index, count: 3, data }))
    await world.runtime.advance(1)
    expect(counters.bulkDropped).to.equal(1)
    // Three messages together exceed the limit per peer.
    for (const stream of [2, 3, 4]) x.send('b', chunkFrame({ stream, index: 0, count: 2, data }))
    await world.runtime.advance(1)
    expect(counters.bulkDropped).to.equal(2)
    // The reassembly timeout frees them.
    await world.runtime.advance(6000)
    expect(counters.bulkDropped).to.equal(4)
    // The number of streams exceeds its limit.
    for (let stream = 100; stream < 200; stream++)
      x.send('b', chunkFrame({ stream, index: 0, count: 2, data: new Uint8Array(10) }))
    await world.runtime.advance(1)
    expect(counters.bulkDropped).to.equal(4 + 36)
    for (let stream = 100; stream < 164; stream++)
      x.send('b', chunkFrame({ stream, index: 1, count: 2, data: new Uint8Array(10) }))
    await world.runtime.advance(1)
    expect(delivered).to.equal(64)
  })

  it('hazard E1.25: limits incomplete messages across all peers, and frees the capacity of dropped ones', async () => {
    const world = new World()
    // The limits are 150 kB per peer and 300 kB in total.
    const b = await world.node('b', {
      maxMessageBytes: 100_000,
      maxReassemblyBytes: 150_000,
      reassemblyTimeoutMs: 5000,
    })
    const counters = b.messenger.counters
    const data = new Uint8Array(70_000)
    for (let round = 1; round <= 3; round++) {
      for (let number = 0; number < 6; number++) {
        const attacker = world.network.transport(`x-${round}-${number}`)
        await attacker.open(() => {})
        attacker.send('b', chunkFrame({ stream: 1, index: 0, count: 2, data }))
      }
      await world.runtime.advance(1)
      expect(counters.bulkDropped).to.equal(6 * round - 4)
      await world.runtime.advance(6000)
      expect(counters.bulkDropped).to.equal(6 * round)
    }
  })

  it('reassembles any message from chunks in any order, with or without duplicates', async () => {
    const world = new World()
    const b = await world.node('b')
    const got: Buffer[] = []
    b.messenger.onMessage(Channel.raft, (_, body) => got.push(Buffer.from(body)))
    const x = world.network.transport('x')
    await x.open(() => {})
    let stream = 0
    await fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 12 }),
        fc.integer({ min: 1, max: 50 }),
        fc.iterator(fc.nat(), { minLength: Infinity }),
        async (count, size, happens) => {
          stream++
          const message = pattern(count * size, stream)
          const next = (): number => happens.next().value as number
          const order = Array.from({ length: count * 2 }, (_, tick) => ({ index: tick % count, at: next() })).sort(
            (one, other) => one.at - other.at,
          )
          for (const { index } of order)
            x.send('b', chunkFrame({ stream, index, count, data: message.subarray(index * size, (index + 1) * size) }))
          await world.runtime.advance(1)
          expect(got).to.have.length(1)
          expect(sameBytes(got.pop() as Buffer, message)).to.equal(true)
        },
      ),
      { numRuns: 200 },
    )
  })
})
