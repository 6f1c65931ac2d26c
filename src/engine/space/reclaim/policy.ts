/**
 * Decides how much garbage a database may keep. Removing garbage rewrites the live data around it, so that must pay.
 *
 * Invariants:
 * 1. While space is plentiful, the garbage of a steady workload is left to LevelDB's own compactions.
 * 2. The tolerance shrinks with the space above the reserve, so garbage is removed before it causes refused writes.
 */

/** Less garbage than this is never worth a compaction. */
export const minGarbageBytes = 64 * 1024
/** While space is plentiful, neither is less than this. */
const negligibleBytes = 4 * 1024 * 1024
/** LevelDB merges nothing until it has four tables in level 0, the write buffer, and the one that is being converted. */
const unmergedBuffers = 6

export interface Situation {
  /** The size of the database's files. */
  readonly storedBytes: number
  readonly writeBufferBytes: number
  /** The recent rate of puts. */
  readonly putBytesPerSecond: number
  readonly freeBytes: number
  readonly reserveBytes: number
}

export interface Tolerance {
  /** A sweep starts when the database has this much garbage. */
  readonly bytes: number
  /** It compacts the tables that have at least this share of garbage. */
  readonly share: number
}

export function toleranceOf(situation: Situation): Tolerance {
  const { storedBytes, writeBufferBytes, putBytesPerSecond, freeBytes, reserveBytes } = situation
  // Space that the workload would fill again within an hour is not worth freeing, up to what LevelDB normally keeps.
  const turnover = Math.min(3600 * putBytesPerSecond, storedBytes / 2 + unmergedBuffers * writeBufferBytes)
  const usual = Math.max(negligibleBytes, storedBytes / 5, turnover)
  // Refused writes resume only some way above the reserve.
  const spareBytes = freeBytes - 1.25 * reserveBytes
  const affordable = Math.max(minGarbageBytes, freeBytes / 64, spareBytes / 2)
  return { bytes: Math.min(usual, affordable), share: affordable < storedBytes / 5 ? 1 / 16 : 1 / 8 }
}
