/**
 * Decompresses gzip and zstd files, whole or as a stream.
 *
 * Invariant: every byte of a file is accounted for, or decompression fails. Node.js alone does not ensure this: it
 * ignores whatever follows a zero byte after a gzip member, and some releases stop after the first zstd frame and accept
 * a truncated one.
 */
import { Buffer } from 'node:buffer'
import * as zlib from 'node:zlib'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { limits } from '../api/limits.js'
import { isZstd, ZstdFrames } from './zstd-frames.js'

export type Compression = 'gzip' | 'zstd'

export function compressionOf(head: Uint8Array): Compression | undefined {
  if (head[0] === 0x1f && head[1] === 0x8b && head[2] === 8) return 'gzip'
  return isZstd(head) ? 'zstd' : undefined
}

/** @throws InvalidArgumentError `INVALID_RECORD` */
export function decompress(file: Buffer, compression: Compression): Buffer {
  try {
    return compression === 'gzip' ? gunzip(file) : unzstd(file)
  } catch (cause) {
    const reason =
      (cause as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE'
        ? `it expands to more than ${limits.maxSplitBytes} bytes: decompress it first`
        : messageOf(cause)
    throw new InvalidArgumentError(`the file cannot be decompressed: ${reason}`, 'INVALID_RECORD', { cause })
  }
}

function gunzip(file: Buffer): Buffer {
  const result: unknown = zlib.gunzipSync(file, { maxOutputLength: limits.maxSplitBytes, info: true })
  const { buffer, engine } = result as { buffer: Buffer; engine: zlib.Gunzip }
  requirePadding(file.subarray(engine.bytesWritten))
  return buffer
}

/** Decompresses the frames of a zstd file one by one. */
export function unzstd(file: Uint8Array): Buffer {
  const frames = new ZstdFrames()
  const parts: Buffer[] = []
  let remaining = limits.maxSplitBytes
  for (const { bytes, isLast } of frames.push(file)) {
    if (!isLast) continue
    const part = zlib.zstdDecompressSync(bytes, { maxOutputLength: Math.max(remaining, 1) })
    remaining -= part.length
    // A short result is a view of a much larger buffer, and a log may have a frame for every line.
    parts.push(part.length < zlib.constants.Z_DEFAULT_CHUNK ? Buffer.from(part) : part)
  }
  frames.end()
  return Buffer.concat(parts)
}

export function decompressChunks(chunks: AsyncIterable<Uint8Array>, compression: Compression): AsyncIterable<Buffer> {
  return compression === 'gzip' ? through(zlib.createGunzip(), chunks) : unzstdChunks(chunks)
}

/** The streaming form of `unzstd`. */
async function* unzstdChunks(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  const parts = (async function* () {
    const frames = new ZstdFrames()
    for await (const chunk of chunks) yield* frames.push(chunk)
    frames.end()
  })()
  async function* frame(first: Awaited<ReturnType<typeof parts.next>>): AsyncGenerator<Uint8Array> {
    for (let part = first; !part.done; part = await parts.next()) {
      yield part.value.bytes
      if (part.value.isLast) return
    }
  }
  for (let first = await parts.next(); !first.done; first = await parts.next())
    yield* through(zlib.createZstdDecompress(), frame(first))
}

/** Passes chunks through a decompressor. Unlike `pipeline`, it checks the input that the decompressor leaves unread. */
async function* through(decompressor: zlib.Gunzip, chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  const feed = async (): Promise<void> => {
    let offset = 0
    for await (const chunk of chunks) {
      if (decompressor.bytesWritten === offset) await new Promise((resolve) => decompressor.write(chunk, resolve))
      if (decompressor.errored !== null) return
      requirePadding(chunk.subarray(Math.max(decompressor.bytesWritten - offset, 0)))
      offset += chunk.length
    }
    decompressor.end()
  }
  const fed = feed()
  fed.catch((error) => decompressor.destroy(error))
  try {
    yield* decompressor
  } catch (cause) {
    // Errors of the source pass through unchanged. Only those of the decompressor have a code of this form.
    if (!/^(?:Z|ZSTD)_/.test((cause as NodeJS.ErrnoException).code ?? '')) throw cause
    throw new Error(`the file cannot be decompressed: ${messageOf(cause)}`, { cause })
  }
  await fed
}

/** Tape drives and some archivers pad a file with zeros, which gzip ignores too. */
function requirePadding(rest: Uint8Array): void {
  if (rest.some((byte) => byte !== 0)) throw new Error('other data follows the end of the compressed data')
}
