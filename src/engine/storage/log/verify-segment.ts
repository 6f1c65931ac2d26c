/**
 * Verifies a segment of a running log against its checksums, to find damage before the next opening would.
 *
 * Invariant: only the frames that an opening relies on are examined: all durable frames of the newest segment, and the
 * frames of an older one up to its last live record.
 */
import type { Pace } from '../leveldb/database.js'
import { findFrames, frameBytes, isIntact } from './frames.js'
import { blockBytes } from './log-files.js'
import type { Segment } from './segment-pool.js'

/** Verifying this many bytes of the smallest frames takes less than a millisecond. */
const readBytes = 128 * 1024

/** Whether all frames that start before `end` are intact. The caller must keep the segment from being reused. */
export async function isSegmentIntact(segment: Segment, end: number, salt: Uint8Array, pace: Pace): Promise<boolean> {
  let ordinal = 0
  for (let offset = 0, length = readBytes; offset < end; ) {
    const read = await segment.file.read(offset, length)
    if (read.length < blockBytes) return false
    const firstBytes = frameBytes(read)
    if (firstBytes > read.length) {
      // The length is not verified yet, so it must not determine the size of a buffer by itself.
      if (read.length < length || offset + firstBytes > segment.bytes) return false
      length = Math.ceil(firstBytes / blockBytes) * blockBytes
      continue
    }
    let at = 0
    while (offset + at < end && at + blockBytes <= read.length && at + frameBytes(read.subarray(at)) <= read.length) {
      const bytes = read.subarray(at, at + frameBytes(read.subarray(at)))
      const [frame] = findFrames(bytes, salt)
      if (frame?.offset !== 0 || frame.ordinal !== ordinal++) return false
      if (!frame.directory?.records.every((record) => isIntact(bytes, record))) return false
      at += frame.end
    }
    offset += at
    length = readBytes
    await pace(at)
  }
  return true
}
