/**
 * The requests for fetching a backup part from the node that holds it. Apart from `settle`, the protocol is the same
 * as for Raft snapshots (docs/internals/wire-format.md).
 */
import { Reader, Writer } from '../base/codec.js'
import { readFlag, readIds, writeIds } from '../protocol/entries/commit-step.js'

export const BackupMethod = { open: 'backup-open', chunk: 'backup-chunk', close: 'backup-close' } as const

/** Asks for the unfinished transactions of a backup part, or tells it which of them have committed. */
export const settleMethod = 'backup-settle'

export interface SettleRequest {
  readonly group: number
  readonly index: number
  /** The prepared transactions that belong to the backup. Null only asks. */
  readonly committed: readonly string[] | null
}

/** The ids of the transactions with prepared writes in a backup part, and of those with a commit record. */
export interface UnfinishedTransactions {
  readonly prepared: readonly string[]
  readonly committed: readonly string[]
}

export function encodeSettleRequest({ group, index, committed }: SettleRequest): Uint8Array {
  const writer = new Writer().varint(group).varint(index)
  return (committed === null ? writer.u8(0) : writeIds(writer.u8(1), committed)).finish()
}

export function decodeSettleRequest(bytes: Uint8Array): SettleRequest {
  const reader = new Reader(bytes)
  const request = {
    group: reader.varint(),
    index: reader.varint(),
    committed: readFlag(reader) ? readIds(reader) : null,
  }
  reader.end()
  return request
}

export function encodeUnfinished({ prepared, committed }: UnfinishedTransactions): Uint8Array {
  return writeIds(writeIds(new Writer(), prepared), committed).finish()
}

export function decodeUnfinished(bytes: Uint8Array): UnfinishedTransactions {
  const reader = new Reader(bytes)
  const unfinished = { prepared: readIds(reader), committed: readIds(reader) }
  reader.end()
  return unfinished
}
