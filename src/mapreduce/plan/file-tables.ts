/**
 * Recognizes the data files of Delta Lake, Iceberg and Hudi. These formats keep replaced and deleted rows on disk, and
 * only their metadata says which rows are current.
 */
import { basename, dirname, extname, join } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'
import type { RecordKind } from '../api/data-formats.js'
import type { FileState } from './file-sources.js'
import { type FileSystem, localFiles } from './file-system.js'

const markers: Readonly<Record<string, string>> = { _delta_log: 'Delta Lake', '.hoodie': 'Hudi' }

/**
 * Throws `INPUT_UNREADABLE` if a directory or pattern in `paths` has led to rows of a table. Files that `paths` name
 * may be the current ones, or a shell's expansion of a pattern, so the first one of each table gets a `warning`.
 */
export async function checkTables(files: FileState[], paths: readonly string[], records: RecordKind, fs = localFiles) {
  if (records === 'lines' || records === 'whole') return
  const named = new Set(paths)
  const warned = new Set<string>()
  const tables = new Map<string, string | undefined>()
  const tableAround = async (directory: string): Promise<string | undefined> => {
    if (tables.has(directory)) return tables.get(directory)
    const real = await fs.realpath(directory).catch(() => directory)
    const isLast = dirname(real) === real || Object.hasOwn(markers, basename(real))
    const table = (await tableAt(fs, real)) ?? (isLast ? undefined : await tableAround(dirname(real)))
    tables.set(directory, table)
    return table
  }
  for (const [index, file] of files.entries()) {
    // Trino writes data files without an extension.
    if (file.isReadOnce || !['.parquet', ''].includes(extname(file.path))) continue
    const table = await tableAround(dirname(file.path))
    if (table === undefined) continue
    const problem = `belongs to ${table}, whose files may hold replaced and deleted rows: export the table to plain Parquet files, and read those`
    if (!named.has(file.path)) throw new InvalidArgumentError(`The input ${file.path} ${problem}`, 'INPUT_UNREADABLE')
    if (!warned.has(table)) files[index] = { ...file, warning: `the file ${problem}` }
    warned.add(table)
  }
}

/** Errors are ignored, because a job needs no permission for the directories around its input. */
async function tableAt(fs: FileSystem, directory: string): Promise<string | undefined> {
  for (const [marker, format] of Object.entries(markers))
    if (await fs.stat(join(directory, marker)).catch(() => false)) return `the ${format} table ${directory}`
  if (basename(directory) !== 'data') return undefined
  for await (const { name } of await fs.opendir(join(directory, '../metadata'), { bufferSize: 32 }).catch(() => []))
    if (/^v?\d.*\.metadata\.json(?:\.gz)?$/.test(name)) return `the Iceberg table ${dirname(directory)}`
  return undefined
}
