/**
 * What the names and heads of an archive show: the restore points of each timeline, and how timelines follow each other.
 *
 * Invariants:
 * 1. Points are in the order of their chain, whatever their times are.
 * 2. A timeline continues another one only if it began from that one's last point.
 */
import { createHash } from 'node:crypto'
import { backupIdBytes } from '../../protocol/entries/restore-entry.js'
import { isUnreadable } from './envelope.js'
import { maxSilenceMs } from './settings.js'
import { type Head, isPoint, nameOf, type SegmentContent, type SegmentInfo, type Timeline } from './timeline.js'

export interface Listing {
  readonly timeline: Timeline
  /** The head, or why it cannot be read. */
  readonly head: Head | Error
  /** The segments and the points that the retention has kept, in order. */
  readonly segments: readonly SegmentInfo[]
  readonly points: readonly SegmentInfo[]
  /** The last point that the timeline is known to have had. It may be missing. */
  readonly tip: SegmentInfo | undefined
}

export interface ListedPoint {
  readonly listing: Listing
  readonly point: SegmentInfo
}

export async function listAll(timelines: readonly Timeline[]): Promise<Listing[]> {
  const listings: Listing[] = []
  for (const timeline of timelines) listings.push(await listTimeline(timeline))
  return listings
}

/** The head is read first, so the listing has every segment up to it even while the archive grows. */
export async function listTimeline(timeline: Timeline): Promise<Listing> {
  const head = await timeline.readHead().catch((error) => (isUnreadable(error) ? error : Promise.reject(error)))
  const keptFrom = head instanceof Error ? 0 : head.keptFrom
  const segments = await timeline.segments(keptFrom)
  const points = pointsOf(segments, keptFrom)
  const isHeadLater =
    !(head instanceof Error) && isPoint(head.last) && head.last.sequence > (points.at(-1)?.sequence ?? 0)
  return { timeline, head, segments, points, tip: isHeadLater ? head.last : points.at(-1) }
}

/** Leaves out a point that a replaced archiver took after its successor had gone on, because it is out of order. */
export function pointsOf(segments: readonly SegmentInfo[], keptFrom: number): SegmentInfo[] {
  const isLateTwin = ({ sequence, atMs }: SegmentInfo, at: number) =>
    segments[at - 1]?.sequence === sequence && atMs > (segments.slice(at).find(isAfter(sequence))?.atMs ?? atMs)
  return segments.filter((each, at) => isPoint(each) && each.base >= keptFrom && !isLateTwin(each, at))
}

const isAfter = (sequence: number) => (segment: SegmentInfo) => segment.sequence > sequence && isPoint(segment)

/** The id of the backup that a point yields, in hexadecimal. A restored store keeps it, and so knows its origin. */
export function idOf(timeline: Timeline, point: SegmentInfo): string {
  const hash = createHash('sha256').update(`${timeline.name}/${nameOf(point)}`)
  return hash.digest('hex').slice(0, 2 * backupIdBytes)
}

const parentOf = ({ head }: Listing) => (head instanceof Error ? undefined : head.parent)

/** Maps each timeline to the one that it continues. */
export function predecessorsIn(listings: readonly Listing[]): Map<Listing, Listing> {
  return findParents(
    listings,
    listings.flatMap((listing) => (listing.tip ? [[idOf(listing.timeline, listing.tip), listing] as const] : [])),
  )
}

/** Maps each timeline to the point from which it began, if the listings have that. */
export function originsIn(listings: readonly Listing[]): Map<Listing, ListedPoint> {
  const points = listings.length > 1 ? listings.flatMap(listedPointsOf) : []
  return findParents(
    listings,
    points.map((each) => [idOf(each.listing.timeline, each.point), each]),
  )
}

function findParents<Parent>(listings: readonly Listing[], candidates: readonly (readonly [string, Parent])[]) {
  const byId = new Map<string | undefined, Parent>(candidates)
  const children = listings.filter((listing) => byId.has(parentOf(listing)))
  return new Map(children.map((listing) => [listing, byId.get(parentOf(listing))!]))
}

export const listedPointsOf = (listing: Listing): ListedPoint[] => listing.points.map((point) => ({ listing, point }))

/** Returns the unbroken line that ends with this timeline, oldest first. */
export function lineTo(last: Listing, listings: readonly Listing[]): Listing[] {
  const predecessors = predecessorsIn(listings)
  const line = new Set([last])
  for (const listing of line) line.add(predecessors.get(listing) ?? listing)
  return [...line].reverse()
}

/**
 * Returns the time up to which a point stands for the store, given the content of the next one. For a next point of
 * 0.4.0, which does not record that, it matters whether the chain leads from the one to the other.
 */
export function coveredUntil(
  point: SegmentInfo,
  next: Pick<SegmentContent, 'coveredUntilMs'>,
  isLinked: boolean,
): number {
  if (next.coveredUntilMs !== undefined) return next.coveredUntilMs
  if (!isLinked) return point.atMs
  return point.kind === 'closing' ? Number.POSITIVE_INFINITY : point.atMs + maxSilenceMs
}
