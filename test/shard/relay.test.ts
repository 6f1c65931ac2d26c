import { expect } from 'chai'
import { Reader, Writer } from '../../src/base/codec.js'
import { ReplyStatus, RequestKind, readRequestHead, writeRequestHead } from '../../src/protocol/messages/kv-protocol.js'
import { Relay } from '../../src/shard/relay.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { Channel } from '../../src/transport/rpc/messenger-types.js'
import { ManualMessenger } from '../engine/support/engine-fixture.js'
import { router } from './support/client-fixture.js'

describe('a relay', () => {
  let messenger: ManualMessenger
  let relay: Relay
  beforeEach(() => {
    messenger = new ManualMessenger()
    relay = new Relay({ runtime: new SimulatedRuntime({ seed: 1 }), router, messenger })
  })

  /** Has a read with an assent forwarded. Returns what the relay has sent, if anything. */
  function forward({ from = 'c', target = 'b', bytes = 3 } = {}) {
    const writer = new Writer().text(target)
    writeRequestHead(writer, { requestId: 7, kind: RequestKind.read, group: 1, assent: { from, term: 4 } })
    messenger.deliver(Channel.kvRelay, from, writer.raw(Buffer.alloc(bytes, 9)).finish())
    const sent = messenger.sent.pop()
    if (sent === undefined) return undefined
    const reader = new Reader(sent.body)
    return { ...sent, ...readRequestHead(reader, 'a'), payload: reader.raw(reader.remaining) }
  }
  const reply = (request: ReturnType<typeof forward>, byte = 0) =>
    relay.returnReply(request!.requestId, ReplyStatus.done, Uint8Array.of(byte))

  it('forwards a read as its own request, without the assent', () => {
    const request = forward()!
    expect(request).to.include({ to: 'address of b', channel: Channel.kvRequest, group: 1, assent: undefined })
    expect([...request.payload]).to.deep.equal([9, 9, 9])
  })

  it('returns each reply once and to its sender, even if two senders use the same request id', () => {
    const [first, second] = [forward({ from: 'x' }), forward({ from: 'y' })]
    expect([reply(second, 2), reply(first, 1), reply(first, 1)]).to.deep.equal([true, true, false])
    expect(messenger.sent.map(({ to, body }) => [to, ...body])).to.deep.equal([
      ['address of y', 7, 0, 2],
      ['address of x', 7, 0, 1],
    ])
  })

  it('forwards only to nodes of its cluster', () => {
    expect(forward({ target: 'address of b' })).to.equal(undefined)
    expect(relay).to.include({ forwarded: 0, dropped: 1 })
  })

  it('drops requests while 8 MiB are on the way to their target, until a probe is answered', () => {
    for (let count = 0; count < 10; count++) forward({ bytes: 1024 * 1024 })
    forward({ target: 'c' })
    expect(relay).to.include({ forwarded: 9, dropped: 2 })
    reply(forward({ bytes: 0 }))
    forward()
    expect(relay).to.include({ forwarded: 10, dropped: 2 })
  })

  it('remembers only the last 65,536 requests', () => {
    const [first, second] = [forward(), forward()]
    for (let count = 0; count < 65_535; count++) forward()
    expect([reply(first), reply(second)]).to.deep.equal([false, true])
  })
})
