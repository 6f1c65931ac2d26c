/**
 * RaftMessenger carries Raft messages between the replicas of this node and those of other nodes.
 *
 * Invariants:
 * 1. The messages of all groups for a peer, including heartbeats, are bundled into one message per cycle. A node's
 *    leaders send their heartbeats at the same time, so many idle groups cost few messages.
 * 2. Append requests have the lowest priority. Each peer receives a limited number of bytes of them per event loop
 *    tick, in order, while heartbeats, votes and responses bypass the queue.
 * 3. A message carries the incarnations of its sender and its receiver, and is delivered only to the replica with that
 *    incarnation (hazards p5, n17, D5.45).
 * 4. A message is delivered only on the node for which it is meant, even if another node has taken over that node's
 *    address (`addresseeGroup`).
 * 5. The stamps of a bundle are compared before its messages are delivered (old-copies/copy-guard.ts).
 */
import { Reader, Writer } from '../base/codec.js'
import { incarnationOf, type MemberId, memberId, type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { Timers } from '../base/timers.js'
import { decodeMessage, encodeMessage } from '../raft/message-codec.js'
import { type Entry, EntryKind, type Message } from '../raft/types.js'
import { Channel, type Sender } from '../transport/rpc/messenger.js'
import type { ObservedMessenger, TransferObserver } from '../transport/rpc/messenger-types.js'
import type { Address } from '../transport/transport.js'
import { LargeAppends } from './large-appends.js'
import { Liveness } from './liveness.js'
import type { NodeAddresses } from './node-addresses.js'
import { type BundleStamps, readExchange, type StampExchange, writeExchange } from './old-copies/stamps.js'
import type { Replica } from './replica.js'

export interface RaftMessengerOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly messenger: ObservedMessenger
  readonly addresses: NodeAddresses
  readonly timers: Timers
  readonly stamps: BundleStamps
  readonly replicaOf: (group: number) => Replica | undefined
  readonly onMessage: (replica: Replica, message: Message, nowMs: number) => void
  /** Called when a node that shares groups with this one has gone silent. */
  readonly onSilent: (node: NodeId) => void
}

/**
 * A peer's bundle is sent at the end of the cycle, or in a frame of its own when it reaches this size. Only whole frames
 * are delivered, so a long one would look like silence on a thin link.
 */
const maxBundleBytes = 64 * 1024
/** Once a peer has been sent this many bytes, further append requests wait for the next event loop tick. */
const maxBytesPerTick = 512 * 1024
const emptyBody = new Uint8Array(0)

/** The outgoing traffic for one peer. */
interface Outgoing {
  /** The encoded messages of the current cycle. */
  readonly bundle: Writer
  /** The addressee of the last message in the bundle. */
  addressee: number
  /** The bytes sent since the budget was last reset. */
  sentBytes: number
  /** The append requests that wait for the next event loop tick. */
  waiting: { readonly replica: Replica; readonly message: Message }[]
  readonly large: LargeAppends
}

export class RaftMessenger {
  readonly #options: RaftMessengerOptions
  readonly #ownAddressee: number
  readonly #ownHead: Uint8Array
  readonly #names = new MemberNames()
  readonly #liveness: Liveness
  readonly #outgoing = new Map<Address, Outgoing>()
  #isTickScheduled = false
  #stopped = false

