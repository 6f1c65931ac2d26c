/**
 * Progress is how far an archive has come. The archived store keeps it, so that any member can continue the work, and
 * so that a copy of the store can tell that the archive has gone on without it. The functions here are pure.
 *
 * Invariant: the segments from `base.from`, and from `copy.from`, to `sequence` have every change since that copy began.
 */
import type { ArchiveStatus } from '../../base/archive-types.js'
import { isPoint, parseName } from './timeline.js'

/** The key from which a base copy continues in some shards, as a latin1 string. */
export interface CopyCursor {
  readonly shards: readonly number[]
  readonly from: string
}

interface Base {
  /** Its first segment. */
  readonly from: number
  /** The `digest` of the progress before that segment. */
  readonly digest: number
  readonly bytes: number
  readonly startedAtMs: number
  /** What remains to be read. */
  readonly cursors: readonly CopyCursor[]
}

export interface Progress {
  readonly timeline: string
  /** The id of the point of an earlier timeline of this store, from which this one began. */
  readonly parent?: string | undefined
  readonly keyId: string
  readonly startedAtMs: number
  /** Since when there has been no `lastPoint`. */
  readonly sinceMs: number
  /** The number and the name of the last segment. The name is null after a gap. */
  readonly sequence: number
  readonly previous: string | null
  /** The running CRC-32 of the segments' names, which tells the chain from one with a replaced writer's segment. */
  readonly digest: number
  /** The head permits deleting the segments before this one. */
  readonly keptFrom: number
  /** For each shard, the revision up to which the changes are stored. Null at the start, and after a gap. */
  readonly positions: readonly number[] | null
  /** The base copy on which new points rest, and its successor, which no point uses yet. */
  readonly base: Base | null
  readonly copy: Base | null
  /** The size of the changes since the latest base copy began. */
  readonly changeBytes: number
  /** A point of an empty store has no id. */
  readonly lastPoint: { readonly atMs: number; readonly startedAtMs: number; readonly id?: string } | null
  readonly lastGap: ArchiveStatus['lastGap']
}

/** A restore reads about this many segments at most besides its base: those of a busy day, or of two idle weeks. */
const maxSegmentsPerBase = 20_000
const minChangeBytes = 64 * 1024 * 1024

/** `earlier` belongs to the timeline that the store had before. */
export function newProgress(timeline: string, keyId: string, nowMs: number, earlier?: Progress): Progress {
  const nothing = { previous: null, positions: null, base: null, copy: null, lastPoint: null, lastGap: null }
  return {
    timeline,
    parent: earlier?.lastPoint?.id ?? earlier?.parent,
    keyId,
    startedAtMs: nowMs,
    sinceMs: nowMs,
    sequence: 0,
    digest: 0,
    keptFrom: 1,
    changeBytes: 0,
    ...nothing,
  }
}

/** Ends the chain. There is no further point until a new base is complete. */
export function withGap(progress: Progress): Progress {
  const lastGap = progress.lastPoint === null ? progress.lastGap : { fromMs: progress.lastPoint.atMs, toMs: null }
  return { ...progress, previous: null, positions: null, base: null, copy: null, lastGap }
}

export function withNewCopy(progress: Progress, nowMs: number): Progress {
  const cursors = [{ shards: [...progress.positions!.keys()], from: '' }]
  const { sequence, digest } = progress
  return { ...progress, changeBytes: 0, copy: { from: sequence + 1, digest, bytes: 0, startedAtMs: nowMs, cursors } }
}

/** A new base shortens restores, and lets the retention delete the old one. */
export function needsCopy(progress: Progress, retentionMs: number, nowMs: number): boolean {
  const { base, copy, changeBytes, sequence } = progress
  if (copy !== null) return false
  if (base === null) return true
  return (
    changeBytes > Math.max(2 * base.bytes, minChangeBytes) ||
    // A large base has many segments of its own.
    sequence - base.from > maxSegmentsPerBase + base.bytes / (1024 * 1024) ||
    (changeBytes > 0 && Math.abs(nowMs - base.startedAtMs) > retentionMs / 2)
  )
}

/** Returns undefined unless the chain ends with a point. */
export function revisionsOfLastPoint({ previous, positions }: Progress): readonly number[] | undefined {
  const last = parseName(previous ?? '')
  return last !== undefined && isPoint(last) ? positions! : undefined
}

/** The first segment that future points may need. */
export const firstNeeded = ({ base, copy, sequence }: Progress): number => (base ?? copy)?.from ?? sequence + 1
