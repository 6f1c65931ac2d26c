/**
 * The checksum of LevelDB's files: CRC-32C, which Node.js does not provide. It also locates a single flipped bit in a
 * block or log fragment exactly, so that the bit can be corrected.
 */

const polynomial = 0x82f63b78

/** Four tables of 256 entries. Table n holds the CRC of a byte that is followed by n zeros. */
const table = Int32Array.from({ length: 4 * 256 }, (_, at) => {
  let crc = at & 0xff
  for (let bit = 0; bit < 8 * (1 + (at >> 8)); bit++) crc = (crc >>> 1) ^ (crc & 1 ? polynomial : 0)
  return crc
})

/** Extends the CRC-32C of the preceding bytes, which is 0 at the start. It takes about 1 ns per byte. */
export function extendCrc(preceding: number, bytes: Uint8Array, start = 0, end = bytes.length): number {
  let crc = ~preceding
  let at = start
  for (; at + 4 <= end; at += 4) {
    crc ^= bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24)
    const low = table[768 + (crc & 0xff)]! ^ table[512 + ((crc >>> 8) & 0xff)]!
    crc = low ^ table[256 + ((crc >>> 16) & 0xff)]! ^ table[crc >>> 24]!
  }
  for (; at < end; at++) crc = table[(crc ^ bytes[at]!) & 0xff]! ^ (crc >>> 8)
  return ~crc
}

/** Rotates and offsets a CRC, as LevelDB does before it stores one. */
export function maskCrc(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + 0xa282ead8) >>> 0
}

/** The inverse of `maskCrc`. */
function unmaskCrc(checksum: number): number {
  const rotated = checksum - 0xa282ead8
  return (rotated >>> 17) | (rotated << 15)
}

/** Computes the checksum of a range of bytes, as LevelDB stores it. */
export function checksumOf(bytes: Uint8Array, start: number, end: number): number {
  return maskCrc(extendCrc(0, bytes, start, end))
}

/** Up to this size, worse damage is mistaken for one flipped bit in at most one of 4,000 cases. */
const maxRepairedBytes = 128 * 1024

const isOneBit = (bits: number) => (bits & (bits - 1)) === 0

/** Checks bytes against their stored checksum, and repairs them in place if one bit of either is wrong. */
export function checkOrRepair(bytes: Uint8Array, checksum: number): 'intact' | 'repaired' | 'corrupt' {
  const crc = extendCrc(0, bytes)
  if (maskCrc(crc) === checksum) return 'intact'
  if (isOneBit(maskCrc(crc) ^ checksum)) return 'repaired'
  if (bytes.length > maxRepairedBytes) return 'corrupt'
  // A CRC is linear. Running the difference backwards leaves the number 1 at the bit that caused it.
  let difference = crc ^ unmaskCrc(checksum)
  for (let bit = 8 * bytes.length - 1; bit >= 0; bit--) {
    difference = difference < 0 ? ((difference ^ polynomial) << 1) | 1 : difference << 1
    if (difference !== 1) continue
    bytes[bit >> 3]! ^= 1 << (bit & 7)
    return 'repaired'
  }
  return 'corrupt'
}
