/**
 * Compares dates and times in ISO 8601, to the nanosecond.
 *
 * Invariants:
 * 1. An operand that is a day or a month equals every time within it, on the cell's own calendar.
 * 2. Time zones apply only if both sides have one. The time zone of the machine never matters.
 */
const dayMs = 86_400_000
const period = /^\d{4}-(?:0[1-9]|1[0-2])(?:-\d\d)?$/
const dated = /^\d{4}-\d\d-\d\d(?:$|[T ])/
const clock = /^([01]?\d|2[0-4])(?::([0-5]\d)(?::([0-5]\d|60)(?:[.,](\d+))?)?)? ?(Z|UTC|([-+])(\d\d)(?::?(\d\d))?)?$/i

/** `ms` ignores the time zone. A date alone is its midnight, and a time of day alone is on day 0. */
function parseTime(text: string) {
  const hasDate = dated.test(text)
  const found = hasDate ? clock.exec(text.slice(11) || '0') : text.includes(':') && clock.exec(text)
  const day = hasDate ? new Date(text.slice(0, 10)).getTime() : 0
  if (!found || Number.isNaN(day)) return undefined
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
 * Returns a function that orders a cell relative to a time, and returns undefined for a cell that is not such a time.
 * It calls `onZone` if the order may depend on a time zone that one side lacks.
 */
export function timeOrder(operand: string): (cell: string, onZone: () => void) => number | undefined {
  const time = period.test(operand) ? undefined : parseTime(operand)
  // Parsing is slow. Text order is right for a cell outside these days, and for a plain cell outside this minute.
  const shifted = (ms: number) => (time ? new Date(time.ms + ms).toISOString().replace('+', '~') : operand)
  const [from, to] = [shifted(-2 * dayMs).slice(0, 10), `${shifted(2 * dayMs).slice(0, 10)}~`]
  const plain = time?.offsetMs === undefined ? /^.{11}(?!24)\d\d:\d\d[:.\d]*Z?$/ : /^.{11}(?!24)\d\d:\d\d[:.\d]*Z$/
  const withT = shifted(-(time?.offsetMs ?? 0)).slice(0, 16)
  const withSpace = withT.replace('T', ' ')
  return (cell, onZone) => {
    if (time?.hasDate !== false && (dated.test(cell) || (operand.length === 7 && period.test(cell)))) {
      const order = cell < from ? -1 : cell > to ? 1 : 0
      if (order !== 0 || time === undefined) return order
      const minute = cell[10] === 'T' ? withT : withSpace
      if (plain.test(cell) && !cell.startsWith(minute)) return cell < minute ? -1 : 1
    } else if (cell === 'infinity' || cell === '-infinity') return cell === 'infinity' ? 1 : -1
    const other = parseTime(cell)
    if (time === undefined || other?.hasDate !== time.hasDate) return undefined
    if (time.offsetMs === undefined ? other.offsetMs : other.offsetMs === undefined) onZone()
    const shift = time.offsetMs === undefined || other.offsetMs === undefined ? 0 : time.offsetMs - other.offsetMs
    return other.ms - time.ms + shift || other.fraction - time.fraction
  }
}
