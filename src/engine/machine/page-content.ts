/** PageContent accumulates the entries of one page of a scan, and knows when the page is full. */
import { fromLatin1 } from '../../base/bytes.js'
import { type ScanEntry, ScanForm, type ScanPage, type ScanRequest } from '../../protocol/messages/kv-protocol.js'
import { recordPrefixLength } from '../storage/state/state-layout.js'
import type { FoundRecord } from '../storage/state/state-scan.js'
import { readValueFields, type ValueRecord } from './records/value-record.js'

export type Page = Omit<ScanPage, 'appliedIndex'>

const noValue = new Uint8Array(0)
/**
 * A page of keys, or a count, reads the values too, because their checksums cover the keys. It blocks flushes
 * meanwhile, so it ends after this many bytes.
 */
const maxReadBytes = 8 * 1024 * 1024

export class PageContent {
  readonly #request: ScanRequest
  readonly #entries: ScanEntry[] = []
  #count = 0
  #bytes = 0
  #readBytes = 0
  #last: string | null = null

  constructor(request: ScanRequest) {
    this.#request = request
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

  /** Adds the value with this store key, or with the key of its index entry. */
  add(key: string, record: FoundRecord | undefined): void {
    const name = key.slice(recordPrefixLength)
    this.#last = name
    this.#count++
    this.#bytes += name.length
    if (record instanceof Uint8Array) this.#readBytes += record.length
    if (!this.needsRecords) return
    const fields = record instanceof Uint8Array ? readValueFields(record) : (record as ValueRecord)
    const value = this.#request.form === ScanForm.keys ? noValue : fields.value
    this.#entries.push({ key: fromLatin1(name), version: fields.version, revision: fields.revision, value })
    this.#bytes += value.length
  }

  page(hasMore: boolean): Page {
    const last = this.#last === null ? null : (this.#entries.at(-1)?.key ?? fromLatin1(this.#last))
    return { entries: this.#entries, count: this.#count, last, more: hasMore }
  }
}
