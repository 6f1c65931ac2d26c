/** CutRecord: what a group's state holds of the last cut through its log (barriers.ts). */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import { cutIdBytes } from '../../kv/codec/barrier-entry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export const CutPhase = { open: 0, ended: 1, abandoned: 2 } as const
export type CutPhase = (typeof CutPhase)[keyof typeof CutPhase]

export class CutRecord implements StateRecord {
  /** As text of one unit a byte. */
  readonly id: string
  /** Of the entry that began it. */
  readonly index: number
  /** Log time at which it began. */
  readonly sinceMs: number
  readonly phase: CutPhase

  constructor(id: string, index: number, sinceMs: number, phase: CutPhase) {
    this.id = id
    this.index = index
    this.sinceMs = sinceMs
    this.phase = phase
  }

  get sizeBytes(): number {
    return 64
  }

  static decode(reader: Reader): CutRecord {
    const id = toLatin1(reader.raw(cutIdBytes))
    const record = new CutRecord(id, reader.varint(), reader.varint(), reader.u8() as CutPhase)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.latin1(this.id).varint(this.index).varint(this.sinceMs).u8(this.phase)
  }
}
