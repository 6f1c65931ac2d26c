/** Encodes a Raft message as the host of another node would send it. */
import { Writer } from '../../src/base/codec.js'
import { addresseeOf, writeAddressee } from '../../src/engine/raft-messenger.js'
import { encodeMessage } from '../../src/raft/message-codec.js'
import type { Message } from '../../src/raft/types.js'

/** `incarnation` is that of the receiving replica. */
export function raftBundle(message: Message, group: number, incarnation = 0): Uint8Array {
  const bundle = new Writer()
  writeAddressee(bundle, addresseeOf(message.to), undefined)
  encodeMessage(bundle.varint(group).varint(0).varint(incarnation), message)
  return bundle.finish()
}
