/**
 * What a job's record says of the job: its options, so that another node can run it, and whether a node can.
 *
 * Invariant: a job made of its spec has the same splits and the same output as the one that was started.
 */
import { access, stat } from 'node:fs/promises'
import { isAbsolute, resolve } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { hostName } from '../../base/host-name.js'
import type { CheckedOptions } from '../api/job-options.js'
import { expandPattern } from '../plan/file-sources.js'
import type { JobSpec } from '../protocol/record-messages.js'

export function specOf({ input, output, engine: _engine, signal: _signal, ...job }: CheckedOptions): JobSpec {
  return {
    ...job,
    ...{ format: 1, epoch: 1, host: hostName, folder: process.cwd() },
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
  if (input.kind === 'items' || input.stream !== undefined) return { kind: 'own' }
  // These names lead elsewhere in each process.
  if (input.paths.some((path) => /^\/(?:dev\/stdin$|dev\/fd\/|proc\/self\/)/.test(path))) return { kind: 'own' }
  const { paths, encoding, csv } = input
  const layout = csv && { separator: csv.separator, headerLine: csv.headerLine, columns: csv.columns }
  return { kind: 'files', paths, encoding, csv: layout }
}

export function jobOf({
  input,
  format: _format,
  epoch: _epoch,
  host: _host,
  folder: _folder,
  ...job
}: JobSpec): CheckedOptions {
  if (input.kind === 'own') throw new Error('the input of this job is its own process')
  return { ...job, input, engine: 'threads', signal: undefined }
}

/** Whether all that the job reads and writes is in the store or in its result: any node can run it then. */
export function isAnywhere({ input, output }: JobSpec): boolean {
  return input.kind === 'kv' && output.kind !== 'folder'
}

/** Whether this node sees the files that the job reads, and those that it writes. */
export async function canRunHere(spec: JobSpec): Promise<boolean> {
  const { input, output, host, folder } = spec
  if (input.kind === 'own') return false
  if (isAnywhere(spec)) return true
  if (input.kind === 'files' && folder !== process.cwd() && !input.paths.every((path) => isAbsolute(path))) return false
  const paths = input.kind === 'files' ? input.paths : []
  // What was read of a pipe is gone.
  for (const path of paths) if ((await stat(path).catch(() => undefined))?.isFIFO()) return false
  if (host === hostName) return true
  // Another machine may have the same disk. Whether the files are the same is seen when they are planned.
  if (output.kind === 'folder') return false
  return Promise.all(paths.map(async (path) => access((await expandPattern(path))[0]!))).then(
    () => true,
    () => false,
  )
}
