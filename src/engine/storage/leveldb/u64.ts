/** Encodes log indexes and similar integers as eight big-endian bytes, so that keys sort in numeric order. */
import type { Reader, Writer } from '../../../base/codec.js'

const twoTo32 = 0x100000000

export function writeU64(writer: Writer, value: number): Writer {
  return writer.u32(Math.floor(value / twoTo32)).u32(value % twoTo32)
}

export function readU64(reader: Reader): number {
  return reader.u32() * twoTo32 + reader.u32()
}
