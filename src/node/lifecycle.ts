/** Helpers for the lifetime of a node or local store: keeping the process alive, emitting events, and closing. */

import { inBackground } from '../base/background.js'
import { detached } from '../base/detached.js'
import { QuorateError } from '../base/errors.js'
import { type Cancel, keepProcessAlive, queueMicrotask, type Runtime, systemRuntime } from '../base/runtime.js'
import { signalOf, unlessAborted, type Wait } from '../base/signals.js'

export type Closer = () => Promise<void> | void

/** Whether closing has stopped waiting for a hung disk. */
export function isDiskStall(error: unknown): error is QuorateError {
  return error instanceof QuorateError && error.code === 'DISK_STALLED'
}

/**
 * Runs every closer in order, even if some fail, and then rejects with the first failure. A hung disk takes precedence,
 * because the caller must know that the process cannot exit.
 */
export async function closeInOrder(closers: readonly Closer[]): Promise<void> {
  const failures: unknown[] = []
  for (const close of closers) {
    try {
      await close()
    } catch (error) {
      failures.push(error)
    }
  }
  if (failures.length > 0) throw failures.find(isDiskStall) ?? failures[0]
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

/**
 * Applies the caller's `signal` and `timeoutMs` to the opening of a store. The steps of opening cannot be interrupted,
 * so a store that opens too late is closed.
 */
export async function openWithin<Store extends { close(): Promise<void> }>(
  options: Wait & { readonly runtime?: Runtime | undefined },
  open: () => Promise<Store>,
): Promise<Store> {
  const { signal, release } = signalOf(options, options.runtime ?? systemRuntime, 'The store did not open')
  signal.throwIfAborted()
  const opening = open()
  try {
    return await unlessAborted(opening, signal)
  } catch (error) {
    inBackground(opening.then((store) => store.close()).catch(() => {}))
    throw error
  } finally {
    release()
  }
}
