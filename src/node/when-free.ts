/** Waits for a data directory or a port that another process still holds, as a predecessor does during a reload. */
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import { keepAlive } from './lifecycle.js'

const pollMs = 25

interface WhenFreeOptions {
  readonly directoryTimeoutMs?: number | undefined
  readonly runtime?: Runtime | undefined
  readonly signal?: AbortSignal | undefined
}

/** Repeats `open` until the timeout, and then rejects with its last error. Waiters are served in no order. */
export async function whenFree<Result>(options: WhenFreeOptions, open: () => Promise<Result>): Promise<Result> {
  const { directoryTimeoutMs = 0, runtime = systemRuntime, signal } = options
  const deadlineMs = runtime.nowMs() + directoryTimeoutMs
  for (;;) {
    try {
      return await open()
    } catch (error) {
      const isInUse = /^(?:FOLDER_IN_USE|EADDRINUSE)$/.test(Object(error).code)
      if (!isInUse || runtime.nowMs() >= deadlineMs) throw error
    }
    await pause(runtime, pollMs, signal).finally(keepAlive(runtime))
  }
}
