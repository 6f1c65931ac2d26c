/**
 * Converts between a job's options and its spec, the form in which its record stores them so that another node can run
 * the job. Also decides whether a node is able to.
 *
 * Invariant: a job that is rebuilt from its spec has the same splits and the same output as the original.
 */
import { access, stat } from 'node:fs/promises'
import { isAbsolute, resolve } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { hostName } from '../../base/host-name.js'
import type { CheckedOptions } from '../api/job-options.js'
import { isOnlyInProcess } from '../api/job-options.js'
import { expandPattern } from '../plan/file-sources.js'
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
        ? { ...output, path: resolve(output.path), format: output.format }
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
  cwd: _cwd,
  commit: _commit,
  ...job
}: JobSpec): CheckedOptions {
  if (input.kind === 'process')
    throw new Error('The job cannot be rebuilt from its spec: only the process that started it has the input')
  return { ...job, input, engine: 'threads', signal: undefined }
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

/** Whether this node has access to the files that the job reads and writes. */
export async function canRunHere(spec: JobSpec): Promise<boolean> {
  const { input, output, host, cwd } = spec
  if (input.kind === 'process') return false
  if (canRunAnywhere(spec)) return true
  if (input.kind === 'files' && cwd !== process.cwd() && !input.paths.every((path) => isAbsolute(path))) return false
  const paths = input.kind === 'files' ? input.paths : []
  // Data that was read from a pipe cannot be read again.
  for (const path of paths) if ((await stat(path).catch(() => undefined))?.isFIFO()) return false
  if (host === hostName) return true
  // Another machine may share the disk. Planning detects whether the files are really the same.
  if (output.kind === 'folder') return false
  return Promise.all(paths.map(async (path) => access((await expandPattern(path))[0]!))).then(
    () => true,
    () => false,
  )
}
