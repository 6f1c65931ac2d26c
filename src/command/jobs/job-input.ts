/** What a command that runs a job is told of its input. */
import { InvalidArgumentError } from '../../base/errors.js'
import type { JobInput } from '../../mapreduce/api/input.js'
import { countOf, type Given } from '../options.js'

export const inputOptions = {
  encoding: 'of files that do not say theirs, as windows-1252',
  separator: 'of CSV, when it is not found out; \\t is a tab',
  'header-line': 'of CSV: the line of the header, when it is not found out',
  columns: 'of CSV without a header: their names, with commas between them',
}

export async function inputOf(paths: readonly string[], given: Given): Promise<JobInput> {
  const options = {
    encoding: given['encoding'],
    separator: given['separator']?.replace('\\t', '\t'),
    headerLine: countOf(given, 'header-line', 1),
    columns: given['columns']?.split(',').map((name) => name.trim()),
  }
  if (paths.length === 0)
    throw new InvalidArgumentError('name the input: files, folders, patterns, or - for standard input')
  const { fromFiles } = await import('../../mapreduce/api/input.js')
  if (!paths.includes('-')) return fromFiles(paths, options)
  if (paths.length > 1) throw new InvalidArgumentError('standard input is read alone, without other files')
  return fromFiles(process.stdin, options)
}
