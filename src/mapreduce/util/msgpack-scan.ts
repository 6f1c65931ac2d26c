/**
 * Validates untrusted MessagePack bytes before they are decoded. The decoder itself limits neither the depth nor the
 * number of elements, and it accepts extension types and duplicate keys.
 *
 * Invariant: accepted bytes are exactly one complete value, within the limits on depth and elements, and without
 * extension types.
 */
import { CorruptionError } from '../../base/errors.js'

export interface ScanLimits {
  readonly maxDepth: number
  /** The total number of values, including nested ones. */
  readonly maxElements: number
  /** Whether maps are allowed. Fixed messages have none, so they cannot have duplicate or unexpected keys. */
  readonly allowMaps: boolean
}

function reject(reason: string): never {
  throw new CorruptionError(`Malformed MessagePack: ${reason}`, 'MALFORMED')
}

/**
 * Checks that the bytes are one plain value within the limits.
 * @throws CorruptionError `MALFORMED`
 */
export function scanMessagePack(bytes: Uint8Array, limits: ScanLimits): void {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const end = bytes.length
  /** The number of values that are still expected at each depth. */
  const expected: number[] = [1]
  let elements = 0
  let at = 0
  const take = (count: number): number => {
    if (count > end - at) reject('the data is truncated')
    const start = at
    at += count
    return start
  }
  const length = (width: 1 | 2 | 4): number => {
    const start = take(width)
    return width === 1 ? view.getUint8(start) : width === 2 ? view.getUint16(start) : view.getUint32(start)
  }
  const enter = (count: number): void => {
    // Each element takes at least one byte.
    if (count > end - at) reject('a container declares more elements than there are bytes left')
    if (count === 0) return
    if (expected.length > limits.maxDepth) reject(`it is nested deeper than ${limits.maxDepth} levels`)
    expected.push(count)
  }
  const map = (count: number): void => {
    if (!limits.allowMaps) reject('maps are not allowed here')
    enter(count * 2)
  }
  while (expected.length > 0) {
    const remaining = expected[expected.length - 1] as number
    if (remaining === 0) {
      expected.pop()
      continue
    }
    expected[expected.length - 1] = remaining - 1
    if (++elements > limits.maxElements) reject(`it has more than ${limits.maxElements} elements`)
    const head = view.getUint8(take(1))
    if (head <= 0x7f || head >= 0xe0) continue
    if (head <= 0x8f) map(head & 0x0f)
    else if (head <= 0x9f) enter(head & 0x0f)
    else if (head <= 0xbf) take(head & 0x1f)
    else {
      switch (head) {
        case 0xc0:
        case 0xc2:
        case 0xc3:
          break
        case 0xc4:
        case 0xd9:
          take(length(1))
          break
        case 0xc5:
        case 0xda:
          take(length(2))
          break
        case 0xc6:
        case 0xdb:
          take(length(4))
          break
        case 0xca:
          take(4)
          break
        case 0xcb:
        case 0xcf:
        case 0xd3:
          take(8)
          break
        case 0xcc:
        case 0xd0:
          take(1)
          break
        case 0xcd:
        case 0xd1:
          take(2)
          break
        case 0xce:
        case 0xd2:
          take(4)
          break
        case 0xdc:
          enter(length(2))
          break
        case 0xdd:
          enter(length(4))
          break
        case 0xde:
          map(length(2))
          break
        case 0xdf:
          map(length(4))
          break
        default:
          reject(`type 0x${head.toString(16)} is not allowed here`)
      }
    }
  }
  if (at !== end) reject(`${end - at} bytes follow the value`)
}
