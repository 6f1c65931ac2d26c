/** Checks the values of the options of queues and jobs, and fills in their defaults. */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { ResolvedOptions } from '../base/options/option-kinds.js'
import { withDefaults } from '../base/options/options.js'
import { formatDateMs } from '../base/runtime.js'
import type { StoreClock } from '../base/store-clock.js'
import { type Due, dueAfter, dueNow, timed } from './due.js'
import { maxPriority, type Retries, type Tracking } from './records.js'
import { suspectCrashes } from './suspects.js'
import type { AddOptions, DueOptions, QueueOptions } from './types.js'

type Optional = 'keepResultMs' | 'maxDelayedJobs'

/** Without `maxDelayedJobs`, the delayed jobs count against `maxJobs`. */
export type Settings = ResolvedOptions<Omit<QueueOptions, 'runtime' | Optional>> & Pick<QueueOptions, Optional>

/** The part of `leaseMs` on which a worker relies. The rest allows for clock drift. */
export const heldFraction = 0.9
export const renewalsPerLease = 3

const dayMs = 86_400_000
/** The longest TTL that the store accepts. */
const maxTtlMs = 3650 * dayMs
const defaultMaxDelayedJobs = 10_000_000
const defaults: Settings = {
  maxAttempts: 10,
  maxCrashes: 5,
  retryAfterMs: 1000,
  maxRetryAfterMs: 3_600_000,
  maxJobs: 100_000,
  keepFailedMs: 30 * dayMs,
  leaseMs: 10_000,
  jobTimeoutMs: Number.POSITIVE_INFINITY,
}

export function settingsOf({ keepResultMs, ...options }: Omit<QueueOptions, 'runtime'>): Settings {
  const given = withDefaults(defaults, options)
  checkRange('maxCrashes', given.maxCrashes, suspectCrashes + 1)
  checkPositive(options)
  checkRange('keepResultMs', keepResultMs ?? 0, 0, maxTtlMs)
  const { maxDelayedJobs = options.maxJobs === undefined ? defaultMaxDelayedJobs : undefined } = options
  const [keepFailedMs, leaseMs] = [Math.min(given.keepFailedMs, maxTtlMs), Math.min(given.leaseMs, maxTtlMs)]
  return { ...given, keepFailedMs, leaseMs, keepResultMs, maxDelayedJobs }
}

/** Returns undefined for a plain job. */
export function trackingOf(options: AddOptions, defaultKeepResultMs: number | undefined): Tracking | undefined {
  const { id, group, priority = 0, jobTimeoutMs } = options
  const { keepResultMs = defaultKeepResultMs ?? (id === undefined ? 0 : dayMs) } = options
  const retries = retriesOf(options)
  if ((id ?? group ?? jobTimeoutMs ?? retries) === undefined && priority === 0 && keepResultMs === 0) return undefined
  if (!Number.isInteger(priority) || Math.abs(priority) > maxPriority)
    throw new InvalidArgumentError(
      `Expected \`priority\` to be an integer from -${maxPriority} to ${maxPriority}, got ${priority}`,
    )
  checkPositive({ jobTimeoutMs, ...retries })
  checkRange('keepResultMs', keepResultMs, 0, maxTtlMs)
  return { priority, jobTimeoutMs, keepResultMs, retries }
}

/** Returns the retry options that are given, or undefined if there are none. */
export function retriesOf({ maxAttempts, retryAfterMs, maxRetryAfterMs }: Retries): Retries | undefined {
  const isGiven = (maxAttempts ?? retryAfterMs ?? maxRetryAfterMs) !== undefined
  return isGiven ? { maxAttempts, retryAfterMs, maxRetryAfterMs } : undefined
}

export function checkDue({ runAt, delayMs }: DueOptions): void {
  checkRange('delayMs', delayMs ?? 0, 0)
  if (runAt === undefined) return
  if (delayMs !== undefined) throw new InvalidArgumentError('Expected either `runAt` or `delayMs`, got both')
  if (!(Number(runAt) >= 0 && Number(runAt) <= 1e14))
    throw new InvalidArgumentError(
      `Expected \`runAt\` to be a valid Date, or from 0 to ${1e14} milliseconds since the Unix epoch, got ${describe(Number(runAt))}`,
    )
}

/** A time in the past becomes the present, so that the job does not overtake those that are waiting. */
export function dueOf(options: DueOptions, clock: StoreClock): Due {
  checkDue(options)
  if (options.runAt === undefined) return dueAfter(clock, options.delayMs ?? 0)
  const [runAtMs, wallClockMs] = [Number(options.runAt), clock.wallClockMs()]
  if (looksLikeSeconds(runAtMs, wallClockMs))
    throw new InvalidArgumentError(
      `Expected \`runAt\` in milliseconds, got ${runAtMs}, which would be ${formatDateMs(runAtMs)}: multiply Unix seconds by 1000`,
    )
  return runAtMs > wallClockMs ? { dueMs: Math.ceil(runAtMs), rank: timed } : dueNow(clock)
}

/** Throws InvalidArgumentError if one of these options, which would take a job out of its group's order, is given. */
export function checkInOrder(options: Pick<AddOptions, 'priority' | 'delayMs' | 'runAt' | 'replace' | 'near'>): void {
  const { priority, delayMs, runAt, replace, near } = options
  if (near !== undefined)
    throw new InvalidArgumentError('The `group` determines the shard of a job, so it cannot be given with `near`')
  const [name] = Object.entries({ priority, delayMs, runAt, replace }).find(([, value]) => value) ?? []
  if (name !== undefined)
    throw new InvalidArgumentError(
      `The jobs of a \`group\` run in the order in which they were added, so they cannot have \`${name}\``,
    )
}

/** As seconds, these are the years 2001 to 2286. As milliseconds, they are in 1970, where a test's clock may be too. */
function looksLikeSeconds(runAtMs: number, wallClockMs: number): boolean {
  return runAtMs >= 1e9 && runAtMs < 1e10 && wallClockMs > 1e11
}

function checkPositive(options: Readonly<Record<string, number | undefined>>): void {
  for (const [name, value] of Object.entries(options)) checkRange(name, value ?? 1, 1)
}

export function checkRange(name: string, value: number, min: number, max = 1e14): void {
  if (!(value >= min && value <= max))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number from ${min} to ${max}, got ${value}`)
}