  constructor(options: RaftMessengerOptions) {
    this.#options = options
    this.#ownAddressee = addresseeOf(options.nodeId)
    this.#ownHead = stampedHeadOf(this.#ownAddressee)
    const { runtime, messenger, timers, onSilent } = options
    this.#liveness = new Liveness({ runtime, timers, sendKeepalive: (node) => this.#sendKeepalive(node), onSilent })
    messenger.onMessage(Channel.raft, (sender, body) => this.#receive(sender, body))
  }

  #receive({ nodeId, address }: Sender, body: Uint8Array): void {
    if (this.#stopped) return
    const { runtime, addresses, replicaOf, onMessage } = this.#options
    const nowMs = runtime.nowMs()
    addresses.recordContact(nodeId, address)
    const isAbstaining = nowMs < (this.#options.stamps.abstainsUntilMs ?? nowMs)
    const reader = new Reader(body)
    let addressee: number | undefined
    // Stamps alone come too rarely for their sender to be monitored.
    let isContact = body.length === 0
    if (isContact) this.#liveness.recordContact(nodeId, nowMs)
    while (reader.remaining > 0) {
      // The stamps for another node are not examined.
      if (reader.skipIfNext(this.#ownHead)) {
        addressee = this.#ownAddressee
        if (this.#admit(nodeId, readExchange(reader))) continue
        return
      }
      const group = reader.varint()
      const replica = group === addresseeGroup ? undefined : replicaOf(group)
      const sender = this.#names.of(nodeId, reader.varint())
      const receiverIncarnation = reader.varint()
      const message = decodeMessage(reader, sender, replica?.member ?? '')
      if (group === addresseeGroup) {
        addressee = message.term
        continue
      }
      if (!isContact) this.#liveness.recordContact(nodeId, nowMs)
      isContact = true
      // Drop a message that is addressed to an earlier incarnation: this replica never said what the sender assumes.
      if (replica === undefined || replica.stopped || replica.incarnation !== receiverIncarnation) continue
      if (addressee !== addresseeOf(replica.member)) continue
      if (message.type === 'heartbeat' && message.isQuiesced) this.#liveness.recordQuiesced(nodeId)
      if (isAbstaining && isOfElection(message)) continue
      onMessage(replica, message, nowMs)
    }
  }

  #admit(node: NodeId, exchange: StampExchange): boolean {
    const isAdmitted = this.#options.stamps.admit(node, exchange)
    if (exchange.wantsReply) this.sendStamps(node, false)
    return isAdmitted
  }

  /** Sends a bundle without messages. Even a reply goes to the node's known address, and so never to a clone. */
  sendStamps(node: NodeId, wantsReply: boolean): void {
    const { addresses, messenger, stamps } = this.#options
    const address = addresses.addressOf(node)
    if (address === undefined || this.#stopped) return
    const bundle = new Writer(96)
    writeAddressee(bundle, addresseeOf(node), stamps.exchangeFor(node, wantsReply))
    this.#sendBundle(address, bundle)
    messenger.flush()
  }

  /**
   * Sends a replica's message no later than the next `flush`. An append request may be delayed to a later event loop
   * tick.
   */
  send(replica: Replica, message: Message): void {
    const node = nodeOf(message.to)
    const address = this.#options.addresses.addressOf(node)
    if (address === undefined) return
    let outgoing = this.#outgoing.get(address)
    if (outgoing === undefined) {
      outgoing = { bundle: new Writer(4096), addressee: 0, sentBytes: 0, waiting: [], large: new LargeAppends() }
      this.#outgoing.set(address, outgoing)
    }
    if (message.type === 'heartbeat' && message.isQuiesced) this.#liveness.recordQuiesced(node)
    const isFull = outgoing.waiting.length > 0 || outgoing.sentBytes >= maxBytesPerTick
    if (message.type === 'append-request' && isFull) outgoing.waiting.push({ replica, message })
    else this.#write(address, outgoing, replica, message)
  }

  #write(address: Address, outgoing: Outgoing, replica: Replica, message: Message): void {
    if (message.type === 'append-request' && outgoing.large.hold(replica, message)) return
    const { bundle } = outgoing
    const before = bundle.length
    const addressee = addresseeOf(message.to)
    if (before === 0 || addressee !== outgoing.addressee)
      writeAddressee(bundle, addressee, this.#options.stamps.exchangeFor(nodeOf(message.to), false))
    outgoing.addressee = addressee
    bundle.varint(replica.group).varint(replica.incarnation).varint(incarnationOf(message.to))
    encodeMessage(bundle, message)
    outgoing.sentBytes += bundle.length - before
    if (bundle.length < maxBundleBytes) return
    const observer = outgoing.large.observe(replica, message.to, (held) => {
      outgoing.waiting = held.map((each: Message) => ({ replica, message: each })).concat(outgoing.waiting)
      this.#scheduleNextTick()
    })
    this.#sendBundle(address, bundle, observer)
    this.#options.messenger.flush()
  }

  flush(): void {
    for (const [address, { bundle, sentBytes }] of this.#outgoing) {
      if (bundle.length > 0) this.#sendBundle(address, bundle)
      if (sentBytes >= maxBytesPerTick) this.#scheduleNextTick()
    }
    // Addresses change over time, so unused ones must not accumulate.
    if (this.#outgoing.size > 1024) this.#outgoing.clear()
    this.#options.messenger.flush()
  }

  #scheduleNextTick(): void {
    if (this.#isTickScheduled) return
    this.#isTickScheduled = true
    this.#options.runtime.defer(() => {
      this.#isTickScheduled = false
      if (!this.#stopped) this.#sendWaiting()
    })
  }

  #sendWaiting(): void {
    for (const [address, outgoing] of this.#outgoing) {
      outgoing.sentBytes = 0
      let count = 0
      while (count < outgoing.waiting.length && outgoing.sentBytes < maxBytesPerTick) {
        const { replica, message } = outgoing.waiting[count++]!
        if (!replica.stopped) this.#write(address, outgoing, replica, message)
      }
      outgoing.waiting.splice(0, count)
    }
    this.flush()
  }

  #sendBundle(address: Address, bundle: Writer, observer?: TransferObserver): void {
    this.#options.messenger.send(address, Channel.raft, bundle.view(), observer)
    bundle.reset()
  }

  /** Sends an empty bundle as a keepalive to a node that otherwise receives little from this one. */
  #sendKeepalive(node: NodeId): void {
    const { addresses, messenger } = this.#options
    const address = addresses.addressOf(node)
    if (address !== undefined) messenger.send(address, Channel.raft, emptyBody)
    messenger.flush()
  }

  /** Makes the transport dial a node again, to learn whether its process is still running. */
  probe(node: NodeId): void {
    this.#liveness.probe(node)
  }

  isSilent(node: NodeId): boolean {
    return this.#liveness.isSilent(node)
  }

  stop(): void {
    this.#stopped = true
    this.#liveness.stop()
  }
}

/** A replica that gets none of these messages neither votes nor campaigns, unless a leader hands over. */
function isOfElection(message: Message): boolean {
  return message.type === 'vote-request' ? !message.transfer : message.type.startsWith('pre-vote')
}

/** Incarnation numbers come from the network, so the cache is cleared when it exceeds this size. */
const maxNames = 10_000

/**
 * MemberNames interns the member ids of other nodes' replicas, because every message compares them and looks them up.
 */
class MemberNames {
  readonly #names = new Map<NodeId, Map<number, MemberId>>()
  #count = 0

