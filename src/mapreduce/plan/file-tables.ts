/**
 * Recognizes the data files of Delta Lake, Iceberg and Hudi. These formats keep replaced and deleted rows on disk, and
 * only their metadata says which rows are current.
 */
import { basename, dirname, extname, join, relative } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { RecordKind } from '../api/data-formats.js'
import type { InputFormat } from '../api/input.js'
import type { FileState } from './file-sources.js'
import { type FileSystem, localFiles } from './file-system.js'
import { currentDeltaFiles, isAppendOnlyIceberg, latestIcebergMetadata } from './table-metadata.js'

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
    const test = await getOrCreate(this.#tests, table.directory, () => currentFileTest(this.#fs, table))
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
