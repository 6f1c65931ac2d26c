/**
 * Recognizes the data files of Delta Lake, Iceberg and Hudi. These formats keep replaced and deleted rows on disk, and
 * only their metadata says which rows are current. The JSON metadata of the first two is read as far as it shows that a
 * file has no replaced rows.
 *
 * Invariant: a function that reads metadata rejects if that cannot be read or parsed, and never judges by a part of it.
 */

import { constants } from 'node:fs'
import { basename, dirname, extname, join, normalize, relative } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'
import type { RecordKind } from '../api/data-formats.js'
import type { InputFormat } from '../api/input.js'
import type { FileState } from './file-sources.js'
import { type FileSystem, localFiles } from './file-system.js'

interface Table {
  readonly format: string
  readonly directory: string
}

const markers: Readonly<Record<string, string>> = { _delta_log: 'Delta Lake', '.hoodie': 'Hudi' }

/**
 * Throws `INPUT_UNREADABLE` for a file of a table, unless the metadata shows that its rows are current, or the caller
 * vouches for that with `inputFormat`. Naming the file is not enough, because a shell may have expanded a pattern. The
 * option is not enough either, unless the file is named or its table has never lost a row.
 */
export async function checkTables(
  files: readonly FileState[],
  paths: readonly string[],
  { records, inputFormat }: { readonly records: RecordKind; readonly inputFormat?: InputFormat | undefined },
  fs = localFiles,
): Promise<void> {
  if (records === 'lines' || records === 'whole') return
  const named = new Set(paths)
  const tables = new TableCache(fs)
  for (const { path, isReadOnce } of files) {
    // Trino writes data files without an extension.
    if (isReadOnce || !['.parquet', ''].includes(extname(path))) continue
    const table = await tables.around(dirname(path))
    if (table === undefined) continue
    const status = await tables.statusOf(table, path)
    const mayVouch = named.has(path) || status === 'appended'
    if (status === 'current' || (mayVouch && inputFormat === 'parquet')) continue
    const risk = status === 'appended' ? 'the rows of a failed write' : 'replaced and deleted rows'
    const override = mayVouch ? "; if you know that all of these files are current, set `inputFormat: 'parquet'`" : ''
    throw new InvalidArgumentError(
      `The input ${path} belongs to the ${table.format} table ${table.directory}, whose files may hold ${risk}: export the table to plain Parquet files, and read those${override}`,
      'INPUT_UNREADABLE',
    )
  }
}

/** Examines each directory and reads the metadata of each table only once, however many files they have. */
class TableCache {
  readonly #fs: FileSystem
  readonly #tables = new Map<string, Table | undefined>()
  readonly #tests = new Map<string, Promise<FileTest>>()

  constructor(fs: FileSystem) {
    this.#fs = fs
  }

