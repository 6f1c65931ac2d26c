/** Limits how long the queue waits for a group that may be unavailable, without cancelling the request. */
import type { Runtime } from '../base/runtime.js'

export const overdue = Symbol('overdue')

/** Settles as `work` does, or resolves to `overdue` after `limitMs`. A later rejection of `work` is handled. */
export function waitAtMost<Result>(
  runtime: Runtime,
  limitMs: number,
  work: Promise<Result>,
): Promise<Result | typeof overdue> {
  return new Promise((resolve, reject) => {
    const cancel = runtime.schedule(limitMs, () => resolve(overdue))
    work.finally(cancel).then(resolve, reject)
  })
}
