/** The options of the calls of locks. */
import { defined, nested, number, runtime, shape, signal, string, waitShape } from '../base/options/option-kinds.js'
import { conditions, putExpiry } from '../kv/option-shapes.js'

export const lockSettings = shape({
  prefix: defined(string),
  session: nested(shape({ ttlMs: number, lockDelayMs: number })),
  label: string,
})
const acquire = shape({ ...waitShape, label: string, ttlMs: number, mode: string })

export const lockShapes = {
  locks: shape({ ...lockSettings, runtime }),
  acquire,
  run: shape({ ...acquire, onLost: string }),
  guardedPut: shape({ ...waitShape, ...conditions, ...putExpiry }),
  guardedDelete: shape({ ...waitShape, ...conditions }),
  listLocks: shape({ ...waitShape, prefix: defined(string) }),
  watchLock: shape({ signal }),
}
