/**
 * A request channel carries a KV client's encoded requests to nodes, and their replies back. `DirectChannel` calls this
 * node's own service, and uses the messenger for the others. A client in another thread reaches it through a proxy.
 *
 * Invariant: a channel may lose a request or a reply. The client retries (operation-sender.ts).
 */

import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { KvService } from '../../engine/service/kv-service.js'
import {
  Consistency,
  type ReplyStatus,
  type RequestHead,
  RequestKind,
  writeRequestHead,
} from '../../kv/codec/kv-protocol.js'
import { Channel, type MessengerFace } from '../../transport/rpc/messenger-types.js'
import type { Address } from '../../transport/transport.js'
import type { Router } from '../router.js'

/**
 * Receives a reply, and returns whether the request was its own. `from` is empty for this node's own service. Throws
 * CorruptionError if the reply is malformed.
 */
export type ReplyListener = (requestId: number, status: ReplyStatus, body: Uint8Array, from: Address) => boolean

export interface RequestChannel {
  /** The member in which the client runs. Undefined for a client without data. */
  readonly localNode: NodeId | undefined
  /** Queues a request. The payload is copied, so the caller may reuse it. */
  send(target: NodeId, head: RequestHead, payload: Uint8Array): void
  /** Sends the queued requests now. */
  flush(): void
  /** Adds a listener. A reply is offered to the listeners in order, until one accepts it. */
  onReply(listener: ReplyListener): void
  /** Returns a group's log time if it is known without a request. */
  logTimeMs(group: number): number | undefined
}

export interface DirectChannelOptions {
  readonly messenger: MessengerFace
  readonly router: Router
  /** This node's own KV service. Null for a client without data. */
  readonly local: { readonly nodeId: NodeId; readonly service: KvService } | null
}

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
  readonly #options: DirectChannelOptions
  readonly #listeners: ReplyListener[] = []
  #writer = new Writer(initialWriterBytes)

  constructor(options: DirectChannelOptions) {
    this.#options = options
    this.localNode = options.local?.nodeId
    options.messenger.onMessage(Channel.kvReply, ({ address }, message) => {
      const reader = new Reader(message)
      this.#deliver(reader.varint(), reader.u8() as ReplyStatus, reader.raw(reader.remaining), address)
    })
  }

  #deliver(requestId: number, status: ReplyStatus, body: Uint8Array, from: Address): void {
    for (const listener of this.#listeners) if (listener(requestId, status, body, from)) return
  }

  send(target: NodeId, head: RequestHead, payload: Uint8Array): void {
    const { messenger, router, local } = this.#options
    const { requestId, kind, consistency, group } = head
    if (target === local?.nodeId) {
      // The service retains the bytes after this call, so it needs a copy.
      local.service.handle(head, Buffer.from(payload), (status, body) => this.#deliver(requestId, status, body, ''))
      return
    }
    const address = router.addressOf(target)
    if (address === undefined) return
    const assent = readKinds.has(kind) && consistency !== Consistency.stale ? local?.service.assent(group) : undefined
    const writer = this.#writer
    writer.reset()
    writeRequestHead(writer, assent === undefined ? head : { ...head, assent })
    messenger.send(address, Channel.kvRequest, writer.raw(payload).view())
    if (writer.length > maxRetainedWriterBytes) this.#writer = new Writer(initialWriterBytes)
  }

  flush(): void {
    this.#options.messenger.flush()
  }

  onReply(listener: ReplyListener): void {
    this.#listeners.push(listener)
  }

  logTimeMs(group: number): number | undefined {
    return this.#options.local?.service.timeMs(group)
  }
}
