/**
 * The blocks in which an output in the store keeps its pairs. A block is one entry of the store, and its key ends with
 * the key of its last pair.
 *
 *     block := 0xc1, a zstd frame of pairs in key order (pair-file.ts)
 *
 * Invariants:
 * 1. The first block whose key is at least that of a pair is the only one that can hold the pair.
 * 2. Releases up to 0.4.0 stored each pair as an entry of its own, which is read as a block of one pair. Its value is
 *    MessagePack, which never starts with 0xc1.
 */
import { constants, zstdCompressSync, zstdDecompressSync } from 'node:zlib'
import { asBuffer } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { maxLimits } from '../../protocol/limits.js'
import type { Pair } from './pair-file.js'
import type { SortedPair } from './pair-sorter.js'

/** The size of the pairs of a block before compression. A larger pair has a block of its own. */
export const blockBytes = 64 * 1024
/** The limit on a single pair, which bounds the memory that a reader needs for one block. */
export const maxPairBytes = maxLimits.maxValueBytes

const blockMark = 0xc1
const compression = { params: { [constants.ZSTD_c_compressionLevel]: 1, [constants.ZSTD_c_checksumFlag]: 1 } }

export function encodeBlock(pairs: readonly SortedPair<Uint8Array>[]): Uint8Array {
  const builder = new ByteBuilder(blockBytes)
  for (const { key, value } of pairs) {
    builder.varint(key.length)
    builder.raw(key)
    builder.varint(value.length)
    builder.raw(value)
  }
  return Buffer.concat([Buffer.of(blockMark), zstdCompressSync(builder.view(), compression)])
}

/** Returns the pairs of a block. `lastKey` is the block's key without the prefix that all blocks share. */
export function decodeBlock(lastKey: Uint8Array, block: Uint8Array): Pair[] {
  if (block[0] !== blockMark) return [{ key: asBuffer(lastKey), value: asBuffer(block) }]
  const pairs: Pair[] = []
  for (const reader = new Reader(decompress(block)); reader.remaining > 0;)
    pairs.push({ key: asBuffer(reader.bytes()), value: asBuffer(reader.bytes()) })
  return pairs
}

/** Returns the value of one key of a block. It is many times faster than `decodeBlock`, because it creates no pairs. */
export function findInBlock(lastKey: Uint8Array, block: Uint8Array, key: Uint8Array): Uint8Array | undefined {
  if (block[0] !== blockMark) return Buffer.compare(lastKey, key) === 0 ? block : undefined
  const bytes = decompress(block)
  for (const reader = new Reader(bytes); reader.remaining > 0; reader.skipBytes()) {
    const start = reader.skipBytes()
    if (reader.position - start !== key.length) continue
    // The keys of a block tend to share their first bytes.
    let at = key.length - 1
    while (at >= 0 && bytes[start + at] === key[at]) at--
    if (at < 0) return reader.bytes()
  }
  return undefined
}

function decompress(block: Uint8Array): Buffer {
  try {
    return zstdDecompressSync(block.subarray(1), {
      chunkSize: 2 * blockBytes,
      maxOutputLength: maxPairBytes + blockBytes,
    })
  } catch (cause) {
    throw new CorruptionError("A block of a job's output cannot be decoded: run the job again", 'MALFORMED', { cause })
  }
}
