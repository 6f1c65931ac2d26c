/** Tests which senders the Messenger trusts, and how it handles corrupt, forged and random frames. */
import { expect } from 'chai'
import { RefusedError } from '../../../src/base/errors.js'
import {
  encodeHeader,
  FrameBuilder,
  FrameReader,
  frameVersion,
  SystemChannel,
} from '../../../src/transport/rpc/frame.js'
import { Channel } from '../../../src/transport/rpc/messenger.js'
import { fc } from '../../support/fast-check.js'
import { clusterId, otherClusterId, pattern, sameBytes, unknownClusterId, World } from '../support/simulated-nodes.js'

const nothing = new Uint8Array(0)

describe('Messenger: clusters', () => {
  it('hazard E1.21: a node of another cluster gets a refusal, and no further responses', async () => {
    const world = new World()
    const [a, b] = [await world.node('a'), await world.node('b', { clusterId: otherClusterId })]
    let delivered = 0
    for (const node of [a, b]) {
      node.messenger.onMessage(Channel.raft, () => delivered++)
      node.messenger.handle('echo', (_, payload) => payload)
    }
    a.messenger.send('b', Channel.raft, nothing)
    const error = await world.failure(a.messenger.request('b', 'echo', nothing))
    expect(error).to.be.instanceOf(RefusedError)
    expect(error).to.include({ code: 'WRONG_CLUSTER', retryable: false })
    await world.runtime.advance(10_000)
    expect(delivered).to.equal(0)
    expect(b.messenger.counters.wrongCluster).to.equal(1)
    expect(b.refusals[0]).to.include({ kind: 'wrong-cluster', from: 'a' })
    expect(a.messenger.counters.refusedByPeer).to.equal(1)
    expect(a.refusals[0]).to.include({ kind: 'refused-by-peer', from: 'b' })
    // One frame is sent, one refusal comes back, and nothing follows.
    expect([a.transport.sent.length, b.transport.sent.length]).to.deep.equal([1, 1])
  })

  it('refusals are rate-limited', async () => {
    const world = new World()
    const [a, b] = [await world.node('a'), await world.node('b', { clusterId: otherClusterId })]
    for (let round = 0; round < 1000; round++) {
      a.messenger.send('b', Channel.raft, nothing)
      await world.runtime.advance(1)
    }
    expect(b.messenger.counters.wrongCluster).to.equal(1000)
    expect(b.transport.sent.length).to.be.within(5, 15)
  })

  it("hazard E1.21: a peer that uses this node's id is refused", async () => {
    const world = new World()
    const [a, b] = [await world.node('a', { nodeId: 'same' }), await world.node('b', { nodeId: 'same' })]
    b.messenger.handle('echo', (_, payload) => payload)
    expect(await world.failure(a.messenger.request('b', 'echo', nothing))).to.include({ code: 'WRONG_NODE' })
    expect(b.refusals[0]?.kind).to.equal('wrong-node')
    // A node may still send requests to itself.
    a.messenger.handle('echo', (_, payload) => payload)
    await world.runtime.settle(a.messenger.request('a', 'echo', nothing))
  })

  it('hazard E1.22: two endpoints with the same node id each get their own replies', async () => {
    const world = new World()
    const b = await world.node('b')
    b.messenger.handle('who', async (from) => Buffer.from(from.address))
    const [one, other] = [await world.node('x', { nodeId: 'twin' }), await world.node('y', { nodeId: 'twin' })]
    const replies = await world.runtime.settle(
      Promise.all(
        Array.from({ length: 50 }, (_, number) =>
          (number % 2 === 0 ? one : other).messenger.request('b', 'who', nothing),
        ),
      ),
    )
    expect(replies.map(String)).to.deep.equal(Array.from({ length: 50 }, (_, number) => (number % 2 === 0 ? 'x' : 'y')))
  })

  it('a node without a cluster refuses messages for members, and the sender reports it as lost', async () => {
    const world = new World()
    const [client, founder] = [
      await world.node('client'),
      await world.node('founder', { clusterId: unknownClusterId, openMethods: ['describe'] }),
    ]
    founder.messenger.handle('describe', () => nothing)
    const states: string[] = []
    client.messenger.onPeerState((address, state) => states.push(`${address} ${state}`))
    client.messenger.send('founder', Channel.kvRequest, nothing)
    await world.runtime.advance(50)
    expect(states).to.include('founder lost')
    expect(founder.transport.sent.length).to.equal(1)
    // The node without a cluster still gets the responses to its own requests.
    await world.runtime.settle(founder.messenger.request('client', 'none', nothing).catch(() => {}))
    expect(client.messenger.counters.refusedByPeer).to.equal(1)
  })

  it('a peer that was lost because it had no cluster is reported as connected once it has joined', async () => {
    const world = new World()
    const [early, late] = [await world.node('early'), await world.node('late', { clusterId: unknownClusterId })]
    early.messenger.send('late', Channel.raft, nothing)
    await world.runtime.advance(50)
    const states: string[] = []
    early.messenger.onPeerState((address, state) => states.push(`${address} ${state}`))
    late.messenger.setClusterId(clusterId)
    for (let frame = 0; frame < 2; frame++) {
      late.messenger.send('early', Channel.raft, nothing)
      await world.runtime.advance(50)
    }
    expect(states).to.deep.equal(['late connected'])
  })

  it('a node that joins while its request is in flight drops the reply without reporting a refusal', async () => {
    const world = new World(1)
    const fast = await world.node('fast', { clusterId: unknownClusterId })
    const slow = await world.node('slow', { clusterId: unknownClusterId, openMethods: ['agree'] })
    slow.messenger.handle('agree', () => {
      fast.messenger.setClusterId(clusterId)
      return nothing
    })
    await world.failure(fast.messenger.request('slow', 'agree', nothing, { timeoutMs: 500 }))
    expect([fast.messenger.counters.notOpen, fast.refusals]).to.deep.equal([1, []])
  })

  it('a node without a cluster can call only open methods, including those with large replies', async () => {
    const world = new World(1, { maxFrameBytes: 10_000 })
    const member = await world.node('member', { openMethods: ['describe'] })
    const stranger = await world.node('stranger', { clusterId: unknownClusterId })
    const description = pattern(300_000)
    let delivered = 0
    member.messenger.handle('describe', async () => description)
    member.messenger.handle('secret', () => description)
    member.messenger.onMessage(Channel.raft, () => delivered++)
    stranger.messenger.onMessage(Channel.raft, () => delivered++)
    for (let channel = 16; channel < 256; channel++) member.messenger.onMessage(channel as Channel, () => delivered++)
    stranger.messenger.handle('describe', () => nothing)
    expect(
      sameBytes(await world.runtime.settle(stranger.messenger.request('member', 'describe', nothing)), description),
    ).to.equal(true)
    expect(await world.failure(stranger.messenger.request('member', 'secret', nothing))).to.include({
      code: 'UNAVAILABLE',
      retryable: true,
    })
    expect(await world.failure(stranger.messenger.request('member', 'no-such', nothing))).to.include({
      code: 'UNAVAILABLE',
      retryable: true,
    })
    // A Messenger would not send these. Those of earlier releases do.
    const builder = new FrameBuilder(encodeHeader(unknownClusterId, 'node-stranger', 1), 10_000)
    for (let channel = 16; channel < 256; channel++) builder.begin(channel, 0)
    builder.begin(SystemChannel.chunk, 0)
    stranger.transport.send('member', builder.seal())
    for (const size of [0, 50_000]) member.messenger.send('stranger', Channel.raft, pattern(size))
    await world.runtime.advance(1000)
    expect(delivered).to.equal(0)
    expect(member.messenger.counters.notOpen).to.be.at.least(241)
    // A node without a cluster serves no requests from members, not even for open methods.
    expect(
      (await world.failure(member.messenger.request('stranger', 'describe', nothing, { timeoutMs: 500 }))).code,
    ).to.equal('TIMEOUT')
  })

  it('a node causes no refusals with the messages that it sends just before and after it joins', async () => {
    const world = new World()
    const member = await world.node('member', { openMethods: ['describe'] })
    const stranger = await world.node('stranger', { clusterId: unknownClusterId })
    const delivered: number[] = []
    member.messenger.handle('describe', () => nothing)
    member.messenger.onMessage(Channel.kvRequest, (_, body) => delivered.push(body[0]!))
    stranger.messenger.send('member', Channel.kvRequest, Uint8Array.of(1))
    // This leaves a frame open.
    const described = stranger.messenger.request('member', 'describe', nothing, { timeoutMs: 500 }).catch(() => {})
    stranger.messenger.setClusterId(clusterId)
    stranger.messenger.send('member', Channel.kvRequest, Uint8Array.of(2))
    await world.runtime.settle(described)
    expect([delivered, member.refusals]).to.deep.equal([[2], []])
  })

  it('a node becomes a full peer once it learns the cluster id', async () => {
    const world = new World()
    const member = await world.node('member', { openMethods: ['describe'] })
    const stranger = await world.node('stranger', { clusterId: unknownClusterId })
    member.messenger.handle('describe', () => clusterId)
    member.messenger.handle('echo', (_, payload) => payload)
    let delivered = 0
    for (const { messenger } of [member, stranger]) messenger.onMessage(Channel.raft, () => delivered++)
    const learned = await world.runtime.settle(stranger.messenger.request('member', 'describe', nothing))
    stranger.messenger.setClusterId(learned)
    await world.runtime.settle(stranger.messenger.request('member', 'echo', nothing))
    stranger.messenger.send('member', Channel.raft, nothing)
    member.messenger.send('stranger', Channel.raft, nothing)
    await world.runtime.advance(1)
    expect(delivered).to.equal(2)
  })

  it("two nodes without a cluster can call each other's open methods", async () => {
    const world = new World()
    const options = { clusterId: unknownClusterId, openMethods: ['describe'] }
    const [a, b] = [await world.node('a', options), await world.node('b', options)]
    b.messenger.handle('describe', () => Buffer.from('I know nothing'))
    b.messenger.handle('secret', () => nothing)
    expect(String(await world.runtime.settle(a.messenger.request('b', 'describe', nothing)))).to.equal('I know nothing')
    expect(await world.failure(a.messenger.request('b', 'secret', nothing))).to.include({ code: 'UNAVAILABLE' })
  })
})

