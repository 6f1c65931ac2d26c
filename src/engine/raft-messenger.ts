/**
 * RaftMail: what the replicas of this node and those of other nodes say to one another, on its way.
 *
 * Invariants:
 * 1. One message per peer and cycle holds what all groups have for it, heartbeats included. Leaders of a node send
 *    their heartbeats at the same moments, so that many idle groups cost few messages.
 * 2. Entries have a lower place than all else: of them each peer gets so much in a turn of the event loop, in their
 *    order, and heartbeats, votes and answers go past what waits.
 * 3. A message names the life of its sender and that of its receiver, and reaches only the replica of that life
 *    (hazards p5, n17, D5.45).
 */
import { Reader, Writer } from '../base/codec.js'
import { lifeOf, type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { Timers } from '../base/timers.js'
import { decodeMessage, encodeMessage } from '../raft/message-codec.js'
import type { Message } from '../raft/types.js'
import { Channel, type MessengerFace, type Sender } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import { Liveness } from './liveness.js'
import { MemberNames } from './member-names.js'
import type { NodeAddresses } from './node-addresses.js'
import type { Replica } from './replica.js'

export interface RaftMailOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly addresses: NodeAddresses
  readonly timers: Timers
  readonly replicaOf: (group: number) => Replica | undefined
  readonly onMessage: (replica: Replica, message: Message, nowMs: number) => void
  /** A node that leads resting groups, or follows them, is not heard any more. */
  readonly onSilent: (node: NodeId) => void
}

/** What is for one peer is handed to the messenger when it is so many bytes, or at the cycle's end. */
const maxBundleBytes = 256 * 1024
/** A peer gets no more appends in a turn once it got so many bytes. */
const turnBytes = 512 * 1024
const nothing = new Uint8Array(0)

/** What is on its way to a peer. */
interface Outgoing {
  /** What this cycle has for it. */
  readonly bundle: Writer
  /** Of this turn. */
  sentBytes: number
  /** Appends that wait for the next turn. */
  waiting: { readonly replica: Replica; readonly message: Message }[]
}

export class RaftMail {
  readonly #options: RaftMailOptions
  readonly #names = new MemberNames()
  readonly #liveness: Liveness
  readonly #outgoing = new Map<Address, Outgoing>()
  #turnScheduled = false
  #stopped = false

  constructor(options: RaftMailOptions) {
    this.#options = options
    const { runtime, messenger, timers, onSilent } = options
    this.#liveness = new Liveness({ runtime, timers, beat: (node) => this.#beat(node), onSilent })
    messenger.onMessage(Channel.raft, (sender, body) => this.#receive(sender, body))
  }

  #receive({ nodeId, address }: Sender, body: Uint8Array): void {
    if (this.#stopped) return
    const { runtime, addresses, replicaOf, onMessage } = this.#options
    const nowMs = runtime.nowMs()
    this.#liveness.heard(nodeId, nowMs)
    addresses.heard(nodeId, address)
    const reader = new Reader(body)
    while (reader.remaining > 0) {
      const replica = replicaOf(reader.varint())
      const sender = this.#names.of(nodeId, reader.varint())
      const receiverLife = reader.varint()
      const message = decodeMessage(reader, sender, replica?.member ?? '')
      // Meant for an earlier replica of this node: this one has never said what the sender believes of it.
      if (replica === undefined || replica.stopped || replica.life !== receiverLife) continue
      if (message.type === 'heartbeat' && message.isResting) this.#liveness.rests(nodeId)
      onMessage(replica, message, nowMs)
    }
  }

  /** Sends a replica's message with the next `flush`, or earlier; entries perhaps in a later turn. */
  send(replica: Replica, message: Message): void {
    const node = nodeOf(message.to)
    const address = this.#options.addresses.of(node)
    if (address === undefined) return
    let outgoing = this.#outgoing.get(address)
    if (outgoing === undefined) {
      outgoing = { bundle: new Writer(4096), sentBytes: 0, waiting: [] }
      this.#outgoing.set(address, outgoing)
    }
    if (message.type === 'heartbeat' && message.isResting) this.#liveness.rests(node)
    const isFull = outgoing.waiting.length > 0 || outgoing.sentBytes >= turnBytes
    if (message.type === 'append-request' && isFull) outgoing.waiting.push({ replica, message })
    else this.#write(address, outgoing, replica, message)
  }

  #write(address: Address, outgoing: Outgoing, replica: Replica, message: Message): void {
    const { bundle } = outgoing
    const before = bundle.length
    bundle.varint(replica.group).varint(replica.life).varint(lifeOf(message.to))
    encodeMessage(bundle, message)
    outgoing.sentBytes += bundle.length - before
    if (bundle.length >= maxBundleBytes) this.#sendBundle(address, bundle)
  }

  flush(): void {
    for (const [address, { bundle, sentBytes }] of this.#outgoing) {
      if (bundle.length > 0) this.#sendBundle(address, bundle)
      if (sentBytes >= turnBytes) this.#awaitTurn()
    }
    // Addresses change; what is no longer used must not stay.
    if (this.#outgoing.size > 1024) this.#outgoing.clear()
    this.#options.messenger.flush()
  }

  #awaitTurn(): void {
    if (this.#turnScheduled) return
    this.#turnScheduled = true
    this.#options.runtime.defer(() => {
      this.#turnScheduled = false
      if (!this.#stopped) this.#turn()
    })
  }

  #turn(): void {
    for (const [address, outgoing] of this.#outgoing) {
      outgoing.sentBytes = 0
      let count = 0
      while (count < outgoing.waiting.length && outgoing.sentBytes < turnBytes) {
        const { replica, message } = outgoing.waiting[count++]!
        if (!replica.stopped) this.#write(address, outgoing, replica, message)
      }
      outgoing.waiting.splice(0, count)
    }
    this.flush()
  }

  #sendBundle(address: Address, bundle: Writer): void {
    this.#options.messenger.send(address, Channel.raft, bundle.view())
    bundle.reset()
  }

  /** A sign of life for a node that hears little of us otherwise: an empty bundle. */
  #beat(node: NodeId): void {
    const { addresses, messenger } = this.#options
    const address = addresses.of(node)
    if (address !== undefined) messenger.send(address, Channel.raft, nothing)
    messenger.flush()
  }

  stop(): void {
    this.#stopped = true
    this.#liveness.stop()
  }
}
