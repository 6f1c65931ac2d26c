/** RestoreRecord stores the backup from which a group is restored, and the progress of the restore (restoration.ts). */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import { backupIdBytes } from '../../../protocol/entries/restore-entry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

/** In the `begun` phase, no keys have arrived yet. */
export const RestorePhase = { begun: 0, filling: 1, done: 2 } as const
export type RestorePhase = (typeof RestorePhase)[keyof typeof RestorePhase]

export class RestoreRecord implements StateRecord {
  /** The backup's id, as a latin1 string. */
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
