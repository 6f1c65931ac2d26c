/**
 * Converts the stored values of Parquet columns to JavaScript values, and rows to JSON.
 *
 * Invariant: no value loses digits. Times are therefore ISO 8601 strings, because a Date has no
 * microseconds and cannot be without a time zone.
 */
import { Buffer, isUtf8 } from 'node:buffer'
import type { SchemaElement } from 'hyparquet'
import { parseFloat16 } from 'hyparquet/src/convert.js'
import { asBuffer } from '../../base/bytes.js'
import { quote } from '../../base/values/raw-text.js'
import { invalidRecord } from './entry.js'

/** Converts a stored value: a boolean, a number, a bigint or bytes, depending on the column's physical type. */
// biome-ignore lint/suspicious/noExplicitAny: the schema, not the compiler, knows the type of the stored value.
export type Convert = (stored: any) => unknown

const nanosPerDay = 86_400_000_000_000n
const nanosPerUnit = { MILLIS: 1_000_000n, MICROS: 1000n, NANOS: 1n }
/** The Julian day number of 1970-01-01. */
const epochDay = 2_440_588n

/** `column` describes the column in an error. */
export function converterOf(element: SchemaElement, column: string): Convert {
  const { type, logical_type: logical, converted_type: legacy } = element
  if (type === 'INT96')
    return (stored: bigint) => `${timestampOf(((stored >> 64n) - epochDay) * nanosPerDay + BigInt.asIntN(64, stored))}Z`
  const kind = logical?.type ?? legacy?.replace(/_(?:MILLIS|MICROS)$/, '')
  const clock = logical?.type === 'TIME' || logical?.type === 'TIMESTAMP' ? logical : undefined
  const unit = nanosPerUnit[clock?.unit ?? (legacy?.endsWith('MILLIS') ? 'MILLIS' : 'MICROS')]
  switch (kind) {
    case 'STRING':
    case 'UTF8':
    case 'ENUM':
    case 'JSON':
      return (stored: Uint8Array) => textOf(asBuffer(stored), column)
    case 'DECIMAL':
      return decimalConverter((logical?.type === 'DECIMAL' ? logical.scale : element.scale) ?? 0)
    case 'DATE':
      return (days: number) => infinityOf(days, 2 ** 31 - 1) ?? dateOf(days)
    case 'TIME':
      return (stored: number | bigint) => {
        // A writer that converts a time to UTC may leave it in the day before or after. 24:00 is a valid time.
        const nanos = BigInt(stored) * unit
        return timeOf(nanos === nanosPerDay ? nanos : withinDay(nanos))
      }
    case 'TIMESTAMP': {
      const zone = clock?.isAdjustedToUTC === false ? '' : 'Z'
      return (stored: bigint) => infinityOf(stored, 2n ** 63n - 1n) ?? timestampOf(stored * unit) + zone
    }
    case 'UUID':
      return (stored: Uint8Array) =>
        asBuffer(stored)
          .toString('hex')
          .replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-')
    case 'FLOAT16':
      return parseFloat16
    case 'INTERVAL':
      return (stored: Uint8Array) => {
        const [months, days, milliseconds] = [0, 4, 8].map((at) => asBuffer(stored).readUInt32LE(at))
        return { months, days, milliseconds }
      }
  }
  const isUnsigned = logical?.type === 'INTEGER' ? !logical.isSigned : legacy?.startsWith('UINT_') === true
  if (type === 'INT64') return (stored: bigint) => integerOf(isUnsigned ? BigInt.asUintN(64, stored) : stored)
  if (type === 'INT32' && isUnsigned) return (stored: number) => stored >>> 0
  // Bytes are copied, so that a value that `map` keeps does not keep its whole page in memory.
  return type?.endsWith('BYTE_ARRAY') ? (stored: Uint8Array) => new Uint8Array(stored) : (stored) => stored
}

function textOf(bytes: Buffer, column: string): string {
  const text = bytes.toString()
  if (text.includes('\ufffd') && !isUtf8(bytes))
    throw invalidRecord(
      `${column} has the text ${quote(bytes)}, which is not UTF-8: write the column as UTF-8 or as binary`,
    )
  return text
}

