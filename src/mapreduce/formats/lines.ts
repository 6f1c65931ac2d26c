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
const chunkBytes = 256 * 1024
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
      const lines = bytes.toString('latin1', at, chunkEnd).split('\n')
      if (lines[lines.length - 1] === '') lines.pop()
      let start = at
      for (const line of lines) {
        const text = line.charCodeAt(line.length - 1) === carriageReturn ? line.slice(0, -1) : line
        entry.records++
        const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, start + text.length, text))
        if (pending !== undefined) await pending
        start += line.length + 1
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
