/**
 * The format that `export` writes and `import` reads: one JSON object per line, with `key`, `value` and, for a key that
 * expires, `ttlMs`. Bytes that are valid UTF-8 are a string, and any others are `{ "base64": … }`.
 *
 * Invariant: parsing a formatted entry returns the same bytes.
 */

import { toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { maxTtlMs } from '../../engine/kv/codec/expiry.js'
import { toJson } from '../data.js'

export interface Entry {
  readonly key: Uint8Array
  readonly value: Uint8Array
  readonly ttlMs?: number | undefined
}

/** Locks, fences, the records of jobs and indexes are stored here. They are valid only in the store that wrote them. */
export const ownPrefix = 'quorate/'
/** `scan --json` prints the last two. Its output can be imported, but a write cannot set them. */
const fields = ['key', 'value', 'ttlMs', 'version', 'revision']
const csvAdvice = 'for CSV, name the column with the keys in --key'

export function isOwnKey(key: Uint8Array): boolean {
  return toLatin1(key.subarray(0, ownPrefix.length)) === ownPrefix
}

export function formatEntry({ key, value, ttlMs }: Entry): string {
  return JSON.stringify({ key: toJson(key), value: toJson(value), ttlMs })
}

/** Throws InvalidArgumentError. */
export function parseEntry(line: string): Entry {
  let parsed: unknown
  try {
    parsed = JSON.parse(line)
  } catch (cause) {
    const advice = line.startsWith('{') ? 'the file may be incomplete' : `expected one object per line; ${csvAdvice}`
    throw new InvalidArgumentError(`the line is not valid JSON (${messageOf(cause)}): ${advice}`)
  }
  if (typeof parsed !== 'object' || parsed === null || Array.isArray(parsed))
    throw new InvalidArgumentError(`expected one object with "key" and "value" per line; ${csvAdvice}`)
  const unknown = Object.keys(parsed).find((name) => !fields.includes(name))
  if (unknown !== undefined)
    throw new InvalidArgumentError(`unknown field ${JSON.stringify(unknown)}: expected "key", "value" and "ttlMs"`)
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
  throw new InvalidArgumentError(
    `expected "ttlMs" to be a number above 0 and at most ${maxTtlMs}, got ${JSON.stringify(field)}`,
  )
}
