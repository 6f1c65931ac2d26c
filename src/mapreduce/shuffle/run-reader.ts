/**
 * RunReader reads the groups of one sorted run, from memory or from a file through a small window.
 *
 * Invariants:
 * 1. A run is verified against its CRC-32 before its first group is used, so user code never sees corrupt bytes.
 * 2. Memory use is limited to the window, which grows only for a key or value that is larger than it.
 * 3. The current key is valid until the first of its origins or values is read.
 */
import { Buffer } from 'node:buffer'
import { readSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { asBuffer } from '../../base/bytes.js'
import { messageOf, QuorateError } from '../../base/errors.js'
import { copyBytes } from '../../base/values/byte-builder.js'
import { exactText, mayBeLossy, type RawText } from '../../base/values/raw-text.js'
import { readValue } from '../../base/values/value-codec.js'
import { maxKeyBytes, maxSortedKeyBytes } from './buffered-pairs.js'
import { RunDecompressor } from './compressed-run.js'

/** The location of a run. */
export interface RunSource {
  /** The whole run, or undefined if it is in a file. */
  readonly bytes?: Uint8Array
  /** The descriptor of the open file that holds the run. */
  readonly file?: number
  /** The offset of the run in the file. */
  readonly offset?: number
  readonly length: number
  readonly checksum: number
  /**
   * Whether the run is compressed (compressed-run.ts). If so, `length` and `checksum` describe the compressed bytes.
   */
  readonly isCompressed?: boolean
  /** Whether each value is preceded by its origin (origins.ts). */
  readonly hasOrigins?: boolean | undefined
  /** The map task that produced the run, for reporting corruption. Undefined for a run that was merged locally. */
  readonly map?: number
}

/**
 * A run does not contain the bytes that its map task reported. The code is `RUN_DAMAGED`, and `map` is the task that
 * has to run again.
 */
export class CorruptRunError extends QuorateError {
  readonly map: number | undefined

  constructor(source: RunSource, reason: string) {
    super('RUN_DAMAGED', `The output of map ${source.map ?? '(merged locally)'} is corrupt: ${reason}`, true)
    this.map = source.map
  }
}

/** The size of the window over a run in a file. A larger one is no faster, because the operating system reads ahead. */
const windowBytes = 16 * 1024
/** One buffer is shared for verifying all runs, because a reduce task can have thousands of them. */
const scratch = Buffer.allocUnsafeSlow(64 * 1024)

export class RunReader {
  readonly #source: RunSource
  /** The run's index in input order. Values with equal keys are read in this order. */
  readonly order: number
  readonly #decompressor: RunDecompressor | undefined
  #window: Buffer
  #at = 0
  #end: number
  /** The number of bytes of the run that have not been loaded into the window yet. */
  #unread: number
  #keyStart = 0
  #keyEnd = 0
  /** The first six bytes of the current key as a number, which decides most comparisons. */
  #prefix = 0
  #values = 0
  readonly hasOrigins: boolean
  #origin = new Uint8Array(32)
  #originLength = 0
  /** Whether the origin of the next value has already been read. */
  #isAtValue = false

  constructor(source: RunSource, order: number) {
    this.#source = source
    this.order = order
    this.hasOrigins = source.hasOrigins === true
    verify(source)
    if (source.isCompressed)
      this.#decompressor = this.#decompress(() => new RunDecompressor(source.length, readerOf(source)))
    if (source.bytes !== undefined && this.#decompressor === undefined) {
      this.#window = asBuffer(source.bytes)
      this.#end = this.#window.length
      this.#unread = 0
    } else {
      this.#unread = this.#decompressor?.remaining ?? source.length
      this.#window = Buffer.allocUnsafeSlow(Math.min(windowBytes, this.#unread))
      this.#end = 0
    }
  }

  /** Loads `bytes` bytes from the current position into the window. With `upTo`, the run may end earlier. */
  #fill(bytes: number, upTo = false): void {
    if (bytes > this.#end - this.#at) this.#load(bytes, upTo)
  }

  #load(bytes: number, upTo: boolean): void {
    let missing = bytes - (this.#end - this.#at)
    if (missing > this.#unread) {
      if (!upTo) throw new CorruptRunError(this.#source, `a length points ${missing} bytes past the end of the run`)
      missing = this.#unread
      if (missing === 0) return
    }
    const kept = this.#end - this.#at
    if (kept + missing > this.#window.length) {
      const larger = Buffer.allocUnsafeSlow(Math.max(kept + missing, windowBytes))
      this.#window.copy(larger, 0, this.#at, this.#end)
      this.#window = larger
    } else {
      this.#window.copyWithin(0, this.#at, this.#end)
    }
    this.#at = 0
    this.#end = kept
    const wanted = Math.min(this.#unread, this.#window.length - kept)
    if (this.#decompressor !== undefined) this.#decompress(() => this.#decompressor?.read(this.#window, kept, wanted))
    else {
      const position = (this.#source.offset as number) + this.#source.length - this.#unread
      readFully(this.#source.file as number, this.#window, kept, wanted, position)
    }
    this.#end += wanted
    this.#unread -= wanted
  }

  /** Runs a decompression step, and reports any failure as corruption. */
  #decompress<T>(step: () => T): T {
    try {
      return step()
    } catch (cause) {
      throw new CorruptRunError(this.#source, messageOf(cause))
    }
  }

  #varint(): number {
    if (this.#at < this.#end && this.#window[this.#at]! < 0x80) return this.#window[this.#at++]!
    this.#fill(8, true)
    let result = 0
    let scale = 1
    for (let count = 0; count < 8 && this.#at < this.#end; count++) {
      const byte = this.#window[this.#at++] as number
      result += (byte & 0x7f) * scale
      if (byte < 0x80) return result
      scale *= 128
    }
    throw new CorruptRunError(this.#source, 'a length is malformed')
  }

  /** Moves to the next group, skipping any unread values. Returns false at the end of the run. */
  next(): boolean {
    while (this.#values > 0) this.skipValue()
    if (this.#at === this.#end && this.#unread === 0) return false
    const keyBytes = this.#varint()
    if (keyBytes > maxSortedKeyBytes)
      throw new CorruptRunError(this.#source, `a key has ${keyBytes} bytes, which exceeds the limit`)
    // The value count is loaded together with the key, so that reading it cannot move the key in the window.
    this.#fill(keyBytes + 8, true)
    if (keyBytes > this.#end - this.#at) throw new CorruptRunError(this.#source, 'the run ends in the middle of a key')
    this.#keyStart = this.#at
    this.#keyEnd = this.#at += keyBytes
    this.#values = this.#varint()
    const window = this.#window
    let prefix = 0
    for (let index = 0; index < 6; index++)
      prefix = prefix * 256 + (index < keyBytes ? (window[this.#keyStart + index] as number) : 0)
    this.#prefix = prefix
    return true
  }

  /** The number of unread values in the current group. */
  get valuesLeft(): number {
    return this.#values
  }

  /** Compares the current keys of two runs by their bytes. */
  compareKey(other: RunReader): number {
    if (this.#prefix !== other.#prefix) return this.#prefix - other.#prefix
    const ourLength = this.#keyEnd - this.#keyStart
    const theirLength = other.#keyEnd - other.#keyStart
    const length = Math.min(ourLength, theirLength)
    const ours = this.#window
    const theirs = other.#window
    const ourStart = this.#keyStart
    const theirStart = other.#keyStart
    for (let index = 6; index < length; index++) {
      const difference = (ours[ourStart + index] as number) - (theirs[theirStart + index] as number)
      if (difference !== 0) return difference
    }
    return ourLength - theirLength
  }

  keyStartsWith(bytes: Uint8Array): boolean {
    let at = bytes.length - 1
    if (this.#keyStart + at >= this.#keyEnd) return false
    while (at >= 0 && this.#window[this.#keyStart + at] === bytes[at]) at--
    return at < 0
  }

  keyAsText(): string | RawText {
    const text = this.#window.toString('utf8', this.#keyStart, this.#keyEnd)
    return mayBeLossy(text) ? exactText(this.keyAsBytes(), text) : text
  }

  /** Returns a copy of the current key. */
  keyAsBytes(): Uint8Array {
    return copyBytes(this.#window, this.#keyStart, this.#keyEnd)
  }

  /**
   * Reads the origin of the group's next value, unless it was already read. Returns false if there is no next value.
   */
  loadOrigin(): boolean {
    if (this.#values === 0) return false
    if (this.#isAtValue) return true
    const shared = this.#varint()
    const length = shared + this.#varint()
    if (shared > this.#originLength || length > maxKeyBytes)
      throw new CorruptRunError(this.#source, 'an origin is malformed')
    this.#fill(length - shared)
    if (length > this.#origin.length) {
      const larger = new Uint8Array(length * 2)
      larger.set(this.#origin)
      this.#origin = larger
    }
    for (let at = shared; at < length; at++) this.#origin[at] = this.#window[this.#at++] as number
    this.#originLength = length
    this.#isAtValue = true
    return true
  }

  /** Returns a copy of the origin that was read last. */
  origin(): Uint8Array {
    return this.#origin.slice(0, this.#originLength)
  }

  /** Whether this run's next value precedes that of another run, according to their origins. */
  isEarlier(other: RunReader): boolean {
    const ours = this.#origin
    const theirs = other.#origin
    const length = Math.min(this.#originLength, other.#originLength)
    for (let at = 0; at < length; at++) if (ours[at] !== theirs[at]) return ours[at]! < theirs[at]!
    return (this.#originLength - other.#originLength || this.order - other.order) < 0
  }

  #enterValue(): number {
    if (this.hasOrigins) this.loadOrigin()
    this.#isAtValue = false
    const length = this.#varint()
    this.#fill(length)
    this.#values--
    const start = this.#at
    this.#at += length
    return start
  }

  readValue(): unknown {
    const start = this.#enterValue()
    return readValue(this.#window, start, this.#at)
  }

  /** Returns the next value's bytes, as a view that the next read may overwrite. */
  readValueBytes(): Buffer {
    const start = this.#enterValue()
    return this.#window.subarray(start, this.#at)
  }

  skipValue(): void {
    this.#enterValue()
  }
}

/** Returns a function that reads a range of a run, from memory or from its file. */
function readerOf({ bytes, file, offset }: RunSource): (position: number, length: number) => Buffer {
  if (bytes !== undefined) return (position, length) => asBuffer(bytes).subarray(position, position + length)
  return (position, length) => {
    const part = Buffer.allocUnsafe(length)
    readFully(file as number, part, 0, length, (offset as number) + position)
    return part
  }
}

function readFully(file: number, into: Buffer, start: number, length: number, position: number): void {
  let done = 0
  while (done < length) {
    const read = readSync(file, into, start + done, length - done, position + done)
    if (read === 0)
      throw new QuorateError('RUN_DAMAGED', `A temporary file is ${length - done} bytes shorter than expected`, true)
    done += read
  }
}

function verify(source: RunSource): void {
  let checksum = 0
  if (source.bytes !== undefined) {
    if (source.bytes.length !== source.length)
      throw new CorruptRunError(source, `it has ${source.bytes.length} bytes instead of ${source.length}`)
    checksum = crc32(source.bytes)
  } else {
    for (let at = 0; at < source.length;) {
      const wanted = Math.min(scratch.length, source.length - at)
      try {
        readFully(source.file as number, scratch, 0, wanted, (source.offset as number) + at)
      } catch (cause) {
        throw new CorruptRunError(source, messageOf(cause))
      }
      checksum = crc32(scratch.subarray(0, wanted), checksum)
      at += wanted
    }
  }
  if (checksum !== source.checksum) throw new CorruptRunError(source, 'its checksum does not match the reported one')
}
