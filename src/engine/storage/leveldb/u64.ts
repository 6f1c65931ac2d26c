/** Log indexes and the like as eight bytes, big-endian: keys that hold them lie in their order. */
import type { Reader, Writer } from '../../../base/codec.js'

const upper = 0x100000000

export function writeU64(writer: Writer, value: number): Writer {
  return writer.u32(Math.floor(value / upper)).u32(value % upper)
}

export function readU64(reader: Reader): number {
  return reader.u32() * upper + reader.u32()
}
