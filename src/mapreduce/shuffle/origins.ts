/**
 * Origins keep the values for `reduce` in input order when each map task reads one shard, so that the inputs of the
 * tasks are interleaved. In the runs of such tasks, each value is preceded by its origin, which is the key of its
 * record. The runs are merged by origin.
 *
 *     origin := sharedLength varint, suffixLength varint, suffix bytes
 *
 * `sharedLength` is the length of the prefix that an origin shares with the previous origin in its group.
 *
 * Invariants:
 * 1. Origins never decrease within a group.
 * 2. Values with the same origin stay in the order in which they were emitted.
 */
import { commonLength } from '../../base/bytes.js'
import type { ByteBuilder } from '../../base/values/byte-builder.js'
import type { AnyJob } from '../api/job.js'
import type { RunReader } from './run-reader.js'

export const noOrigin: Uint8Array = new Uint8Array(0)

/** Whether the runs of a job have origins. `byShards` means that each map task reads one shard. */
export function hasOrigins(job: AnyJob, byShards: boolean | undefined): boolean {
  return byShards === true && job.unordered !== true
}

export function writeOrigin(run: ByteBuilder, origin: Uint8Array, previous: Uint8Array): void {
  const shared = commonLength(origin, previous)
  run.varint(shared)
  run.varint(origin.length - shared)
  run.raw(origin, shared)
}

/** Merges the values of one group from several runs, in order of their origins. */
export class OriginMerge {
  /** A binary min-heap by origin. */
  readonly #heap: RunReader[]

  constructor(readers: readonly RunReader[]) {
    this.#heap = readers.filter((reader) => reader.loadOrigin())
    for (let at = (this.#heap.length >> 1) - 1; at >= 0; at--) this.#siftDown(at)
  }

  /** Returns the run that holds the next value, or undefined at the end of the group. */
  next(): RunReader | undefined {
    const heap = this.#heap
    if (heap[0]?.loadOrigin() === false) {
      heap[0] = heap[heap.length - 1]!
      heap.pop()
    }
    if (heap.length > 1) this.#siftDown(0)
    return heap[0]
  }

  #siftDown(from: number): void {
    const heap = this.#heap
    const reader = heap[from]!
    let at = from
    for (let child = 2 * at + 1; child < heap.length; child = 2 * at + 1) {
      if (child + 1 < heap.length && heap[child + 1]!.isEarlier(heap[child]!)) child++
      if (reader.isEarlier(heap[child]!)) break
      heap[at] = heap[child]!
      at = child
    }
    heap[at] = reader
  }
}
