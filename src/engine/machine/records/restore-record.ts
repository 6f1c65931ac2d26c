/** RestoreRecord: from which backup a group got its keys, and whether it has them all (restoration.ts). */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import { backupIdBytes } from '../../kv/codec/restore-entry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

/** `begun`: nothing has come yet. */
export const RestorePhase = { begun: 0, filling: 1, over: 2 } as const
export type RestorePhase = (typeof RestorePhase)[keyof typeof RestorePhase]

export class RestoreRecord implements StateRecord {
  /** As text of one unit a byte. */
  readonly id: string
  readonly phase: RestorePhase

  constructor(id: string, phase: RestorePhase) {
    this.id = id
    this.phase = phase
  }

  get sizeBytes(): number {
    return 48
  }

  static decode(reader: Reader): RestoreRecord {
    const record = new RestoreRecord(toLatin1(reader.raw(backupIdBytes)), reader.u8() as RestorePhase)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.latin1(this.id).u8(this.phase)
  }
}
