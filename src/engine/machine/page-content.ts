/**
 * PageContent encodes the entries of one page of a scan as they are found, and knows when the page is full.
 *
 * Invariant: a page has its buffer to itself until its entries are taken. Later pages then reuse the buffer.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { type EncodedPage, ScanForm, type ScanRequest } from '../../protocol/messages/kv-protocol.js'
import { invariant } from '../../raft/invariant.js'
import { recordPrefixLength } from '../storage/state/state-layout.js'
import type { FoundRecord } from '../storage/state/state-scan.js'
import { readValueFields, ValueRecord } from './records/value-record.js'

const noEntries = new Uint8Array(0)
/** The buffers that wait for their next page, and the limit of their total size. */
const spareWriters: Writer[] = []
const maxSpareBytes = 8 * 1024 * 1024
let spareBytes = 0
/**
 * A page of keys, or a count, reads the values too, because their checksums cover the keys. It blocks flushes
 * meanwhile, so it ends after this many bytes.
 */
const maxReadBytes = 8 * 1024 * 1024

export class PageContent {
  readonly #request: ScanRequest
  #writer: Writer | undefined
  #count = 0
  #bytes = 0
  #readBytes = 0
  #last: string | null = null
  #isPermanent: boolean

  constructor(request: ScanRequest) {
    this.#request = request
    this.#isPermanent = request.asksExpiry === true && this.needsRecords
  }

  get isEmpty(): boolean {
    return this.#count === 0
  }

  /** A page holds at least one entry, whatever limits the request sets. */
  get isFull(): boolean {
    const { maxEntries, maxBytes } = this.#request
    return this.#count > 0 && (this.#count >= maxEntries || this.#bytes >= maxBytes || this.#readBytes >= maxReadBytes)
  }

  /** The number of entries that the page can still take, unless it reaches its size first. */
  get capacity(): number {
    return Math.max(this.#request.maxEntries - this.#count, 1)
  }

  /** Whether `add` needs the records, and not only their keys. */
  get needsRecords(): boolean {
    return this.#request.form !== ScanForm.count
  }

  /** Adds the value with this store key, or with the key of its index entry. It keeps nothing of the record. */
  add(key: string, record: FoundRecord | undefined): void {
    const name = key.slice(recordPrefixLength)
    this.#last = name
    this.#count++
    this.#bytes += name.length
    if (record instanceof Uint8Array) this.#readBytes += record.length
    if (!this.needsRecords) return
    const fields = record instanceof Uint8Array ? readValueFields(record) : (record as ValueRecord)
    if (fields.expiry !== undefined) this.#isPermanent = false
    this.#writer ??= takeWriter()
    const writer = this.#writer.varint(name.length).latin1(name).varint(fields.version).varint(fields.revision)
    if (this.#request.form === ScanForm.keys) return void writer.varint(0)
    const valueBytes = fields instanceof ValueRecord ? fields.valueBytes : fields.value.length
    writer.varint(valueBytes)
    if (fields instanceof ValueRecord) fields.writeValue(writer)
    else writer.raw(fields.value)
    this.#bytes += valueBytes
  }

  page(hasMore: boolean): EncodedPage {
    const last = this.#last === null ? null : fromLatin1(this.#last)
    return {
      count: this.#count,
      last,
      more: hasMore,
      isPermanent: this.#isPermanent,
      takeEntries: () => this.#takeEntries(),
    }
  }

  #takeEntries(): Uint8Array {
    if (this.isEmpty || !this.needsRecords) return noEntries
    const writer = this.#writer
    invariant(writer !== undefined, 'The entries of a page may be taken only once')
    this.#writer = undefined
    if (spareBytes + writer.capacity <= maxSpareBytes) {
      spareBytes += writer.capacity
      spareWriters.push(writer)
    }
    return writer.view()
  }
}

function takeWriter(): Writer {
  const writer = spareWriters.pop()
  if (writer === undefined) return new Writer(4096)
  spareBytes -= writer.capacity
  writer.reset()
  return writer
}
