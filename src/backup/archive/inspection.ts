/** Compares a timeline in its destination with the progress that the store has recorded. */
import { crc32 } from 'node:zlib'
import { afterTick } from '../../base/runtime.js'
import { isUnreadable } from './envelope.js'
import { firstNeeded, type Progress } from './progress.js'
import { nameOf, type SegmentInfo, type Timeline } from './timeline.js'

const namesPerTick = 1000

/**
 * - `continued`: a copy of the store has appended segments.
 * - `absent`: the destination has none of the segments that were stored.
 * - `incomplete`: it lacks a segment that the next point would need.
 */
export async function inspect(
  timeline: Timeline,
  progress: Progress,
  isForeign: (segment: SegmentInfo) => boolean,
): Promise<'continued' | 'absent' | 'incomplete' | 'intact'> {
  const segments = await timeline.segments(firstNeeded(progress))
  if (segments.some(isForeign)) return 'continued'
  const isStored = ({ sequence }: SegmentInfo) => sequence <= progress.sequence
  if (progress.sequence > 0 && !segments.some(isStored) && !(await timeline.segments()).some(isStored)) return 'absent'
  return (await hasChain(timeline, progress, segments).catch(falseIfUnreadable)) ? 'intact' : 'incomplete'
}

async function hasChain(timeline: Timeline, progress: Progress, segments: readonly SegmentInfo[]): Promise<boolean> {
  const start = progress.base ?? progress.copy
  if (start === null || start.from > progress.sequence) return true
  const last = segments.find(
    (segment) => segment.sequence === progress.sequence && nameOf(segment) === progress.previous,
  )
  if (last === undefined) return false
  let { digest } = start
  for (const segment of await timeline.chain(segments, start.from, last)) {
    digest = crc32(nameOf(segment), digest)
    if (segment.sequence % namesPerTick === 0) await afterTick()
  }
  return digest === progress.digest
}

/** Resolves to whether the head names this segment. */
export function hasHead(timeline: Timeline, segment: SegmentInfo): Promise<boolean> {
  return timeline.readHead().then(({ last }) => nameOf(last) === nameOf(segment), falseIfUnreadable)
}

function falseIfUnreadable(error: unknown): false {
  if (isUnreadable(error)) return false
  throw error
}
