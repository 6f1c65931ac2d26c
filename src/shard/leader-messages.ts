/**
 * The requests that are sent to the leader of a group, and their responses (docs/internals/wire-format.md): hold the
 * group's state for a backup, propose an entry, and take part in a shard move.
 */
import { Reader, Writer } from '../base/codec.js'
import { CorruptionError } from '../base/errors.js'

/**
 * `move` executes one step of a shard move. `inspect` makes the leader check the map for moves at once, and report the
 * state of a shard. `pending` asks whether the leader is still executing a step. `claim` comes from the replica that
 * drives a move.
 */
export const LeaderMethod = {
  hold: 'backup-hold',
  propose: 'backup-propose',
  move: 'move-step',
  inspect: 'move-look',
  pending: 'move-pending',
  claim: 'move-claim',
} as const
export type LeaderMethod = (typeof LeaderMethod)[keyof typeof LeaderMethod]

export function encodeLeaderRequest(group: number, entry: Uint8Array): Uint8Array {
  return new Writer(entry.length + 8).varint(group).raw(entry).finish()
}

export function decodeLeaderRequest(bytes: Uint8Array): { readonly group: number; readonly entry: Uint8Array } {
  const reader = new Reader(bytes)
  return { group: reader.varint(), entry: reader.raw(reader.remaining) }
}

/**
 * A node that is not the leader names the leader, or sends an empty string if it knows none. The leader reports the
 * outcome of the entry; a hold always counts as done.
 */
export type LeaderResponse =
  | { readonly isLeader: false; readonly leader: string }
  | { readonly isLeader: true; readonly isDone: boolean; readonly version: number; readonly index: number }

export function encodeLeaderResponse(response: LeaderResponse): Uint8Array {
  const writer = new Writer(32)
  if (!response.isLeader) return writer.u8(0).text(response.leader).finish()
  return writer
    .u8(response.isDone ? 1 : 2)
    .varint(response.version)
    .varint(response.index)
    .finish()
}

export function decodeLeaderResponse(bytes: Uint8Array): LeaderResponse {
  const reader = new Reader(bytes)
  const kind = reader.u8()
  if (kind > 2) throw new CorruptionError(`A leader's response has the unknown kind ${kind}`, 'MALFORMED')
  const response: LeaderResponse =
    kind === 0
      ? { isLeader: false, leader: reader.text() }
      : { isLeader: true, isDone: kind === 1, version: reader.varint(), index: reader.varint() }
  reader.end()
  return response
}
