/**
 * ListedPairs buffers the pairs of a job without `combine`. Each pair is encoded when it is emitted, appended to one
 * buffer and sorted there, so it does not stay in memory as a JavaScript value.
 */

import type { ByteBuilder } from '../../base/values/byte-builder.js'
import { writeValue } from '../../base/values/value-codec.js'
import type { JobKey } from '../api/job.js'
import { isSameKey, type KeySpans, maxSortedKeys, orderOfKeys, prefetchKeys } from '../util/byte-order.js'
import { type BufferedPairs, keyTooLarge, maxKeyBytes, type RunChooser } from './buffered-pairs.js'

export class ListedPairs implements BufferedPairs {
  /** Keys alternate with their values, which are already encoded as they will be in the run. */
  readonly #bytes: ByteBuilder
  /** A value starts at the end of its key and ends at the start of the next key. */
  #spans: KeySpans = new Uint32Array(2048)
  #count = 0
  readonly #maxKeyBytes: number

  constructor(bytes: ByteBuilder, keyLimit = maxKeyBytes) {
    this.#bytes = bytes
    this.#maxKeyBytes = keyLimit
  }

  get isEmpty(): boolean {
    return this.#count === 0
  }

  isFull(memoryBytes: number): boolean {
    return this.#count === maxSortedKeys || this.#bytes.length + this.#count * 8 >= memoryBytes
  }

  add(key: JobKey, value: unknown): void {
    const bytes = this.#bytes
    const start = bytes.length
    if (typeof key === 'string') bytes.utf8(key)
    else bytes.raw(key)
    const end = bytes.length
    if (end - start > this.#maxKeyBytes) {
      bytes.truncate(start)
      throw keyTooLarge()
    }
    writeValue(bytes, value)
    const at = 2 * this.#count++
    // One extra element records where the last value ends.
    if (at + 3 > this.#spans.length) {
      const larger = new Uint32Array(2 * this.#spans.length)
      larger.set(this.#spans)
      this.#spans = larger
    }
    this.#spans[at] = start
    this.#spans[at + 1] = end
    this.#spans[at + 2] = bytes.length
  }

  write(runs: RunChooser): void {
    const count = this.#count
    const spans = this.#spans
    const bytes = this.#bytes.view()
    const order = orderOfKeys(bytes, spans, count)
    for (let at = 0, prefetched = 0; at < count;) {
      if (at >= prefetched) prefetched = prefetchKeys(bytes, spans, order, at)
      const first = order[at] as number
      let next = at + 1
      while (next < count && isSameKey(bytes, spans, first, order[next] as number)) next++
      const keyStart = spans[2 * first] as number
      const keyEnd = spans[2 * first + 1] as number
      const run = runs.runOf(bytes, keyStart, keyEnd)
      run.varint(keyEnd - keyStart)
      run.copy(this.#bytes, keyStart, keyEnd)
      run.varint(next - at)
      for (; at < next; at++) {
        const pair = order[at] as number
        run.copy(this.#bytes, spans[2 * pair + 1]!, spans[2 * pair + 2]!)
      }
    }
  }

  clear(): void {
    this.#bytes.reset()
    this.#count = 0
  }
}
