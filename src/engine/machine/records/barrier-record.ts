/** BarrierRecord stores the most recent barrier in a group's log (barriers.ts). */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import { barrierIdBytes } from '../../../protocol/entries/barrier-entry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export const BarrierPhase = { open: 0, ended: 1, abandoned: 2 } as const
export type BarrierPhase = (typeof BarrierPhase)[keyof typeof BarrierPhase]

export class BarrierRecord implements StateRecord {
  /** The barrier's id, as a latin1 string. */
  readonly id: string
  /** The index of the entry that began the barrier. */
  readonly index: number
  /** The log time at which the barrier began. */
  readonly sinceMs: number
  readonly phase: BarrierPhase

  constructor(id: string, index: number, sinceMs: number, phase: BarrierPhase) {
    this.id = id
    this.index = index
    this.sinceMs = sinceMs
    this.phase = phase
  }

  get sizeBytes(): number {
    return 64
  }

  static decode(reader: Reader): BarrierRecord {
    const id = toLatin1(reader.raw(barrierIdBytes))
    const record = new BarrierRecord(id, reader.varint(), reader.varint(), reader.u8() as BarrierPhase)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.latin1(this.id).varint(this.index).varint(this.sinceMs).u8(this.phase)
  }
}
