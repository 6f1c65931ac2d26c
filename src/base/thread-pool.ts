/**
 * Limits the share of Node.js's thread pool that the writes of stores occupy. A write to a hung disk keeps its thread,
 * and with all threads taken the application could neither read a file nor resolve the name of another member.
 *
 * Invariants:
 * 1. The writes that one JavaScript thread makes leave one thread of the pool free, if the pool has at least four.
 * 2. Writes start in the order of their calls. Their callers limit how many wait.
 */

const { UV_THREADPOOL_SIZE: poolSize = '' } = process.env
/** With fewer than three, a commit could wait for a compaction and a flush. */
const maxRunning = Math.max(3, (Number.parseInt(poolSize, 10) || 4) - 1)
const waiting: (() => void)[] = []
let running = 0

/** Runs a call that occupies one thread of the pool until the disk responds. It must not call this function itself. */
export async function withPoolThread<Result>(call: () => Promise<Result>): Promise<Result> {
  if (running < maxRunning) running++
  else await new Promise<void>((resolve) => waiting.push(resolve))
  try {
    return await call()
  } finally {
    const next = waiting.shift()
    if (next === undefined) running--
    else next()
  }
}
