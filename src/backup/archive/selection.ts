/**
 * Finds the restore point that a source asks for, from the names of the segments.
 *
 * Invariants:
 * 1. It never chooses between two timelines that were written at the same time.
 * 2. It never returns an earlier point in place of one that may have been lost.
 */
import { createHash } from 'node:crypto'
import { basename } from 'node:path'
import type { RestoreSource } from '../../base/archive-types.js'
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { formatDateMs, systemRuntime } from '../../base/runtime.js'
import { isUrl } from '../../base/urls.js'
import { warnOnce } from '../../base/warn-once.js'
import { backupIdBytes } from '../../kv/codec/restore-entry.js'
import { openObjectStore } from '../../objects/open.js'
import { badArchive, Envelope, isUnreadable } from './envelope.js'
import { keysOf, maxSilenceMs, timelinePattern } from './settings.js'
import { type Head, isPoint, nameOf, type SegmentInfo, Timeline } from './timeline.js'

export interface Listing {
  readonly timeline: Timeline
  /** The head, or why it cannot be read. */
  readonly head: Head | Error
  /** The segments and the points that the retention has kept, in order. */
  readonly segments: readonly SegmentInfo[]
  readonly points: readonly SegmentInfo[]
}

export interface Selection extends Listing {
  readonly point: SegmentInfo
}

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
  const named = all.filter(({ name, clusterId }) => cluster === undefined || cluster === name || cluster === clusterId)
  if (named.length > 0) return named
  const names = all.map(({ name }) => name).join(', ')
  throw new InvalidArgumentError(`${from} has no archive of cluster ${JSON.stringify(cluster)}, but of ${names}`)
}

/** The head is read first, so the listing has every segment up to it even while the archive grows. */
export async function listTimeline(timeline: Timeline): Promise<Listing> {
  const head = await timeline.readHead().catch((error) => (isUnreadable(error) ? error : Promise.reject(error)))
  const keptFrom = head instanceof Error ? 0 : head.keptFrom
  const segments = await timeline.segments(keptFrom)
  return { timeline, head, segments, points: segments.filter((each) => isPoint(each) && each.base >= keptFrom) }
}

/** A point always yields a backup with the same id, so an interrupted restore can be continued. */
export function backupIdOf(timeline: Timeline, point: SegmentInfo): Buffer {
  return createHash('sha256')
    .update(`${timeline.name}/${nameOf(point)}`)
    .digest()
    .subarray(0, backupIdBytes)
}

/** `backupId` belongs to a restore that has begun. Its point is preferred, because the archive may have grown since. */
export function selectPoint(listings: readonly Listing[], atMs: number, backupId?: string): Selection {
  for (const listing of backupId === undefined ? [] : listings) {
    const point = listing.points.findLast((each) => backupIdOf(listing.timeline, each).toString('hex') === backupId)
    if (point === undefined || point.atMs > atMs) continue
    if (point !== lastPointOf(listing, atMs)[0]!.point)
      warnOnce(
        'QUORATE_ARCHIVE',
        `the restore continues with the point of ${formatDateMs(point.atMs)}, with which it began. A later one needs a new store`,
      )
    return { ...listing, point }
  }
  // A new cluster that waits to be restored into has a timeline too.
  const used = listings.filter(({ points }) => points.some(({ kind }) => kind !== 'empty'))
  const [best, older] = (used.length > 0 ? used : listings)
    .flatMap((listing) => lastPointOf(listing, atMs))
    .sort((left, right) => right.point.atMs - left.point.atMs)
  for (const listing of listings) if (listing.timeline !== best?.timeline) checkHead(listing, best, atMs)
  if (best === undefined) throw noPoint(listings, atMs)
  const rivals = used.filter(
    (other) =>
      other.timeline !== best.timeline &&
      startOf(best) <= endOf(other) &&
      originOf(other) <= Math.min(endOf(best), atMs),
  )
  if (rivals.length > 0)
    throw new InvalidArgumentError(
      `Several clusters wrote to the archive at the same time, or one had a point in the last two minutes and may still run: choose one with \`cluster\`. ${[best, ...rivals].map(describe).join('; ')}`,
      'AMBIGUOUS_ARCHIVE',
    )
  const loss = best.point.atMs === atMs ? undefined : findLossAfter(best, atMs)
  if (loss !== undefined)
    throw badArchive(
      `${loss}, so a later restore point may be lost. To restore the last one before that, pass \`at: '${formatDateMs(best.point.atMs)}'\``,
    )
  // The newer one may be a rehearsal, or a store that has lost its volume.
  if (older !== undefined)
    warnOnce(
      'QUORATE_ARCHIVE',
      `the newest of several timelines is used: ${describe(best)}. To restore another, name it as the cluster: ${describe(older)}`,
    )
  return best
}

