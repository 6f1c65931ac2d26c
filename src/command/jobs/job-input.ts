/** The input options of the commands that run a job, and their conversion to a `JobInput`. */
import { InvalidArgumentError } from '../../base/errors.js'
import type { FromFilesOptions, JobInput } from '../../mapreduce/api/input.js'
import { type CliOptions, integerOption } from '../options.js'

export const inputOptions = {
  encoding: 'the encoding of files that do not declare one, such as windows-1252',
  'input-format': 'the format of the files: csv, json, jsonl or parquet (default: detected)',
  separator: 'the CSV separator (default: detected); \\t is a tab',
  'header-line': 'the line number of the CSV header (default: detected)',
  columns: 'comma-separated column names, for CSV without a header',
  quote: `the character that encloses CSV cells: ", ' or none (default: detected)`,
  escape: 'how CSV escapes a quote: " (doubled), \\ (Spark) or mysql (default: " or \\, detected)',
  comment: 'the character that starts a comment line in CSV, or none',
  'extra-cells': 'what to do with CSV cells beyond the header: fail (default), keep or ignore',
  'keep-rows': 'comma-separated kinds of unusual CSV rows to read as data: short, totals, headers or empty',
}

/** The input of `run --prefix`: the keys of the store with that prefix. */
export async function storeInputOf(
  prefix: string,
  paths: readonly string[],
  cliOptions: CliOptions,
): Promise<JobInput> {
  if (paths.length > 0)
    throw new InvalidArgumentError(
      `--prefix reads keys of the store, and cannot be combined with the input ${paths[0]}`,
    )
  const misplaced = Object.keys(inputOptions).find((name) => cliOptions[name] !== undefined)
  if (misplaced !== undefined) throw new InvalidArgumentError(`--${misplaced} applies to files, and not to --prefix`)
  const { fromKv } = await import('../../mapreduce/api/store-input.js')
  return fromKv({ prefix })
}

export async function inputOf(paths: readonly string[], cliOptions: CliOptions): Promise<JobInput> {
  const options = {
    encoding: cliOptions['encoding'],
    separator: cliOptions['separator']?.replace('\\t', '\t'),
    headerLine: integerOption(cliOptions, 'header-line', 1),
    columns: cliOptions['columns']?.split(',').map((name) => name.trim()),
    inputFormat: cliOptions['input-format'],
    quote: cliOptions['quote']?.replace(/^none$/, ''),
    escape: cliOptions['escape']?.replace(/^\\\\$/, '\\'),
    comment: cliOptions['comment']?.replace(/^none$/, ''),
    extraCells: cliOptions['extra-cells'],
    keepRows: cliOptions['keep-rows']?.split(',').map((kind) => kind.trim()),
  } as FromFilesOptions
  if (paths.length === 0)
    throw new InvalidArgumentError(
      'No input was given: name files, directories, glob patterns, or - for standard input',
    )
  const { fromFiles } = await import('../../mapreduce/api/input.js')
  if (!paths.includes('-')) return fromFiles(paths, options)
  if (paths.length > 1) throw new InvalidArgumentError('Standard input (-) cannot be combined with other inputs')
  return fromFiles(process.stdin, options)
}
