/** The records that readers pass to `map`. */

import { Buffer, isAscii, isUtf8 } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import type { InputRecord } from '../api/job.js'
import { heapExcess, safeBytes, stringBytes } from './record-size.js'
import { toUtf8 } from './text-files.js'

export type MapRecord = (record: InputRecord) => unknown

export const notUtf8 = "the text is not UTF-8: specify its encoding, as in `encoding: 'windows-1252'`"
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

/** A record whose fields are decoded lazily, so those that a job does not use cost nothing. */
export class SplitRecord implements InputRecord {
  readonly keyBytes: Uint8Array
  readonly offset: number
  readonly value: unknown
  readonly #bytes: Buffer
  readonly #start: number
  readonly #end: number
  #key: string | undefined
  #text: string | undefined

  constructor(
    entry: { readonly keyBytes: Uint8Array; readonly key?: string },
    offset: number,
    bytes: Buffer,
    start: number,
    end: number,
    text?: string,
    value?: unknown,
  ) {
    this.keyBytes = entry.keyBytes
    this.#key = entry.key
    this.offset = offset
    this.#bytes = bytes
    this.#start = start
    this.#end = end
    this.#text = text
    this.value = value
  }

  get key(): string {
    this.#key ??= Buffer.from(this.keyBytes).toString('utf8')
    return this.#key
  }

  get text(): string {
    this.#text ??= decodeText(this.#bytes, this.#start, this.#end)
    return this.#text
  }

  get lossyText(): string {
    return this.#text ?? decodeText(this.#bytes, this.#start, this.#end, 'lossy')
  }

  get bytes(): Uint8Array {
    return this.#bytes.subarray(this.#start, this.#end)
  }
}

export class CsvRecord extends SplitRecord {
  get isCsv(): boolean {
    return true
  }
}

/** A whole entry as one record. `text` is decompressed and decoded, while `bytes` is the original content. */
export class WholeRecord extends SplitRecord {
  #decoded: string | undefined

  override get text(): string {
    if (this.#decoded === undefined) {
      const { text } = toUtf8(this.bytes as Buffer)
      this.#decoded = decodeText(text, 0, text.length)
    }
    return this.#decoded
  }
}

/** Returns the text of a record or, if it is not UTF-8 or could fill the heap, its start. */
export function excerptOf(record: InputRecord): string {
  const isRaw = record instanceof SplitRecord && (record.bytes.length > safeBytes || !isUtf8(record.bytes))
  return isRaw ? (record.bytes as Buffer).toString('utf8', 0, 500) : record.text
}

/** Long ASCII text is decoded as latin1, which is twice as fast and takes one byte per character. */
function decodeText(bytes: Buffer, start: number, end: number, mode?: 'lossy'): string {
  if (end - start > 256 && isAscii(bytes.subarray(start, end))) return bytes.toString('latin1', start, end)
  // Node.js keeps a long latin1 string outside the heap, but not any other.
  const excess =
    end - start > safeBytes && heapExcess(`the text of ${end - start} bytes`, stringBytes(bytes.subarray(start, end)))
  if (excess) throw new InvalidArgumentError(excess, 'RECORD_TOO_LARGE')
  if (mode === 'lossy') return bytes.toString('utf8', start, end)
  try {
    return decoder.decode(bytes.subarray(start, end))
  } catch {
    throw new InvalidArgumentError(notUtf8, 'INVALID_RECORD')
  }
}
