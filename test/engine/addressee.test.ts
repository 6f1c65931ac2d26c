/** Tests that Raft messages reach only the node for which they are meant, when several nodes share an address. */
import { expect } from 'chai'
import { Writer } from '../../src/base/codec.js'
import { NodeAddresses } from '../../src/engine/node-addresses.js'
import { emptyStamp } from '../../src/engine/old-copies/stamps.js'
import { RaftMessenger } from '../../src/engine/raft-messenger.js'
import type { Replica } from '../../src/engine/replica.js'
import { encodeMessage } from '../../src/raft/message-codec.js'
import type { Message } from '../../src/raft/types.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import type { MessageHandler, MessengerFace } from '../../src/transport/rpc/messenger.js'

const exchange = { own: emptyStamp(0), remembered: emptyStamp(0), comparedPosition: 0, wantsReply: false }

/** A node with a replica of group 1, which believes that all other nodes have the same address. */
function nodeWith(member: string) {
  const replica = { group: 1, incarnation: 0, member, stopped: false } as Partial<Replica> as Replica
  const sent: Uint8Array[] = []
  const terms: number[] = []
  const admitted: string[] = []
  let handler: MessageHandler
  const messenger = new RaftMessenger({
    nodeId: member,
    stamps: { exchangeFor: () => exchange, admit: (node) => admitted.push(node) > 0 },
    runtime: new SimulatedRuntime({ seed: 1 }),
    messenger: {
      send: (_to, _channel, body) => sent.push(Buffer.from(body)),
      onMessage: (_channel, registered) => {
        handler = registered
      },
      flush: () => {},
    } as Partial<MessengerFace> as MessengerFace,
    addresses: new NodeAddresses(() => 'shared'),
    timers: { heartbeatIntervalMs: 25, electionTimeoutMs: 250 },
    replicaOf: (group) => (group === 1 ? replica : undefined),
    onMessage: (_replica, { term }) => terms.push(term),
    onSilent: () => {},
  })
  return {
    terms,
    admitted,
    receive: (bundle: Uint8Array) => handler({ nodeId: 'a', address: 'a' }, bundle),
    bundleOf: (...messages: Message[]) => {
      for (const message of messages) messenger.send(replica, message)
      messenger.flush()
      return sent.pop()!
    },
  }
}

const heartbeat = (to: string, term: number): Message => ({
  type: 'heartbeat',
  from: 'a',
  to,
  term,
  commitIndex: 9,
  round: 1,
})

describe('the addressee of Raft messages', () => {
  it('n18: a node drops the messages for the node whose address it has taken', () => {
    const [a, b] = [nodeWith('a'), nodeWith('b')]
    b.receive(a.bundleOf(heartbeat('c', 1), heartbeat('b', 2), heartbeat('b', 3), heartbeat('c', 4)))
    b.receive(a.bundleOf(heartbeat('c', 5)))
    b.receive(a.bundleOf(heartbeat('b', 6)))
    expect(b.terms).to.deep.equal([2, 3, 6])
    // The stamp that is remembered of c would make b look like an old copy.
    expect(b.admitted).to.have.length(2)
  })

  it('is required', () => {
    const bundle = new Writer(64).varint(1).varint(0).varint(0)
    encodeMessage(bundle, heartbeat('b', 7))
    const b = nodeWith('b')
    b.receive(bundle.view())
    expect(b.terms).to.deep.equal([])
  })
})
