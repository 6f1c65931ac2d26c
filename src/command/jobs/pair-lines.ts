/**
 * Encodes pairs as the lines of Hadoop Streaming: key, tab, value. This lets the two phases of a job run as filters
 * with any line sorter between them.
 *
 * Invariants:
 * 1. Decoding returns exactly the key and the value that were encoded, whatever they contain.
 * 2. Equal keys have equal text, and each line has exactly one tab and one line ending.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { escapeBytes, exactText, RawText } from '../../base/values/raw-text.js'
import { checkValue } from '../../base/values/value-check.js'
import { bytesToValue, valueToBytes } from '../../base/values/value-codec.js'
import type { JobKey } from '../../mapreduce/api/job.js'
import { escapeCell } from '../../mapreduce/task/pair-writers.js'

const escaped: Readonly<Record<string, string>> = { '\\t': '\t', '\\n': '\n', '\\r': '\r', '\\\\': '\\' }
/** Marks a value that JSON cannot represent: bytes, a date, or anything that contains one. No JSON starts with it. */
const binaryMark = '~'

/**
 * Binary keys are written in hexadecimal, which preserves their sort order. Text that is not UTF-8 has escapes such as
 * `\xfc`, because an engine may decode the lines.
 */
export function encodeKey(key: JobKey): string {
  if (typeof key === 'string') return escapeCell(key)
  return key instanceof RawText ? escapeBytes(escapeCell(key) as Uint8Array) : Buffer.from(key).toString('hex')
}

export function decodeKey(text: string, keys: 'text' | 'bytes' = 'text'): JobKey {
  if (keys === 'bytes') {
    const key = Buffer.from(text, 'hex')
    if (key.length * 2 === text.length) return key
    throw new InvalidArgumentError(`Expected a hexadecimal key, got "${text.slice(0, 100)}"`, 'INVALID_RECORD')
  }
  if (!text.includes('\\')) return text
  const unescaped = toLatin1(Buffer.from(text)).replace(
    /\\(?:[tnr\\]|x[89a-f][\da-f])/g,
    (found) => escaped[found] ?? String.fromCharCode(Number.parseInt(found.slice(2), 16)),
  )
  return exactText(fromLatin1(unescaped))
}

/** Throws the same error as the job runner for a value that a job may not emit. `key` is for that error. */
export function encodeValue(value: unknown, key?: JobKey): string {
  checkValue(value, 'binary', key)
  if (isJson(value)) return JSON.stringify(value)
  return `${binaryMark}${Buffer.from(valueToBytes(value)).toString('base64')}`
}

export function decodeValue(text: string): unknown {
  try {
    return text.startsWith(binaryMark) ? bytesToValue(Buffer.from(text.slice(1), 'base64')) : JSON.parse(text)
  } catch (cause) {
    throw new InvalidArgumentError(
      `Expected the output of \`quorate map\`, got the value ${text.slice(0, 100)}: ${messageOf(cause)}`,
      'INVALID_RECORD',
      { cause },
    )
  }
}

/** Whether the value survives a round trip through JSON unchanged. */
function isJson(value: unknown): boolean {
  if (typeof value === 'number') return Number.isFinite(value) && !Object.is(value, -0)
  if (value === null || typeof value === 'string' || typeof value === 'boolean') return true
  if (Array.isArray(value)) return value.every(isJson)
  if (typeof value !== 'object' || Object.getPrototypeOf(value) !== Object.prototype) return false
  return Object.entries(value).every(([name, part]) => name !== 'toJSON' && isJson(part))
}
