/**
 * Predicts which tables LevelDB may read when it compacts a range of keys, and how much free space it needs for that.
 *
 * LevelDB converts the write buffer to a table, and merges level 0 into level 1. Level by level, it then merges the
 * tables that overlap the range into the next level. It takes whole tables, and a table can span ten full tables of the
 * next level, so even one key reaches far. A merge deletes its inputs only after it has written all its outputs.
 *
 * Invariant: where the outcome depends on how an earlier merge splits its output, the worst case counts.
 */
import type { TableDescription } from '../../storage/leveldb/manifest.js'
import type { Sample } from './samples.js'
import type { Layout } from './survey.js'

/** LevelDB ends a table once it spans this many full tables of the next level. */
const maxSpannedTables = 10

/** A range of keys that includes both its ends. */
export type Span = Pick<TableDescription, 'firstKey' | 'lastKey'>

type Tables = readonly TableDescription[]
type SamplesByTable = ReadonlyMap<TableDescription, readonly Pick<Sample, 'key' | 'isGarbage' | 'isTombstone'>[]>

export const isBefore = (one: Uint8Array, other: Uint8Array): boolean => Buffer.compare(one, other) < 0

export const overlaps = (one: Span, other: Span): boolean =>
  !isBefore(one.lastKey, other.firstKey) && !isBefore(other.lastKey, one.firstKey)

export const bytesOf = (tables: Tables): number => sum(tables, ({ bytes }) => bytes)

export interface ForecastOptions {
  /** The size at which LevelDB ends a table. */
  readonly tableBytes: number
  /**
   * Whether to allow for garbage that survives a merge because its successor is not part of it, and for live data in a
   * table whose samples are all garbage. The stock binary needs that, because it refuses all writes once a compaction
   * has run out of space. quorate's build abandons the compaction.
   */
  readonly isCautious: boolean
}

/** One of the merges into a level that may happen. */
interface Merge {
  readonly level: number
  /** The inputs from that level. */
  readonly tables: Tables
  /** The inputs from the levels above lie between these keys. Undefined means no limit. */
  readonly after?: Uint8Array | undefined
  readonly before?: Uint8Array | undefined
}

export class Forecast {
  /** The tables that the compaction may read. */
  readonly tables: Tables
  readonly #layout: Layout
  readonly #span: Span | null
  readonly #options: ForecastOptions
  readonly #deepestLevel: number
  readonly #merges: Merge[]

  /** Without a span, only the write buffer is converted, after which LevelDB may merge level 0 of its own accord. */
  constructor(layout: Layout, span: Span | null, options: ForecastOptions) {
    this.#layout = layout
    this.#span = span
    this.#options = options
    this.#deepestLevel = layout.tables.reduce((deepest, { level }) => Math.max(deepest, level), 1)
    this.#merges = [{ level: 1, tables: this.#tablesIn(1) }]
    for (let level = 2; span !== null && level <= this.#deepestLevel; level++)
      this.#merges.push(...this.#mergesInto(level, span))
    this.tables = [...new Set([...this.#tablesIn(0), ...this.#merges.flatMap(({ tables }) => tables)])]
  }

  #tablesIn(level: number): Tables {
    return this.#layout.tables.filter((table) => table.level === level)
  }

  *#mergesInto(level: number, span: Span): Generator<Merge> {
    const tables = this.#tablesIn(level)
    const startOf = ({ firstKey }: Span) => tables.filter(({ lastKey }) => isBefore(lastKey, firstKey)).length
    const endOf = ({ lastKey }: Span) => tables.filter(({ firstKey }) => !isBefore(lastKey, firstKey)).length
    const merge = (start: number, end: number): Merge => ({
      level,
      tables: tables.slice(start, end),
      after: tables[start - 1]?.lastKey,
      before: tables[end]?.firstKey,
    })
    /** Counts how many of these tables one new table of the level above can span. */
    const reach = (neighbors: Tables) => {
      let count = 0
      for (let bytes = 0; count < neighbors.length && bytes <= maxSpannedTables * this.#options.tableBytes; count++)
        bytes += neighbors[count]!.bytes
      return count
    }
    const [start, end] = [startOf(span), endOf(span)]
    const earliest = start - reach(tables.slice(0, start).reverse())
    // A single key selects one table of the level above, which cannot reach far in both directions.
    if (isBefore(span.firstKey, span.lastKey)) yield merge(earliest, end + reach(tables.slice(end)))
    else for (let at = earliest; at <= start; at++) yield merge(at, at + reach(tables.slice(at)))
    // An existing table spans more if it was written with a larger table size.
    const sources = this.#tablesIn(level - 1).filter((table) => overlaps(table, span))
    if (sources.length > 0) yield merge(startOf(sources[0]!), endOf(sources.at(-1)!))
  }

  /** Returns the most space that the compaction takes at any time. A table without samples counts as all live. */
  neededBytes(samples: SamplesByTable = new Map()): number {
    // The tables at both ends of a merge reach beyond the inputs from above.
    const marginBytes = this.#options.isCautious ? 2 * this.#options.tableBytes : 0
    return (
      marginBytes + this.#layout.logBytes + Math.max(...this.#merges.map((merge) => this.#outputBytes(merge, samples)))
    )
  }

  #outputBytes({ level, tables, after, before }: Merge, samples: SamplesByTable): number {
    const isInput = (key: Uint8Array) => (!after || isBefore(after, key)) && (!before || isBefore(key, before))
    // An old value is dropped when it meets its successor. Outside the span, the successor may stay in level 1.
    const meetsSuccessor = (key: Uint8Array) =>
      !this.#options.isCautious || level <= 2 || overlaps(this.#span!, { firstKey: key, lastKey: key })
    return sum([...this.tables.filter((table) => table.level < level), ...tables], (table) => {
      const all = samples.get(table) ?? []
      const kept = all.filter(
        ({ key, isGarbage, isTombstone }) =>
          isInput(key) && (isTombstone ? level < this.#deepestLevel : !isGarbage || !meetsSuccessor(key)),
      )
      // An allowance for each table of pure garbage would add up to more than a full disk has, so none would be freed.
      if (all.length > 0 && kept.length === 0 && !this.#options.isCautious) return 0
      // The added sample allows for the error of sampling.
      return (table.bytes * (kept.length + 1)) / (all.length + 1)
    })
  }
}

function sum(tables: Tables, bytesOf: (table: TableDescription) => number): number {
  return tables.reduce((bytes, table) => bytes + bytesOf(table), 0)
}
