/**
 * Reads a range of an index's entries in chunks, each with the values that it lists and with the catalog.
 *
 * Invariants:
 * 1. The catalog of a chunk is read after its entries, and that of the last chunk after the end of the range was seen.
 * 2. One chunk is fetched at a time. Memory holds that chunk, the one being consumed, and the entries of a third.
 * 3. Nothing is fetched ahead until the consumer has asked for a second chunk, and nothing beyond what it still wants.
 */
import { keyAfter } from '../../base/bytes.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'

export interface Chunk {
  readonly entries: readonly KeyValue[]
  /** The name that each entry lists, and its value. */
  readonly names: readonly string[]
  readonly values: readonly (KeyValue | undefined)[]
  readonly catalog: KeyValue | undefined
}

export interface ChunkSource {
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  fetch(entries: readonly KeyValue[]): Promise<Chunk>
  /** Returns how many entries are worth reading, beyond those of the chunks that have been consumed. */
  wanted(): number
  /** An attempt fetches nothing ahead: each read counts towards its limits, can conflict, and must be awaited. */
  readonly isAttempt: boolean
}

const attemptChunkEntries = 100
/** It covers a page of the default size. Later chunks double, as long as their values are small. */
const firstChunkEntries = 128
const maxChunkEntries = 512
const chunkBytes = 1024 * 1024

export async function* readChunks(source: ChunkSource, range: ScanOptions): AsyncGenerator<Chunk, void, void> {
  const waiting: KeyValue[] = []
  let limit = source.isAttempt ? Number.POSITIVE_INFINITY : source.wanted()
  let scan = source.scan({ ...range, limit })[Symbol.asyncIterator]()
  let last: Uint8Array
  let hasMore = true
  /** The entries of the chunk that the consumer is about to get, or is working on. */
  let unconsumed = 0

  const fill = async (count: number) => {
    while (hasMore && waiting.length < count) {
      // Leftover entries have used up the limit.
      if (limit-- === 0) {
        const rest = range.reverse ? { lt: last } : { gte: keyAfter(last) }
        scan = source.scan({ ...range, ...rest })[Symbol.asyncIterator]()
      }
      const { done, value } = await scan.next()
      if (done) hasMore = false
      else waiting.push(value)
      last = value?.key
    }
  }
  const read = async (count: number, readsAhead: boolean) => {
    const entries = waiting.splice(0, count)
    const isLast = !hasMore && waiting.length === 0
    const further = readsAhead ? Math.min(maxChunkEntries, source.wanted() - entries.length - unconsumed) : 0
    const [chunk] = await Promise.all([source.fetch(entries), fill(further)])
    return { chunk, isLast }
  }

  let size = source.isAttempt ? attemptChunkEntries : firstChunkEntries
  let next: ReturnType<typeof read> | undefined
  try {
    for (let readsAhead = false; ; readsAhead = !source.isAttempt) {
      if (next === undefined) await fill(Math.min(size, source.wanted()))
      const { chunk, isLast } = await (next ?? read(size, readsAhead))
      if (!source.isAttempt) size = sizeAfter(chunk, size)
      unconsumed = chunk.entries.length
      next = readsAhead && waiting.length > 0 ? read(size, true) : undefined
      // The consumer gets the error when it asks for that chunk, which it may never do.
      next?.catch(() => {})
      yield chunk
      if (isLast) return
      unconsumed = 0
    }
  } finally {
    hasMore = false
    await scan.return?.()
  }
}

function sizeAfter({ values }: Chunk, size: number): number {
  const bytes = values.reduce((sum, entry) => sum + (entry?.value.length ?? 0), 1)
  return Math.min(2 * size, maxChunkEntries, Math.ceil((chunkBytes * values.length) / bytes))
}
