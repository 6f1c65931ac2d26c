/**
 * Maintainer is the work of the elected process: it builds the totals, and then applies the changes of the view.
 *
 * A build needs no snapshot, so writers cannot end it, and a successor continues it. It watches the view from before its
 * first page, and alternates between pages and changes.
 *
 * Invariants:
 * 1. A page is requested only after the earlier changes have been taken from the watch, and is applied before the later
 *    ones. The last thing applied to a key is therefore its latest state, once the watch has caught up.
 * 2. A change beyond the scanned keys is dropped, because a later page shows it. A page therefore has only new keys.
 * 3. The phase becomes `current` only when the watch has passed everything that was read outside it.
 * 4. The memory is that of two pages and of the watch's buffer.
 */
import { fromLatin1 } from '../base/bytes.js'
import { CompactedError } from '../base/errors.js'
import { backoff } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { pause, Waiters } from '../base/waiting.js'
import { warnOnce } from '../base/warn-once.js'
import type { DecodingWatch, WatchChange } from '../kv/kv.js'
import { chunksOf } from '../view/chunks.js'
import {
  type Failure,
  failuresOf,
  isBuilt,
  isStopped,
  requestKeyOf,
  sweepTotals,
  type TotalsRecord,
} from '../view/stored-totals.js'
import { Bookmarks } from './bookmarks.js'
import { contributionOf, relativeNameOf } from './contribution.js'
import { type Definition, isHistoryGone, newBuild, recordKeyOf, subjectOf, tryAgain, watchOwn } from './definition.js'
import { type Change, Ledger, type Step, superseded } from './ledger.js'

const retriesPerStep = 100

/** Rejects with RefusedError `TOTALS_MISMATCH` unless the process's function agrees with the stored contributions. */
export type ConfirmFunction = (record: TotalsRecord, signal: AbortSignal) => Promise<void>

/** A history that is too short would otherwise cause one build after another, without a pause. */
const promptRestarts = 3
const maxRestartDelayMs = 5000

/** Maintains the totals until it rejects, which it does when the signal aborts. */
export async function maintain(definition: Definition, confirm: ConfirmFunction, elected: AbortSignal): Promise<never> {
  const { runtime } = definition
  for (let restarts = 0; ; restarts++) {
    const { signal, abort } = linkSignals([elected])
    const startMs = runtime.nowMs()
    try {
      await new Maintainer(definition, signal).run(confirm)
    } catch (error) {
      if (error !== superseded) throw error
    } finally {
      abort()
    }
    if (runtime.nowMs() - startMs > maxRestartDelayMs) restarts = 0
    if (restarts < promptRestarts) continue
    warnOnce(
      'QUORATE_TOTALS',
      `the ${subjectOf(definition)} keep starting over, probably because the store's history is too short for them: raise \`tuning.historyBytes\``,
    )
    await pause(runtime, backoff(restarts - promptRestarts, 100, maxRestartDelayMs), elected)
  }
}

class Maintainer {
  readonly #definition: Definition
  readonly #signal: AbortSignal
  /** Delivers the record, and the requests of readers. */
  readonly #control: DecodingWatch
  readonly #waiters = new Waiters()
  #ledger!: Ledger
  #hasNews = false
  #isRequested = false

  constructor(definition: Definition, signal: AbortSignal) {
    this.#definition = definition
    this.#signal = signal
    const range = { gte: recordKeyOf(definition), lte: requestKeyOf(definition.root) }
    this.#control = watchOwn(definition.kv, { ...range, signal })
    this.#control.takesBatches = true
  }

