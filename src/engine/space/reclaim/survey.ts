/**
 * Survey examines the files of an open LevelDB: which tables it has, how much of them is garbage, and whether they are
 * intact.
 *
 * Invariants:
 * 1. It writes nothing and opens no iterator, so it needs no lock.
 * 2. All that it knows comes from the database itself, so a restart loses nothing.
 * 3. A table that is corrupt, or that a compaction has just deleted, counts as free of garbage.
 */
import { open, readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../base/errors.js'
import { verifyTable } from '../../storage/leveldb/corruption/verify-files.js'
import type { DatabaseReader } from '../../storage/leveldb/database.js'
import { ignoreMissing, isMissing, logName, logsAmong, tableName } from '../../storage/leveldb/file-names.js'
import { Manifest, openManifest, type TableDescription } from '../../storage/leveldb/manifest.js'
import { type Sample, samplesPerTable, spread, TableSamples, type WriteSamples } from './samples.js'

/** The samples of this many tables stay in memory, at up to 20 KB each. */
const maxSampledTables = 512

/** The files of a database at one point in time. */
export interface Layout {
  /** In the order of their last keys. */
  readonly tables: readonly TableDescription[]
  /** The size of the log files, which hold the contents of the write buffer. */
  readonly logBytes: number
  /** Later tables have at least this number. */
  readonly nextNumber: number
}

export interface SurveyOptions {
  readonly location: string
  readonly database: Pick<DatabaseReader, 'getSync'>
  readonly writes: WriteSamples
  /** Awaited between small units of work. If it rejects, the work ends. */
  readonly pace: (verifiedBytes?: number) => Promise<void>
}

export class Survey {
  readonly #options: SurveyOptions
  /** LevelDB only appends to its MANIFEST while it is open. */
  readonly #manifest = new Manifest()
  readonly #samples = new Map<number, TableSamples>()
  readonly #corrupt = new Set<number>()
  readonly #intact = new Set<number>()
  #checked = new WeakSet<Sample>()

  constructor(options: SurveyOptions) {
    this.#options = options
  }

  /** Forgets which samples were live and which tables were intact, because both may have changed. */
  renew(): void {
    this.#checked = new WeakSet()
    this.#intact.clear()
  }

  async layout(): Promise<Layout> {
    const { location } = this.#options
    const manifest = await this.#readManifest()
    for (const number of this.#samples.keys()) if (!manifest.tables.has(number)) this.#samples.delete(number)
    let logBytes = 0
    for (const log of logsAmong(await readdir(location), manifest.firstLog))
      logBytes += (await stat(join(location, logName(log))).catch(ignoreMissing))?.size ?? 0
    const tables = [...manifest.describeTables()].sort((one, other) => Buffer.compare(one.lastKey, other.lastKey))
    return { tables, logBytes, nextNumber: manifest.nextNumber }
  }

  async #readManifest(): Promise<Manifest> {
    const file = await openManifest(this.#options.location)
    await this.#manifest.readFrom(file).finally(() => file.close())
    return this.#manifest
  }

  /** Estimates the garbage in the whole database, from about one sample for each `spacingBytes`. */
  async garbageBytes({ tables, logBytes }: Layout, spacingBytes: number): Promise<number> {
    let bytes = await this.bufferGarbageBytes(logBytes)
    for (const table of tables) {
      const count = Math.min(samplesPerTable, Math.floor(table.bytes / spacingBytes + spread(table.number)))
      if (count > 0) bytes += Math.max(table.bytes, spacingBytes) * garbageShare(await this.samplesOf(table, count))
    }
    return bytes
  }

  async bufferGarbageBytes(logBytes: number): Promise<number> {
    return logBytes * garbageShare(await this.#check(this.#options.writes.latest(logBytes)).catch(noSamples))
  }

  /** Returns checked samples of a table, or none if it cannot be read. */
  async samplesOf(table: TableDescription, count = samplesPerTable): Promise<Sample[]> {
    if (this.#corrupt.has(table.number)) return []
    const samples = this.#samples.getOrInsertComputed(
      table.number,
      () => new TableSamples(this.#options.location, table),
    )
    if (this.#samples.size > maxSampledTables) this.#samples.delete(this.#samples.keys().next().value!)
    return samples
      .take(count)
      .then((taken) => this.#check(taken))
      .catch(noSamples)
  }

  async #check(samples: Sample[]): Promise<Sample[]> {
    for (const sample of samples) {
      if (this.#checked.has(sample)) continue
      await this.#options.pace()
      sample.check(this.#options.database)
      this.#checked.add(sample)
    }
    return samples
  }

  /** Verifies all checksums of a table. One that a compaction has replaced meanwhile counts as intact. */
  async isIntact(table: TableDescription): Promise<boolean> {
    const { location, pace } = this.#options
    const { number } = table
    if (!this.#intact.has(number) && !this.#corrupt.has(number)) {
      const file = await open(join(location, tableName(number))).catch(ignoreMissing)
      if (file === undefined) return !(await this.#readManifest()).tables.has(number)
      const damage = await verifyTable(file, table, pace).finally(() => file.close())
      if (damage.length === 0) this.#intact.add(number)
      else this.#corrupt.add(number)
    }
    return this.#intact.has(number)
  }
}

export function garbageShare(samples: readonly Sample[]): number {
  return samples.filter(({ isGarbage }) => isGarbage).length / Math.max(1, samples.length)
}

function noSamples(error: unknown): Sample[] {
  if (error instanceof CorruptionError || isMissing(error)) return []
  throw error
}
