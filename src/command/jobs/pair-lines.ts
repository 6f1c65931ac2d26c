/**
 * Pairs as lines, by the rules of Hadoop Streaming: key, tab, value. So a job's halves run as filters wherever
 * something sorts lines between them.
 *
 * Invariants:
 * 1. What `decodePair` gives is what `encodePair` got, whatever is in keys and values.
 * 2. Equal keys are equal text, and a line has one tab and one line end.
 */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { JobKey } from '../../mapreduce/api/job.js'
import { bytesToValue, valueToBytes } from '../../mapreduce/util/value-codec.js'

const escapes: Readonly<Record<string, string>> = { '\t': '\\t', '\n': '\\n', '\r': '\\r', '\\': '\\\\' }
const escaped: Readonly<Record<string, string>> = { '\\t': '\t', '\\n': '\n', '\\r': '\r', '\\\\': '\\' }
/** Before a value that JSON does not carry: bytes, dates, and whatever holds one. No JSON begins like it. */
const binaryMark = '~'

/** Bytes are written in hexadecimal, which sorts as they do. */
export function encodeKey(key: JobKey): string {
  if (typeof key !== 'string') return Buffer.from(key).toString('hex')
  return /[\t\n\r\\]/.test(key) ? key.replace(/[\t\n\r\\]/g, (found) => escapes[found]!) : key
}

export function decodeKey(text: string, keys: 'text' | 'bytes' = 'text'): JobKey {
  if (keys === 'bytes') {
    const key = Buffer.from(text, 'hex')
    if (key.length * 2 === text.length) return key
    throw new InvalidArgumentError(`expected a key in hexadecimal, got ${text.slice(0, 100)}`, 'INVALID_RECORD')
  }
  return text.includes('\\') ? text.replace(/\\[tnr\\]/g, (found) => escaped[found]!) : text
}

/** Throws what the job runner throws for values that no job may emit. */
export function encodeValue(value: unknown): string {
  if (isJson(value)) return JSON.stringify(value)
  return `${binaryMark}${Buffer.from(valueToBytes(value)).toString('base64')}`
}

export function decodeValue(text: string): unknown {
  try {
    return text.startsWith(binaryMark) ? bytesToValue(Buffer.from(text.slice(1), 'base64')) : JSON.parse(text)
  } catch (cause) {
    throw new InvalidArgumentError(
      `expected the lines of \`quorate map\`, got the value ${text.slice(0, 100)}: ${messageOf(cause)}`,
      'INVALID_RECORD',
      { cause },
    )
  }
}

/** Whether JSON gives back the very value. */
function isJson(value: unknown): boolean {
  if (typeof value === 'number') return Number.isFinite(value) && !Object.is(value, -0)
  if (value === null || typeof value === 'string' || typeof value === 'boolean') return true
  if (Array.isArray(value)) return value.every(isJson)
  if (typeof value !== 'object' || Object.getPrototypeOf(value) !== Object.prototype) return false
  return Object.entries(value).every(([name, part]) => name !== 'toJSON' && isJson(part))
}
