/**
 * Finds the restore point that a source asks for.
 *
 * Invariants:
 * 1. It chooses between timelines only if they form one unbroken line.
 * 2. It never returns an earlier point in place of one that may have been lost, or was never taken.
 * 3. It never chooses between two moments to which a wrong clock has given the same time.
 */
import { basename } from 'node:path'
import type { RestoreSource } from '../../base/archive-types.js'
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { formatDateMs } from '../../base/runtime.js'
import { isUrl } from '../../base/urls.js'
import { warnOnce } from '../../base/warn-once.js'
import { openObjectStore } from '../../objects/open.js'
import { badArchive, Envelope, isUnreadable } from './envelope.js'
import {
  coveredUntil,
  idOf,
  type ListedPoint,
  type Listing,
  lineTo,
  listAll,
  listedPointsOf,
  originsIn,
  predecessorsIn,
} from './listing.js'
import { keysOf, maxSilenceMs, timelinePattern } from './settings.js'
import { nameOf, type SegmentInfo, Timeline } from './timeline.js'

/** Two successive points of a line, between which a time lies. One is absent before the first and after the last. */
type Span = readonly [from: ListedPoint | undefined, to: ListedPoint | undefined]

/** Rejects with InvalidArgumentError if the location has no archive, or none of `cluster`. */
export async function findTimelines(source: RestoreSource, signal: AbortSignal): Promise<Timeline[]> {
  const { from, cluster } = source
  const all = await Timeline.list(await openObjectStore(from, source.s3), new Envelope(keysOf(source)), signal)
  if (all.length === 0 && timelinePattern.test(basename(from)))
    throw new InvalidArgumentError(
      `${from} is one timeline: name its parent, and pass \`cluster: '${basename(from)}'\``,
    )
  if (all.length === 0)
    throw new InvalidArgumentError(
      `${from} ${isUrl(from) ? 'does not exist' : 'is a directory without an archive, or does not exist'}: name a backup file, or the destination of an archive`,
    )
  const named = all.filter((timeline) => isNamed(timeline, cluster))
  if (named.length > 0) return named
  const names = all.map(({ name }) => name).join(', ')
  throw new InvalidArgumentError(`${from} has no archive of cluster ${JSON.stringify(cluster)}, but of ${names}`)
}

/** `atMs` is Infinity for the latest point. `backupId` belongs to a restore that has begun. */
export async function selectPoint(listings: readonly Listing[], atMs: number, backupId?: string): Promise<ListedPoint> {
  const begun = backupId === undefined ? undefined : findBegun(listings, atMs, backupId)
  if (begun !== undefined) return begun
  const line = chooseLine(listings, atMs)
  // A store that waits to be restored into is not part of the line yet.
  const points = line.flatMap(listedPointsOf).filter(({ listing, point }) => listing === line[0] || !isEmpty(point))
  if (points.length === 0 && line.length > 0) throw badArchive(describeLostTip(line.at(-1)!))
  const [from, to] = atMs === Number.POSITIVE_INFINITY ? [points.at(-1)] : chooseSpan(points, atMs)
  if (from === undefined) throw noPoint(listings, atMs)
  if (from.point.atMs === atMs) return from
  const [passedOver] = line.slice(line.indexOf(from.listing) + 1, to && line.indexOf(to.listing))
  const loss = findLossAfter(from, to) ?? (passedOver && describeLostTip(passedOver))
  if (loss !== undefined) throw lostAfter(from, loss)
  if (atMs === Number.POSITIVE_INFINITY || atMs <= (await endOf(from, to))) return from
  const problem =
    to === undefined
      ? `it ends earlier. To restore its last point, pass ${optionFor(from)}`
      : `it has a gap there. Pass ${optionFor(from)} for the point before the gap, or ${optionFor(to)} for the one after it`
  throw new RefusedError('NO_RESTORE_POINT', `The archive does not show the store at ${formatDateMs(atMs)}: ${problem}`)
}

/**
 * Rejects with `AMBIGUOUS_ARCHIVE` if a store of another name has continued what `cluster` names. A setting that is left
 * in place would otherwise undo that store's writes at each start on an empty directory.
 */
