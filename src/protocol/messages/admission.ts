/** The entry of a KV request from the network, whether this node serves it or relays it. */
import { type Reader, Writer } from '../../base/codec.js'
import { Channel, type MessengerFace, type Sender } from '../../transport/rpc/messenger-types.js'
import { refusedParts, scopedPayload } from './access.js'
import { encodePartIndexes, ReplyStatus, type RequestHead, readRequestHead } from './kv-protocol.js'
import type { ReplyTo } from './replies.js'

/** All replies share it, because the messenger copies what it sends. */
const replyWriter = new Writer(4096)

/**
 * Decodes a request, and enforces its sender's permissions. Returns null if it has refused the request. Throws
 * CorruptionError if the request is malformed.
 */
export function admitRequest(
  messenger: MessengerFace,
  from: Sender,
  reader: Reader,
): { readonly head: RequestHead; readonly payload: Uint8Array; readonly reply: ReplyTo } | null {
  const head = readRequestHead(reader, from.nodeId)
  const reply: ReplyTo = (status, body) => {
    replyWriter.reset()
    replyWriter.varint(head.requestId).u8(status)
    const written = typeof body === 'function' ? body(replyWriter) : replyWriter.raw(body)
    messenger.send(from.address, Channel.kvReply, written.view())
  }
  const payload = reader.raw(reader.remaining)
  const permissions = from.identity?.rights
  if (permissions === undefined) return { head, payload, reply }
  const refused = refusedParts(permissions, head.kind, payload)
  if (refused.length === 0) return { head, payload: scopedPayload(permissions, head.kind, payload), reply }
  reply(ReplyStatus.notAllowed, encodePartIndexes(refused))
  return null
}
