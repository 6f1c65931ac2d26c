/**
 * Copies the live records of a segment to the end of the log, so that an idle or slow group does not keep the file from
 * being reused.
 *
 * Invariants:
 * 1. A frame gets about `portionBytes` of copies, so a commit that shares it or waits for it is not delayed much.
 * 2. The original stays in use until its copy is durable.
 * 3. A corrupt record is never copied. It is given up, so that reading it, or loading its group, fails.
 */
import type { CorruptionError } from '../../../base/errors.js'
import { invariant } from '../../../raft/invariant.js'
import { bytesOf, isIntact, RecordKind } from './frames.js'
import type { GroupLog } from './group-log.js'
import type { LogTable, StoredRecord } from './log-table.js'
import { corruptRecord } from './read-entries.js'
import type { Segment } from './segment-pool.js'
import type { SegmentWriter } from './segment-writer.js'

const portionBytes = 256 * 1024

export interface CleaningOptions {
  readonly logs: ReadonlyMap<number, GroupLog>
  readonly writer: SegmentWriter
  readonly onCorruption: (group: number, error: CorruptionError, record: StoredRecord) => void
}

interface Original {
  readonly group: number
  readonly table: LogTable
  readonly record: StoredRecord
}

export async function cleanSegment(segment: Segment, { logs, writer, onCorruption }: CleaningOptions): Promise<void> {
  segment.readers++
  try {
    const bytes = await segment.file.read(0, segment.bytes)
    let portion: Original[] = []
    let size = 0
    for (const [group, log] of [...logs]) {
      const { table } = log
      for (const record of table.recordsIn(segment)) {
        if (isIntact(bytes, record)) portion.push({ group, table, record })
        else {
          table.move(record, null, 0)
          if (logs.get(group) === log) onCorruption(group, corruptRecord(group, record), record)
        }
        size += record.bytes
        if (size < portionBytes) continue
        await copy(writer, bytes, portion)
        portion = []
        size = 0
      }
    }
    await copy(writer, bytes, portion)
  } finally {
    segment.readers--
  }
}

async function copy(writer: SegmentWriter, bytes: Uint8Array, originals: readonly Original[]): Promise<void> {
  if (originals.length === 0) return
  let target: Segment
  let offsets: number[]
  await writer.append(
    ({ segment, records }) => {
      target = segment
      offsets = originals.map(({ group, record }) => {
        const { offset, checksum } = records.add(group, RecordKind.entries, (to) => to.raw(bytesOf(bytes, record)))
        // The new frame would otherwise vouch for wrong bytes.
        invariant(checksum === record.checksum, 'The copy of a record must equal its verified original')
        return offset
      })
    },
    () => {
      for (const [at, { table, record }] of originals.entries()) table.move(record, target, offsets[at]!)
    },
  )
}
