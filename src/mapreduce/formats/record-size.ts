/**
 * Estimates the heap that a record needs before it is decoded, because V8 aborts the process when its heap is full.
 *
 * Invariants:
 * 1. A record of at most `safeBytes` fits whatever it holds, so ordinary records cost one comparison.
 * 2. An estimate has no safety margin, which would refuse records that fit. It does not depend on how full the heap
 *    is, so all attempts with the same heap limit agree.
 */
import { isAscii } from 'node:buffer'
import { getHeapStatistics } from 'node:v8'

/** The limit that V8 reports includes the young generation, which can be several times as large as a small heap. */
function heapLimit(): number {
  const { NODE_OPTIONS } = process.env
  const flags = [NODE_OPTIONS, ...process.execArgv].join(' ')
  const mebibytes = Number(/.*--max.old.space.size=(\d+)/s.exec(flags)?.[1]) || Number.POSITIVE_INFINITY
  return Math.min(mebibytes * 2 ** 20, getHeapStatistics().heap_size_limit)
}

const heapBytes = heapLimit()
/** Node.js and the modules of a task take the rest. */
export const usableHeapBytes = heapBytes - 6 * 2 ** 20
export const safeBytes = Math.floor(usableHeapBytes / 64)
/** V8 also aborts when an array exceeds this length, whatever the size of the heap. */
const maxArrayLength = 2 ** 27 - 3

let remedy = 'raise `taskHeapBytes`'

/** A command calls this if it reads records in its own process, whose heap no option of a job changes. */
export function adviseNodeOptions(): void {
  remedy = 'raise --max-old-space-size in NODE_OPTIONS'
}

/** Returns the message that refuses `subject`, or undefined if it fits the heap. */
export function heapExcess(subject: string, neededBytes: number): string | undefined {
  if (neededBytes <= usableHeapBytes) return undefined
  return `${subject} is too large for a heap of ${Math.round(heapBytes / 2 ** 20)} MiB: divide it, or ${remedy}`
}

/** The size of UTF-8 as a string. One character beyond Latin-1 makes every character take two bytes. */
export function stringBytes(text: Uint8Array): number {
  if (isAscii(text)) return text.length
  let characters = 0
  let width = 1
  for (let at = 0; at < text.length; at++) {
    const byte = text[at]!
    if ((byte & 0xc0) !== 0x80) characters += byte >= 0xf0 ? 2 : 1
    if (byte >= 0xc4) width = 2
  }
  return characters * width
}

/** Returns the message that refuses a JSON text, or undefined if it can be parsed. */
export function jsonExcess(json: Uint8Array, exactNumbers = false): string | undefined {
  if (json.length <= safeBytes) return undefined
  const { values, depth, longest, longIntegers, bytes } = measureJson(json)
  const subject = `the record (${json.length} bytes, ${values} values, nested ${depth} deep)`
  if (longest > maxArrayLength) return `${subject} has an array of more than ${maxArrayLength} items: divide it`
  // `parseExactly` copies the text, and parses it again.
  return heapExcess(subject, exactNumbers && longIntegers > 0 ? 2 * bytes + 200 * longIntegers : bytes)
}

/** Measures JSON without parsing it. `bytes` is the size of its text and its value in the heap of a 64-bit V8. */
export function measureJson(json: Uint8Array) {
  const size = { values: 1, depth: 0, longest: 0, longIntegers: 0, bytes: stringBytes(json) }
  /** One bit for the hash of each name and short string, because V8 stores equal ones only once. */
  const seen = new Uint8Array(json.length >> 1)
  /** The number of items so far in the open array or object at each depth. */
  const lengths = new Uint32Array(1024)
  for (let at = 0, depth = 0, previous = 0; at < json.length; at++) {
    const byte = json[at]!
    const start = at
    if (byte <= 0x20) continue
    if (byte === 0x22) {
      let hash = 0
      let length = 0
      let width = 1
      for (at++; at < json.length && json[at] !== 0x22; at++) {
        const next = json[at]!
        if (next === 0x5c) at += json[at + 1] === 0x75 ? 5 : 1
        if (next >= 0xc4) width = 2
        if ((next & 0xc0) !== 0x80) length++
        hash = Math.imul(hash ^ next, 0x1000193)
      }
      const isName = json[at + 1] === 0x3a || json[at + 2] === 0x3a
      if (isName || length <= 10) {
        const index = (hash >>> 3) % seen.length
        if (seen[index]! & (1 << (hash & 7))) continue
        seen[index]! |= 1 << (hash & 7)
      }
      // A new name needs a string unless it is an index, and an entry in a dictionary unless the indexes are dense.
      if (!isName) size.bytes += 20 + length * width
      else if (length > 9 || !isDigit(json[start + 1]!)) size.bytes += 60 + length * width
      else if (10 ** (length - 2) > lengths[depth]!) size.bytes += 40
    } else if (byte === 0x2c) {
      size.values++
      size.bytes += 8
      if (depth < lengths.length) size.longest = Math.max(size.longest, ++lengths[depth]!)
    } else if ((byte | 0x20) === 0x7b) {
      size.values++
      size.bytes += byte === 0x7b ? 32 : 56
      size.depth = Math.max(size.depth, ++depth)
      lengths[depth] = 1
    } else if ((byte | 0x20) === 0x7d && depth > 0) {
      depth--
      // An empty object has room for four properties, and an empty array has none for items.
      if (json[at - 1] === byte - 2) {
        size.values--
        size.bytes += byte === 0x7d ? 24 : -24
      }
    } else if (isDigit(byte) || byte === 0x2d) {
      let isInteger = true
      for (; isDigit(json[at + 1]!) || json[at + 1] === 0x2e; at++) isInteger &&= json[at + 1] !== 0x2e
      if (isInteger && at - start >= 16) size.longIntegers++
      // In a property, a number that is not a small integer is an object of its own.
      if (previous === 0x3a && (!isInteger || at - start >= 10)) size.bytes += 16
    }
    previous = byte
  }
  return size
}

const isDigit = (byte: number): boolean => byte >= 0x30 && byte <= 0x39
