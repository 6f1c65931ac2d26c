/**
 * Sorts many keys that are stored in one buffer, in byte order.
 *
 * The sort packs four bytes of each key and the key's index into one number, and sorts the numbers natively. Only keys
 * that share those four bytes are sorted again by the next four. No key ever becomes a JavaScript value.
 *
 * Invariants:
 * 1. The sort is stable: equal keys stay in the order of their indexes.
 * 2. The call stack does not grow, however long and similar the keys are.
 */

/** The offsets of keys in their buffer: key i starts at element 2i and ends at element 2i + 1. */
export type KeySpans = Uint32Array

/** A symbol is one of the 256 byte values or the end of the key, which sorts before every byte. */
const symbols = 257
/** The most keys in one sort. `symbols` to the fourth power, times this number, is less than 2^53. */
export const maxSortedKeys = 0x100000
/** Ranges of up to this many keys use an insertion sort. */
const insertionSortLimit = 12

/** Returns the indexes of the keys in sorted order. `count` must not exceed `maxSortedKeys`. */
export function orderOfKeys(bytes: Uint8Array, spans: KeySpans, count: number): Uint32Array {
  const order = new Uint32Array(count)
  for (let index = 0; index < count; index++) order[index] = index
  const sortKeys = new Float64Array(count)
  const previousOrder = new Uint32Array(count)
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
    for (let at = from; at < to; at++) {
      const index = order[at] as number
      previousOrder[at] = index
      const start = (spans[2 * index] as number) + depth
      sortKeys[at] = symbolsAt(bytes, start, spans[2 * index + 1] as number) * maxSortedKeys + (at - from)
    }
    sortKeys.subarray(from, to).sort()
    let groupStart = from
    let last = -1
    for (let at = from; at <= to; at++) {
      const value = at < to ? (sortKeys[at] as number) : -1
      const prefix = Math.floor(value / maxSortedKeys)
      if (at < to) order[at] = previousOrder[from + value - prefix * maxSortedKeys] as number
      if (prefix === last) continue
      // Keys that ended within these four bytes are identical and need no further sorting.
      if (at - groupStart > 1 && last % symbols !== 0) left.push(groupStart, at, depth + 4)
      groupStart = at
      last = prefix
    }
  }
  return order
}

function symbolsAt(bytes: Uint8Array, start: number, end: number): number {
  if (start + 4 <= end)
    return (
      (((bytes[start] as number) + 1) * symbols + (bytes[start + 1] as number) + 1) * (symbols * symbols) +
      ((bytes[start + 2] as number) + 1) * symbols +
      (bytes[start + 3] as number) +
      1
    )
  let value = 0
  for (let at = start; at < start + 4; at++) value = value * symbols + (at < end ? (bytes[at] as number) + 1 : 0)
  return value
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

/** Whether two keys are equal. It compares from the end, where neighbours in sorted order usually differ. */
export function isSameKey(bytes: Uint8Array, spans: KeySpans, left: number, right: number): boolean {
  let leftAt = spans[2 * left + 1] as number
  let rightAt = spans[2 * right + 1] as number
  const start = spans[2 * left] as number
  if (leftAt - start !== rightAt - (spans[2 * right] as number)) return false
  while (leftAt > start) if (bytes[--leftAt] !== bytes[--rightAt]) return false
  return true
}
