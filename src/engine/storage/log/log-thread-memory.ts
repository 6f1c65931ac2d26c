/**
 * The memory that `LogThread` shares with its thread. It holds one call at a time. Messages would cost several times as
 * much per call, and every commit makes one.
 */

export const Call = { none: 0, open: 1, close: 2, write: 3, fill: 4, sync: 5, syncDirectory: 6 } as const
export type Call = (typeof Call)[keyof typeof Call]

/** Which side may use the memory: the thread while it is `requested`, and otherwise the caller. */
export const State = { done: 0, requested: 1, failed: 2 } as const

/** The indexes of `numbers`. The thread returns a new descriptor in `descriptor`. */
export const Field = { call: 0, descriptor: 1, position: 2, length: 3, flags: 4 } as const

/** A larger write is made in several calls. */
export const dataBytes = 2 * 1024 * 1024
const headerBytes = 4096
export const memoryBytes = headerBytes + dataBytes

export function viewsOf(memory: SharedArrayBuffer) {
  return {
    state: new Int32Array(memory, 0, 1),
    numbers: new Float64Array(memory, 8, Object.keys(Field).length),
    /** `length` bytes to write, a path, or the fields of an error as JSON. */
    data: Buffer.from(memory, headerBytes),
  }
}
