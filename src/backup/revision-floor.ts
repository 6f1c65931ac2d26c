/**
 * Chooses the revision from which the shards continue after a restore or a recovery. Fencing tokens are revisions, and
 * the lost store may have issued any number that the surviving data does not show. Two restores of one backup share
 * nothing but the clock, so the clock provides the revision.
 *
 * Invariants:
 * 1. The result is never below the highest known revision, and no reading of the clock causes an error.
 * 2. A clock never takes revisions near 2^53, which it would reach in the year 2248.
 */

import type { StoreClock } from '../base/store-clock.js'
import { warnOnce } from '../base/warn-once.js'

/** No shard sustains a million writes a second, so its revision never overtakes the clock. */
const revisionsPerMs = 1024
/** A clock before the year 2020, or after the start of 2200, is taken to be wrong. */
const earliestClockMs = 1_577_836_800_000
const latestClockMs = 7_258_118_400_000
/**
 * This exceeds the number of writes that a shard receives between a backup and the loss of its store. It equals 70
 * minutes of the clock, so adding it in every case would make restores within that time tie.
 */
const revisionGap = 2 ** 32

/** Converts the time to a revision. Returns undefined if the clock is implausible, or behind `highest`. */
export function clockRevision(highest: number, clock: StoreClock): number | undefined {
  const nowMs = Math.floor(clock.wallClockMs())
  const revision = nowMs * revisionsPerMs
  return nowMs >= earliestClockMs && nowMs <= latestClockMs && revision >= highest ? revision : undefined
}

/** Returns the revision above which new writes continue, and emits a warning if the clock cannot provide it. */
export function revisionFloor(highest: number, clock: StoreClock): number {
  const revision = clockRevision(highest, clock)
  if (revision !== undefined) return revision
  warnOnce(
    'QUORATE_CLOCK',
    `this machine's clock is wrong, or behind that of an earlier restore or recovery. Fencing tokens continue above ${highest + revisionGap}, but another restore of the same data may have issued higher ones: check the clock, and take a new backup`,
  )
  return highest + revisionGap
}