  /** Finds the nearest table that contains the directory. */
  async around(directory: string): Promise<Table | undefined> {
    if (this.#tables.has(directory)) return this.#tables.get(directory)
    const real = await this.#resolveLinks(directory)
    const isRoot = dirname(real) === real
    // The files in a table's metadata directory are not its rows.
    const isMetadata = Object.hasOwn(markers, basename(real))
    let table = await tableAt(this.#fs, real)
    if (table === undefined && !isRoot && !isMetadata) table = await this.around(dirname(real))
    this.#tables.set(directory, table)
    return table
  }

  async statusOf(table: Table, path: string): Promise<FileStatus> {
    const test = await this.#tests.getOrInsertComputed(table.directory, () => currentFileTest(this.#fs, table))
    return test(relative(table.directory, await this.#resolveLinks(path)))
  }

  #resolveLinks(path: string): Promise<string> {
    return this.#fs.realpath(path).catch(() => path)
  }
}

/** What the metadata shows about the rows of a file. `appended`: they are current if their write has succeeded. */
type FileStatus = 'current' | 'appended' | 'unknown'
/** Takes the path of a file within its table. */
type FileTest = (path: string) => FileStatus

/** Metadata that cannot be read shows nothing, so no file passes then. */
async function currentFileTest(fs: FileSystem, { format, directory }: Table): Promise<FileTest> {
  if (format === 'Delta Lake') {
    const current = await currentDeltaFiles(fs, directory).catch(() => new Set())
    return (path) => (current.has(path) ? 'current' : 'unknown')
  }
  const isAppendOnly = format === 'Iceberg' && (await isAppendOnlyIceberg(fs, directory).catch(() => false))
  return () => (isAppendOnly ? 'appended' : 'unknown')
}

/** Errors are ignored, because a job needs no permission for the directories around its input. */
async function tableAt(fs: FileSystem, directory: string): Promise<Table | undefined> {
  for (const [marker, format] of Object.entries(markers))
    if (await fs.stat(join(directory, marker)).catch(() => false)) return { format, directory }
  if (basename(directory) !== 'data') return undefined
  const metadata = await latestIcebergMetadata(fs, dirname(directory)).catch(() => undefined)
  return metadata === undefined ? undefined : { format: 'Iceberg', directory: dirname(directory) }
}

/** The metadata is parsed in the application's process. */
const maxMetadataBytes = 16 * 1024 * 1024

/** Returns the relative paths of the files that the remaining commits have added, and that have lost no row since. */
async function currentDeltaFiles(fs: FileSystem, table: string): Promise<Set<string>> {
  const current = new Set<string>()
  const pathOf = (action: { path: string }) => normalize(decodeURIComponent(action.path))
  for (const commit of await listVersions(fs, join(table, '_delta_log'), /^(\d+)\.json$/)) {
    const lines = (await readText(fs, commit)).split('\n').filter((line) => line.trim() !== '')
    const actions = lines.map((line) => JSON.parse(line))
    for (const { add } of actions) if (add && !add.deletionVector) current.add(pathOf(add))
    for (const { remove } of actions) if (remove) current.delete(pathOf(remove))
  }
  return current
}

async function latestIcebergMetadata(fs: FileSystem, table: string): Promise<string | undefined> {
  return (await listVersions(fs, join(table, 'metadata'), /^v?(\d+).*\.metadata\.json(?:\.gz)?$/)).at(-1)
}

/** Whether the table's whole history is one line of appends: no Iceberg snapshot has expired or been rolled back. */
async function isAppendOnlyIceberg(fs: FileSystem, table: string): Promise<boolean> {
  const metadata = JSON.parse(await readText(fs, (await latestIcebergMetadata(fs, table))!))
  let parent: number | undefined
  for (const [index, icebergSnapshot] of metadata.snapshots.entries()) {
    const isNext =
      icebergSnapshot['parent-snapshot-id'] === parent && (icebergSnapshot['sequence-number'] ?? 0) <= index + 1
    if (!isNext || icebergSnapshot.summary.operation !== 'append') return false
    parent = icebergSnapshot['snapshot-id']
  }
  return parent !== undefined && parent === metadata['current-snapshot-id']
}

/** Lists the paths of the matching files, in the order of the number that the pattern captures. */
async function listVersions(fs: FileSystem, directory: string, pattern: RegExp): Promise<string[]> {
  const found: { version: number; path: string }[] = []
  for await (const { name } of await fs.opendir(directory, { bufferSize: 32 })) {
    const version = pattern.exec(name)?.[1]
    if (version !== undefined) found.push({ version: Number(version), path: join(directory, name) })
  }
  return found.sort((left, right) => left.version - right.version).map(({ path }) => path)
}

async function readText(fs: FileSystem, path: string): Promise<string> {
  const { size } = await fs.stat(path)
  if (size === 0 || size > maxMetadataBytes) throw new RangeError(`${path} has ${size} bytes`)
  const bytes = Buffer.alloc(size)
  await using file = await fs.open(path, constants.O_RDONLY)
  for (let at = 0; at < size;) {
    const { bytesRead } = await file.read(bytes, at, size - at, at)
    if (bytesRead === 0) throw new RangeError(`${path} was truncated`)
    at += bytesRead
  }
  return bytes.toString()
}
