/**
 * The log entry that cuts a group's log in two, so that all groups together show one moment (src/backup/barrier.ts): what
 * is before it belongs to the moment, and what comes after it is answered only when every group has its cut.
 *
 * Format (docs/formats.md): u8 5, u48 stamp, u8 action, 8 bytes id of the moment.
 */
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { readStamp } from './command.js'

/** The first byte of such an entry, where a batch of commands has its version. */
const cutEntryType = 5
export const cutIdBytes = 8

/** `end`: every group has its cut. `abandon`: whoever wanted it is gone or has given up. */
export const CutAction = { begin: 1, end: 2, abandon: 3 } as const
export type CutAction = (typeof CutAction)[keyof typeof CutAction]

export interface CutEntry {
  readonly stampMs: number
  readonly action: CutAction
  readonly id: Uint8Array
}

export function isCutEntry(data: Uint8Array): boolean {
  return data[0] === cutEntryType
}

/** The stamp is its leader's to fill in. */
export function encodeCutEntry(action: CutAction, id: Uint8Array): Uint8Array {
  return new Writer(16).u8(cutEntryType).u16(0).u32(0).u8(action).raw(id).finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readCutEntry(data: Uint8Array): CutEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const action = reader.u8()
  if (action < CutAction.begin || action > CutAction.abandon)
    throw new CorruptionError(`unknown action ${action} on a cut`, 'MALFORMED')
  const id = reader.raw(cutIdBytes)
  reader.end()
  return { stampMs, action: action as CutAction, id }
}
