/**
 * Decides whether this node can reach the input and the output of a job that has lost its coordinator.
 *
 * Invariant: a node that cannot reach them leaves the job alone, because it would fail a job that another can finish.
 * Whether the files are still the same is left to the planner.
 */
import { stat } from 'node:fs/promises'
import { resolve } from 'node:path'
import { hostName } from '../../base/host-name.js'
import { isUrl, type JobStorageOptions, originOf } from '../../base/urls.js'
import type { RunnerContext } from '../api/runner-context.js'
import { ObjectAccess } from '../objects/object-access.js'
import { findsMarker, markerOf } from '../output/job-marker.js'
import { expandPattern } from '../plan/file-sources.js'
import { type FileSystem, localFilesFrom } from '../plan/file-system.js'
import { ObjectFiles } from '../plan/object-files.js'
import type { JobSpec } from '../protocol/record-messages.js'
import { recordKey } from './job-record.js'
import { canRunAnywhere, directoryOf, needsModule, urlsOf } from './job-spec.js'

export async function canReach(
  context: RunnerContext,
  jobId: string,
  spec: JobSpec,
  signal: AbortSignal,
): Promise<boolean> {
  const { input, host, cwd } = spec
  if (input.kind === 'process') return false
  if (canRunAnywhere(spec)) return true
  const paths = input.kind === 'files' ? input.paths : []
  // Data that was read from a pipe cannot be read again.
  for (const path of paths) if ((await stat(resolve(cwd, path)).catch(() => undefined))?.isFIFO()) return false
  // No other place can continue the job of a local store, so it should fail at once if its files are gone.
  if (host === hostName && context.placement === undefined && context.peers().every(({ id }) => id === context.nodeId))
    return true
  if (!(await seesDirectory(context, jobId, spec))) return false
  return probeFiles(spec, context.jobStorage, signal).then(
    () => true,
    () => false,
  )
}

/** Throws unless every input path exists, and an output on S3 can be listed. */
export async function probeFiles(
  { input, output, cwd }: JobSpec,
  jobStorage: JobStorageOptions,
  signal: AbortSignal,
): Promise<void> {
  const access = new ObjectAccess(jobStorage)
  const find = async (files: FileSystem, path: string) => files.stat((await expandPattern(path, signal, files))[0]!)
  for (const path of input.kind === 'files' ? input.paths : []) {
    const origin = originOf(path)
    if (origin === undefined) await find(localFilesFrom(cwd), path)
    else await find(new ObjectFiles(access, origin, signal), path.slice(origin.length) || '/')
  }
  if (output.kind === 'folder' && isUrl(output.path)) {
    const { bucket, key } = await access.locate(output.path.replace(/\/?$/, '/'))
    await bucket.list(key, signal).next()
  }
}

async function seesDirectory({ kv }: RunnerContext, jobId: string, spec: JobSpec): Promise<boolean> {
  const directory = directoryOf(spec)
  if (directory === undefined || (await findsMarker(directory, jobId))) return true
  // Jobs that releases up to 0.3.0 stored have no marker, and a coordinator may die before it places one.
  return spec.host === hostName && (await kv.get(recordKey(jobId, 'marked'))) === undefined
}

/** Says what a node needs in order to continue a job. */
export function describeNeeds(jobId: string, spec: JobSpec): string {
  const { input, cwd, host, job } = spec
  const path = input.kind === 'files' ? input.paths.find((each) => !isUrl(each)) : undefined
  const urls = urlsOf(spec)
  const directory = directoryOf(spec)
  const needs = [
    path && `can read ${resolve(cwd, path)} of the host ${host}`,
    urls.length > 0 && `has credentials for ${urls.slice(-3).join(' and ')}, with that in \`jobStorage.allow\``,
    directory && `finds the file ${markerOf(directory, jobId)} of the host ${host} (create it to use another disk)`,
    needsModule(spec) && `has the job ${job}`,
  ]
  return `start a node that ${needs.filter(Boolean).join(', and ') || 'runs tasks'}; or cancel the job, and run it again`
}