export async function checkNotContinued({ cluster, ...source }: RestoreSource): Promise<void> {
  const listings = await listAll(await findTimelines(source, new AbortController().signal))
  for (const [listing, parent] of predecessorsIn(listings)) {
    if (!isNamed(parent.timeline, cluster) || isNamed(listing.timeline, cluster) || listing.tip === undefined) continue
    throw new InvalidArgumentError(
      `\`restoreFrom\` names ${cluster}, but the store has gone on since: ${describeAll([listing], listings)}. Remove \`cluster\`, or name a later timeline. To discard the later writes, pass ${optionFor({ listing: parent, point: parent.tip! })}`,
      'AMBIGUOUS_ARCHIVE',
    )
  }
}

const isNamed = ({ name, clusterId }: Timeline, cluster: string | undefined) =>
  cluster === undefined || cluster === name || cluster === clusterId
const isEmpty = ({ kind }: SegmentInfo) => kind === 'empty'
const optionFor = ({ point }: ListedPoint) => `\`at: '${formatDateMs(point.atMs)}'\``

/** A restore continues with its point, because the archive may have grown since it began. */
function findBegun(listings: readonly Listing[], atMs: number, backupId: string): ListedPoint | undefined {
  const fits = (timeMs: number) =>
    atMs === Number.POSITIVE_INFINITY || (timeMs <= atMs && atMs - timeMs <= maxSilenceMs)
  const begun = listings
    .flatMap(listedPointsOf)
    .findLast(({ listing, point }) => fits(point.atMs) && idOf(listing.timeline, point) === backupId)
  if (begun !== undefined && begun.point !== begun.listing.points.findLast((each) => each.atMs <= atMs))
    warnOnce(
      'QUORATE_ARCHIVE',
      `the restore continues with the point of ${formatDateMs(begun.point.atMs)}, with which it began. A later one needs a new store`,
    )
  return begun
}

/** Returns the one line of the archive, or else of the timelines that had begun by that time. */
function chooseLine(listings: readonly Listing[], atMs: number): Listing[] {
  const withPoints = listings.filter(({ tip }) => tip !== undefined)
  const used = withPoints.filter(({ tip }) => !isEmpty(tip!))
  // Stores that were never written to are all alike.
  if (used.length === 0) return withPoints.sort((left, right) => left.tip!.atMs - right.tip!.atMs).slice(-1)
  const rivals = endsOf(used).length === 1 ? used : used.filter((listing) => hadBegun(listing, atMs))
  const ends = endsOf(rivals)
  if (ends.length <= 1) return ends.flatMap((end) => lineTo(end, rivals))
  if (rivals.every(({ head }) => head instanceof RefusedError)) throw rivals[0]!.head
  throw new InvalidArgumentError(
    `The archive has several histories, of which none continues all the others: choose a timeline with \`cluster\`, or move the others and their predecessors out of the archive. ${describeAll(ends, listings)}`,
    'AMBIGUOUS_ARCHIVE',
  )
}

/** Returns the timelines that no other one continues. */
function endsOf(listings: readonly Listing[]): Listing[] {
  const continued = new Set(predecessorsIn(listings).values())
  return listings.filter((listing) => !continued.has(listing))
}

/** A timeline that has pruned a time remains a rival there, or an old rehearsal would take its place. */
function hadBegun({ head, segments }: Listing, atMs: number): boolean {
  return head instanceof Error || head.startedAtMs <= atMs || segments.some((segment) => segment.atMs <= atMs)
}

