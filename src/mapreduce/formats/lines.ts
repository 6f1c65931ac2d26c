/**
 * Reads each line of an entry as a record.
 *
 * Invariant: the line ending is not part of the record, and the last line may lack one. A final line ending does not
 * create an empty line.
 */
import { isAscii } from 'node:buffer'
import type { Entry } from './entry.js'
import { type MapRecord, SplitRecord } from './records.js'

/** Text is decoded in chunks of about this size, which makes splitting it into lines cheap. */
const chunkBytes = 64 * 1024
const lineEnd = 10
const carriageReturn = 13

export async function readLines(entry: Entry, map: MapRecord): Promise<void> {
  // This is only a warning, because a job may use just the bytes of its lines.
  const problem = entry.findInvalidText()
  if (problem !== undefined) entry.warn(problem)
  const { text: bytes, offsetDelta } = entry
  for (let at = 0; at < bytes.length; ) {
    let chunkEnd = Math.min(at + chunkBytes, bytes.length)
    if (chunkEnd < bytes.length) {
      const lastLineEnd = bytes.indexOf(lineEnd, chunkEnd - 1)
      chunkEnd = lastLineEnd < 0 ? bytes.length : lastLineEnd + 1
    }
    if (isAscii(bytes.subarray(at, chunkEnd))) {
      // Many lines are decoded in one call. Each character is one byte here, so lengths give the offsets.
      const chunk = bytes.toString('latin1', at, chunkEnd)
      for (let from = 0; from < chunk.length; ) {
        let stop = chunk.indexOf('\n', from)
        if (stop < 0) stop = chunk.length
        const to = stop > from && bytes[at + stop - 1] === carriageReturn ? stop - 1 : stop
        entry.records++
        const start = at + from
        const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, at + to, chunk.slice(from, to)))
        if (pending !== undefined) await pending
        from = stop + 1
      }
    } else {
      for (let start = at; start < chunkEnd; ) {
        let stop = bytes.indexOf(lineEnd, start)
        if (stop < 0 || stop > chunkEnd) stop = chunkEnd
        const end = stop > start && bytes[stop - 1] === carriageReturn ? stop - 1 : stop
        entry.records++
        const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, end))
        if (pending !== undefined) await pending
        start = stop + 1
      }
    }
    at = chunkEnd
  }
}
