/**
 * A sweep goes through a database once, in key order, and compacts the tables that hold much garbage, in small steps.
 *
 * Invariants:
 * 1. A step starts only if its forecast fits into the free space.
 * 2. A step starts only if the tables that it may read are intact. After a compaction has met a corrupt table,
 *    LevelDB refuses all writes. The stock binary may also abort the process, or give the damage a valid checksum.
 * 3. A step that cannot start is skipped, because a later one may free the space that it needs.
 * 4. The contents of the database do not change.
 */
import { keyAfter } from '../../../base/bytes.js'
import type { Runtime } from '../../../base/runtime.js'
import type { Database } from '../../storage/leveldb/database.js'
import type { TableDescription } from '../../storage/leveldb/manifest.js'
import { bytesOf, Forecast, type ForecastOptions, isBefore, overlaps, type Span } from './forecast.js'
import { minGarbageBytes } from './policy.js'
import type { Sample } from './samples.js'
import { garbageShare, type Layout, type Survey } from './survey.js'

/** A step covers at most this many full tables, because `close` and the process's other databases wait for it. */
const tablesPerStep = 16
const noKey: Uint8Array = new Uint8Array(0)

export interface SweepOptions extends ForecastOptions {
  readonly database: Pick<Database, 'batch'>
  readonly survey: Survey
  readonly runtime: Runtime
  /** A table is compacted if at least this share of it is garbage. */
  readonly share: number
  /** Measures the space that a compaction may use. */
  readonly roomBytes: () => Promise<number>
  /** Waits for its turn, and compacts the span if it still fits then. Resolves to whether it did. */
  readonly compact: (span: Span, fits: () => Promise<boolean>) => Promise<boolean>
}

export class Sweep {
  readonly #options: SweepOptions
  /** No stored key ends with these bytes, because 16 of them are random. */
  readonly #unusedSuffix: Buffer
  /** The tables from this number on were written during the sweep, and are not verified. */
  #firstNewTable = 0
  #isComplete = true

  constructor(options: SweepOptions) {
    this.#options = options
    this.#unusedSuffix = Buffer.concat([Uint8Array.of(0), options.runtime.randomBytes(16)])
  }

  /** Resolves to false if a step was skipped. */
  async run(): Promise<boolean> {
    const { survey } = this.#options
    let layout = await survey.layout()
    this.#firstNewTable = layout.nextNumber
    if (await this.#convertBuffer(layout)) layout = await survey.layout()
    for (let from = noKey; ; layout = await survey.layout()) {
      const spans = await this.#nextSpans(layout, from)
      if (spans.length === 0) return this.#isComplete
      from = keyAfter(await this.#step(layout, spans))
    }
  }

  #isWasteful(garbageBytes: number, bytes: number): boolean {
    return garbageBytes >= Math.max(minGarbageBytes, this.#options.share * bytes)
  }

  /** Converts a write buffer with much garbage to a table, from which the steps can remove it. */
  async #convertBuffer(layout: Layout): Promise<boolean> {
    const { survey } = this.#options
    if (!this.#isWasteful(await survey.bufferGarbageBytes(layout.logBytes), layout.logBytes)) return false
    this.#isComplete = await this.#tryCompact(layout, null, 1)
    return this.#isComplete
  }

  /** Finds the next run of wasteful tables. Returns the spans of its first table, its first two tables, and so on. */
  async #nextSpans({ tables }: Layout, from: Uint8Array): Promise<Span[]> {
    const { survey, tableBytes } = this.#options
    const run: TableDescription[] = []
    for (const table of tables) {
      if (isBefore(table.lastKey, from)) continue
      if (this.#isWasteful(table.bytes * garbageShare(await survey.samplesOf(table)), table.bytes)) run.push(table)
      else if (run.length > 0 && run.every(({ level }) => level <= table.level)) break
      if (bytesOf(run) >= tablesPerStep * tableBytes) break
    }
    return run.map(({ lastKey }) => ({ firstKey: later(from, run[0]!.firstKey), lastKey }))
  }

  /** Compacts the largest of the spans that is safe, and returns the key up to which the sweep has come. */
  async #step(layout: Layout, spans: readonly Span[]): Promise<Uint8Array> {
    // These leave most of the room to the writes that go on meanwhile.
    for (let count = spans.length; count > 0; count >>= 1)
      if (await this.#tryCompact(layout, spans[count - 1]!, 1 / 4)) return spans[count - 1]!.lastKey
    const { firstKey, lastKey } = spans[0]!
    // The smallest step is one key inside the table, which may hold just one large value.
    const key = isBefore(firstKey, lastKey) ? this.#unusedKeyAfter(firstKey) : firstKey
    if (!(await this.#tryCompact(layout, { firstKey: key, lastKey: key }, 1))) this.#isComplete = false
    return lastKey
  }

  /** Resolves to false if the compaction is not safe. Without a span, it only converts the write buffer. */
  async #tryCompact(layout: Layout, span: Span | null, shareOfRoom: number): Promise<boolean> {
    const { survey, roomBytes, compact } = this.#options
    const forecast = new Forecast(layout, span, this.#options)
    const samples = new Map<TableDescription, Sample[]>()
    const fits = async () => forecast.neededBytes(samples) <= shareOfRoom * (await roomBytes())
    if (!(await fits())) for (const table of forecast.tables) samples.set(table, await survey.samplesOf(table))
    if (!(await fits())) return false
    for (const table of forecast.tables)
      if (table.number < this.#firstNewTable && !(await survey.isIntact(table))) return false
    if (span !== null) await this.#coverBareTables(layout, span)
    return compact(span ?? { firstKey: noKey, lastKey: noKey }, fits)
  }

  /**
   * LevelDB rewrites a table of the deepest level only to merge another one into it. A table that was a write buffer
   * can lie there with values and their tombstones, and nothing above it. Deleting an unused key puts something there.
   */
  async #coverBareTables({ tables }: Layout, span: Span): Promise<void> {
    const inSpan = tables.filter((table) => overlaps(table, span))
    const bare = inSpan.filter((one) => !inSpan.some((other) => other.level < one.level && overlaps(one, other)))
    const deep = bare.filter(({ level }) => level > 0 && inSpan.every((other) => other.level <= level))
    if (deep.length === 0) return
    const batch = this.#options.database.batch()
    for (const { firstKey } of deep) batch.del(this.#unusedKeyAfter(later(firstKey, span.firstKey)))
    await batch.write({ sync: true })
  }

  /** Returns an unused key that directly follows `key`, or `key` itself if it came from this method. */
  #unusedKeyAfter(key: Uint8Array): Uint8Array {
    const suffix = this.#unusedSuffix
    return suffix.equals(key.subarray(-suffix.length)) ? key : Buffer.concat([key, suffix])
  }
}

const later = (one: Uint8Array, other: Uint8Array) => (isBefore(one, other) ? other : one)