/** After a clock has been set back, a time lies in several spans. A long one may be the jump itself, and gives way. */
function chooseSpan(points: readonly ListedPoint[], atMs: number): Span {
  const times = [Number.NEGATIVE_INFINITY, ...points.map(({ point }) => point.atMs), Number.POSITIVE_INFINITY]
  const [exact, short, long]: [number[], number[], number[]] = [[], [], []]
  for (let at = 0; at <= points.length; at++) {
    const [fromMs, toMs] = [times[at]!, times[at + 1]!]
    if (fromMs === atMs && toMs !== atMs) exact.push(at)
    else if (fromMs < atMs && atMs < toMs)
      ((at === points.length ? atMs : toMs) - fromMs <= maxSilenceMs ? short : long).push(at)
  }
  const best = [exact, short, long].find(({ length }) => length > 0)!
  // The clock may also have passed this time after an earlier point, while it was being set back.
  const closer = times.slice(0, best[0]).findLastIndex((timeMs) => times[best[0]!]! < timeMs && timeMs <= atMs)
  if (closer >= 0) best.unshift(closer)
  if (best.length === 1) return [points[best[0]! - 1], points[best[0]!]]
  const choices = best.map((at) => optionFor(points[Math.max(at - 1, 0)]!)).join(', or ')
  throw new InvalidArgumentError(
    `The clock of the archived store was set back, so ${formatDateMs(atMs)} may mean several moments. Pass the exact time of a point. In the order in which they were taken, these are ${choices}`,
    'AMBIGUOUS_ARCHIVE',
  )
}

/** Resolves to the time up to which a point stands for the store. */
async function endOf(from: ListedPoint, to: ListedPoint | undefined): Promise<number> {
  // An idle store may not have taken its next point yet.
  const silenceMs = from.point.atMs + maxSilenceMs
  if (to === undefined) return silenceMs
  const { timeline, segments } = to.listing
  try {
    const next = await timeline.read(to.point)
    if (to.listing !== from.listing) return Math.min(next.coveredUntilMs ?? silenceMs, silenceMs)
    const newBase = segments.find(({ sequence }) => sequence === to.point.base && sequence > from.point.sequence)
    const isLinked = newBase === undefined || (await timeline.read(newBase)).previous !== null
    return coveredUntil(from.point, next, isLinked)
  } catch (error) {
    if (!isUnreadable(error) || error instanceof RefusedError) throw error
    throw lostAfter(from, `the objects of ${timeline.name} that follow a restore point cannot be read`, error)
  }
}

/** Describes the damage between a point and the next one, or the end of its timeline. */
function findLossAfter({ listing, point }: ListedPoint, to: ListedPoint | undefined): string | undefined {
  const { timeline, head, segments } = listing
  let last = point.sequence
  for (const segment of segments) {
    if (segment.sequence > last + 1) return timeline.describeMissing(last + 1, segment.sequence - 1)
    if (segment === to?.point) return undefined
    last = Math.max(last, segment.sequence)
  }
  if (head instanceof RefusedError) throw head
  if (head instanceof Error) return `${timeline.name}/head is missing or corrupt`
  const isPresent = segments.findLast((each) => nameOf(each) === nameOf(head.last)) !== undefined
  return isPresent ? undefined : timeline.describeMissing(Math.min(last + 1, head.last.sequence), head.last.sequence)
}

const describeLostTip = ({ timeline, tip }: Listing) => timeline.describeMissing(tip!.sequence)

const lostAfter = (from: ListedPoint, loss: string, cause?: unknown) =>
  badArchive(
    `${loss}, so a later restore point may be lost. To restore the last one before that, pass ${optionFor(from)}`,
    cause,
  )

function describeAll(described: readonly Listing[], listings: readonly Listing[]): string {
  const origins = originsIn(listings)
  const describe = (listing: Listing) => {
    const { timeline, points } = listing
    if (points.length === 0) return `${timeline.name} has lost its points`
    const origin = origins.get(listing)
    const start = origin && `began from ${origin.listing.timeline.name} as of ${formatDateMs(origin.point.atMs)}, and `
    return `${timeline.name} ${start ?? ''}has points from ${formatDateMs(points[0]!.atMs)} to ${formatDateMs(points.at(-1)!.atMs)}`
  }
  const firstMs = ({ points }: Listing) => points[0]?.atMs ?? 0
  return described
    .toSorted((left, right) => firstMs(left) - firstMs(right))
    .map(describe)
    .join('; ')
}

function noPoint(listings: readonly Listing[], atMs: number): RefusedError {
  const known = listings.filter(({ points }) => points.length > 0)
  const detail =
    known.length === 0
      ? 'yet: its first base copy is incomplete'
      : `up to ${formatDateMs(atMs)}: ${describeAll(known, listings)}`
  return new RefusedError('NO_RESTORE_POINT', `The archive has no restore point ${detail}`)
}
