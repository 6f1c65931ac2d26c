/**
 * Reads every object of an archive, and reports the restorable times and the damage.
 *
 * Invariant: a point is listed only if all segments from its base to it are intact and linked.
 */

import type { RestorablePeriod, TimelineReport, VerifyArchiveOptions } from '../../base/archive-types.js'
import { RefusedError } from '../../base/errors.js'
import { systemRuntime } from '../../base/runtime.js'
import { signalOf } from '../../base/signals.js'
import { isUnreadable } from './envelope.js'
import { coveredUntil, type Listing, listTimeline, originsIn } from './listing.js'
import { findTimelines } from './selection.js'
import { checkRestoreSource } from './settings.js'
import { nameOf, type SegmentInfo, type Timeline } from './timeline.js'

/** `sequence` is the last segment that the problem concerns. */
type Problem = { readonly sequence: number; readonly text: string }

/** An intact point, and the first segment of the unbroken chain that leads to it. */
type IntactPoint = SegmentInfo & { readonly chainStart: number; readonly coveredUntilMs: number | undefined }

/** Implements the public function of this name (node/offline.ts). */
export async function verifyArchive(from: string, options: VerifyArchiveOptions): Promise<TimelineReport[]> {
  const source = { ...options, from }
  checkRestoreSource(source)
  using limited = signalOf(options, systemRuntime, 'The archive was not verified')
  const verified = new Map<Listing, TimelineReport>()
  for (const timeline of await findTimelines(source, limited.signal)) {
    const listing = await listTimeline(timeline)
    verified.set(listing, await verify(listing))
  }
  const origins = originsIn([...verified.keys()])
  const reports = [...verified].map(([listing, report]) => {
    const origin = origins.get(listing)
    return {
      ...report,
      ...(origin && { parent: { timeline: origin.listing.timeline.name, atMs: origin.point.atMs } }),
    }
  })
  return reports.sort((left, right) => (left.periods[0]?.fromMs ?? 0) - (right.periods[0]?.fromMs ?? 0))
}

const describe = (error: Error & { readonly problem?: string }) => error.problem ?? error.message

async function verify(listing: Listing): Promise<TimelineReport> {
  const { timeline, head } = listing
  const { name, clusterId } = timeline
  if (head instanceof RefusedError)
    return { timeline: name, clusterId, periods: [], bytes: 0, problems: [head.message] }
  const { points, problems, bytes } = await readSegments(listing)
  // The archiver may have pruned meanwhile.
  const keptFrom = head instanceof Error ? 0 : await keptFromOf(timeline)
  const texts = [...findMissing(listing), ...problems]
    .filter(({ sequence }) => sequence >= keptFrom)
    .map(({ text }) => text)
  // The first head is written after the first segment, which is never a point.
  if (head instanceof Error && listing.points.length > 0) texts.push(describe(head))
  const periods = periodsOf(points.filter(({ base }) => base >= keptFrom))
  return { timeline: name, clusterId, periods, bytes, problems: [...new Set(texts)] }
}

/** A successor may even have deleted the whole timeline. */
async function keptFromOf(timeline: Timeline): Promise<number> {
  return (await timeline.names().next()).done ? Number.POSITIVE_INFINITY : (await timeline.readHead()).keptFrom
}

async function readSegments({ timeline, segments, points }: Listing) {
  const result = { points: [] as IntactPoint[], problems: [] as Problem[], bytes: 0 }
  const listedPoints = new Set(points)
  const names = new Set(segments.map(nameOf))
  const sequences = new Set(segments.map(({ sequence }) => sequence))
  const chainStarts = new Map<string | null, number>()
  for (const [segment, read] of timeline.prefetch(segments)) {
    const { sequence } = segment
    try {
      const { previous, bytes, coveredUntilMs } = await read()
      const chainStart = chainStarts.get(previous) ?? sequence
      chainStarts.set(nameOf(segment), chainStart)
      result.bytes += bytes
      if (listedPoints.has(segment) && chainStart <= segment.base)
        result.points.push({ ...segment, chainStart, coveredUntilMs })
      // The segment of a replaced archiver may have the number of the missing one.
      if (previous !== null && sequences.has(sequence - 1) && !names.has(previous))
        result.problems.push({ sequence: sequence - 1, text: `${timeline.name}/${previous} is missing` })
    } catch (error) {
      if (!isUnreadable(error)) throw error
      result.problems.push({ sequence, text: describe(error) })
    }
  }
  return result
}

/** The segments after the head are left out, because a listing may miss some that are added while it is read. */
function* findMissing({ timeline, head, segments }: Listing): Generator<Problem, void> {
  const { keptFrom, last } = head instanceof Error ? { keptFrom: segments[0]?.sequence, last: segments.at(-1) } : head
  if (keptFrom === undefined || last === undefined) return
  const present = segments.filter((each) => each.sequence < last.sequence || nameOf(each) === nameOf(last))
  let expected = keptFrom
  for (const { sequence } of [...present, { sequence: last.sequence + 1 }]) {
    if (sequence > expected) yield { sequence: sequence - 1, text: timeline.describeMissing(expected, sequence - 1) }
    expected = sequence + 1
  }
}

function periodsOf(points: readonly IntactPoint[]): RestorablePeriod[] {
  const periods: RestorablePeriod[] = []
  for (const [at, point] of points.entries()) {
    const [before, { atMs, chainStart }] = [points[at - 1], point]
    const continues =
      before?.chainStart === chainStart && before.atMs <= atMs && atMs <= coveredUntil(before, point, true)
    const period = continues ? periods.pop()! : { fromMs: atMs, toMs: atMs, points: 0 }
    periods.push({ fromMs: period.fromMs, toMs: atMs, points: period.points + 1 })
  }
  return periods
}