describe('Messenger: bad frames', () => {
  /** Creates a node, a raw endpoint that can send it any bytes, and a well-behaved peer. */
  async function attacked(seed: number) {
    const world = new World(seed, { peerStates: false })
    const node = await world.node('node')
    const good = await world.node('good')
    const delivered: Buffer[] = []
    node.messenger.onMessage(Channel.raft, (_, body) => delivered.push(Buffer.from(body)))
    node.messenger.handle('echo', (_, payload) => payload)
    const attacker = world.network.transport('attacker')
    await attacker.open(() => {})
    const stillServes = async (): Promise<void> => {
      const reply = await world.runtime.settle(good.messenger.request('node', 'echo', Buffer.from('fine')))
      expect(String(reply)).to.equal('fine')
    }
    return { world, node, attacker, delivered, stillServes }
  }

  function validFrame(): Buffer {
    const builder = new FrameBuilder(encodeHeader(clusterId, 'node-attacker'), 4096)
    builder.begin(Channel.raft, 20)
    builder.raw(pattern(20))
    builder.begin(SystemChannel.request, 4 + 1 + 1 + 4 + 3)
    builder.u32(1)
    builder.varint(1)
    builder.varint(4)
    builder.raw(Buffer.from('echo'))
    builder.raw(Buffer.from('abc'))
    return builder.seal()
  }

  it('hazard E1.9: every single flipped bit is detected', async () => {
    const { world, node, attacker, delivered, stillServes } = await attacked(1)
    const valid = validFrame()
    for (let bit = 0; bit < valid.length * 8; bit++) {
      const flipped = Buffer.from(valid)
      flipped[bit >> 3]! ^= 1 << (bit & 7)
      attacker.send('node', flipped)
    }
    await world.runtime.advance(1)
    expect(delivered).to.have.length(0)
    const { badChecksum, malformed, wrongProtocol } = node.messenger.counters
    expect(badChecksum + malformed + wrongProtocol).to.equal(valid.length * 8)
    expect([malformed, wrongProtocol]).to.deep.equal([16, 8])
    await stillServes()
    attacker.send('node', valid)
    await world.runtime.advance(1)
    expect(delivered).to.have.length(1)
  })

  it('hazard E1.4: every truncated frame is refused', async () => {
    const { world, node, attacker, delivered, stillServes } = await attacked(1)
    const valid = validFrame()
    for (let length = 1; length < valid.length; length++) attacker.send('node', valid.subarray(0, length))
    await world.runtime.advance(1)
    expect(delivered).to.have.length(0)
    const { badChecksum, malformed } = node.messenger.counters
    expect(badChecksum + malformed).to.equal(valid.length - 1)
    await stillServes()
  })

  it('hazard E1.10: another protocol version is refused with a specific reason', async () => {
    const { world, node, attacker } = await attacked(1)
    const frame = validFrame()
    frame[2] = frameVersion + 1
    attacker.send('node', frame)
    await world.runtime.advance(1)
    expect(node.refusals[0]?.kind).to.equal('wrong-protocol')
  })

  it('hazard E1.7, E1.17: a section with extra bytes, missing bytes or out-of-range integers has no effect', async () => {
    const { world, node, attacker, delivered, stillServes } = await attacked(1)
    const bodies: [channel: number, body: Buffer][] = [
      [SystemChannel.request, Buffer.alloc(0)],
      [SystemChannel.request, Buffer.from([0, 0, 0, 1, 1, 200])],
      [SystemChannel.request, Buffer.from([0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f])],
      [SystemChannel.request, Buffer.from([0, 0, 0, 1, 0x81, 0x00, 1, 65])],
      [SystemChannel.request, Buffer.from([0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x0f, 1, 65])],
      [SystemChannel.reply, Buffer.alloc(3)],
      [SystemChannel.errorReply, Buffer.alloc(4)],
      [SystemChannel.cancel, Buffer.alloc(2)],
      [SystemChannel.chunk, Buffer.alloc(5)],
      [SystemChannel.chunkAck, Buffer.alloc(4)],
      [SystemChannel.refused, Buffer.alloc(0)],
      [15, Buffer.alloc(4)],
      [255, Buffer.alloc(4)],
    ]
    for (const [channel, body] of bodies) {
      const builder = new FrameBuilder(encodeHeader(clusterId, 'node-attacker'), 4096)
      builder.begin(channel, body.length)
      builder.raw(body)
      attacker.send('node', builder.seal())
    }
    await world.runtime.advance(1)
    expect(node.refusals).to.have.length(bodies.length)
    expect(delivered).to.have.length(0)
    expect(node.handlerErrors).to.deep.equal([])
    await stillServes()
  })

  it('hazard E1.13: a frame with 100,000 bad sections causes a bounded number of reports', async () => {
    const { world, node, attacker, stillServes } = await attacked(1)
    const builder = new FrameBuilder(encodeHeader(clusterId, 'node-attacker'), 1_000_000)
    for (let number = 0; number < 100_000; number++) builder.begin(200, 0)
    attacker.send('node', builder.seal())
    await world.runtime.advance(1)
    expect(node.messenger.counters.unknownChannel).to.equal(100_000)
    expect(node.refusals).to.have.length(100)
    await stillServes()
  })

  it('hazard E1.14: method names never resolve to properties of a prototype', async () => {
    const { world, stillServes } = await attacked(1)
    const requester = await world.node('asking')
    for (const method of ['__proto__', 'constructor', 'prototype', 'toString', 'then', 'hasOwnProperty'])
      expect(await world.failure(requester.messenger.request('node', method, nothing))).to.include({
        code: 'UNKNOWN_METHOD',
      })
    await stillServes()
  })

  it('hazard E1.8: random bytes, alone or inside a valid frame, are never delivered and never throw', async () => {
    const { world, node, attacker, delivered, stillServes } = await attacked(1)
    let round = 0
    await fc.assert(
      fc.property(
        fc.uint8Array({ maxLength: 300 }),
        fc.boolean(),
        fc.integer({ min: 0, max: 8 }),
        async (bytes, valid, channel) => {
          let frame: Uint8Array = bytes
          if (valid) {
            const builder = new FrameBuilder(encodeHeader(clusterId, 'node-attacker'), 4096)
            builder.begin(channel, bytes.length)
            builder.raw(bytes)
            frame = builder.seal()
          }
          attacker.send('node', frame)
          await world.runtime.advance(0.1)
          if (++round % 100 === 0) await stillServes()
        },
      ),
      { numRuns: 3000 },
    )
    expect(delivered).to.have.length(0)
    expect(node.handlerErrors).to.deep.equal([])
    await stillServes()
  })

  it('hazard p9: a hook that throws does not stop the messenger', async () => {
    const warnings: string[] = []
    const noteWarning = (warning: Error): void => void warnings.push(warning.message)
    process.on('warning', noteWarning)
    try {
      const world = new World()
      const [a, b] = [
        await world.node('a'),
        await world.node('b', {
          onRefused: () => {
            throw new Error('broken onRefused')
          },
          onHandlerError: (error) => {
            throw error
          },
        }),
      ]
      b.messenger.handle('echo', (_, payload) => payload)
      a.messenger.send('b', 99 as Channel, nothing)
      expect(String(await world.runtime.settle(a.messenger.request('b', 'echo', Buffer.from('fine'))))).to.equal('fine')
      expect(b.messenger.counters.handlerErrors).to.equal(1)
      await new Promise((resolve) => setImmediate(resolve))
      expect(warnings).to.deep.equal(['broken onRefused'])
    } finally {
      process.off('warning', noteWarning)
    }
  })

  it('FrameReader reads back what FrameBuilder wrote, at every size of frame and section', async () => {
    await fc.assert(
      fc.property(
        fc.integer({ min: 200, max: 5000 }),
        fc.array(fc.tuple(fc.integer({ min: 1, max: 255 }), fc.uint8Array({ maxLength: 400 })), { maxLength: 60 }),
        (maxBytes, messages) => {
          const header = encodeHeader(clusterId, 'n')
          const builder = new FrameBuilder(header, maxBytes)
          const frames: Buffer[] = []
          const written: [number, Uint8Array][] = []
          for (const [channel, body] of messages) {
            if (body.length > builder.maxBodyBytes) {
              expect(builder.hasOpenFrame || !builder.begin(channel, body.length)).to.equal(true)
              continue
            }
            if (!builder.begin(channel, body.length)) {
              frames.push(builder.seal())
              expect(builder.begin(channel, body.length)).to.equal(true)
            }
            builder.raw(body)
            written.push([channel, body])
          }
          if (builder.hasOpenFrame) frames.push(builder.seal())
          const read: [number, Uint8Array][] = []
          for (const frame of frames) {
            expect(frame.length).to.be.at.most(maxBytes)
            const reader = new FrameReader(frame)
            expect(reader.check()).to.equal(null)
            expect(reader.startsWith(header)).to.equal(true)
            while (reader.next()) read.push([reader.channel, Uint8Array.from(reader.rest())])
          }
          expect(read).to.deep.equal(written.map(([channel, body]) => [channel, Uint8Array.from(body)]))
        },
      ),
      { numRuns: 500 },
    )
  })
})

