/**
 * The addressee record, which names the node for which the following messages of a Raft bundle are meant.
 *
 * Another node may have taken over an address, and the replicas of all initial members have the same incarnation. A
 * heartbeat that reached the wrong follower would make it commit entries that it never matched with the leader, and a
 * vote that reached the wrong candidate would count twice (hazard n18).
 *
 * Invariant: the record is a valid message for a group that cannot exist, so a release that does not know it skips it.
 */
import type { Writer } from '../base/codec.js'
import type { MemberId } from '../base/node-id.js'
import { encodeMessage } from '../raft/message-codec.js'

export const addresseeGroup = 0xffff

const incarnationSeparator = '#'.charCodeAt(0)

/** Returns the 32-bit FNV-1a hash of the id of a member's node. */
export function addresseeOf(member: MemberId): number {
  let hash = 0x811c9dc5
  for (let index = 0; index < member.length && member.charCodeAt(index) !== incarnationSeparator; index++)
    hash = Math.imul(hash ^ member.charCodeAt(index), 0x01000193)
  return hash >>> 0
}

/** Writes the record. The hash takes the place of the message's term. */
export function writeAddressee(bundle: Writer, addressee: number): void {
  bundle.varint(addresseeGroup).varint(0).varint(0)
  encodeMessage(bundle, { type: 'heartbeat-reply', from: '', to: '', term: addressee, round: 0 })
}
