/**
 * Checks cron patterns and time zones, and computes their occurrences with croner, which is loaded on first use.
 *
 * Invariant: the occurrences depend only on the pattern and the rules of the zone, not on the machine's zone or clock.
 */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { onDemand } from '../../base/on-demand.js'
import { describe } from '../../base/options/messages.js'
import { printable } from '../../base/printable.js'

export interface Timing {
  readonly cron: string
  readonly timezone: string
}

/** Returns the first occurrence after a time. Occurrences are whole seconds. */
export type Calendar = (afterMs: number) => number

/** Throws InvalidArgumentError for a timing that this process cannot follow. */
export type CalendarOf = (timing: Timing) => Calendar

const maxPatternLength = 1000
const nicknames = ['@yearly', '@annually', '@monthly', '@weekly', '@daily', '@midnight', '@hourly']

export const loadCalendars: () => Promise<CalendarOf> = onDemand(async () => {
  const { Cron } = await import('croner')
  return ({ cron, timezone }) => {
    const refuse = (problem: string) => new InvalidArgumentError(`\`cron\` is ${describe(cron)}, ${problem}`)
    const problem = problemOf(cron)
    if (problem !== undefined) throw refuse(problem)
    const zone = zoneOptionOf(timezone)
    let pattern: InstanceType<typeof Cron>
    try {
      // By default, only a pattern with a single time of day occurs exactly once when the zone changes its clocks.
      pattern = new Cron(cron, { ...zone, fixedTimeRule: 'no-wildcard' })
    } catch (error) {
      throw refuse(`which is not a valid pattern: ${printable(messageOf(error))}`)
    }
    return (afterMs) => {
      const next = pattern.nextRun(new Date(afterMs))
      if (next === null) throw refuse('which never occurs: check the day and the month')
      return next.getTime()
    }
  }
})

/** Finds what croner would accept although it is no repeating pattern, or has other meanings in other programs. */
function problemOf(cron: string): string | undefined {
  if (cron.length > maxPatternLength) return `which has more than ${maxPatternLength} characters`
  if (cron.includes('@'))
    return nicknames.includes(cron.trim().toLowerCase()) ? undefined : `which is not one of ${nicknames.join(', ')}`
  if (cron.includes(':')) return 'which looks like a time: for a single job, use `add` with `runAt`'
  if (cron.includes('?')) return 'but "?" has different meanings in different programs: write "*" for any value'
  const fields = cron.match(/\S+/g) ?? []
  if (fields.length !== 5 && fields.length !== 6)
    return 'but a pattern has five fields (minute, hour, day, month, weekday), or six with the second first'
  const [day, , weekday] = fields.slice(-3)
  if (day !== '*' && weekday !== '*' && !weekday!.startsWith('+'))
    return 'which restricts both the day and the weekday: to require both, write "+" before the weekday'
  return undefined
}

const knownZones = new Set<string>()

function zoneOptionOf(timezone: string): { utcOffset: number } | { timezone: string } {
  // The first use of Intl takes tens of milliseconds.
  if (timezone === 'UTC') return { utcOffset: 0 }
  if (knownZones.has(timezone) || isZone(timezone)) {
    knownZones.add(timezone)
    return { timezone }
  }
  throw new InvalidArgumentError(
    `Expected \`timezone\` to be "UTC" or a known IANA name, such as "Europe/Berlin", got ${describe(timezone)}`,
  )
}

/** Intl also accepts abbreviations, and takes "BST" for Bangladesh. */
function isZone(timeZone: string): boolean {
  try {
    return timeZone.includes('/') && new Intl.DateTimeFormat('en-US', { timeZone }).resolvedOptions() !== undefined
  } catch {
    return false
  }
}

/** Returns the last occurrence up to `untilMs` by bisection, given an occurrence that is not later. */
export function latestOccurrence(next: Calendar, knownMs: number, untilMs: number): number {
  let [latestMs, boundMs] = [knownMs, untilMs]
  // No occurrence lies after `boundMs` and up to `untilMs`. Most gaps are short, so the first probe is at the start.
  for (let probeMs = latestMs; boundMs - latestMs >= 1000; probeMs = Math.floor((latestMs + boundMs) / 2)) {
    const foundMs = next(probeMs)
    if (foundMs <= untilMs) latestMs = foundMs
    else boundMs = probeMs
  }
  return latestMs
}
