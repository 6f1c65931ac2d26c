/** Tests which messages pass from one RaftMessenger to another, and when, on a simulated clock. */
import { expect } from 'chai'
import { NodeAddresses } from '../../src/engine/node-addresses.js'
import { RaftMessenger } from '../../src/engine/raft-messenger.js'
import type { Replica } from '../../src/engine/replica.js'
import { EntryKind, type Message } from '../../src/raft/types.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import type { MessageHandler, MessengerFace } from '../../src/transport/rpc/messenger.js'

const entryBytes = 300 * 1024

/** `heard` has what came: the index of an append, and the kind of everything else. */
function fixture() {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const heard: (number | string)[] = []
  const replica: Partial<Replica> & { stopped: boolean } = { group: 1, incarnation: 0, member: 'b', stopped: false }
  const handlers: MessageHandler[] = []
  const mail = () =>
    new RaftMessenger({
      nodeId: 'b',
      stamps: { exchangeFor: () => undefined, admit: () => true },
      runtime,
      messenger: {
        send: (_to, _channel, body) => handlers[1]!({ nodeId: 'a', address: 'a' }, Buffer.from(body)),
        onMessage: (_channel, handler) => handlers.push(handler),
        flush: () => {},
      } as Partial<MessengerFace> as MessengerFace,
      addresses: new NodeAddresses((node) => node),
      timers: { heartbeatIntervalMs: 25, electionTimeoutMs: 250 },
      replicaOf: () => replica as Partial<Replica> as Replica,
      onMessage: (_replica, message) =>
        heard.push(message.type === 'append-request' ? message.previousIndex + 1 : message.type),
      onSilent: () => {},
    })
  const [sender, receiver] = [mail(), mail()]
  const from = { from: 'a', to: 'b', term: 1 }
  const send = (message: Message) => sender.send(replica as Partial<Replica> as Replica, message)
  return {
    runtime,
    heard,
    replica,
    flush: () => sender.flush(),
    heartbeat: () => send({ type: 'heartbeat', ...from, commitIndex: 0, round: 1 }),
    append: (index: number) =>
      send({
        type: 'append-request',
        ...from,
        previousIndex: index - 1,
        previousTerm: 1,
        commitIndex: 0,
        session: 1,
        sequence: index,
        entries: [{ term: 1, index, kind: EntryKind.command, data: Buffer.alloc(entryBytes) }],
      }),
    stop: () => {
      sender.stop()
      receiver.stop()
    },
  }
}

describe('RaftMessenger', () => {
  it('sends heartbeats ahead of queued entries, which follow in later ticks, once each and in order', async () => {
    const { runtime, heard, flush, heartbeat, append, stop } = fixture()
    for (let index = 1; index <= 6; index++) append(index)
    heartbeat()
    flush()
    expect(heard).to.deep.equal([1, 2, 'heartbeat'])
    // In the same turn there is no more room, however often it is flushed.
    append(7)
    heartbeat()
    flush()
    expect(heard.slice(3)).to.deep.equal(['heartbeat'])
    await runtime.advance(0)
    expect(heard.slice(4)).to.deep.equal([3, 4, 5, 6, 7])
    append(8)
    flush()
    expect(heard.slice(9)).to.deep.equal([8])
    stop()
  })

  it('drops the queued messages of a stopped replica', async () => {
    const { runtime, heard, replica, flush, append, stop } = fixture()
    for (let index = 1; index <= 4; index++) append(index)
    flush()
    replica.stopped = true
    await runtime.advance(0)
    replica.stopped = false
    append(5)
    flush()
    expect(heard).to.deep.equal([1, 2, 5])
    stop()
  })
})
