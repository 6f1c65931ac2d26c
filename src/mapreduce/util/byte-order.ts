/**
 * The order of many keys that lie in one buffer, by their bytes.
 *
 * Four bytes of each key at a time become a number, with the key's place behind them, and the numbers are sorted
 * natively; only those with the same four bytes go on to the next four. No key is ever a JavaScript value.
 *
 * Invariants:
 * 1. Equal keys stay in the order of their places.
 * 2. However long and alike the keys are, the stack of calls does not grow.
 */

/** Where keys begin and end in their buffer: those of key i at 2i and 2i + 1. */
export type KeySpans = Uint32Array

/** A byte, or the end of the key, which comes before all bytes. */
const symbols = 257
/** `symbols` to the fourth, times this, is less than 2^53. */
export const maxSortedKeys = 0x100000
/** So few are sorted by looking at them. */
const fewKeys = 12

/** The places of the keys, in order. At most `maxSortedKeys`. */
export function orderOfKeys(bytes: Uint8Array, spans: KeySpans, count: number): Uint32Array {
  const order = new Uint32Array(count)
  for (let place = 0; place < count; place++) order[place] = place
  const packed = new Float64Array(count)
  const before = new Uint32Array(count)
  /** Ranges that are equal up to a depth: from, to, depth. */
  const left = [0, count, 0]
  while (left.length > 0) {
    const depth = left.pop() as number
    const to = left.pop() as number
    const from = left.pop() as number
    if (to - from <= fewKeys) {
      sortFew(bytes, spans, order, from, to, depth)
      continue
    }
    for (let at = from; at < to; at++) {
      const place = order[at] as number
      before[at] = place
      const start = (spans[2 * place] as number) + depth
      packed[at] = symbolsAt(bytes, start, spans[2 * place + 1] as number) * maxSortedKeys + (at - from)
    }
    packed.subarray(from, to).sort()
    let alike = from
    let last = -1
    for (let at = from; at <= to; at++) {
      const value = at < to ? (packed[at] as number) : -1
      const prefix = Math.floor(value / maxSortedKeys)
      if (at < to) order[at] = before[from + value - prefix * maxSortedKeys] as number
      if (prefix === last) continue
      // Those that have ended are the same key.
      if (at - alike > 1 && last % symbols !== 0) left.push(alike, at, depth + 4)
      alike = at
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

function sortFew(
  bytes: Uint8Array,
  spans: KeySpans,
  order: Uint32Array,
  from: number,
  to: number,
  depth: number,
): void {
  for (let at = from + 1; at < to; at++) {
    const place = order[at] as number
    let free = at
    while (free > from && compare(bytes, spans, order[free - 1] as number, place, depth) > 0) {
      order[free] = order[free - 1] as number
      free--
    }
    order[free] = place
  }
}

function compare(bytes: Uint8Array, spans: KeySpans, left: number, right: number, depth: number): number {
  let here = (spans[2 * left] as number) + depth
  let there = (spans[2 * right] as number) + depth
  const hereEnd = spans[2 * left + 1] as number
  const thereEnd = spans[2 * right + 1] as number
  while (here < hereEnd && there < thereEnd) {
    const difference = (bytes[here++] as number) - (bytes[there++] as number)
    if (difference !== 0) return difference
  }
  return hereEnd - here - (thereEnd - there)
}

/** Whether two keys are the same. Neighbours in the order mostly differ at their ends. */
export function isSameKey(bytes: Uint8Array, spans: KeySpans, left: number, right: number): boolean {
  let here = spans[2 * left + 1] as number
  let there = spans[2 * right + 1] as number
  const start = spans[2 * left] as number
  if (here - start !== there - (spans[2 * right] as number)) return false
  while (here > start) if (bytes[--here] !== bytes[--there]) return false
  return true
}
