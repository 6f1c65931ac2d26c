/**
 * IndexBuildFinder lists the indexes, and separately those that are being built or have failed,
 * for one status handler.
 *
 * Invariants:
 * 1. A search reads every view's catalog, so it runs only on demand, one at a time, and for at most a tenth of the time.
 * 2. A read never rejects, and ends within the timeout. A longer search goes on, and a later read has its result.
 */
import { messageOf } from '../base/errors.js'
import { systemRuntime as runtime } from '../base/runtime.js'
import type { KV } from '../kv/kv.js'
import { type IndexSummary, listIndexes } from '../view/indexes/stored-indexes.js'

export interface IndexBuildReport {
  readonly indexBuilds: readonly IndexSummary[]
  /** How many were omitted from `indexBuilds`. */
  readonly moreIndexBuilds: number
  /** The first of the other indexes, and how many more there are. */
  readonly indexes?: readonly IndexSummary[]
  readonly moreIndexes?: number
  /** Why the indexes could not be listed, or null. */
  readonly indexesFailure: string | null
}

const maxBuilds = 100
const maxOthers = 10
const timeoutMs = 2000
/** A search that takes less than this is repeated for each read. */
const cheapSearchMs = 200

const failedReport = (indexesFailure: string) => ({ indexBuilds: [], moreIndexBuilds: 0, indexesFailure })

/** @internal */
export class IndexBuildFinder {
  readonly #kv: KV
  #report: IndexBuildReport = failedReport('The first search has not finished yet')
  #nextSearchMs = 0

  constructor(kv: KV) {
    this.#kv = kv
  }

  async read(): Promise<IndexBuildReport> {
    if (runtime.nowMs() < this.#nextSearchMs) return this.#report
    await new Promise<void>((resolve) => {
      const cancelTimeout = runtime.schedule(timeoutMs, resolve)
      void this.#search().finally(cancelTimeout).then(resolve)
    })
    return this.#report
  }

  async #search(): Promise<void> {
    const startMs = runtime.nowMs()
    this.#nextSearchMs = Number.POSITIVE_INFINITY
    const indexBuilds: IndexSummary[] = []
    const indexes: IndexSummary[] = []
    let [moreIndexBuilds, moreIndexes] = [0, 0]
    try {
      for await (const index of listIndexes(this.#kv, '', { timeoutMs })) {
        if (index.state === 'building' || index.state === 'failed') {
          if (indexBuilds.length < maxBuilds) indexBuilds.push(index)
          else moreIndexBuilds++
        } else if (indexes.length < maxOthers) indexes.push(index)
        else moreIndexes++
      }
      this.#report = { indexBuilds, moreIndexBuilds, indexes, moreIndexes, indexesFailure: null }
      this.#nextSearchMs = startMs + 10 * (runtime.nowMs() - startMs - cheapSearchMs)
    } catch (error) {
      this.#report = failedReport(messageOf(error))
      this.#nextSearchMs = 0
    }
  }
}
