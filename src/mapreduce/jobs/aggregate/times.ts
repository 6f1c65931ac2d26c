/**
 * Compares dates and times in ISO 8601, to the nanosecond.
 *
 * Invariants:
 * 1. An operand that is a day or a month equals every time within it, on the cell's own calendar.
 * 2. Time zones apply only if both sides have one. The time zone of the machine never matters.
 */
const dayMs = 86_400_000
/** A month or a day: `2026-05` or `2026-05-01`. */
const period = /^\d{4}-(?:0[1-9]|1[0-2])(?:-\d\d)?$/
/** A date, alone or before a time of day. */
const dated = /^\d{4}-\d\d-\d\d(?:$|[T ])/
/** A time of day, from `9` to `09:30:15.25+02:00`. */
const clock = /^([01]?\d|2[0-4])(?::([0-5]\d)(?::([0-5]\d|60)(?:[.,](\d+))?)?)? ?(Z|UTC|([-+])(\d\d)(?::?(\d\d))?)?$/i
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
  const [, hours, minutes = 0, seconds = 0, digits = 0, zone, sign, zoneHours = 0, zoneMinutes = 0] = found
  const ms = day + ((+hours! * 60 + +minutes) * 60 + +seconds) * 1000
  const offsetMs = zone === undefined ? undefined : (+zoneHours * 60 + +zoneMinutes) * (sign === '-' ? -60_000 : 60_000)
  return { hasDate, ms, offsetMs, fraction: Number(`0.${digits}`) }
}

export const isTime = (text: string): boolean => period.test(text) || parseTime(text) !== undefined

/**
 * Whether a cell that is not a valid time begins with the same fields as the operand, at the same widths, so that its
 * text order is meaningful. Examples are `2025`, the season `2012-13` and the duration `45:10`.
 */
export function sortsLike(cell: string, operand: string): boolean {
  const [shorter, longer] = [cell, operand].map((text) => text.replace(/\d/g, '0')).sort() as [string, string]
  return longer.startsWith(shorter) && longer[shorter.length] !== '0' && !/\d ?[ap]\.?m\b/i.test(cell)
}

/**
 * Orders a cell relative to an operand: negative if the cell is earlier, and undefined if it is not such a time. It
 * calls `onZone` if the order may depend on a time zone that one side lacks.
 */
type TimeOrder = (cell: string, onZone: () => void) => number | undefined

/** `operand` must pass `isTime`. */
export function timeOrder(operand: string): TimeOrder {
  const time = period.test(operand) ? undefined : parseTime(operand)
  if (time === undefined) return periodOrder(operand)
  if (!time.hasDate) return (cell, onZone) => compareParsed(cell, time, onZone)
  const compareText = textOrder(time)
  return (cell, onZone) => compareText(cell) ?? compareParsed(cell, time, onZone)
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

function compareParsed(text: string, operand: Time, onZone: () => void): number | undefined {
  const cell = parseTime(text)
  if (cell === undefined) return compareInfinite(text)
  if (cell.hasDate !== operand.hasDate) return undefined
  let differenceMs = cell.ms - operand.ms
  if (operand.offsetMs === undefined) {
    // An operand without a zone is taken to mean UTC if the cell is in UTC.
    if (cell.offsetMs !== undefined && cell.offsetMs !== 0) onZone()
  } else if (cell.offsetMs === undefined) onZone()
  else differenceMs += operand.offsetMs - cell.offsetMs
  return differenceMs || cell.fraction - operand.fraction
}

/** PostgreSQL exports these two values for times after and before all others. */
function compareInfinite(cell: string): number | undefined {
  if (cell === 'infinity') return 1
  return cell === '-infinity' ? -1 : undefined
}
