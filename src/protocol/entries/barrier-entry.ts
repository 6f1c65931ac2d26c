/**
 * The log entry that places a backup barrier in a group's log, so that all groups together show one point in time
 * (src/backup/barrier.ts). Entries before the barrier belong to the backup. Responses for later entries are held until
 * every group has its barrier.
 *
 * Format (docs/internals/log-entries.md): u8 5, u48 stamp, u8 action, 8 bytes barrier id.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readStamp } from './command.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
const barrierEntryType = 5
export const barrierIdBytes = 8

/**
 * `end` means that every group has its barrier. `abandon` means that the node taking the backup is gone or has given
 * up.
 */
export const BarrierAction = { begin: 1, end: 2, abandon: 3 } as const
export type BarrierAction = (typeof BarrierAction)[keyof typeof BarrierAction]

export interface BarrierEntry {
  readonly stampMs: number
  readonly action: BarrierAction
  readonly id: Uint8Array
}

export function isBarrierEntry(data: Uint8Array): boolean {
  return data[0] === barrierEntryType
}

/** Encodes a barrier entry. The leader fills in the stamp. */
export function encodeBarrierEntry(action: BarrierAction, id: Uint8Array): Uint8Array {
  return new Writer(16).u8(barrierEntryType).u16(0).u32(0).u8(action).raw(id).finish()
}

/** Decodes a barrier entry. Throws CorruptionError `MALFORMED`. */
export function readBarrierEntry(data: Uint8Array): BarrierEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const action = reader.u8()
  if (action < BarrierAction.begin || action > BarrierAction.abandon)
    throw new CorruptionError(`Unknown barrier action ${action}`, 'MALFORMED')
  const id = reader.raw(barrierIdBytes)
  reader.end()
  return { stampMs, action: action as BarrierAction, id }
}
