/** Reads a range one page at a time, for readers that skip the rest of a lane between two pages. */
import { keyAfter } from '../base/bytes.js'
import type { KeyValue, ScanOptions } from '../kv/kv.js'
import type { Partition } from '../kv/partitions.js'

export interface Page {
  readonly entries: readonly KeyValue[]
  /** The last entry, if more may follow. */
  readonly last: KeyValue | undefined
  /** Whether the page ended early, because of the size of its values. */
  readonly isLarge: boolean
}

const maxPageBytes = 512 * 1024

export function readPage(source: Pick<Partition, 'scan'>, options: ScanOptions, limit: number): Promise<Page> {
  return pageOf(source.scan({ ...options, limit, pageEntries: limit }), limit)
}

/** Collects a page from a scan that has this limit. */
export async function pageOf(scan: AsyncIterable<KeyValue>, limit: number): Promise<Page> {
  const entries: KeyValue[] = []
  let bytes = 0
  for await (const entry of scan) {
    entries.push(entry)
    bytes += entry.value.length
    if (bytes >= maxPageBytes) return { entries, last: entry, isLarge: true }
  }
  return { entries, last: entries[limit - 1], isLarge: false }
}

/** Returns the start of the next page. It is behind the last entry, even if a malformed key has misled the reader. */
export function nextStart(last: KeyValue, skipTo = ''): Uint8Array {
  const start = Buffer.from(skipTo)
  return Buffer.compare(start, last.key) > 0 ? start : keyAfter(last.key)
}
