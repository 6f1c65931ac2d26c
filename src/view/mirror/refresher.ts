/**
 * Starts the background syncs of all mirrors of a store in the same tick, so that they share one request to each group.
 * They all run at the shortest interval that any of them needs.
 */
import { ControlLoop } from '../../base/control-loop.js'
import { getOrCreate } from '../../base/get-or-create.js'
import { type Cancel, runtimeOf } from '../../base/runtime.js'

interface Refresher {
  readonly loop: ControlLoop
  readonly intervals: Map<() => void, number>
}

const refreshers = new WeakMap<object, Refresher>()

/** Calls `refresh` at least once per interval, until the returned function is called. */
export function refreshEvery(store: object, intervalMs: number, refresh: () => void): Cancel {
  const { loop, intervals } = getOrCreate(refreshers, store, () => createRefresher(store))
  intervals.set(refresh, intervalMs)
  loop.wakeWithin(intervalMs)
  return () => {
    if (!intervals.delete(refresh) || intervals.size > 0) return
    loop.close()
    refreshers.delete(store)
  }
}

function createRefresher(store: object): Refresher {
  const intervals = new Map<() => void, number>()
  const loop: ControlLoop = new ControlLoop(runtimeOf(store), () => {
    for (const [refresh, intervalMs] of intervals) {
      loop.wakeWithin(intervalMs)
      refresh()
    }
  })
  return { loop, intervals }
}
