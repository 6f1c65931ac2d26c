/** The replies to KV requests: their limits, and the causes that a refusal may carry. */

import { type Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { encodePartIndexes, type ReplyStatus } from './kv-protocol.js'

/** The payload that follows the status of a reply. A large one is written by a function, which saves a buffer. */
export type ReplyBody = Uint8Array | ((writer: Writer) => Writer)
/** Receives one reply. */
export type ReplyTo = (status: ReplyStatus, body: ReplyBody) => void

/** A reply ends when it reaches this size. The client requests the remainder again. */
export const maxReplyBytes = 4 * 1024 * 1024
/** A client cannot fit a read's timeout to the size of its reply, and each retry on a slow link fetches another copy. */
export const maxReadReplyBytes = 1024 * 1024
/** Begins the text of a `malformed` reply if all writes of the request were refused for lack of space. */
export const noSpacePrefix = 'NO_SPACE: '
export const emptyBody = new Uint8Array(0)
/** All replies share it, because the messenger and this process's own clients copy what they keep. */
export const replyWriter = new Writer(4096)

/**
 * The optional payload of the replies `overloaded`, `stopped` and `wrongGroup`: one byte that says why the node did not
 * serve the request. Clients that do not know it can ignore it, and retry the request.
 */
export const ReplyCause = {
  restoring: 1,
  corrupt: 2,
  /** The request needs a corrupt record, and no other replica has it. Details follow (`readUnreadable`). */
  unreadable: 3,
  /** A transaction has locked keys of a read. Their positions in the request follow (`readPartIndexes`). */
  locked: 4,
} as const
export type ReplyCause = (typeof ReplyCause)[keyof typeof ReplyCause]

const descriptions: Readonly<Record<number, string>> = {
  [ReplyCause.restoring]: 'serves no requests until the restore of a backup is complete',
  [ReplyCause.corrupt]: 'has a corrupt replica of the group',
}

/** Describes a cause in words that follow "node <id>". Returns undefined if it is absent or unknown. */
export function describeCause(cause: number | undefined): string | undefined {
  return cause === undefined ? undefined : descriptions[cause]
}

/** `part` is the position of the affected operation in the request. Without it, all operations are affected. */
export function encodeUnreadable({ message, key }: CorruptionError, part: number | undefined): Uint8Array {
  const writer = new Writer(256).u8(ReplyCause.unreadable).varint(part === undefined ? 0 : part + 1)
  writer.text(message)
  return (key === undefined ? writer : writer.bytes(key)).finish()
}

export function encodeLocked(parts: readonly number[]): Uint8Array {
  return new Writer(64).u8(ReplyCause.locked).raw(encodePartIndexes(parts)).view()
}

/** Reads what follows the cause `unreadable`. */
export function readUnreadable(reader: Reader): { readonly error: CorruptionError; readonly part: number | undefined } {
  const position = reader.varint()
  const message = reader.text()
  const key = reader.remaining === 0 ? undefined : Buffer.from(reader.bytes())
  return { error: new CorruptionError(message, 'CORRUPTION', { key }), part: position === 0 ? undefined : position - 1 }
}
