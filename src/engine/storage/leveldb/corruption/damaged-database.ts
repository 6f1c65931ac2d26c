/**
 * DamagedDatabase reads a closed LevelDB from its files, without changing them. It merges the tables and the log files
 * as LevelDB would, and says for each key whether damage may hide a newer version.
 *
 * Invariants:
 * 1. A key is reported without doubt only if every file that could hold a newer version was readable at that key.
 *    Without a MANIFEST, a missing table cannot be noticed here.
 * 2. Memory holds the log files, and one block for each table that overlaps a cursor's position.
 */
import { readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { toLatin1 } from '../../../../base/bytes.js'
import { logName, logsAmong, tableName } from '../file-names.js'
import { Manifest } from '../manifest.js'
import { type LogContent, type LostWrites, readLogs } from './damaged-logs.js'
import { DamagedTable, type IndexCache, succeeds, type TablePlace } from './damaged-table.js'
import { compare, type Gap, type Item, lowerBound, type SalvageContext, type Version } from './items.js'

/** The newest readable version of a key. */
export interface Found {
  readonly key: string
  /** Null if the key is deleted or absent. */
  readonly value: Uint8Array | null
  /** 0 if the key is absent. */
  readonly sequence: number
  /** Why a newer version may exist, as a clause. */
  readonly doubt: string | undefined
}

export class DamagedDatabase {
  /** The most recent loss of whole batches. The user may replace it by a later one that it has detected. */
  lostWrites: LostWrites | undefined
  readonly #tables: readonly DamagedTable[]
  readonly #logs: LogContent

  private constructor(tables: readonly DamagedTable[], logs: LogContent) {
    this.#tables = tables.toSorted((one, other) => (one.first < other.first ? -1 : 1))
    this.#logs = logs
    this.lostWrites = logs.lost
  }

  /** `pause` is awaited between tables. */
  static async open(location: string, context: SalvageContext, pause: () => Promise<void>): Promise<DamagedDatabase> {
    const names = await readdir(location)
    const manifest = await findManifest(location, names, context)
    const tables: DamagedTable[] = []
    const indexes: IndexCache = new Map()
    for (const place of placeTables(location, names, manifest)) {
      tables.push(new DamagedTable(place, context, indexes))
      if (place.keys === undefined) await pause()
    }
    const logs = logsAmong(names, manifest?.firstLog ?? 0)
    const paths = logs.map((log) => join(location, logName(log)))
    // MANIFEST's sequence number may include writes to its first log, so it does not reveal that this log is missing.
    const isFirstMissing = manifest !== undefined && manifest.firstLog > 0 && logs[0] !== manifest.firstLog
    const content = readLogs(paths, isFirstMissing && logs.length > 0 ? 0 : manifest?.lastSequence, context)
    const lost = { before: Number.POSITIVE_INFINITY, cause: 'a log file is missing' }
    return new DamagedDatabase(tables, isFirstMissing ? { ...content, lost: content.lost ?? lost } : content)
  }

  /** Reads the keys in [gte, lt). `onGap` is called for each gap that overlaps the range. */
  cursor(gte: string, lt: string, onGap: (gap: Gap) => void = () => {}): Cursor {
    const tables = this.#tables.filter(({ first, last }) => first < lt && last >= gte)
    return new Cursor({ gte, lt, tables, logged: this.#logs.versions, lostWrites: this.lostWrites, onGap })
  }

  get(key: string): Found {
    return this.cursor(key, `${key}\0`).take(key)
  }
}

/** Reads the MANIFEST that CURRENT names, or else the newest one. Returns undefined if it does not describe the files. */
async function findManifest(
  location: string,
  names: readonly string[],
  context: SalvageContext,
): Promise<Manifest | undefined> {
  const read = (name: string) => readFile(join(location, name)).catch(orEmpty)
  const current = (await read('CURRENT')).toString('latin1')
  const manifests = names.filter((name) => /^MANIFEST-\d+$/.test(name))
  let name = manifests.find((each) => current === `${each}\n`)
  if (name === undefined) context.onDamage('the file CURRENT is missing, or does not name an existing MANIFEST')
  name ??= manifests.sort((one, other) => one.localeCompare(other, 'en', { numeric: true })).at(-1)
  const bytes = name === undefined ? Buffer.alloc(0) : await read(name)
  const manifest = new Manifest()
  const isRead = succeeds(() => {
    manifest.read(bytes)
    Array.from(manifest.describeTables())
  })
  const lacksEnd = manifest.position < bytes.length || !names.includes(logName(manifest.firstLog))
  const isOutdated = lacksEnd && tablesAmong(names).some((table) => !manifest.tables.has(table))
  if (isRead && manifest.nextNumber > 0 && !isOutdated) return manifest
  context.onDamage('MANIFEST is missing or corrupt, so the tables that exist were read; a missing one may go unnoticed')
  return undefined
}

function orEmpty(error: NodeJS.ErrnoException): Buffer {
  if (error.code !== 'ENOENT' && error.code !== 'EIO') throw error
  return Buffer.alloc(0)
}

function tablesAmong(names: readonly string[]): number[] {
  return names.filter((name) => /^\d+\.ldb$/.test(name)).map((name) => Number.parseInt(name, 10))
}

/** Chooses the tables to read, and ranks them by age where MANIFEST allows that. */
function placeTables(location: string, names: readonly string[], manifest: Manifest | undefined): TablePlace[] {
  const pathOf = (number: number) => join(location, tableName(number))
  if (manifest === undefined) return tablesAmong(names).map((number) => ({ path: pathOf(number), rank: 0 }))
  return Array.from(manifest.describeTables(), ({ number, level, firstKey, lastKey }) => ({
    path: pathOf(number),
    // Only the tables of level 0 overlap each other. A higher number is newer there.
    rank: level === 0 ? -number : level,
    keys: { first: toLatin1(firstKey), last: toLatin1(lastKey) },
  }))
}

interface CursorOptions {
  readonly gte: string
  readonly lt: string
  /** In the order of their first keys. */
  readonly tables: readonly DamagedTable[]
  readonly logged: readonly Version[]
  readonly lostWrites: LostWrites | undefined
  readonly onGap: (gap: Gap) => void
}

interface Source {
  head: Item
  readonly rest: Iterator<Item, undefined>
}

/** Moves forward through a range of keys. */
export class Cursor {
  readonly #options: CursorOptions
  /** The files that have items left, ordered by their next item. */
  readonly #sources: Source[] = []
  #startedTables = 0
  /** The gaps that have begun, and that may not have ended yet. */
  #gaps: Gap[] = []

  constructor(options: CursorOptions) {
    this.#options = options
    this.#add(versionsFrom(options.logged, options.gte))
  }

  /** The next key that has a readable version or begins a gap, or undefined at the end of the range. */
  get nextKey(): string | undefined {
    const { gte, lt } = this.#options
    for (let head = this.#head(); head !== undefined && head.key < lt; head = this.#head()) {
      if (head.key >= gte) return head.key
      this.#pop()
    }
    return undefined
  }

  /** Returns what is known about a key, and moves past it. The key must not be greater than `nextKey`. */
  take(key: string): Found {
    let newest: Version | undefined
    let doubt: string | undefined
    while (this.nextKey === key) {
      const item = this.#pop()
      if (newest !== undefined || 'cause' in item) continue
      newest = item
      // A gap that begins after this version can hide only older ones.
      doubt = this.#doubtAbout(key, item)
    }
    if (newest === undefined) return { key, value: null, sequence: 0, doubt: this.#doubtAbout(key) }
    return { key, value: newest.value, sequence: newest.sequence, doubt }
  }

  #doubtAbout(key: string, { rank, sequence } = { rank: Number.POSITIVE_INFINITY, sequence: 0 }): string | undefined {
    const { lostWrites } = this.#options
    if (this.#gaps.length > 0) this.#gaps = this.#gaps.filter(({ last }) => last >= key)
    const gap = this.#gaps.find((each) => each.rank <= rank)
    return gap?.cause ?? (lostWrites !== undefined && sequence < lostWrites.before ? lostWrites.cause : undefined)
  }

  /** Returns the next item, after starting the tables that it has reached. */
  #head(): Item | undefined {
    const { tables, gte } = this.#options
    for (;;) {
      const head = this.#sources[0]?.head
      const table = tables[this.#startedTables]
      if (table === undefined || (head !== undefined && table.first > head.key)) return head
      this.#startedTables++
      this.#add(table.items(gte))
    }
  }

  #pop(): Item {
    const { head, rest } = this.#sources.shift()!
    this.#add(rest)
    if ('cause' in head && head.last >= this.#options.gte) {
      this.#gaps.push(head)
      this.#options.onGap(head)
    }
    return head
  }

  #add(rest: Source['rest']): void {
    const head = rest.next().value
    if (head === undefined) return
    let at = 0
    while (at < this.#sources.length && compare(this.#sources[at]!.head, head) <= 0) at++
    this.#sources.splice(at, 0, { head, rest })
  }
}

function* versionsFrom(versions: readonly Version[], gte: string): Generator<Version, undefined> {
  for (let at = lowerBound(versions, gte); at < versions.length; at++) yield versions[at]!
}
