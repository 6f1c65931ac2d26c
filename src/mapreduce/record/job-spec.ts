/**
 * Converts between a job's options and its spec, the form in which its record stores them so that another node can run
 * the job.
 *
 * Invariant: a job that is rebuilt from its spec has the same splits and the same output as the original.
 */
import { resolve } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { hostName } from '../../base/host-name.js'
import { isUrl } from '../../base/urls.js'
import type { CheckedOptions } from '../api/job-options.js'
import { isOnlyInProcess } from '../api/job-options.js'
import type { JobSpec } from '../protocol/record-messages.js'

export function specOf({ input, output, engine: _engine, signal: _signal, ...job }: CheckedOptions): JobSpec {
  return {
    ...job,
    format: 1,
    epoch: 1,
    host: hostName,
    cwd: process.cwd(),
    input: inputOf(input),
    output:
      output.kind === 'folder'
        ? { ...output, path: isUrl(output.path) ? output.path : resolve(output.path), format: output.format }
        : output.kind === 'kv'
          ? { ...output, prefix: toBytes(output.prefix) }
          : output,
  }
}

function inputOf(input: CheckedOptions['input']): JobSpec['input'] {
  if (input.kind === 'kv') return { kind: 'kv', prefix: toBytes(input.prefix) }
  if (input.kind === 'ranges') return input
  if (input.kind === 'items' || isOnlyInProcess(input)) return { kind: 'process' }
  const { paths, encoding, csv, inputFormat } = input
  const layout = csv && { ...csv, separator: csv.separator, headerLine: csv.headerLine, columns: csv.columns }
  return { kind: 'files', paths, encoding, csv: layout, ...(inputFormat && { inputFormat }) }
}

export function jobOf({
  input,
  format: _format,
  epoch: _epoch,
  host: _host,
  cwd,
  commit: _commit,
  ...job
}: JobSpec): CheckedOptions {
  if (input.kind === 'process')
    throw new Error('The job cannot be rebuilt from its spec: only the process that started it has the input')
  return { ...job, input, engine: 'threads', signal: undefined, ...(cwd !== process.cwd() && { cwd }) }
}

/**
 * Whether any node can run the job, because it reads only from the store and writes only to the store or its result.
 */
export function canRunAnywhere({ input, output, commit }: JobSpec): boolean {
  return commit !== undefined || ((input.kind === 'kv' || input.kind === 'ranges') && output.kind !== 'folder')
}

/** Whether a coordinator needs the job's module, for the index functions of the output. */
export function needsModule({ output }: Pick<CheckedOptions, 'output'>): boolean {
  return output.kind === 'view' && output.view.indexes.length > 0
}

type Places = Pick<CheckedOptions | JobSpec, 'input' | 'output'>

/** The URLs among a job's inputs, followed by that of its output. */
export function urlsOf({ input, output }: Places): string[] {
  return [...(input.kind === 'files' ? input.paths : []), ...(output.kind === 'folder' ? [output.path] : [])].filter(
    isUrl,
  )
}

/** The path of a job's output, if that is a local directory. */
export function directoryOf({ output }: Places): string | undefined {
  return output.kind === 'folder' && !isUrl(output.path) ? output.path : undefined
}
