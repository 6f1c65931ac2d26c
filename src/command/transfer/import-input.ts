/**
 * ImportInput reads and checks the whole input of an import, and keeps its entries sorted by key in a temporary file.
 * It reads files as a job does, so it accepts the same encodings, compression and CSV layouts.
 *
 * Invariants:
 * 1. Every entry can be written, and no key occurs twice, so the result does not depend on the order of the writes.
 * 2. An invalid record is skipped and counted, or is an error `INVALID_RECORD` that names its file and line.
 * 3. Memory use is bounded by one split of the input and the buffer of the sort.
 */
import { commonLength, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import { unlessAborted } from '../../base/signals.js'
import type { JobInput } from '../../mapreduce/api/input.js'
import { defineJob, type InputRecord } from '../../mapreduce/api/job.js'
import { findColumn } from '../../mapreduce/formats/column-names.js'
import type { CsvReadOptions } from '../../mapreduce/formats/csv.js'
import { RecordReader } from '../../mapreduce/formats/entries.js'
import { resolvePosition } from '../../mapreduce/plan/input-position.js'
import { planFiles } from '../../mapreduce/plan/plan-files.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { ExternalSort } from '../../mapreduce/shuffle/external-sort.js'
import { TimeSlice } from '../../mapreduce/util/time-slice.js'
import { ownPrefix } from '../../protocol/keys/reserved-keys.js'
import { defaultLimits } from '../../protocol/limits.js'
import { withFlagHint } from '../flag-hints.js'
import { inputOptions } from '../jobs/job-input.js'
import { countOf, showProgress, warn } from '../terminal.js'
import { checkLineSize, type Entry, isOwnKey, limitAdvice, parseEntry } from './entry-lines.js'

export interface ImportInputOptions {
  readonly files: Extract<JobInput, { readonly kind: 'files' }>
  /** How the rows of CSV become entries. Without it, the input is JSON Lines. */
  readonly csv: { readonly column: string; readonly prefix: string } | undefined
  readonly keepLast: boolean
  readonly skipBadRecords: number
  readonly maxValueBytes: number
  readonly directory: string
  readonly signal: AbortSignal
}

/** What is sorted with a key. `record` is the number of the record in the input, and a `ttlMs` of 0 means none. */
type Sorted = readonly [record: number, value: Uint8Array, ttlMs: number]

const splitBytes = 1024 * 1024
const maxListedColumns = 50
const maxListedSkips = 10
const byteKeys = defineJob<Uint8Array, unknown>({ name: 'import', keys: 'bytes', map() {}, reduce() {} })

export class ImportInput {
  readonly #options: ImportInputOptions
  readonly #kind: 'csv' | 'lines'
  readonly #sort: ExternalSort
  #splits: readonly HeldSplit[] = []
  /** Whether the input has been read once, so that its skipped records have been reported. */
  #isChecked = false
  /** The number of distinct keys. */
  keys = 0
  /** The longest prefix that all keys share, or undefined if there is no key. */
  commonPrefix: Uint8Array | undefined

  constructor(options: ImportInputOptions) {
    this.#options = options
    this.#kind = options.csv === undefined ? 'lines' : 'csv'
    this.#sort = new ExternalSort(byteKeys, options.directory)
  }

  /** Reads and checks the input. Call it once, before the other methods. */
  async read(): Promise<void> {
    const { files, directory, signal, keepLast, skipBadRecords } = this.#options
    const plan = { splitBytes, records: this.#kind, maxTasks: Number.POSITIVE_INFINITY, skipBadRecords, signal }
    showProgress('reading the input')
    const planning = planFiles(files.paths, undefined, plan, { ...files, directory })
    // Standard input may stall, and a read of it cannot be aborted.
    const { splits } = await unlessAborted(planning, signal)
    this.#splits = splits as HeldSplit[]
    let entries = 0
    const skipped = await this.#eachEntry((entry, number) => {
      this.#sort.add(entry.key, [number, entry.value, entry.ttlMs ?? 0] satisfies Sorted)
      entries++
    })
    this.#isChecked = true
    await this.#eachGroup((key, values) => {
      this.keys++
      const shared = this.commonPrefix ?? Buffer.from(key)
      this.commonPrefix = shared.subarray(0, commonLength(shared, key))
      const [first, second] = values
      return second === undefined || keepLast ? undefined : this.#rejectDuplicate(key, first![0], second[0])
    })
    if (skipped > 0) warn('import', `skipped ${countOf(skipped, 'bad record')}`)
    else if (entries === 0) warn('import', 'the input has no records')
    if (entries > this.keys)
      warn('import', `skipped ${countOf(entries - this.keys, 'record')} whose key occurs again later`)
  }

  /** Calls `visit` for each entry in key order, and waits for it if it returns a promise. */
  each(visit: (entry: Entry) => unknown): Promise<void> {
    return this.#eachGroup((key, values) => {
      let last: Sorted | undefined
      for (const each of values) last = each
      return visit({ key, value: last![1], ttlMs: last![2] || undefined })
    })
  }

  /** Returns those of the prefixes, which are Latin-1 strings, that a key of the input starts with. */
  async usedPrefixes(prefixes: readonly string[]): Promise<string[]> {
    const unused = new Set(prefixes)
    const lengths = new Set(prefixes.map(({ length }) => length))
    if (unused.size > 0)
      await this.#eachGroup((key) => {
        const name = toLatin1(key)
        for (const length of lengths) unused.delete(name.slice(0, length))
      })
    return prefixes.filter((prefix) => !unused.has(prefix))
  }

  close(): void {
    this.#sort.close()
  }

  /** Returns undefined for a blank line. */
  #entryOf(record: InputRecord): Entry | undefined {
    const { csv, maxValueBytes } = this.#options
    if (csv === undefined) {
      checkLineSize(record.bytes, maxValueBytes)
      const line = record.text.trim()
      return line === '' ? undefined : parseEntry(line)
    }
    const row = record.value as Readonly<Record<string, string>>
    const column = JSON.stringify(csv.column)
    const name = Object.hasOwn(row, csv.column) ? csv.column : findColumn(csv.column, Object.keys(row))
    if (name === undefined) {
      const names = Object.keys(row).slice(0, maxListedColumns).join(', ')
      throw new InvalidArgumentError(`there is no column ${column} for --key; the columns are: ${names}`)
    }
    const cell = row[name]!
    if (cell.trim() === '') throw new InvalidArgumentError(`the key column ${column} is empty`)
    // A row that is only a little too large is converted, so that the error has the exact size of its value.
    let length = 0
    for (const each in row) length += row[each]!.length
    if (length > 2 * maxValueBytes)
      throw new InvalidArgumentError(
        `the value has over ${length} bytes, but the limit is ${maxValueBytes}: ${limitAdvice}`,
      )
    return { key: Buffer.from(csv.prefix + cell), value: Buffer.from(JSON.stringify(row)) }
  }

  #check({ key, value }: Entry): void {
    const { maxValueBytes } = this.#options
    const { maxKeyBytes } = defaultLimits
    if (key.length === 0 || key.length > maxKeyBytes)
      throw new InvalidArgumentError(`the key has ${key.length} bytes, but must have 1 to ${maxKeyBytes}`)
    if (isOwnKey(key))
      throw new InvalidArgumentError(`the keys under ${ownPrefix} are reserved, and cannot be imported`)
    if (value.length > maxValueBytes)
      throw new InvalidArgumentError(
        `the value has ${value.length} bytes, but the limit is ${maxValueBytes}: ${limitAdvice}`,
      )
  }

  /** Reads the input again to find the two records, because computing the line of every record would be slow. */
  async #rejectDuplicate(key: Uint8Array, first: number, second: number): Promise<void> {
    let earlier = ''
    const remember = (position: string) => {
      earlier = position
    }
    await this.#eachEntry((_entry, number, locate) => {
      if (number === second)
        throw new InvalidArgumentError(
          `the key ${printableKey(key)} is already in ${earlier}; make the keys unique, or pass --keep-last`,
        )
      return number === first ? locate().then(remember) : undefined
    })
  }

  /** Visits the valid entries in input order, and resolves to the number of bad records that were skipped. */
  async #eachEntry(visit: (entry: Entry, number: number, locate: () => Promise<string>) => unknown): Promise<number> {
    const { skipBadRecords } = this.#options
    const readOptions: CsvReadOptions = { keepsLineBreaks: true, keyColumn: this.#options.csv?.column }
    let records = 0
    let skipped = 0
    for (const split of this.#splits) {
      this.#options.signal.throwIfAborted()
      const skips: [position: string, reason: string][] = []
      const reader = new RecordReader(await split.read(0, split.length), this.#kind, readOptions)
      /** The record that is being visited. Without one, an error comes from the reader. */
      let current: InputRecord | undefined
      const locate = () => resolvePosition(reader.positionOf(current)!, split)
      reader.maySkip = (error) => {
        if (!(error instanceof InvalidArgumentError) || ++skipped > skipBadRecords) return false
        if (skipped <= maxListedSkips) skips.push([reader.positionOf(current)!, error.message])
        return true
      }
      const entryOf = (record: InputRecord): Entry | undefined => {
        try {
          const entry = this.#entryOf(record)
          if (entry !== undefined) this.#check(entry)
          return entry
        } catch (error) {
          if (!reader.maySkip(error)) throw error
          return undefined
        }
      }
      try {
        await reader.each((record) => {
          current = record
          const entry = entryOf(record)
          const pending = entry && visit(entry, records++, locate)
          current = undefined
          return pending
        })
      } catch (cause) {
        if (!(cause instanceof InvalidArgumentError)) throw cause
        const limit =
          skipBadRecords > 0 && skipped > skipBadRecords ? `; --skip-bad-records allows only ${skipBadRecords}` : ''
        throw new InvalidArgumentError(`${await locate()}: ${messageOf(cause)}${limit}`, 'INVALID_RECORD', { cause })
      } finally {
        if (!this.#isChecked)
          for (const [position, reason] of skips)
            warn('import', `skipped ${await resolvePosition(position, split)}: ${withFlagHint(reason, inputOptions)}`)
      }
      showProgress(`${countOf(records, 'record')} checked`)
    }
    return skipped
  }

  async #eachGroup(visit: (key: Uint8Array, values: Iterable<Sorted>) => unknown): Promise<void> {
    const slice = new TimeSlice()
    for (const groups = this.#sort.groups(); groups.next();) {
      const pending = visit(groups.keyAsBytes(), groups.values() as Iterable<Sorted>)
      if (pending !== undefined) await pending
      if (slice.isExpired) await slice.next()
      this.#options.signal.throwIfAborted()
    }
  }
}
