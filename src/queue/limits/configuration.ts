/**
 * StoredConfiguration reads, caches and changes the settings of a queue. They are stored as `config/{0}` to
 * `config/{7}`, so that a worker finds a copy while some Raft groups are unavailable.
 *
 * Invariants:
 * 1. One transaction writes all copies, so any copy is the truth.
 * 2. Settings are fresh for `freshMs` from the start of their read, and a change waits longer than that after its
 *    commit. A claim that begins after a change has resolved therefore obeys it, without a read for each claim.
 * 3. A slow read is repeated, because it is nearly stale when it arrives. If reads are slow twice in a row, freshness
 *    counts from the arrival, or nothing would ever start. Invariant 2 is then late by the duration of that read.
 * 4. Nothing is read unless a caller asks for the settings.
 */
import { HeldTime } from '../../base/held-time.js'
import { keepProcessAlive, type Runtime, systemRuntime } from '../../base/runtime.js'
import { sharedController, waitFor } from '../../base/signals.js'
import { overdue, pause, waitAtMost } from '../../base/waiting.js'
import type { KeyValue, WaitOptions } from '../../kv/kv.js'
import { formatTag } from '../../protocol/keys/sharding.js'
import type { QueueRecords } from '../records.js'
import { applyChanges } from './changes.js'
import type { ConfigureOptions, QueueConfiguration } from './types.js'

interface Reading {
  readonly settings: QueueConfiguration
  readonly since: HeldTime
}

const copies = 8
const freshMs = 100
/** It allows for clocks that drift by a tenth. */
const settleMs = 112
const slowReadMs = 90
const overdueMs = 250

/** A change cannot wait for a manual clock. It raises this number instead, which outdates all caches on that clock. */
const manualChanges = new WeakMap<Runtime, number>()

export class StoredConfiguration {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #keys: readonly string[]
  /** The copy that answered last. */
  #preferredKey: string
  #cached: (Reading & { readonly generation: number }) | undefined
  #refreshing: Promise<QueueConfiguration> | undefined
  #invalidations = 0
  #wasSlow = false

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
    this.#keys = Array.from({ length: copies }, (_, copy) => records.configurationPrefix + formatTag(String(copy)))
    this.#preferredKey = this.#keys[0]!
  }

  /** Returns the settings if they are fresh. When they are half stale, it refreshes them in the background. */
  peek(): QueueConfiguration | undefined {
    const cached = this.#cached
    if (cached?.generation !== this.#generation) return undefined
    const ageMs = cached.since.elapsedMs
    if (ageMs >= freshMs) return undefined
    // If the failure lasts, `current` reports it.
    if (ageMs >= freshMs / 2 && this.#refreshing === undefined) this.#refresh().catch(() => {})
    return cached.settings
  }

  /** Resolves to fresh settings, which the caller must not modify. Concurrent calls share a read. */
  current(options?: WaitOptions): Promise<QueueConfiguration> {
    const read = async () => this.peek() ?? this.#refresh()
    return waitFor(read, options, this.#runtime, 'The settings of the queue could not be read')
  }

  /** Drops the cached settings, and those that are being read. */
  invalidate(): void {
    this.#invalidations++
  }

  /** Writes the changes, and then waits until every cache is stale. */
  async change(changes: ConfigureOptions): Promise<{ before: QueueConfiguration; after: QueueConfiguration }> {
    const [records, runtime, keys] = [this.#records, this.#runtime, this.#keys]
    const { signal, timeoutMs } = changes
    const result = await records.kv.transaction(
      async (tx) => {
        const stored = (await tx.getMany(keys)).map((entry) => this.#decode(entry))
        const [before, after] = [stored[0]!, applyChanges(stored[0], changes)]
        for (const [copy, key] of keys.entries()) {
          if (JSON.stringify(stored[copy]) === JSON.stringify(after ?? {})) continue
          if (after === undefined) tx.delete(key)
          else tx.put(key, records.json.encode(after), { ttlMs: Number.POSITIVE_INFINITY })
        }
        return { before, after: after ?? {} }
      },
      { signal, timeoutMs },
    )
    this.invalidate()
    // Even a call that wrote nothing waits, because another call may just have made the same change.
    if (runtime.isManual) manualChanges.set(runtime, (manualChanges.get(runtime) ?? 0) + 1)
    else await pause(runtime, settleMs).finally(runtime === systemRuntime ? keepProcessAlive() : undefined)
    return result
  }

  get #generation(): number {
    return this.#invalidations + (this.#runtime.isManual ? (manualChanges.get(this.#runtime) ?? 0) : 0)
  }

  #decode(entry: KeyValue | undefined): QueueConfiguration {
    return entry === undefined ? {} : this.#records.decode<QueueConfiguration>(entry)
  }

  #refresh(): Promise<QueueConfiguration> {
    this.#refreshing ??= this.#readUntilFresh()
    return this.#refreshing
  }

  async #readUntilFresh(): Promise<QueueConfiguration> {
    try {
      for (;;) {
        const generation = this.#generation
        const { settings, since } = await this.#readAnyCopy()
        const [wasSlow, isSlow] = [this.#wasSlow, since.elapsedMs > slowReadMs]
        this.#wasSlow = isSlow
        if (generation !== this.#generation || (isSlow && !wasSlow)) continue
        this.#cached = { settings, generation, since: isSlow ? new HeldTime(this.#runtime) : since }
        return settings
      }
    } finally {
      this.#refreshing = undefined
    }
  }

  async #readAnyCopy(): Promise<Reading> {
    const done = sharedController()
    const read = async (key: string) => {
      const since = new HeldTime(this.#runtime)
      return { key, since, settings: this.#decode(await this.#records.kv.get(key, { signal: done.signal })) }
    }
    const first = read(this.#preferredKey)
    const early = await waitAtMost(this.#runtime, overdueMs, first).catch((): typeof overdue => overdue)
    if (early !== overdue) return early
    const others = this.#keys.filter((key) => key !== this.#preferredKey).map(read)
    // If all have failed, the error of the first is reported.
    const reading = await Promise.any([first, ...others]).catch(() => first)
    done.abort()
    this.#preferredKey = reading.key
    return reading
  }
}
