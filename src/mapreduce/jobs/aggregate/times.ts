/**
 * Compares dates and times to the nanosecond. Other spellings than ISO 8601 are converted first (date-spellings.ts).
 *
 * Invariants:
 * 1. An operand that is a day or a month equals every time within it, on the cell's own calendar.
 * 2. Two times with zones are instants. An operand without a zone is in UTC if the cell is. Otherwise, if only one side
 *    has a zone, the two have an order only if no zone could change it. The time zone of the machine never matters.
 */
import { datesOf } from './date-spellings.js'

const dayMs = 86_400_000
/** The largest difference between two time zones. */
const zonesMs = 26 * 3_600_000
/** A month or a day: `2026-05` or `2026-05-01`. */
const period = /^\d{4}-(?:0[1-9]|1[0-2])(?:-(?:0[1-9]|[12]\d|3[01]))?$/
/** A date, alone or before a time of day. */
const dated = /^\d{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12]\d|3[01])(?:$|[T ])/
/** A time of day, from `9` to `09:30:15.25+02:00` or `9:30 PM`. */
const clock =
  /^([01]?\d|2[0-4])(?::([0-5]\d)(?::([0-5]\d|60)(?:[.,](\d+))?)?)?\s?(?:([AP])M ?)?(Z|UTC|GMT|([-+])(\d\d)(?::?(\d\d))?)?$/i
/** A date and a time of day whose text order is their order in time: `2026-05-01T09:30:15Z`. */
const sortableUtc = /^.{11}(?!24)\d\d:\d\d[:.\d]*Z$/
const sortableUtcOrLocal = /^.{11}(?!24)\d\d:\d\d[:.\d]*Z?$/

const monthLength = 'YYYY-MM'.length
const dateLength = 'YYYY-MM-DD'.length
const minuteLength = 'YYYY-MM-DDThh:mm'.length
/** This character sorts after every character of a time. */
const highest = '~'

interface Time {
  readonly hasDate: boolean
  /** The time to the second, ignoring its zone. A date alone is its midnight, and a time of day alone is on day 0. */
  readonly ms: number
  /** The offset from UTC, or undefined if the time has no zone. */
  readonly offsetMs: number | undefined
  /** The fraction of a second. */
  readonly fraction: number
}

function parseTime(text: string): Time | undefined {
  const hasDate = dated.test(text)
  // An hour alone is a time only after a date.
  if (!hasDate && !text.includes(':')) return undefined
  const found = clock.exec(hasDate ? text.slice(dateLength + 1) || '0' : text)
  const day = hasDate ? new Date(text.slice(0, dateLength)).getTime() : 0
  if (found === null || Number.isNaN(day)) return undefined
  const [, hours, minutes = 0, seconds = 0, digits = 0, half, zone, sign, zoneHours = 0, zoneMinutes = 0] = found
  const hour = half === undefined || +hours! > 12 ? +hours! : (+hours! % 12) + (/p/i.test(half) ? 12 : 0)
  const ms = day + ((hour * 60 + +minutes) * 60 + +seconds) * 1000
  const offsetMs = zone === undefined ? undefined : (+zoneHours * 60 + +zoneMinutes) * (sign === '-' ? -60_000 : 60_000)
  return { hasDate, ms, offsetMs, fraction: Number(`0.${digits}`) }
}

/** Returns the ISO spelling of a date that has one meaning, and any other text as it is. */
function isoOf(text: string): string {
  const dates = datesOf(text)
  return dates.length === 1 ? dates[0]! : text
}

export function isTime(text: string): boolean {
  const iso = isoOf(text)
  return period.test(iso) || parseTime(iso) !== undefined
}

/** Stands for an order that depends on a time zone that one side lacks. */
export const zoneNeeded = Symbol('zone needed')

/** Orders a cell relative to an operand: negative if the cell is earlier, and undefined if it is not such a time. */
type TimeOrder = (cell: string) => number | typeof zoneNeeded | undefined

/** `operand` must pass `isTime`. */
export function timeOrder(operand: string): TimeOrder {
  const orderOf = isoOrder(isoOf(operand))
  return (cell) => orderOf(cell) ?? orderOf(isoOf(cell))
}

function isoOrder(operand: string): TimeOrder {
  const time = period.test(operand) ? undefined : parseTime(operand)
  if (time === undefined) return periodOrder(operand)
  if (!time.hasDate) return (cell) => compareParsed(cell, time)
  const compareText = textOrder(time)
  return (cell) => compareText(cell) ?? compareParsed(cell, time)
}

/** The times within a day or a month are those whose text begins with it. */
function periodOrder(operand: string): TimeOrder {
  const isMonth = operand.length === monthLength
  const end = operand + highest
  return (cell) => {
    const isComparable = dated.test(cell) || (isMonth && period.test(cell))
    if (!isComparable) return compareInfinite(cell)
    if (cell < operand) return -1
    return cell > end ? 1 : 0
  }
}

/** Orders most cells by their text, because parsing is slow. The function returns undefined if a cell must be parsed. */
function textOrder({ ms, offsetMs }: Time): (cell: string) => number | undefined {
  // A year after 9999 begins with a plus sign, which would sort first.
  const format = (ms: number, length: number) => new Date(ms).toISOString().replace('+', highest).slice(0, length)
  // No time zone changes the order of a cell outside these days.
  const from = format(ms - 2 * dayMs, dateLength)
  const to = format(ms + 2 * dayMs, dateLength) + highest
  // Within them, the text decides for a sortable cell outside the operand's minute.
  const sortable = offsetMs === undefined ? sortableUtcOrLocal : sortableUtc
  const minuteWithT = format(ms - (offsetMs ?? 0), minuteLength)
  const minuteWithSpace = minuteWithT.replace('T', ' ')
  return (cell) => {
    if (!dated.test(cell)) return undefined
    if (cell < from) return -1
    if (cell > to) return 1
    const minute = cell[dateLength] === 'T' ? minuteWithT : minuteWithSpace
    if (!sortable.test(cell) || cell.startsWith(minute)) return undefined
    return cell < minute ? -1 : 1
  }
}

function compareParsed(text: string, operand: Time): ReturnType<TimeOrder> {
  const cell = parseTime(text)
  if (cell === undefined) return compareInfinite(text)
  if (cell.hasDate !== operand.hasDate) return undefined
  let differenceMs = cell.ms - operand.ms
  if (operand.offsetMs !== undefined && cell.offsetMs !== undefined) differenceMs += operand.offsetMs - cell.offsetMs
  else if ((operand.offsetMs !== undefined || cell.offsetMs) && Math.abs(differenceMs) <= zonesMs) return zoneNeeded
  return differenceMs || cell.fraction - operand.fraction
}

/** PostgreSQL exports these two values for times after and before all others. */
function compareInfinite(cell: string): number | undefined {
  if (cell === 'infinity') return 1
  return cell === '-infinity' ? -1 : undefined
}
