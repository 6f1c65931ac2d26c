/**
 * The format that `export` writes and `import` reads: one JSON object per line, with `key`, `value` and, for a key that
 * expires, `ttlMs`. Bytes that are valid UTF-8 are a string, and any others are `{ "base64": … }`.
 *
 * Invariant: parsing a formatted entry returns the same bytes.
 */

import { toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { arrayStart, skipSpace } from '../../mapreduce/formats/json-scan.js'
import { heapExcess, measureJson, safeBytes } from '../../mapreduce/formats/record-size.js'
import { maxTtlMs } from '../../protocol/entries/expiry.js'
import { ownPrefix } from '../../protocol/keys/reserved-keys.js'
import { defaultLimits } from '../../protocol/limits.js'
import { toJson } from '../data.js'

export interface Entry {
  readonly key: Uint8Array
  readonly value: Uint8Array
  readonly ttlMs?: number | undefined
}

/** `scan --json` prints the last three. Its output can be imported, but a write cannot set them. */
const fields = ['key', 'value', 'ttlMs', 'printedKey', 'version', 'revision']
const csvAdvice = 'for CSV, name the column with the keys in --key'
const arrayAdvice = "convert a JSON array with jq -c '.[]'"
export const limitAdvice = 'if the store has a higher one, pass it in --max-value-bytes'
/** An entry has fewer than ten values. Parsing this many is harmless, and gives a more specific error. */
const maxValues = 1000

export function isOwnKey(key: Uint8Array): boolean {
  return toLatin1(key.subarray(0, ownPrefix.length)) === ownPrefix
}

export function formatEntry({ key, value, ttlMs }: Entry): string {
  return JSON.stringify({ key: toJson(key), value: toJson(value), ttlMs })
}

/** Throws InvalidArgumentError for a line that is too large to be an entry, without decoding it. */
export function checkLineSize(line: Uint8Array, maxValueBytes: number): void {
  // A byte takes at most eight characters, in base64 that is written as escapes.
  const maxBytes = 8 * (defaultLimits.maxKeyBytes + maxValueBytes) + 64 * 1024
  if (line.length <= Math.min(maxBytes, safeBytes)) return
  if (line[skipSpace(line, 0)] === arrayStart)
    throw new InvalidArgumentError(`expected one object per line, got an array of ${line.length} bytes: ${arrayAdvice}`)
  if (line.length > maxBytes)
    throw new InvalidArgumentError(
      `the line has ${line.length} bytes, but the limit for a value is ${maxValueBytes}: ${limitAdvice}`,
    )
  const { values, depth, bytes } = measureJson(line)
  if (values > maxValues)
    throw new InvalidArgumentError(
      `expected one object with "key" and "value" as strings, got ${values} values, nested ${depth} deep`,
    )
  // The text of the line is usually outside the heap.
  const excess = heapExcess(`the line of ${line.length} bytes`, bytes - line.length)
  if (excess !== undefined) throw new InvalidArgumentError(excess)
}

/** Throws InvalidArgumentError. */
export function parseEntry(line: string): Entry {
  const formatAdvice = line.startsWith('[') ? arrayAdvice : csvAdvice
  let parsed: unknown
  try {
    parsed = JSON.parse(line)
  } catch (cause) {
    const advice = line.startsWith('{') ? 'the file may be incomplete' : `expected one object per line; ${formatAdvice}`
    throw new InvalidArgumentError(`the line is not valid JSON (${messageOf(cause)}): ${advice}`)
  }
  if (typeof parsed !== 'object' || parsed === null || Array.isArray(parsed))
    throw new InvalidArgumentError(`expected one object with "key" and "value" per line; ${formatAdvice}`)
  const unknown = Object.keys(parsed).find((name) => !fields.includes(name))
  if (unknown !== undefined)
    throw new InvalidArgumentError(
      `unknown field ${JSON.stringify(unknown.slice(0, 100))}: expected "key", "value" and "ttlMs"`,
    )
  const { key, value, ttlMs } = parsed as Record<string, unknown>
  return { key: bytesOf('key', key), value: bytesOf('value', value), ttlMs: ttlOf(ttlMs) }
}

function bytesOf(name: string, field: unknown): Buffer {
  if (typeof field === 'string') {
    if (field.isWellFormed()) return Buffer.from(field)
    throw new InvalidArgumentError(`"${name}" contains a lone surrogate, which UTF-8 cannot encode`)
  }
  if (field === undefined) throw new InvalidArgumentError(`"${name}" is missing`)
  const { base64, ...others } = Object(field) as { base64?: unknown }
  if (typeof base64 !== 'string' || Object.keys(others).length > 0)
    throw new InvalidArgumentError(
      `expected "${name}" to be a string or {"base64":…}; to store JSON, convert it to a string, as jq's tojson does`,
    )
  const bytes = Buffer.from(base64, 'base64')
  // Node.js skips the characters that it cannot decode.
  if (bytes.toString('base64') !== base64) throw new InvalidArgumentError(`"${name}" is not valid, padded base64`)
  return bytes
}

function ttlOf(field: unknown): number | undefined {
  if (field === undefined || field === null) return undefined
  if (typeof field === 'number' && field > 0 && field <= maxTtlMs) return field
  const found = typeof field === 'object' ? 'an array or an object' : JSON.stringify(field).slice(0, 100)
  throw new InvalidArgumentError(`expected "ttlMs" to be a number above 0 and at most ${maxTtlMs}, got ${found}`)
}
