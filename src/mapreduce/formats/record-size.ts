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
    if (startsCharacter(byte)) characters += byte >= 0xf0 ? 2 : 1
    if (startsWideCharacter(byte)) width = 2
  }
  return characters * width
}

/** Returns the message that refuses a JSON text, or undefined if it can be parsed. */
export function jsonExcess(json: Uint8Array): string | undefined {
  if (json.length <= safeBytes) return undefined
  const { values, depth, longest, longIntegers, bytes } = measureJson(json)
  const subject = `the record (${json.length} bytes, ${values} values, nested ${depth} deep)`
  if (longest > maxArrayLength) return `${subject} has an array of more than ${maxArrayLength} items: divide it`
  // `parseExactly` copies the text, and parses it again.
  return heapExcess(subject, longIntegers > 0 ? 2 * bytes + 200 * longIntegers : bytes)
}

interface JsonSize {
  values: number
  /** The deepest nesting of arrays and objects. */
  depth: number
  /** The most items of one array or object. */
  longest: number
  /** The number of integers that are too long for a `number` to hold exactly. */
  longIntegers: number
  /** The size of the text and its value in the heap of a 64-bit V8. */
  bytes: number
}

/** Measures JSON without parsing it. The text need not be valid. */
export function measureJson(json: Uint8Array): JsonSize {
  return new JsonMeter(json).measure()
}

const space = 0x20
const quote = 0x22
const comma = 0x2c
const minus = 0x2d
const dot = 0x2e
const colon = 0x3a
const openBracket = 0x5b
const backslash = 0x5c
const closeBracket = 0x5d
const letterU = 0x75
const openBrace = 0x7b
const closeBrace = 0x7d

/** The heap that V8 needs for each part of a parsed value, in bytes. The characters of a string come on top. */
const cost = {
  /** Each item after the first of an array or object. */
  item: 8,
  array: 56,
  /** An empty array has no storage for items. */
  emptyArray: 32,
  object: 32,
  /** An empty object has space for four properties. */
  emptyObject: 56,
  string: 20,
  dictionaryEntry: 40,
  boxedNumber: 16,
} as const

/** V8 stores equal strings up to this length only once, as it does with names of any length. */
const maxSharedLength = 10
const maxIndexDigits = 9

/** Adds up the size of a JSON text, token by token. Each `scan` method returns the offset of its token's last byte. */
class JsonMeter {
  readonly #json: Uint8Array
  readonly #size: JsonSize
  /** One bit for the hash of each name and short string that has been counted. */
  readonly #seen: Uint8Array
  /** The number of items so far in the open array or object at each depth. Deeper items are not counted. */
  readonly #lengths = new Uint32Array(1024)
  #depth = 0

  constructor(json: Uint8Array) {
    this.#json = json
    this.#size = { values: 1, depth: 0, longest: 0, longIntegers: 0, bytes: stringBytes(json) }
    this.#seen = new Uint8Array(json.length >> 1)
  }

  measure(): JsonSize {
    const json = this.#json
    let previous = 0
    for (let at = 0; at < json.length; at++) {
      const byte = json[at]!
      if (byte <= space) continue
      if (byte === quote) at = this.#scanString(at)
      else if (byte === comma) this.#addItem()
      else if (byte === openBrace) this.#open(cost.object)
      else if (byte === openBracket) this.#open(cost.array)
      else if (byte === closeBrace) this.#close(json[at - 1] === openBrace, cost.emptyObject - cost.object)
      else if (byte === closeBracket) this.#close(json[at - 1] === openBracket, cost.emptyArray - cost.array)
      else if (isDigit(byte) || byte === minus) at = this.#scanNumber(at, previous === colon)
      previous = byte
    }
    return this.#size
  }

  /** Counts an array or object together with its first item, which no comma announces. */
  #open(bytes: number): void {
    const size = this.#size
    this.#depth++
    this.#lengths[this.#depth] = 1
    size.values++
    size.bytes += bytes
    size.depth = Math.max(size.depth, this.#depth)
  }

  #addItem(): void {
    const size = this.#size
    size.values++
    size.bytes += cost.item
    if (this.#depth < this.#lengths.length) size.longest = Math.max(size.longest, ++this.#lengths[this.#depth]!)
  }

  /** Ends an array or object, and corrects the count of `#open` if there was no first item. */
  #close(isEmpty: boolean, correctionBytes: number): void {
    if (this.#depth === 0) return
    this.#depth--
    if (!isEmpty) return
    this.#size.values--
    this.#size.bytes += correctionBytes
  }

  #scanString(start: number): number {
    const json = this.#json
    let hash = 0
    let length = 0
    let width = 1
    let at = start + 1
    for (; at < json.length && json[at] !== quote; at++) {
      const byte = json[at]!
      if (byte === backslash) at += json[at + 1] === letterU ? 5 : 1
      if (startsWideCharacter(byte)) width = 2
      if (startsCharacter(byte)) length++
      hash = Math.imul(hash ^ byte, 0x1000193)
    }
    const isName = json[at + 1] === colon || json[at + 2] === colon
    if ((isName || length <= maxSharedLength) && !this.#markSeen(hash)) return at
    this.#size.bytes += isName ? this.#nameBytes(json[start + 1]!, length, width) : cost.string + length * width
    return at
  }

  /** Returns whether the hash is new. */
  #markSeen(hash: number): boolean {
    const index = (hash >>> 3) % this.#seen.length
    const bit = 1 << (hash & 7)
    if (this.#seen[index]! & bit) return false
    this.#seen[index]! |= bit
    return true
  }

  /** A new name needs a string unless it is an index, and an entry in a dictionary unless the indexes are dense. */
  #nameBytes(firstByte: number, length: number, width: number): number {
    const isIndex = length <= maxIndexDigits && isDigit(firstByte)
    if (!isIndex) return cost.dictionaryEntry + cost.string + length * width
    const isSparse = 10 ** (length - 2) > this.#lengths[this.#depth]!
    return isSparse ? cost.dictionaryEntry : 0
  }

  #scanNumber(start: number, isProperty: boolean): number {
    const json = this.#json
    let isInteger = true
    let end = start + 1
    for (; isDigit(json[end]!) || json[end] === dot; end++) if (json[end] === dot) isInteger = false
    const length = end - start
    if (isInteger && length > 16) this.#size.longIntegers++
    // In a property, a number that is not a small integer is an object of its own.
    if (isProperty && (!isInteger || length > 10)) this.#size.bytes += cost.boxedNumber
    return end - 1
  }
}

const isDigit = (byte: number): boolean => byte >= 0x30 && byte <= 0x39
/** Whether a byte of UTF-8 is the first of its character. */
const startsCharacter = (byte: number): boolean => (byte & 0xc0) !== 0x80
/** Whether a byte of UTF-8 is the first of a character beyond Latin-1. */
const startsWideCharacter = (byte: number): boolean => byte >= 0xc4
