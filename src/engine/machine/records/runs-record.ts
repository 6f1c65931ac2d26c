/** RunsRecord stores the runs that have written a shard (../watch/runs.ts). A group's own record has only `latest`. */
import type { Reader, Writer } from '../../../base/codec.js'
import { readList } from '../../../protocol/entries/commit-step.js'
import { readRun, runBytes, writeRun } from '../../../protocol/entries/history-entries.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export type EndedRun = readonly [run: number, lastRevision: number]

export class RunsRecord implements StateRecord {
  readonly latest: number
  /** Oldest first. */
  readonly ended: readonly EndedRun[]

  constructor(latest: number, ended: readonly EndedRun[] = []) {
    this.latest = latest
    this.ended = ended
  }

  get sizeBytes(): number {
    return 32 + this.ended.length * 48
  }

  static decode(reader: Reader): RunsRecord {
    const latest = readRun(reader)
    const ended = readList(reader, runBytes + 1, (): EndedRun => [readRun(reader), reader.varint()])
    reader.end()
    return new RunsRecord(latest, ended)
  }

  encode(writer: Writer): void {
    writeRun(writer, this.latest).varint(this.ended.length)
    for (const [run, lastRevision] of this.ended) writeRun(writer, run).varint(lastRevision)
  }
}
