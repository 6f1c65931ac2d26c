/**
 * Reads log entries from their segments, with one positioned read for each run of nearby records.
 *
 * Invariant: a segment is not reused while it is being read, and each record is verified before it is decoded.
 */
import { CorruptionError } from '../../../base/errors.js'
import { invariant } from '../../../raft/invariant.js'
import type { Entry } from '../../../raft/types.js'
import { bytesOf, isIntact } from './frames.js'
import { decodeRunEntries } from './log-records.js'
import type { StoredRecord } from './log-table.js'

/** Reading through a gap of this size costs about as much as a separate read. */
const maxGapBytes = 64 * 1024
const maxSpanBytes = 1024 * 1024

export function corruptRecord(group: number, { firstIndex }: StoredRecord): CorruptionError {
  return new CorruptionError(
    `The log of group ${group} is corrupt: the record at index ${firstIndex} has a wrong checksum`,
  )
}

/** Reads consecutive records of a group, and returns their entries from `firstIndex` to `lastIndex`. */
export async function readEntries(
  group: number,
  records: readonly StoredRecord[],
  firstIndex: number,
  lastIndex: number,
): Promise<Entry[]> {
  const found: Entry[] = []
  for (const { segment } of records) if (segment !== null) segment.readers++
  try {
    for (const span of toSpans(records)) {
      const { segment, offset: start } = span[0]!
      if (segment === null) throw corruptRecord(group, span[0]!)
      const bytes = await segment.file.read(start, endOf(span.at(-1)!) - start)
      for (const record of span) {
        if (!isIntact(bytes, record, start)) throw corruptRecord(group, record)
        // This record supersedes the entries that the previous one holds from its first index on.
        found.splice(Math.max(0, record.firstIndex - firstIndex))
        // A view would keep the records of other groups in memory for as long as the entries are.
        const own = span.length === 1 ? bytes : Buffer.from(bytesOf(bytes, record, start))
        for (const entry of decodeRunEntries(own).entries)
          if (entry.index >= firstIndex && entry.index <= lastIndex) found.push(entry)
      }
    }
  } finally {
    for (const { segment } of records) if (segment !== null) segment.readers--
  }
  // The records are intact, so a mismatch is a fault of the table that has listed them.
  invariant(
    found.length === Math.max(0, lastIndex - firstIndex + 1) &&
      found.every(({ index }, at) => index === firstIndex + at),
    'A read of the log must return exactly the entries that its table lists',
  )
  return found
}

function endOf({ offset, bytes }: StoredRecord): number {
  return offset + bytes
}

function toSpans(records: readonly StoredRecord[]): StoredRecord[][] {
  const spans: StoredRecord[][] = []
  for (const record of records) {
    const span = spans.at(-1)
    if (span !== undefined && continues(span, record)) span.push(record)
    else spans.push([record])
  }
  return spans
}

function continues(span: readonly StoredRecord[], record: StoredRecord): boolean {
  const { segment, offset } = span[0]!
  const gap = record.offset - endOf(span.at(-1)!)
  return record.segment === segment && gap >= 0 && gap <= maxGapBytes && endOf(record) - offset <= maxSpanBytes
}