  readonly #wake = (): void => {
    this.#hasNews = true
    this.#waiters.wakeAll()
  }

  async run(confirm: ConfirmFunction): Promise<never> {
    const definition = this.#definition
    const { kv, digest } = definition
    const signal = this.#signal
    await this.#control.ready
    const ledger = new Ledger(definition, await kv.get(recordKeyOf(definition), { signal }), signal)
    this.#ledger = ledger
    if (ledger.record.function !== digest) {
      await confirm(ledger.record, signal)
      // The part that another function has built is not confirmed.
      if (isBuilt(ledger.record)) await ledger.write({ function: digest })
      else await this.#startBuild()
    }
    await this.#retryFailures()
    this.#sweep()
    try {
      return await this.#follow()
    } catch (error) {
      if (!isHistoryGone(error)) throw error
      await this.#startBuild()
      throw superseded
    }
  }

  /** The earlier sums serve stale reads meanwhile, unless they lack a value. */
  #startBuild(): Promise<void> {
    const { record } = this.#ledger
    return this.#ledger.write({ ...newBuild(this.#definition), served: isStopped(record) ? null : record.served })
  }

  #sweep(): void {
    const { kv, root } = this.#definition
    // The next maintainer tries again.
    this.#ledger.patiently((wait) => sweepTotals(kv, root, wait)).catch(() => {})
  }

  /** A corrected function changes no key, so a new maintainer tries the failed values again, as a reader's request does. */
  async #retryFailures(): Promise<void> {
    const [definition, ledger, signal] = [this.#definition, this.#ledger, this.#signal]
    if (ledger.record.failures === 0) return
    const failures = failuresOf(definition.kv, definition.root, ledger.record.generation, { signal })
    for await (const chunk of chunksOf(failures, retriesPerStep)) {
      const changeOf = async ({ name }: Failure) => ({ name, contribution: await tryAgain(definition, name, signal) })
      const unsettled = this.#unsettled()
      await ledger.apply({
        changes: await Promise.all(chunk.map(changeOf)),
        fields: unsettled,
        fieldsUpTo: () => unsettled,
      })
    }
  }

  /** Returns the fields for a write after which some keys are ahead of the cursor. */
  #unsettled(): Step['fields'] {
    return { phase: this.#ledger.record.phase === 'scanning' ? 'scanning' : 'settling' }
  }

  async #follow(): Promise<never> {
    const { kv, format } = this.#definition
    const cursor = this.#ledger.record.cursor ?? undefined
    await using watch = watchOwn(kv, { prefix: format.prefix, cursor, signal: this.#signal })
    await watch.ready
    if (this.#ledger.record.phase === 'scanning') await this.#scan(watch)
    return await this.#applyChanges(watch)
  }

  async #scan(watch: DecodingWatch): Promise<void> {
    const ledger = this.#ledger
    for (let next: Promise<Change[]> | undefined = this.#readPage(ledger.record.scanned); next !== undefined;) {
      const page: Change[] = await next
      const { cursor } = watch
      const events = this.#take(watch)
      const afterEvents = watch.cursor
      const isLast = page.length < this.#ledger.keysPerStep
      const scanned = isLast ? null : page.at(-1)!.name
      next = isLast ? undefined : this.#readPage(scanned)
      // A failure of the writes leaves it behind.
      next?.catch(() => {})
      const fields = { cursor, scanned, phase: isLast ? 'settling' : 'scanning' } as const
      await ledger.apply({ changes: page, areNew: true, fields, fieldsUpTo: ({ name }) => ({ cursor, scanned: name }) })
      const changes = this.#changesOf(events).filter(({ name }) => scanned === null || name <= scanned)
      if (changes.length > 0) await ledger.apply({ changes, fields: { cursor: afterEvents }, fieldsUpTo: () => ({}) })
    }
  }

  #readPage(after: string | null): Promise<Change[]> {
    const definition = this.#definition
    const { kv, format } = definition
    const gt = after === null ? undefined : fromLatin1(format.encodedPrefix + after)
    return this.#ledger.patiently(async (wait) => {
      const page: Change[] = []
      for await (const entry of kv.scan({ ...wait, prefix: format.prefix, gt, limit: this.#ledger.keysPerStep }))
        page.push({ name: relativeNameOf(definition, entry.key), contribution: contributionOf(definition, entry) })
      return page
    })
  }

  async #applyChanges(watch: DecodingWatch): Promise<never> {
    const { runtime } = this.#definition
    const ledger = this.#ledger
    let sync: { isDone: boolean } | undefined
    const bookmarks = new Bookmarks(this.#definition, this.#signal, this.#wake)
    for (;;) {
      if (sync === undefined && this.#isRequested) {
        this.#isRequested = false
        await this.#retryFailures()
        sync = this.#startSync(watch)
      }
      this.#hasNews = false
      const events = this.#take(watch)
      const { phase, generation, served } = ledger.record
      if (sync === undefined && phase !== 'current') sync = this.#startSync(watch)
      const hasCaughtUp = sync?.isDone === true && events.length < this.#ledger.keysPerStep
      if (events.length > 0 || hasCaughtUp || bookmarks.isDue(ledger.record, watch)) {
        const { cursor } = watch
        const fields = hasCaughtUp ? ({ cursor, phase: 'current', served: generation } as const) : { cursor, phase }
        await ledger.apply({ changes: this.#changesOf(events), fields, fieldsUpTo: () => this.#unsettled() })
        if (hasCaughtUp) sync = undefined
        if (hasCaughtUp && served !== null && served !== generation) this.#sweep()
      } else if (!this.#hasNews) await this.#waiters.wait(runtime, bookmarks.intervalMs)
    }
  }

  /** When it is done, the watch has received every write that was acknowledged before this call. */
  #startSync(watch: DecodingWatch): { isDone: boolean } {
    const sync = { isDone: false }
    const onEnd = (isOpen: boolean) => {
      sync.isDone = isOpen
      this.#wake()
    }
    // The next `take` reports why a watch has ended.
    watch.sync().then(onEnd, () => {})
    return sync
  }

  /** Takes the next changes of the view, and attends to those of the record. */
  #take(watch: DecodingWatch): WatchChange[] {
    let news: WatchChange[]
    try {
      news = this.#control.take(Number.POSITIVE_INFINITY, this.#wake)
    } catch (error) {
      // The record may have gone back with its shard, which says nothing about the view.
      throw error instanceof CompactedError ? superseded : error
    }
    for (const { type, key } of news) {
      const isRecord = key.length === this.#definition.root.length
      if (isRecord && type === 'delete') throw superseded
      if (!isRecord && type === 'put') this.#isRequested = this.#hasNews = true
    }
    const changes = watch.take(this.#ledger.keysPerStep, this.#wake)
    // A poll and a step for each write would slow down the writers. A lone write is not delayed, because its writer may
    // be waiting to read it.
    if (changes.length > 0) watch.takesBatches = changes.findIndex(({ isLast }) => isLast) < changes.length - 1
    return changes
  }

  /** Returns the last change of each key. */
  #changesOf(events: readonly WatchChange[]): Change[] {
    const definition = this.#definition
    const last = new Map(events.map((event) => [relativeNameOf(definition, event.key), event]))
    return [...last].map(([name, event]) => ({
      name,
      contribution: event.type === 'put' ? contributionOf(definition, event) : null,
    }))
  }
}
