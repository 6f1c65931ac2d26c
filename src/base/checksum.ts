/**
 * The CRC-32 of frames and records. A thread that has loaded quorate's build of LevelDB uses the faster one in it.
 *
 * Invariant: the result is that of `zlib.crc32`, whichever computes it.
 */
import { crc32 as zlibCrc32 } from 'node:zlib'

export type Crc32 = (bytes: Uint8Array, start: number, end: number, previous: number) => number

let compute: Crc32 = (bytes, start, end, previous) => zlibCrc32(bytes.subarray(start, end), previous)

export function useCrc32(faster: Crc32): void {
  compute = faster
}

/** Returns the checksum of a part of `bytes`. `previous` is that of the bytes which precede the part. */
export function crc32Of(bytes: Uint8Array, start = 0, end = bytes.length, previous = 0): number {
  return compute(bytes, start, end, previous)
}
