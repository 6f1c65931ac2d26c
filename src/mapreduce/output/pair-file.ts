/**
 * Reads the pairs of a collected part from its file, one window at a time.
 *
 *     pair := keyLength varint, key bytes, valueLength varint, MessagePack bytes
 *
 * Invariant: memory use is bounded by the window size and the largest pair.
 */
import { open } from 'node:fs/promises'
import { CorruptionError } from '../../base/errors.js'

const windowBytes = 256 * 1024

export interface Pair {
  readonly key: Buffer
  /** The value, encoded as MessagePack. */
  readonly value: Buffer
}

/** Yields the pairs of a file in order. Keys and values are copies. */
export async function* readPairs(path: string): AsyncGenerator<Pair> {
  for await (const pairs of readPairBatches(path))
    for (const { key, value } of pairs) yield { key: Buffer.from(key), value: Buffer.from(value) }
}

/** Yields the pairs of a file in one batch per window. Keys and values are views of the window. */
export async function* readPairBatches(path: string): AsyncGenerator<readonly Pair[]> {
  await using file = await open(path, 'r')
  let rest: Buffer = Buffer.alloc(0)
  for (;;) {
    // The read size doubles while a pair is incomplete, so that a large pair is copied only a few times.
    const window = Buffer.allocUnsafe(Math.max(windowBytes, rest.length))
    const { bytesRead } = await file.read(window, 0, window.length)
    if (bytesRead === 0) break
    const bytes =
      rest.length === 0 ? window.subarray(0, bytesRead) : Buffer.concat([rest, window.subarray(0, bytesRead)])
    const pairs: Pair[] = []
    let at = 0
    for (;;) {
      const key = slice(bytes, at)
      const value = key === undefined ? undefined : slice(bytes, key.end)
      if (key === undefined || value === undefined) break
      pairs.push({ key: key.bytes, value: value.bytes })
      at = value.end
    }
    yield pairs
    rest = bytes.subarray(at)
  }
  if (rest.length > 0) throw new CorruptionError(`The output part ${path} ends in the middle of a pair`)
}

/** Reads length-prefixed bytes at an offset. Returns undefined if they are incomplete. */
function slice(bytes: Buffer, start: number): { bytes: Buffer; end: number } | undefined {
  let length = 0
  let scale = 1
  for (let at = start; at < bytes.length && at < start + 8; at++) {
    const byte = bytes[at] as number
    length += (byte & 0x7f) * scale
    if (byte < 0x80)
      return at + 1 + length > bytes.length
        ? undefined
        : { bytes: bytes.subarray(at + 1, at + 1 + length), end: at + 1 + length }
    scale *= 128
  }
  return undefined
}
