/**
 * HeldPairs: what a map buffer holds between two segments. Values are combined, listed, or kept with their origins.
 *
 * Invariants of all kinds:
 * 1. The values of a key leave in the order of their emits.
 * 2. A key is in one group of a segment, and groups are in byte order of their keys.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { JobKey } from '../api/job.js'
import type { ByteBuilder } from '../util/byte-builder.js'

export const maxKeyBytes = 64 * 1024
/** Of a sorted key (sorted-values.ts): key and place, twice as long where all is escaped, and their ends. */
export const maxSortedKeyBytes = 5 * maxKeyBytes

export function keyTooLarge(): InvalidArgumentError {
  return new InvalidArgumentError(`emit: a key of more than ${maxKeyBytes} bytes`, 'KEY_TOO_LARGE')
}

export interface HeldPairs {
  readonly isEmpty: boolean
  /** The pairs from now on are of the record with this key. */
  enter?(origin: Uint8Array): void
  add(key: JobKey, value: unknown): void
  /** Whether it is time to make a segment. */
  isFull(memoryBytes: number): boolean
  /** Writes all groups, each to the run that is chosen for its key. */
  write(runs: RunChooser): void
  clear(): void
}

/** The runs of a segment, one for each part of the output. */
export interface RunChooser {
  /** The run for a key, given by its bytes. */
  runOf(bytes: Uint8Array, start: number, end: number): ByteBuilder
  /** Forgets what was written. */
  reset(): void
}
