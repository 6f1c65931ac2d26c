/**
 * Relay forwards the KV requests of processes that cannot reach a node, and returns the replies. The target sees an
 * ordinary request from this member. See docs/internals/links.md.
 *
 * Invariants:
 * 1. A request takes one hop, and is never repeated here. A write keeps its session and sequence number.
 * 2. The sender's permissions are enforced here, because the target sees only those of this member.
 * 3. A read loses its assent. The target would count it as this member's, and a deposed leader could serve the read.
 * 4. The requests that await a reply are limited, and so are the bytes on the way to each target.
 */
import { Reader, Writer } from '../base/codec.js'
import { IdMap } from '../base/id-map.js'
import type { NodeId } from '../base/node-id.js'
import { admitRequest } from '../protocol/messages/access.js'
import { type ReplyStatus, writeRequestHead } from '../protocol/messages/kv-protocol.js'
import type { ReplyTo } from '../protocol/messages/replies.js'
import { Channel, type MessengerFace, type Sender } from '../transport/rpc/messenger-types.js'
import type { ClusterContext } from './router.js'

export interface RelayOptions extends Pick<ClusterContext, 'runtime' | 'router'> {
  readonly messenger: MessengerFace
}

/** A request is forgotten once this many later ones were forwarded. Its sender retries. */
const maxForwards = 65_536
/** The most unconfirmed bytes for one target, besides one request. Raft's messages share that connection. */
const windowBytes = 8 * 1024 * 1024

/** The bytes that were forwarded to a target. A reply confirms its request and all earlier ones. */
interface Window {
  sent: number
  confirmed: number
}

interface Forward {
  readonly reply: ReplyTo
  readonly window: Window
  /** The value of `window.sent` after this request. */
  readonly end: number
}

export class Relay {
  /** The number of requests that were forwarded, without probes. */
  forwarded = 0
  /** The number of requests that were dropped, because the target was unknown or too many bytes were on the way. */
  dropped = 0
  readonly #options: RelayOptions
  readonly #forwards = new IdMap<Forward>()
  readonly #windows = new Map<NodeId, Window>()
  /** Random, so that a reply to an earlier run matches nothing, and above the ids of this node's own clients. */
  #nextRequestId: number

  constructor(options: RelayOptions) {
    this.#options = options
    this.#nextRequestId = 2 ** 49 + Buffer.from(options.runtime.randomBytes(6)).readUIntBE(0, 6)
    options.messenger.onMessage(Channel.kvRelay, (from, body) => this.#forward(from, new Reader(body)))
  }

  #forward(from: Sender, reader: Reader): void {
    const { messenger, router } = this.#options
    const target = reader.text()
    const request = admitRequest(messenger, from, reader)
    if (request === null) return
    const { head, payload, reply } = request
    const address = router.addressOf(target)
    const window = this.#windows.get(target) ?? { sent: 0, confirmed: 0 }
    // Probes always pass, because their replies open a window that is full of lost requests.
    const isProbe = payload.length === 0
    if (address === undefined || (!isProbe && window.sent - window.confirmed >= windowBytes)) {
      if (!isProbe) this.dropped++
      return
    }
    if (!isProbe) this.forwarded++
    this.#windows.set(target, window)
    window.sent += payload.length
    const requestId = this.#nextRequestId++
    this.#forwards.take(requestId - maxForwards)
    this.#forwards.set(requestId, { reply, window, end: window.sent })
    const writer = new Writer(payload.length + 32)
    writeRequestHead(writer, { ...head, requestId, assent: undefined })
    messenger.send(address, Channel.kvRequest, writer.raw(payload).view())
  }

  /** Passes a reply on to the request's sender. Returns false if the request was not forwarded here. */
  returnReply(requestId: number, status: ReplyStatus, body: Uint8Array): boolean {
    const forward = this.#forwards.take(requestId)
    if (forward === undefined) return false
    forward.window.confirmed = Math.max(forward.window.confirmed, forward.end)
    forward.reply(status, body)
    return true
  }
}
