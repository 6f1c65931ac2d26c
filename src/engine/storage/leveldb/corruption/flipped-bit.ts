/** Corrects a single flipped bit in a LevelDB block or log fragment, which its CRC-32C locates exactly. */
import { extendCrc, maskCrc, unmaskCrc } from '../checksum.js'

/** Up to this size, worse damage is mistaken for one flipped bit in at most one of 4,000 cases. */
const maxRepairedBytes = 128 * 1024
const polynomial = 0x82f63b78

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
