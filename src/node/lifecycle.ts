/** Helpers for the lifetime of a node or local store: keeping the process alive, emitting events, and closing. */

import { detached } from '../base/detached.js'
import { type Cancel, keepProcessAlive, queueMicrotask, type Runtime, systemRuntime } from '../base/runtime.js'

export type Closer = () => Promise<void> | void

/** Runs every closer in order, even if some fail, and then rejects with the first failure. */
export async function closeInOrder(closers: readonly Closer[]): Promise<void> {
  const failures: unknown[] = []
  for (const close of closers) {
    try {
      await close()
    } catch (error) {
      failures.push(error)
    }
  }
  if (failures.length > 0) throw failures[0]
}

/** Keeps the process alive until the returned function is called. It does nothing under a simulated runtime. */
export function keepAlive(runtime: Runtime): Cancel {
  return runtime === systemRuntime ? keepProcessAlive() : () => {}
}

/**
 * Calls the application's listeners from inside the node's own work. An error that a listener throws must not stop a
 * group, so it is rethrown from a microtask, where the application sees it as an uncaught exception.
 */
export function emitSafely(emit: () => void): void {
  try {
    detached(emit)
  } catch (error) {
    queueMicrotask(() => {
      throw error
    })
  }
}
