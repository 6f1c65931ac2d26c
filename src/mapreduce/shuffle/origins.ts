/**
 * Origins: how values come to `reduce` in the order of the input when maps have a shard each, and so do not follow each
 * other in it. In their runs each value stands behind its origin, the key of its record, by which they are merged.
 *
 *     origin := bytes shared with the origin before in the group varint, length of the rest varint, rest
 *
 * Invariants:
 * 1. In a group, origins rise.
 * 2. Values with the same origin stay in the order of their emits.
 */
import { commonLength } from '../../base/bytes.js'
import type { AnyJob } from '../api/job.js'
import type { ByteBuilder } from '../util/byte-builder.js'
import type { RunReader } from './run-reader.js'

export const noOrigin: Uint8Array = new Uint8Array(0)

/** Whether the runs of a job have origins. `byShards`: its maps have a shard each. */
export function hasOrigins(job: AnyJob, byShards: boolean | undefined): boolean {
  return byShards === true && job.unordered !== true
}

export function writeOrigin(run: ByteBuilder, origin: Uint8Array, before: Uint8Array): void {
  const shared = commonLength(origin, before)
  run.varint(shared)
  run.varint(origin.length - shared)
  run.raw(origin, shared)
}

/** Tells which of the runs of one group has the next value. */
export class OriginMerge {
  /** A binary heap, the least origin at the top. */
  readonly #heap: RunReader[]

  constructor(readers: readonly RunReader[]) {
    this.#heap = readers.filter((reader) => reader.toOrigin())
    for (let at = (this.#heap.length >> 1) - 1; at >= 0; at--) this.#sink(at)
  }

  /** The run whose value has to be read now; undefined at the end of the group. */
  next(): RunReader | undefined {
    const heap = this.#heap
    if (heap[0]?.toOrigin() === false) {
      heap[0] = heap[heap.length - 1]!
      heap.pop()
    }
    if (heap.length > 1) this.#sink(0)
    return heap[0]
  }

  #sink(from: number): void {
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
