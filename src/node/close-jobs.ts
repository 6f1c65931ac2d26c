/** Closes the job runner of a node or local store, whose temporary files may be on a disk that hangs. */
import { utimes } from 'node:fs/promises'
import { unlessStalled } from '../base/disk-wait.js'
import { syncPath } from '../base/files.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import type { JobRunner } from '../mapreduce/runner.js'

/**
 * Jobs may take long to end for other reasons, so this waits for as long as `directory` accepts a write. It rejects
 * with `DISK_STALLED` otherwise.
 */
export function closeJobs(runner: JobRunner, runtime: Runtime, directory: string): Promise<void> {
  // A real disk cannot be judged by a simulated clock.
  if (runtime !== systemRuntime) return runner.close()
  const checkProgress = async () => {
    const nowSeconds = runtime.wallClockMs() / 1000
    await utimes(directory, nowSeconds, nowSeconds)
    await syncPath(directory)
    return true
  }
  return unlessStalled(runner.close(), { runtime, location: directory, checkProgress })
}
