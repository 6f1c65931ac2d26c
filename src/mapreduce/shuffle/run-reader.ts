/**
 * RunReader: reads the groups of one sorted run, from memory or from a file through a small window.
 *
 * Invariants:
 * 1. A run is checked against its CRC-32 before its first group is used, so that user code never sees damaged bytes.
 * 2. memory: the window, which only a key or value larger than it can make grow.
 * 3. The head's key is valid until the first of its origins or values is read.
 */
import { Buffer } from 'node:buffer'
import { readSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { asBuffer } from '../../base/bytes.js'
import { messageOf, QuorateError } from '../../base/errors.js'
import { copyBytes } from '../util/byte-builder.js'
import { readValue } from '../util/value-codec.js'
import { maxKeyBytes, maxSortedKeyBytes } from './buffered-pairs.js'
import { Unpacker } from './compressed-run.js'

/** Where a run lies. */
export interface RunSource {
  /** The whole run in memory, or undefined when it is in a file. */
  readonly bytes?: Uint8Array
  /** An open file. */
  readonly file?: number
  /** Where the run begins in the file. */
  readonly offset?: number
  readonly length: number
  readonly checksum: number
  /** It is packed (compressed-run.ts): length and checksum are those of the packed bytes. */
  readonly isPacked?: boolean
  /** Each value stands behind its origin (origins.ts). */
  readonly hasOrigins?: boolean | undefined
  /** Which map the run comes from, to say whose output is damaged; undefined for runs made here. */
  readonly map?: number
}

/** A run does not have the bytes that its map reported. Code `RUN_DAMAGED`; `map` tells which one has to run again. */
export class RunDamagedError extends QuorateError {
  readonly map: number | undefined

  constructor(source: RunSource, why: string) {
    super('RUN_DAMAGED', `the output of map ${source.map ?? '(merged here)'} is damaged: ${why}`, true)
    this.map = source.map
  }
}

/** Of the window over a run in a file. Larger ones are no faster: the system reads ahead. */
const windowBytes = 16 * 1024
/** For checking runs: one for all, as a reduce has thousands. */
const piece = Buffer.allocUnsafeSlow(64 * 1024)

export class RunReader {
  readonly #source: RunSource
  /** The run's place in the order of the input: values of equal keys are read in this order. */
  readonly order: number
  readonly #unpacker: Unpacker | undefined
  #window: Buffer
  #at = 0
  #end: number
  /** Bytes of the run that are not yet in the window. */
  #unread: number
  #keyStart = 0
  #keyEnd = 0
  /** The first six bytes of the head's key as a number: most comparisons end here. */
  #prefix = 0
  #values = 0
  readonly hasOrigins: boolean
  #origin = new Uint8Array(32)
  #originLength = 0
  /** The origin of the next value has been read. */
  #isAtValue = false

  constructor(source: RunSource, order: number) {
    this.#source = source
    this.order = order
    this.hasOrigins = source.hasOrigins === true
    verify(source)
    if (source.isPacked) this.#unpacker = this.#intact(() => new Unpacker(source.length, readerOf(source)))
    if (source.bytes !== undefined && this.#unpacker === undefined) {
      this.#window = asBuffer(source.bytes)
      this.#end = this.#window.length
      this.#unread = 0
    } else {
      this.#unread = this.#unpacker?.left ?? source.length
      this.#window = Buffer.allocUnsafeSlow(Math.min(windowBytes, this.#unread))
      this.#end = 0
    }
  }

  /** Makes `bytes` bytes (or what is left, when `upTo`) available from the current position. */
  #need(bytes: number, upTo = false): void {
    let missing = bytes - (this.#end - this.#at)
    if (missing <= 0) return
    if (missing > this.#unread) {
      if (!upTo) throw new RunDamagedError(this.#source, `${missing} bytes more are announced than it has`)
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
    if (this.#unpacker !== undefined) this.#intact(() => this.#unpacker?.read(this.#window, kept, wanted))
    else {
      const position = (this.#source.offset as number) + this.#source.length - this.#unread
      readFully(this.#source.file as number, this.#window, kept, wanted, position)
    }
    this.#end += wanted
    this.#unread -= wanted
  }

  /** What cannot be unpacked is damaged. */
  #intact<T>(unpack: () => T): T {
    try {
      return unpack()
    } catch (cause) {
      throw new RunDamagedError(this.#source, messageOf(cause))
    }
  }

  #varint(): number {
    this.#need(8, true)
    let result = 0
    let scale = 1
    for (let count = 0; count < 8 && this.#at < this.#end; count++) {
      const byte = this.#window[this.#at++] as number
      result += (byte & 0x7f) * scale
      if (byte < 0x80) return result
      scale *= 128
    }
    throw new RunDamagedError(this.#source, 'a length is malformed')
  }

  /**
   * Moves to the next group; false at the end of the run. Values of the last group that were not read are passed over.
   */
  next(): boolean {
    while (this.#values > 0) this.skipValue()
    if (this.#at === this.#end && this.#unread === 0) return false
    const keyBytes = this.#varint()
    if (keyBytes > maxSortedKeyBytes) throw new RunDamagedError(this.#source, `a key of ${keyBytes} bytes`)
    // The count of values behind the key is read with it, so that reading it cannot move the key.
    this.#need(keyBytes + 8, true)
    if (keyBytes > this.#end - this.#at) throw new RunDamagedError(this.#source, 'it ends within a key')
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

  /** Values of the head's group that were not read yet. */
  get valuesLeft(): number {
    return this.#values
  }

  /** The order of the two heads' keys by bytes. */
  compareKey(other: RunReader): number {
    if (this.#prefix !== other.#prefix) return this.#prefix - other.#prefix
    const lengthHere = this.#keyEnd - this.#keyStart
    const lengthThere = other.#keyEnd - other.#keyStart
    const length = Math.min(lengthHere, lengthThere)
    const here = this.#window
    const there = other.#window
    const startHere = this.#keyStart
    const startThere = other.#keyStart
    for (let index = 6; index < length; index++) {
      const difference = (here[startHere + index] as number) - (there[startThere + index] as number)
      if (difference !== 0) return difference
    }
    return lengthHere - lengthThere
  }

  keyBeginsWith(bytes: Uint8Array): boolean {
    let at = bytes.length - 1
    if (this.#keyStart + at >= this.#keyEnd) return false
    while (at >= 0 && this.#window[this.#keyStart + at] === bytes[at]) at--
    return at < 0
  }

  keyAsText(): string {
    const length = this.#keyEnd - this.#keyStart
    if (length <= 16) {
      // Short ASCII keys, which most are, without a call into the runtime.
      let text = ''
      for (let index = this.#keyStart; index < this.#keyEnd; index++) {
        const byte = this.#window[index] as number
        if (byte > 0x7f) return this.#window.toString('utf8', this.#keyStart, this.#keyEnd)
        text += String.fromCharCode(byte)
      }
      return text
    }
    return this.#window.toString('utf8', this.#keyStart, this.#keyEnd)
  }

  /** A copy of the head's key. */
  keyAsBytes(): Uint8Array {
    return copyBytes(this.#window, this.#keyStart, this.#keyEnd)
  }

  /** Reads up to the next value of the group, if it is not there yet; false when there is none. */
  toOrigin(): boolean {
    if (this.#values === 0) return false
    if (this.#isAtValue) return true
    const shared = this.#varint()
    const length = shared + this.#varint()
    if (shared > this.#originLength || length > maxKeyBytes)
      throw new RunDamagedError(this.#source, 'an origin is malformed')
    this.#need(length - shared)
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

  /** A copy of the origin that was read last. */
  origin(): Uint8Array {
    return this.#origin.slice(0, this.#originLength)
  }

  /** Whether its next value comes before that of another run, by their origins. */
  isEarlier(other: RunReader): boolean {
    const here = this.#origin
    const there = other.#origin
    const length = Math.min(this.#originLength, other.#originLength)
    for (let at = 0; at < length; at++) if (here[at] !== there[at]) return here[at]! < there[at]!
    return (this.#originLength - other.#originLength || this.order - other.order) < 0
  }

  #enterValue(): number {
    if (this.hasOrigins) this.toOrigin()
    this.#isAtValue = false
    const length = this.#varint()
    this.#need(length)
    this.#values--
    const start = this.#at
    this.#at += length
    return start
  }

  readValue(): unknown {
    const start = this.#enterValue()
    return readValue(this.#window, start, this.#at)
  }

  /** The value's bytes as a view that the next read may overwrite. */
  readValueBytes(): Buffer {
    const start = this.#enterValue()
    return this.#window.subarray(start, this.#at)
  }

  skipValue(): void {
    this.#enterValue()
  }
}

/** Reads parts of a run, wherever it lies. */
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
    if (read === 0) throw new QuorateError('RUN_DAMAGED', `a temporary file ends ${length - done} bytes early`, true)
    done += read
  }
}

function verify(source: RunSource): void {
  let checksum = 0
  if (source.bytes !== undefined) {
    if (source.bytes.length !== source.length)
      throw new RunDamagedError(source, `${source.bytes.length} bytes instead of ${source.length}`)
    checksum = crc32(source.bytes)
  } else {
    for (let at = 0; at < source.length; ) {
      const wanted = Math.min(piece.length, source.length - at)
      try {
        readFully(source.file as number, piece, 0, wanted, (source.offset as number) + at)
      } catch (cause) {
        throw new RunDamagedError(source, messageOf(cause))
      }
      checksum = crc32(piece.subarray(0, wanted), checksum)
      at += wanted
    }
  }
  if (checksum !== source.checksum) throw new RunDamagedError(source, 'its checksum is not the one reported')
}