function lastPointOf(listing: Listing, atMs: number): Selection[] {
  let point: SegmentInfo | undefined
  for (const each of listing.points) {
    // The latest point is the last of the chain, whatever a wrong clock has put into an earlier name.
    const isLater = atMs === Number.POSITIVE_INFINITY || each.atMs >= (point?.atMs ?? 0)
    if (isLater && each.atMs <= atMs) point = each
  }
  return point === undefined ? [] : [{ ...listing, point }]
}

/** Throws if the head of a timeline that was passed over names a better point, which must then be missing. */
function checkHead({ timeline, head, segments }: Listing, best: Selection | undefined, atMs: number): void {
  if (head instanceof Error || head.last.kind === 'empty' || head.last.atMs > atMs) return
  if (head.last.atMs > (best?.point.atMs ?? 0) && head.last.sequence > (segments.at(-1)?.sequence ?? 0))
    throw badArchive(timeline.describeMissing(head.last.sequence))
}

const startOf = ({ points }: Listing) => (points.find(({ kind }) => kind !== 'empty') ?? points[0]!).atMs

/** A timeline that has pruned a time remains a rival there, or an old rehearsal would take its place. */
function originOf(listing: Listing): number {
  const { head } = listing
  return head instanceof Error || head.keptFrom === 1 ? startOf(listing) : head.startedAtMs
}

/** An idle store that is still running may not have written its next point yet. */
function endOf({ points }: Listing): number {
  const { kind, atMs } = points.at(-1)!
  return kind !== 'closing' && systemRuntime.wallClockMs() - atMs < maxSilenceMs ? Number.POSITIVE_INFINITY : atMs
}

/** Describes the damage between a point and the first one after `atMs`, or the end of the timeline. */
function findLossAfter({ timeline, head, segments, point }: Selection, atMs: number): string | undefined {
  let last = point.sequence
  for (const segment of segments) {
    if (segment.sequence > last + 1) return timeline.describeMissing(last + 1, segment.sequence - 1)
    if (segment.sequence > point.sequence && isPoint(segment) && segment.atMs > atMs) return undefined
    last = Math.max(last, segment.sequence)
  }
  if (head instanceof RefusedError) throw head
  if (head instanceof Error) return `${timeline.name}/head is missing or corrupt`
  const isPresent = segments.findLast((each) => nameOf(each) === nameOf(head.last)) !== undefined
  return isPresent ? undefined : timeline.describeMissing(Math.min(last + 1, head.last.sequence), head.last.sequence)
}

const describe = ({ timeline, points }: Listing) =>
  `${timeline.name} has points from ${formatDateMs(points[0]!.atMs)} to ${formatDateMs(points.at(-1)!.atMs)}`

function noPoint(listings: readonly Listing[], atMs: number): RefusedError {
  const known = listings.filter(({ points }) => points.length > 0).map(describe)
  const detail =
    known.length === 0 ? 'yet: its first base copy is incomplete' : `up to ${formatDateMs(atMs)}: ${known.join('; ')}`
  return new RefusedError('NO_RESTORE_POINT', `The archive has no restore point ${detail}`)
}
