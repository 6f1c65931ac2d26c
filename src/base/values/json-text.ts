/** Formats values as JSON without losing anything that `JSON.stringify` would drop or replace by null. */
import { asBuffer } from '../bytes.js'
import { checkValue, jsonFormOf } from './value-check.js'

/**
 * Formats a value as `JSON.stringify` does, except that a bigint is written as its digits, and undefined as null.
 * `key` is the key of the value's pair, for the error message.
 *
 * @throws InvalidArgumentError `INVALID_VALUE` if JSON cannot represent a part of the value, such as NaN or a Map.
 */
export function jsonText(value: unknown, key?: string | Uint8Array): string {
  checkValue(value, 'json', key)
  return format(value) ?? 'null'
}

/** A codec that checks nothing, for records whose content is checked elsewhere or follows another package's rules. */
export const plainJson = {
  encode: (value: unknown): string => JSON.stringify(value),
  decode: <Value>(bytes: Uint8Array): Value => JSON.parse(asBuffer(bytes).toString()),
}

function format(original: unknown): string | undefined {
  const value = jsonFormOf(original)
  if (value === undefined) return undefined
  if (typeof value === 'string') return JSON.stringify(value)
  if (typeof value !== 'object' || value === null) return String(value)
  if (Array.isArray(value)) return `[${value.map((item) => format(item) ?? 'null').join(',')}]`
  let members = ''
  for (const [name, member] of Object.entries(value)) {
    const text = format(member)
    if (text !== undefined) members += `${members === '' ? '' : ','}${JSON.stringify(name)}:${text}`
  }
  return `{${members}}`
}
