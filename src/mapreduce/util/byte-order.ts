/**
 * Sorts many keys that are stored in one buffer, in byte order.
 *
 * The keys are sorted by their first four bytes, as integers. Only keys that share those bytes are sorted again by the
 * next four. No key ever becomes a JavaScript value.
 *
 * Invariants:
 * 1. The sort is stable: equal keys stay in the order of their indexes.
 * 2. The call stack does not grow, however long and similar the keys are.
 */

/** The offsets of keys in their buffer: key i starts at element 2i and ends at element 2i + 1. */
export type KeySpans = Uint32Array

/** The most keys in one sort, which limits its scratch memory to 16 MiB. */
export const maxSortedKeys = 0x100000
/** Ranges of up to this many keys use an insertion sort. */
const insertionSortLimit = 24

/** Returns the indexes of the keys in sorted order. */
export function orderOfKeys(bytes: Uint8Array, spans: KeySpans, count: number): Uint32Array {
  const order = new Uint32Array(count)
  for (let index = 0; index < count; index++) order[index] = index
  const words = new Uint32Array(count)
  const scratch = { order: new Uint32Array(count), words: new Uint32Array(count) }
  /** A stack of ranges whose keys are equal in their first `depth` bytes, as triples of from, to and depth. */
  const left = [0, count, 0]
  while (left.length > 0) {
    const depth = left.pop() as number
    const to = left.pop() as number
    const from = left.pop() as number
    if (to - from <= insertionSortLimit) {
      insertionSort(bytes, spans, order, from, to, depth)
      continue
    }
    const hasMore = loadWords(bytes, spans, order, words, from, to, depth)
    radixSort({ order, words }, scratch, from, to)
    if (!hasMore) continue
    for (let start = from, at = from + 1; at <= to; at++) {
      if (at < to && words[at] === words[start]) continue
      if (at - start > 1) left.push(start, at, depth + 4)
      start = at
    }
  }
  return order
}

/**
 * Loads the four bytes at `depth` of each key, padded with zeros. If all keys have ended, they differ at most in their
 * trailing zeros: it then loads their lengths, and returns false.
 */
function loadWords(
  bytes: Uint8Array,
  spans: KeySpans,
  order: Uint32Array,
  words: Uint32Array,
  from: number,
  to: number,
  depth: number,
): boolean {
  let hasMore = false
  for (let at = from; at < to; at++) {
    const start = spans[2 * order[at]!]! + depth
    const end = spans[2 * order[at]! + 1]!
    let word = 0
    for (let offset = start; offset < start + 4; offset++) word = (word << 8) | (offset < end ? bytes[offset]! : 0)
    words[at] = word
    if (start < end) hasMore = true
  }
  if (!hasMore) for (let at = from; at < to; at++) words[at] = spans[2 * order[at]! + 1]! - spans[2 * order[at]!]!
  return hasMore
}

interface Columns {
  readonly order: Uint32Array
  readonly words: Uint32Array
}

const positions = new Uint32Array(256)

/** Sorts a range of both columns by its words, one byte at a time, starting with the least significant. */
function radixSort(columns: Columns, scratch: Columns, from: number, to: number): void {
  let differing = 0
  for (let at = from; at < to; at++) differing |= columns.words[at]! ^ columns.words[from]!
  let source = columns
  for (let shift = 0; shift < 32; shift += 8) {
    if (((differing >>> shift) & 0xff) === 0) continue
    const target = source === columns ? scratch : columns
    distribute(source, target, from, to, shift)
    source = target
  }
  if (source === columns) return
  for (let at = from; at < to; at++) {
    columns.order[at] = scratch.order[at]!
    columns.words[at] = scratch.words[at]!
  }
}

function distribute({ order, words }: Columns, target: Columns, from: number, to: number, shift: number): void {
  positions.fill(0)
  for (let at = from; at < to; at++) positions[(words[at]! >>> shift) & 0xff]!++
  for (let byte = 0, next = from; byte < 256; byte++) {
    const size = positions[byte]!
    positions[byte] = next
    next += size
  }
  for (let at = from; at < to; at++) {
    const position = positions[(words[at]! >>> shift) & 0xff]!++
    target.order[position] = order[at]!
    target.words[position] = words[at]!
  }
}

function insertionSort(
  bytes: Uint8Array,
  spans: KeySpans,
  order: Uint32Array,
  from: number,
  to: number,
  depth: number,
): void {
  for (let at = from + 1; at < to; at++) {
    const index = order[at] as number
    let gap = at
    while (gap > from && compare(bytes, spans, order[gap - 1] as number, index, depth) > 0) {
      order[gap] = order[gap - 1] as number
      gap--
    }
    order[gap] = index
  }
}

function compare(bytes: Uint8Array, spans: KeySpans, left: number, right: number, depth: number): number {
  let leftAt = (spans[2 * left] as number) + depth
  let rightAt = (spans[2 * right] as number) + depth
  const leftEnd = spans[2 * left + 1] as number
  const rightEnd = spans[2 * right + 1] as number
  while (leftAt < leftEnd && rightAt < rightEnd) {
    const difference = (bytes[leftAt++] as number) - (bytes[rightAt++] as number)
    if (difference !== 0) return difference
  }
  return leftEnd - leftAt - (rightEnd - rightAt)
}

/** Receives the bytes that `prefetchKeys` reads, so that the compiler cannot remove the reads. */
const prefetched = new Uint8Array(1)

/**
 * Loads the next few keys of `order` into the processor's cache, and returns the position after them. Sorted keys are
 * scattered over their buffer, and only in a loop as short as this one does the processor wait for many at once.
 */
export function prefetchKeys(bytes: Uint8Array, spans: KeySpans, order: Uint32Array, from: number): number {
  const to = Math.min(from + 128, order.length)
  let sum = 0
  for (let at = from; at < to; at++) {
    const start = spans[2 * order[at]!]!
    const end = spans[2 * order[at]! + 1]!
    if (start < end) sum ^= bytes[start]! ^ bytes[end - 1]!
  }
  prefetched[0] = sum
  return to
}

/** Whether two keys are equal. It compares from the end, where neighbours in sorted order usually differ. */
export function isSameKey(bytes: Uint8Array, spans: KeySpans, left: number, right: number): boolean {
  let leftAt = spans[2 * left + 1] as number
  let rightAt = spans[2 * right + 1] as number
  const start = spans[2 * left] as number
  if (leftAt - start !== rightAt - (spans[2 * right] as number)) return false
  while (leftAt > start) if (bytes[--leftAt] !== bytes[--rightAt]) return false
  return true
}
