/**
 * The notation in which the commands print keys, and in which `--parts` reads them:
 *
 *   users/ada              text, as it is
 *   orders/["ada",10]      the prefix of a view, and the parts of a composite key
 *   "a\tb\xff"             a JSON string in which \xNN is a byte; it can be the prefix of parts too
 *
 * Invariants:
 * 1. Parsing a formatted key returns the same bytes, so different keys are formatted differently.
 * 2. A formatted key has no character that `printable` would escape.
 * 3. Both directions depend only on their argument, and never on what a store contains.
 */
import { isUtf8 } from 'node:buffer'
import { asBuffer, fromLatin1, isBytes, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { isPrintable, printable, quoteBytes } from '../base/printable.js'
import { decodeParts, encodeParts, rangeOfParts } from '../view/key-parts.js'
import type { KeyPart } from '../view/types.js'

/** Matches the `[` that ends a prefix without quotes. Other brackets are text, as in `tags[0]`. */
const partsOpening = /(?<=[/:])\[/
const endsInSeparator = (prefix: Buffer): boolean => partsOpening.test(`${toLatin1(prefix.subarray(-1))}[`)

/** Whether `--parts` changes the meaning of this text. */
export const isNotation = (text: string): boolean => text.startsWith('"') || partsOpening.test(text)

const isText = (bytes: Buffer): boolean => isUtf8(bytes) && isPrintable(bytes.toString())

/** Returns undefined if the bytes need quotes. */
function bareTextOf(bytes: Buffer): string | undefined {
  const text = bytes.toString()
  return isText(bytes) && !isNotation(text) ? text : undefined
}

export function formatKey(key: Uint8Array): string {
  const bytes = asBuffer(key)
  const text = bareTextOf(bytes)
  if (text !== undefined) return text
  const found = findParts(bytes)
  if (found === undefined) return quoteBytes(bytes)
  const { prefix, parts } = found
  return `${(endsInSeparator(prefix) && bareTextOf(prefix)) || quoteBytes(prefix)}[${parts.map(formatPart).join()}]`
}

/** Matches the bytes with which an encoded part can start. */
const partStart = /[^\0 "-%(-\xff]/g
/** Each attempt decodes the rest of the key, and a prefix has few such bytes. */
const maxAttempts = 16

/**
 * A key does not record where its view's prefix ends, and some text is also a valid part: `&` is `false`. Every
 * division names the same key, so this takes the first that follows a separator, or else the first of all.
 */
function findParts(key: Buffer): { prefix: Buffer; parts: KeyPart[] } | undefined {
  let first: ReturnType<typeof findParts>
  for (const { index } of toLatin1(key).matchAll(partStart).take(maxAttempts)) {
    const [prefix, rest] = [key.subarray(0, index), key.subarray(index)]
    const isPreferred = endsInSeparator(prefix)
    if ((first !== undefined && !isPreferred) || !isUtf8(prefix) || isText(rest)) continue
    const parts = decodeParts(toLatin1(rest))
    if (parts === undefined) continue
    if (isPreferred) return { prefix, parts }
    first = { prefix, parts }
  }
  return first
}

function formatPart(part: KeyPart): string {
  if (typeof part === 'string') return printable(JSON.stringify(part))
  if (typeof part === 'bigint') return `${part}n`
  if (isBytes(part)) return `0x${asBuffer(part).toString('hex')}`
  return typeof part === 'object' ? part.toISOString() : String(part)
}

/** Throws InvalidArgumentError. */
export function parseKey(text: string): Buffer {
  const { prefix, parts } = parse(text)
  if (parts?.length === 0) throw invalid(text, 'it has no parts')
  return Buffer.concat([prefix, fromLatin1(encodeParts(parts ?? []))])
}

/** Whether the text is valid notation for another key than that of its own bytes. */
export function isOtherKey(text: string): boolean {
  try {
    return !parseKey(text).equals(Buffer.from(text))
  } catch {
    return false
  }
}

/** Returns the range of the keys that start with the text. Its parts match only whole parts. Throws as `parseKey`. */
export function parsePrefix(text: string): { prefix: Buffer } | { gte: Buffer; lt: Buffer } {
  const { prefix, parts } = parse(text)
  if (parts === undefined) return { prefix }
  const { gte, lt } = rangeOfParts({ prefix: parts })
  return { gte: Buffer.concat([prefix, fromLatin1(gte)]), lt: Buffer.concat([prefix, fromLatin1(lt)]) }
}

const invalid = (text: string, reason: string) =>
  new InvalidArgumentError(`Expected a key such as orders/["ada",10] with --parts, got ${text}: ${reason}`)

const quoted = /"(?:[^"\\]|\\.)*"/.source
const quotedPrefix = new RegExp(`^${quoted}`)
/** Matches one part and what follows it. */
const listItem = new RegExp(` *(${quoted}|[^ ,\\]]+) *(?:,|(\\]$))`, 'gy')

function parse(text: string): { prefix: Buffer; parts?: KeyPart[] } {
  if (!isNotation(text)) return { prefix: Buffer.from(text) }
  const isQuoted = text.startsWith('"')
  const start = isQuoted ? quotedPrefix.exec(text)?.[0] : text.slice(0, text.search(partsOpening))
  const prefix = start === undefined ? undefined : isQuoted ? unquote(start) : Buffer.from(start)
  if (prefix === undefined) throw invalid(text, 'it starts with a quote, but not with a valid string')
  const list = text.slice(start!.length)
  if (list === '') return { prefix }
  if (/^\[ *\]$/.test(list)) return { prefix, parts: [] }
  const items = [...list.slice(1).matchAll(listItem)]
  if (!list.startsWith('[') || items.at(-1)?.[2] === undefined)
    throw invalid(text, 'the parts must be separated by commas, in brackets that end the key')
  return { prefix, parts: items.map(([, word]) => parsePart(word!) ?? throwBadPart(text, word!)) }
}

function throwBadPart(text: string, word: string): never {
  throw invalid(
    text,
    `${word} is not a part such as "ada", 10, 10n, true, 2027-01-31T08:00:00Z or 0x00ff; put the whole key in single quotes, or the shell removes the double ones`,
  )
}

/** Returns undefined unless the literal is a JSON string that UTF-8 can encode. */
function parseString(literal: string): string | undefined {
  try {
    const text = JSON.parse(literal) as string
    return text.isWellFormed() ? text : undefined
  } catch {
    return undefined
  }
}

function unquote(literal: string): Buffer | undefined {
  const chunks: Buffer[] = []
  for (const [found, hex] of literal.slice(1, -1).matchAll(/\\x([\da-fA-F]{2})|(?:[^\\]|\\[^x])+|./g)) {
    const text = hex ?? parseString(`"${found}"`)
    if (text === undefined) return undefined
    chunks.push(Buffer.from(text, hex === undefined ? 'utf8' : 'hex'))
  }
  return Buffer.concat(chunks)
}

function parsePart(word: string): KeyPart | undefined {
  if (word.startsWith('"')) return parseString(word)
  if (word === 'true' || word === 'false') return word === 'true'
  if (/^-?(?:Infinity|(?:0|[1-9]\d*)(?:\.\d+)?(?:e[+-]?\d+)?)$/.test(word)) return Number(word)
  if (/^-?(?:0|[1-9]\d*)n$/.test(word)) return BigInt(word.slice(0, -1))
  if (/^0x(?:[\da-fA-F]{2})*$/.test(word)) return Buffer.from(word.slice(2), 'hex')
  // `Date` alone would accept February 30, and times in the zone of this machine.
  const date = new Date(word)
  const time = date.toJSON() as string | null
  return [time, time?.replace('.000Z', 'Z'), time?.replace('T00:00:00.000Z', '')].includes(word) ? date : undefined
}
