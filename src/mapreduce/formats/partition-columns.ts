/**
 * Reads the columns that Hive, Spark, DuckDB and Arrow keep in directory names, as in `sales/year=2024/part-0.parquet`.
 *
 * Invariant: a value is a string or null. A path has no types, and guessing them file by file would turn `zip=10115`
 * into a number and leave `zip=01067` a string.
 */
import type { Entry } from './entry.js'
import type { MapRecord } from './records.js'

const nullValue = '__HIVE_DEFAULT_PARTITION__'

/** Returns the columns in the directories of a file's path. Of two with the same name, the inner one wins. */
export function partitionColumns(path: string): Map<string, string | null> {
  const columns = new Map<string, string | null>()
  for (const directory of path.split(/[/\\]/).slice(0, -1)) {
    const equals = directory.indexOf('=')
    if (equals <= 0) continue
    const value = directory.slice(equals + 1)
    columns.set(unescaped(directory.slice(0, equals)), value === nullValue ? null : unescaped(value))
  }
  return columns
}

/**
 * Adds the directory columns that the job names in `fields` to records of CSV or JSON. The others are not added, because
 * a job that passes whole records on would get fields that its files do not have.
 */
export function withPartitionColumns({ key, options: { fields } }: Entry, map: MapRecord): MapRecord {
  const columns = fields === undefined ? [] : [...partitionColumns(key)].filter(([name]) => fields.includes(name))
  if (columns.length === 0) return map
  return (record) => {
    const { value } = record
    if (typeof value === 'object' && value !== null)
      for (const [name, cell] of columns) if (!Object.hasOwn(value, name)) value[name] = cell
    return map(record)
  }
}

/** Decodes URL escapes. A percent sign that does not start an escape of UTF-8 is kept. */
function unescaped(text: string): string {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (escapes) => {
    try {
      return decodeURIComponent(escapes)
    } catch {
      return escapes
    }
  })
}
