/** Compares a timeline in its destination with the progress that the store has recorded. */
import { crc32 } from 'node:zlib'
import { afterTick } from '../../base/runtime.js'
import { isUnreadable } from './envelope.js'
import { recordsOf } from './newest-records.js'
import { firstNeeded, type Progress } from './progress.js'
import type { StoreSource } from './store-source.js'
import { isPoint, nameOf, type SegmentInfo, type Timeline } from './timeline.js'

const namesPerTick = 1000

/**
 * - `continued`: a copy of the store has appended segments.
 * - `absent`: the destination has none of the segments that were stored.
 * - `incomplete`: it lacks a segment that the next point would need.
 */
export async function inspect(
  timeline: Timeline,
  progress: Progress,
  source: StoreSource,
  writer: { readonly id: string; readonly lastForeign: number },
): Promise<'continued' | 'absent' | 'incomplete' | 'intact'> {
  const segments = await timeline.segments(firstNeeded(progress))
  const foreign = segments.filter((segment) => segment.writer !== writer.id)
  if (foreign.some(({ sequence }) => sequence > writer.lastForeign)) return 'continued'
  for (const segment of foreign.filter((each) => each.sequence > progress.sequence && isPoint(each)))
    if (await hasOtherChanges(timeline, progress, source, segment).catch(falseIfUnreadable)) return 'continued'
  const isStored = ({ sequence }: SegmentInfo) => sequence <= progress.sequence
  if (progress.sequence > 0 && !segments.some(isStored) && !(await timeline.segments()).some(isStored)) return 'absent'
  return (await hasChain(timeline, progress, segments).catch(falseIfUnreadable)) ? 'intact' : 'incomplete'
}

/**
 * One segment that the progress lacks may be a replaced writer's, or all that the store had archived before it was
 * reverted. Only in the first case does the store's history have the same changes.
 */
async function hasOtherChanges(
  timeline: Timeline,
  progress: Progress,
  source: StoreSource,
  segment: SegmentInfo,
): Promise<boolean> {
  const { previous, point, pages } = await timeline.read(segment)
  if (progress.positions === null || progress.previous === null || previous !== progress.previous) return false
  let difference = await checksumOf(pages)
  for (let { positions } = progress; ;) {
    const changes = await source.readChanges(positions, point!, true)
    if (changes === null) return true
    difference -= await checksumOf(changes.pages)
    if (changes.isComplete) return difference !== 0
    positions = changes.positions
  }
}

/** It is a sum, because the order of the records depends on the groups that the shards are in. */
async function checksumOf(pages: readonly Uint8Array[]): Promise<number> {
  let sum = 0
  for (const page of pages) {
    for (const { text } of recordsOf(page)) sum += crc32(text)
    await afterTick()
  }
  return sum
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
