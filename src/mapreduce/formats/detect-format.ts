/** Detects whether a file is CSV, JSON or Parquet. The content decides, and the name only if the content is unclear. */
import type { Buffer } from 'node:buffer'
import type { RecordKind } from '../api/data-formats.js'
import type { InputFormat } from '../api/input.js'

export type DataFormat = 'csv' | 'json' | 'parquet'

export const detectionBytes = 16 * 1024
/** The start of an object, or of an array of objects, arrays or strings. `jq --seq` writes U+001E before each value. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: see above.
const jsonStart = /^[\s\x1e]*(?:\{\s*(?:"[^\n]*"\s*:|\}\s*(?:$|[{\n]))|\[\s*(?:\{\s*["}]|\[\s*["\d[{-]|\]\s*$))/
const arrayOfScalars = /^\s*\[\s*(?:"[^"\n]*"|-?[\d.]+|true|false|null)\s*(?:,|\]\s*$)/
/** A line that opens an object or an array, or is one scalar. A string may continue beyond the sample. */
const mayStartJson = /^(?:[{[]|(?:"(?:[^"\\]|\\.)*["\\]?|-?\d[\d.eE+-]*|true|false|null)\s*$)/

export function hasJsonExtension(path: string): boolean {
  return /\.(?:json|jsonl|ndjson)(?:\.gz|\.zst)?$/i.test(path)
}

/** The magic number is `PARE` if the file is encrypted. What follows it is never text. */
export function isParquet(head: Buffer): boolean {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: they distinguish the format from text.
  return /^PAR[1E][^\n]{0,16}?[\x00-\x08\x0e-\x1d]/.test(head.toString('latin1', 0, 24))
}

/** `head` is the start of the file, decompressed and in UTF-8. */
export function detectFormat(head: Buffer, path: string): DataFormat {
  if (isParquet(head)) return 'parquet'
  const sample = head.toString('utf8', 0, detectionBytes).replace(/^\ufeff/, '')
  if (jsonStart.test(sample) || arrayOfScalars.test(sample)) return 'json'
  if (hasJsonExtension(path) && (/^\s*[{[]/m.test(sample) || !/[,;\t|]/.test(sample))) return 'json'
  // A log may begin with a few lines of plain text. A single word is the header of a column that holds JSON.
  const lines = sample.split('\n', 50).filter((line) => line.trim() !== '')
  if (/^"?[\w-]+"?\s*$/.test(lines[0] ?? '')) return 'csv'
  const objects = lines.filter((line) => /^\{"[^"]*":.*\}\s*$/.test(line))
  return objects.length > 1 && objects.length * 2 > lines.length ? 'json' : 'csv'
}

/**
 * Detects the format of a stored value. Unlike a file, it is JSON unless its key says that it is a table. A damaged JSON
 * value must stay a bad record, instead of becoming a header without rows. A value with two readings has a `doubt`.
 */
export function detectValueFormat(value: Buffer, key: string): { format?: DataFormat; doubt?: string } {
  if (value[0] === 0x7b) return { format: 'json' }
  const sample = value.toString('utf8', 0, detectionBytes).trim()
  if (/^\[\s*\{/.test(sample))
    return {
      doubt:
        "the value is an array of objects: if it is one record, read a view or set `input: 'json'`; if its items are the records, store them as JSON Lines",
    }
  const [first = '', second] = sample.split('\n', 2)
  if (mayStartJson.test(first) || detectFormat(value, key) === 'json') return { format: 'json' }
  if (/\.[ct]sv(?:\.gz|\.zst)?$/i.test(key)) return { format: 'csv' }
  if (![...',;\t|'].some((separator) => first.includes(separator) && second?.includes(separator)))
    return { format: 'json' }
  return { doubt: "the value is not JSON: if it is CSV, end its key with .csv or set `input: 'csv'`" }
}

/** Chooses the format in which a file is divided: what the caller and the job have said, or else the detected one. */
export function chooseFormat(
  detected: DataFormat,
  records: RecordKind,
  { csv, inputFormat }: { readonly csv?: object | undefined; readonly inputFormat?: InputFormat | undefined },
): InputFormat {
  if (inputFormat !== undefined) return inputFormat
  if (detected === 'parquet') return detected
  return records === 'json-file' ? 'json' : csv === undefined ? detected : 'csv'
}