describe('Messenger: one node under several addresses', () => {
  /**
   * Creates a node that is also reachable at `alias`, while its frames come from its own address. This models a host
   * name or a mapped port.
   */
  async function aliased(world: World, alias: string, address: string): Promise<void> {
    const entry = world.network.transport(alias)
    const inner = world.nodes.find(({ transport }) => transport.address === address)!
    await entry.open((from, frame) => inner.transport.receive(from, frame))
  }

  it('replies, refusals and chunked messages reach the requester from any source address', async () => {
    const world = new World(1, { maxFrameBytes: 10_000 })
    const [a, b] = [await world.node('a'), await world.node('b')]
    const stranger = await world.node('stranger', { clusterId: otherClusterId })
    const twin = await world.node('twin', { nodeId: 'node-a' })
    for (const { messenger } of [b, stranger, twin]) messenger.handle('echo', (_, payload) => payload)
    for (const address of ['b', 'stranger', 'twin', 'a']) await aliased(world, `alias of ${address}`, address)
    for (const size of [0, 500_000]) {
      const payload = pattern(size)
      const reply = await world.runtime.settle(a.messenger.request('alias of b', 'echo', payload))
      expect(sameBytes(reply, payload)).to.equal(true)
    }
    expect(a.messenger.counters.chunksResent + b.messenger.counters.chunksResent).to.equal(0)
    expect(a.messenger.status().bulkBytes).to.equal(0)
    const ask = (address: string) => world.failure(a.messenger.request(address, 'echo', nothing))
    expect(await ask('alias of stranger')).to.include({ code: 'WRONG_CLUSTER' })
    expect(await ask('alias of twin')).to.include({ code: 'WRONG_NODE' })
    expect(world.runtime.nowMs()).to.be.below(1000)
  })

  it('a request to an alias of the node itself fails immediately, and is not reported as a duplicate id', async () => {
    const world = new World()
    const a = await world.node('a')
    await aliased(world, 'alias of a', 'a')
    const error = await world.failure(a.messenger.request('alias of a', 'echo', nothing))
    expect(error).to.include({ code: 'UNAVAILABLE', retryable: true })
    expect(error.message).to.include('leads back to this node')
    expect(a.refusals).to.deep.equal([])
    expect(world.runtime.nowMs()).to.be.below(100)
  })

  it('a request that returns to the node after it has timed out is not reported as a duplicate id', async () => {
    const world = new World()
    const a = await world.node('a')
    await aliased(world, 'alias of a', 'a')
    world.network.setFaults({ minDelayMs: 500, maxDelayMs: 500 })
    await world.failure(a.messenger.request('alias of a', 'echo', nothing, { timeoutMs: 10 }))
    await world.runtime.advance(2000)
    expect([a.messenger.counters.framesReceived, ...a.refusals], 'with its cancellation').to.deep.equal([2])
  })
})