function integerOf(integer: bigint): number | bigint {
  const number = Number(integer)
  return Number.isSafeInteger(number) ? number : integer
}

/** A decimal with more digits than a number holds becomes a string. */
function decimalConverter(scale: number): Convert {
  const divisor = Number(`1e${scale}`)
  return (stored: number | bigint | Uint8Array) => {
    const unscaled = typeof stored === 'object' ? signedIntegerOf(stored) : stored
    // A number holds any 15 digits. Both operands are exact here, so the quotient is the nearest number.
    if (unscaled < 1e15 && unscaled > -1e15 && scale <= 22) return Number(unscaled) / divisor
    const digits = String(unscaled).replace('-', '')
    const padded = digits.padStart(scale + 1, '0')
    const point = padded.length - scale
    const text = `${unscaled < 0 ? '-' : ''}${padded.slice(0, point)}${scale > 0 ? '.' : ''}${padded.slice(point)}`
    const number = Number(text)
    return number.toExponential().replace(/^-|\.|e.*/g, '') === (digits.replace(/0+$/, '') || '0') ? number : text
  }
}

/** Decodes big-endian two's complement. */
function signedIntegerOf(bytes: Uint8Array): bigint {
  return BigInt.asIntN(bytes.length * 8, BigInt(`0x0${asBuffer(bytes).toString('hex')}`))
}

/** DuckDB and PostgreSQL store an infinite date or time as the largest integer. */
function infinityOf(stored: number | bigint, largest: number | bigint): string | undefined {
  return stored >= largest ? 'infinity' : stored <= -largest ? '-infinity' : undefined
}

/** The Gregorian calendar repeats every 400 years, which lets a Date format days outside its own range. */
const daysPer400Years = 146_097

/** Formatting a date is slow, and the rows of a file share few dates. */
const dates = new Map<number, string>()
const maxDates = 10_000

function dateOf(days: number): string {
  if (dates.size > maxDates) dates.clear()
  if (!dates.has(days)) dates.set(days, formatDate(days))
  return dates.get(days) as string
}

function formatDate(days: number): string {
  const cycles = Math.floor(days / daysPer400Years)
  const text = new Date((days - cycles * daysPer400Years) * 86_400_000).toISOString()
  const year = Number(text.slice(0, 4)) + cycles * 400
  const sign = year < 0 ? '-' : year > 9999 ? '+' : ''
  return sign + String(Math.abs(year)).padStart(sign === '' ? 4 : 6, '0') + text.slice(4, 10)
}

const twoDigits = (number: number): string => String(Math.floor(number)).padStart(2, '0')

/** Formats a time of day with 3, 6 or 9 decimal places, so that it reads the same whatever unit a file uses. */
function timeOf(nanos: bigint): string {
  const fraction = Number(nanos) % 1e9
  const seconds = (Number(nanos) - fraction) / 1e9
  const places = fraction % 1e6 === 0 ? 3 : fraction % 1e3 === 0 ? 6 : 9
  const decimals = String(fraction).padStart(9, '0').slice(0, places)
  return `${twoDigits(seconds / 3600)}:${twoDigits((seconds / 60) % 60)}:${twoDigits(seconds % 60)}.${decimals}`
}

const withinDay = (nanos: bigint): bigint => ((nanos % nanosPerDay) + nanosPerDay) % nanosPerDay

function timestampOf(nanos: bigint): string {
  const time = withinDay(nanos)
  return `${dateOf(Number((nanos - time) / nanosPerDay))}T${timeOf(time)}`
}

/** Writes a value as JSON. A bigint keeps its digits, bytes become base64, and NaN and infinities become strings. */
export function toJson(value: unknown): string {
  if (typeof value === 'bigint') return String(value)
  if (typeof value === 'number' && !Number.isFinite(value)) return `"${value}"`
  if (typeof value !== 'object' || value === null) return JSON.stringify(value) ?? 'null'
  if (value instanceof Uint8Array) return `"${Buffer.from(value).toString('base64')}"`
  if (Array.isArray(value)) return `[${value.map(toJson).join(',')}]`
  const members = Object.entries(value).map(([name, member]) => `${JSON.stringify(name)}:${toJson(member)}`)
  return `{${members.join(',')}}`
}
