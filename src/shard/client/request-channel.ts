/**
 * A request channel carries a KV client's encoded requests to nodes, and their replies back. `DirectChannel` calls this
 * node's own service, and uses the messenger for the others, through a relay if necessary (links.ts). A client in
 * another thread reaches it through a proxy.
 *
 * Invariant: a channel may lose a request or a reply. The client retries (operation-sender.ts).
 */

import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import {
  Consistency,
  type ReplyStatus,
  type RequestHead,
  RequestKind,
  writeRequestHead,
} from '../../protocol/messages/kv-protocol.js'
import type { Assent } from '../../raft/types.js'
import { Channel, type MessengerFace } from '../../transport/rpc/messenger-types.js'
import type { Address } from '../../transport/transport.js'
import type { Router } from '../router.js'
import { firstProbeId, type LinkListener, Links } from './links.js'

/** The KV service of the client's own node, which is called without the messenger. */
export interface OwnService {
  /** Replies at once or later, and never throws. */
  handle(
    head: RequestHead,
    payload: Uint8Array,
    reply: (status: ReplyStatus, body: Uint8Array, isBorrowed?: boolean) => void,
  ): void
  /** Returns the local replica's confirmation of its term, for a read that another node serves as the leader. */
  assent(group: number): Assent | undefined
  /** Returns a group's log time if this node is its leader and has applied its log. */
  timeMs(group: number): number | undefined
}

/**
 * Receives a reply, and returns whether the request was its own. `from` is empty for this node's own service. Throws
 * CorruptionError if the reply is malformed. A borrowed body is overwritten after the call.
 */
export type ReplyListener = (
  requestId: number,
  status: ReplyStatus,
  body: Uint8Array,
  from: Address,
  isBorrowed?: boolean,
) => boolean

export interface RequestChannel {
  /** The member in which the client runs. Undefined for a client without data. */
  readonly localNode: NodeId | undefined
  /** Queues a request. The payload is copied, so the caller may reuse it. */
  send(target: NodeId, head: RequestHead, payload: Uint8Array): void
  /** Sends the queued requests now. */
  flush(): void
  /** Adds a listener. A reply is offered to the listeners in order, until one accepts it. */
  onReply(listener: ReplyListener): void
  /** Reports that a reply from a node is overdue, so that its link is probed. Repeat it while the wait lasts. */
  checkLink(node: NodeId): void
  onLinkEvent(listener: LinkListener): void
  /** Returns a group's log time if it is known without a request. */
  logTimeMs(group: number): number | undefined
}

export interface DirectChannelOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  /** This node's own KV service. Null for a client without data. */
  readonly local: { readonly nodeId: NodeId; readonly service: OwnService } | null
}

/** A probe names a group that does not exist, so that a node of any release refuses it at once. */
const probedGroup = 2 ** 30
/** A request of this size ends its frame. On a thin link, its reply then need not wait for the requests behind it. */
const largeRequestBytes = 64 * 1024
const initialWriterBytes = 4096
const maxRetainedWriterBytes = 4 * 1024 * 1024
const readKinds: ReadonlySet<RequestKind> = new Set([
  RequestKind.read,
  RequestKind.scan,
  RequestKind.ttl,
  RequestKind.validate,
])

export class DirectChannel implements RequestChannel {
  readonly localNode: NodeId | undefined
  readonly links: Links
  readonly #options: DirectChannelOptions
  readonly #listeners: ReplyListener[] = []
  #writer = new Writer(initialWriterBytes)

  constructor(options: DirectChannelOptions) {
    this.#options = options
    this.localNode = options.local?.nodeId
    this.links = new Links({
      ...options,
      localNode: this.localNode,
      sendProbe: (node, relay, requestId) =>
        this.#transmit(node, relay, { requestId, kind: RequestKind.time, group: probedGroup }, new Uint8Array(0)),
    })
    options.messenger.onMessage(Channel.kvReply, ({ nodeId, address }, message, isBorrowed?: boolean) => {
      const reader = new Reader(message)
      const requestId = reader.varint()
      this.links.onReply(nodeId, requestId)
      if (requestId < firstProbeId)
        this.#deliver(requestId, reader.u8() as ReplyStatus, reader.raw(reader.remaining), address, isBorrowed)
    })
  }

  #deliver(requestId: number, status: ReplyStatus, body: Uint8Array, from: Address, isBorrowed?: boolean): void {
    for (const listener of this.#listeners) if (listener(requestId, status, body, from, isBorrowed)) return
  }

  send(target: NodeId, { requestId, kind, consistency, group }: RequestHead, payload: Uint8Array): void {
    const { local } = this.#options
    const asksExpiry = kind === RequestKind.read
    const head = { requestId, kind, consistency, group, asksExpiry }
    if (target === local?.nodeId) {
      // The service retains the bytes after this call, so it needs a copy.
      local.service.handle(head, Buffer.from(payload), (status, body, isBorrowed) =>
        this.#deliver(requestId, status, body, '', isBorrowed),
      )
      return
    }
    const assent = readKinds.has(kind) && consistency !== Consistency.stale ? local?.service.assent(group) : undefined
    if (payload.length >= largeRequestBytes) this.links.onLargeRequest(target)
    const relay = this.links.relayFor(target, kind !== RequestKind.time)
    this.#transmit(target, relay, assent === undefined ? head : { ...head, assent }, payload)
  }

  #transmit(target: NodeId, relay: NodeId | null, head: RequestHead, payload: Uint8Array): void {
    const { messenger, router } = this.#options
    const address = router.addressOf(relay ?? target)
    if (address === undefined) return
    const writer = this.#writer
    writer.reset()
    if (relay !== null) writer.text(target)
    writeRequestHead(writer, head)
    messenger.send(address, relay === null ? Channel.kvRequest : Channel.kvRelay, writer.raw(payload).view())
    if (writer.length >= largeRequestBytes) this.flush()
    if (writer.length > maxRetainedWriterBytes) this.#writer = new Writer(initialWriterBytes)
  }

  flush(): void {
    this.#options.messenger.flush()
  }

  onReply(listener: ReplyListener): void {
    this.#listeners.push(listener)
  }

  checkLink(node: NodeId): void {
    this.links.check(node, true)
  }

  onLinkEvent(listener: LinkListener): void {
    this.links.onEvent(listener)
  }

  logTimeMs(group: number): number | undefined {
    return this.#options.local?.service.timeMs(group)
  }
}
