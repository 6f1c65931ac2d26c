/**
 * BufferedPairs is the in-memory storage of a map buffer between two segments. Its implementations combine values
 * (combined-pairs.ts), list them (listed-pairs.ts) or store them with their origins (origin-pairs.ts).
 *
 * Invariants of all implementations:
 * 1. The values of a key are written in the order in which they were emitted.
 * 2. A key forms one group in a segment, and the groups are in byte order of their keys.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { ByteBuilder } from '../../base/values/byte-builder.js'
import type { JobKey } from '../api/job.js'

export const maxKeyBytes = 64 * 1024
/** The limit for a sorted key (sorted-values.ts): a key and a sort value, each doubled by escaping, and terminators. */
export const maxSortedKeyBytes = 5 * maxKeyBytes

export function keyTooLarge(): InvalidArgumentError {
  return new InvalidArgumentError(`emit: the key is longer than ${maxKeyBytes} bytes`, 'KEY_TOO_LARGE')
}

export interface BufferedPairs {
  readonly isEmpty: boolean
  /** Sets the origin of the following pairs: the key of the record that is being mapped. */
  setOrigin?(origin: Uint8Array): void
  add(key: JobKey, value: unknown): void
  /** Whether the pairs should now be flushed as a segment. */
  isFull(memoryBytes: number): boolean
  /** Writes every group to the run that `runs` chooses for its key. */
  write(runs: RunChooser): void
  clear(): void
}

/** The runs of a segment. There is one run for each part of the output. */
export interface RunChooser {
  /** Returns the run for the key that is stored in `bytes` from `start` to `end`. */
  runOf(bytes: Uint8Array, start: number, end: number): ByteBuilder
  /** Empties all runs. */
  reset(): void
}
