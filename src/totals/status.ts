/** Reads the state of totals, and measures their lag. It needs no function and writes nothing, so any process can. */
import { signalOf } from '../base/signals.js'
import type { KV, WaitOptions } from '../kv/kv.js'
import { describeTotals, isBuilt, isStopped, type TotalsRecord } from '../view/stored-totals.js'
import { isHistoryGone, watchOwn } from './definition.js'
import type { TotalsStatus } from './types.js'

/** Counting takes as long as reading the writes, so it ends here. */
export const maxLag = 10_000

/** Returns the part of the status that needs no measurement. */
export function stateOfTotals(record: TotalsRecord): Omit<TotalsStatus, 'lag'> {
  const { view, name, values, failures } = record
  const state = !isBuilt(record) ? 'building' : isStopped(record) ? 'stopped' : 'ready'
  return { view, name, state, values, failedValues: failures }
}

export async function statusOfTotals(kv: KV, record: TotalsRecord, wait: WaitOptions): Promise<TotalsStatus> {
  return { ...stateOfTotals(record), lag: isBuilt(record) ? await lagOf(kv, record, wait) : null }
}

/** Resolves to null if the history no longer reaches back to the record's cursor. */
export async function lagOf(kv: KV, { view, name, cursor }: TotalsRecord, wait: WaitOptions): Promise<number | null> {
  const timeoutMs = wait.timeoutMs ?? kv.context.requestTimeoutMs
  const failure = `The lag of the ${describeTotals(view, name)} was not measured`
  using limited = signalOf({ ...wait, timeoutMs }, kv.context.runtime, failure)
  let lag = 0
  try {
    await using watch = watchOwn(kv, { prefix: view, cursor: cursor!, signal: limited.signal })
    const { promise: isFull, resolve } = Promise.withResolvers<void>()
    const ended = watch.consume((changes) => {
      lag += changes.length
      if (lag >= maxLag) resolve()
    })
    await Promise.race([ended, isFull, watch.sync().then((isOpen) => (isOpen ? undefined : ended))])
    return Math.min(lag, maxLag)
  } catch (error) {
    if (isHistoryGone(error)) return null
    throw error
  }
}
