/**
 * Decompresses the Snappy format, in which LevelDB stores most blocks.
 *
 * Invariant: for any input, it either returns or throws CorruptionError, in time and memory proportional to the
 * input's size.
 */
import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'

/** The densest element copies 64 bytes, and is 3 bytes long. */
const maxExpansion = 22

export function decompress(input: Uint8Array): Buffer {
  const reader = new Reader(input)
  const littleEndian = (bytes: number) => {
    let value = 0
    for (let at = 0; at < bytes; at++) value += reader.u8() * 256 ** at
    return value
  }
  const totalBytes = reader.varint()
  if (totalBytes > input.length * maxExpansion) throw malformed()
  const output = Buffer.allocUnsafe(totalBytes)
  let at = 0
  while (reader.remaining > 0) {
    const tag = reader.u8()
    const kind = tag & 3
    const field = tag >> 2
    if (kind === 0) {
      const literal = reader.raw(1 + (field < 60 ? field : littleEndian(field - 59)))
      if (at + literal.length > totalBytes) throw malformed()
      output.set(literal, at)
      at += literal.length
      continue
    }
    const end = at + (kind === 1 ? 4 + (field & 7) : 1 + field)
    const distance = kind === 1 ? (field >> 3) * 256 + reader.u8() : littleEndian(kind === 2 ? 2 : 4)
    if (distance === 0 || distance > at || end > totalBytes) throw malformed()
    // Byte by byte, because a copy may overlap its own output.
    for (; at < end; at++) output[at] = output[at - distance]!
  }
  if (at !== totalBytes) throw malformed()
  return output
}

const malformed = () => new CorruptionError('a compressed block is malformed')
