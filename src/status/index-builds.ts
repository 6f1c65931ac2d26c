/**
 * IndexBuildFinder finds the indexes that are being built or have failed, for one status handler.
 *
 * Invariants:
 * 1. A search reads every view's catalog, so it runs only on demand, one at a time, and for at most a tenth of the time.
 * 2. A read never rejects, and ends within the timeout. A longer search goes on, and a later read has its result.
 */
import { messageOf } from '../base/errors.js'
import { systemRuntime as runtime } from '../base/runtime.js'
import type { KV } from '../kv/kv.js'
import { type IndexSummary, listIndexes } from '../kv/views/stored-indexes.js'

export interface IndexBuildReport {
  readonly indexBuilds: readonly IndexSummary[]
  /** How many were omitted from `indexBuilds`. */
  readonly moreIndexBuilds: number
  /** Why the indexes could not be listed, or null. */
  readonly indexesFailure: string | null
}

const maxBuilds = 100
const timeoutMs = 2000
/** A search that takes less than this is repeated for each read. */
const cheapSearchMs = 200

const failedReport = (indexesFailure: string) => ({ indexBuilds: [], moreIndexBuilds: 0, indexesFailure })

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
    let count = 0
    try {
      for await (const index of listIndexes(this.#kv, '', { timeoutMs })) {
        if (index.state !== 'building' && index.state !== 'failed') continue
        count++
        if (count <= maxBuilds) indexBuilds.push(index)
      }
      this.#report = { indexBuilds, moreIndexBuilds: count - indexBuilds.length, indexesFailure: null }
      this.#nextSearchMs = startMs + 10 * (runtime.nowMs() - startMs - cheapSearchMs)
    } catch (error) {
      this.#report = failedReport(messageOf(error))
      this.#nextSearchMs = 0
    }
  }
}