  of(nodeId: NodeId, incarnation: number): MemberId {
    if (incarnation === 0) return memberId(nodeId, 0)
    let byIncarnation = this.#names.get(nodeId)
    if (byIncarnation === undefined) {
      byIncarnation = new Map()
      this.#names.set(nodeId, byIncarnation)
    }
    let name = byIncarnation.get(incarnation)
    if (name === undefined) {
      if (++this.#count > maxNames) {
        this.#names.clear()
        this.#count = 0
      }
      name = memberId(nodeId, incarnation)
      byIncarnation.set(incarnation, name)
    }
    return name
  }
}

/**
 * The group of the addressee record, which names the node for which the following messages of a bundle are meant.
 *
 * Another node may have taken over an address, and the replicas of all initial members have the same incarnation. A
 * heartbeat that reached the wrong follower would make it commit entries that it never matched with the leader, and a
 * vote that reached the wrong candidate would count twice (hazard n18).
 *
 * Invariant: the record is a valid message for a group that cannot exist, so a release that does not know it skips it.
 */
export const addresseeGroup = 0xffff

const incarnationSeparator = '#'.charCodeAt(0)

/** Returns the 32-bit FNV-1a hash of the id of a member's node. */
export function addresseeOf(member: MemberId | NodeId): number {
  let hash = 0x811c9dc5
  for (let index = 0; index < member.length && member.charCodeAt(index) !== incarnationSeparator; index++)
    hash = Math.imul(hash ^ member.charCodeAt(index), 0x01000193)
  return hash >>> 0
}

/** Encodes the record. The hash takes the place of the message's term, and the stamps that of an entry. */
function encodeAddressee(addressee: number, entries: Entry[]): Uint8Array {
  const writer = new Writer(32).varint(addresseeGroup).varint(0).varint(0)
  encodeMessage(writer, {
    type: 'append-request',
    from: '',
    to: '',
    term: addressee,
    previousIndex: 0,
    previousTerm: 0,
    commitIndex: 0,
    session: 0,
    sequence: 0,
    entries,
  })
  return writer.view()
}

const stampedHeads = new Map<number, Uint8Array>()

/** Returns the record up to the length of its stamps. It begins every bundle, so it is encoded only once. */
function stampedHeadOf(addressee: number): Uint8Array {
  let head = stampedHeads.get(addressee)
  if (head === undefined) {
    if (stampedHeads.size >= maxNames) stampedHeads.clear()
    const entry = { term: 1, index: 1, kind: EntryKind.command, data: emptyBody }
    head = new Uint8Array(encodeAddressee(addressee, [entry]).subarray(0, -1))
    stampedHeads.set(addressee, head)
  }
  return head
}

export function writeAddressee(bundle: Writer, addressee: number, exchange: StampExchange | undefined): void {
  if (exchange === undefined) bundle.raw(encodeAddressee(addressee, []))
  else writeExchange(bundle.raw(stampedHeadOf(addressee)), exchange)
}
