/**
 * Deletes the segments of a timeline that its retention no longer needs.
 *
 * Invariants:
 * 1. Every point within the retention stays restorable, and so does the last one before it.
 * 2. A segment is deleted only after the head has announced that, so a reader can tell it from a lost one.
 * 3. Only objects with the names that an archiver gives are deleted.
 */
import { firstNeeded, type Progress } from './progress.js'
import { isPoint, parseName, type Timeline } from './timeline.js'

const parallelDeletes = 8

/** Deletes the segments before `progress.keptFrom`, and resolves to the `keptFrom` that the next head may announce. */
export async function prune(timeline: Timeline, progress: Progress, cutoffMs: number): Promise<number> {
  const deletes: string[] = []
  const flush = () => Promise.all(deletes.splice(0).map((name) => timeline.delete(name)))
  let needed = firstNeeded(progress)
  let lastExpired = { atMs: Number.NEGATIVE_INFINITY, base: needed }
  for await (const name of timeline.names()) {
    const completeName = name.replace(/\.\d+\.partial$/, '')
    const segment = parseName(completeName)
    if (segment === undefined) continue
    if (segment.sequence < progress.keptFrom && deletes.push(name) === parallelDeletes) await flush()
    if (name !== completeName || !isPoint(segment) || segment.base < progress.keptFrom) continue
    if (segment.atMs > cutoffMs) needed = Math.min(needed, segment.base)
    else if (segment.atMs > lastExpired.atMs) lastExpired = segment
  }
  await flush()
  return Math.min(needed, lastExpired.base)
}
