/**
 * Cleans up a node's temporary files for jobs (job-directories.ts) between two incarnations of the node.
 *
 * Invariant: after `clearNodeDirectory`, nothing is left there or next to the outputs of jobs, except for the persisted
 * attempts of detached jobs.
 */
import { mkdir, readdir, rename, rm, rmdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { recoverDirectoryOutput } from '../output/directory-sink.js'
import { recordedPrefix } from '../output/kv-sink.js'
import type { HeldAttempt } from '../protocol/record-messages.js'
import { coordinatorDirectory, sharedName, workerDirectory } from './job-directories.js'
import { loadPersistedAttempts } from './persisted-attempts.js'

export type PersistedJobs = ReadonlyMap<string, readonly HeldAttempt[]>

/** What a previous incarnation of the node left behind, by job id. */
export interface LeftoverJobs {
  /** The jobs that it coordinated, each with the key prefix of its output if that is in the store. */
  readonly coordinated: ReadonlyMap<string, Uint8Array | undefined>
  readonly persisted: PersistedJobs
}

const namesIn = (...path: string[]): Promise<string[]> => readdir(join(...path)).catch(() => [])

/** Clears the directories of all nodes that used this temporary directory. None of these nodes may be running. */
export async function clearJobDirectories(temporaryDirectory: string): Promise<void> {
  for (const name of await namesIn(temporaryDirectory, sharedName))
    await clearNodeDirectory(join(temporaryDirectory, sharedName, name))
}

/**
 * Clears a node's directory, and returns what the node's previous incarnation left in it. `former` is the path that the
 * directory had up to release 0.2.0.
 */
export async function clearNodeDirectory(directory: string, former = directory): Promise<LeftoverJobs> {
  if (former !== directory) await rename(former, directory).catch(() => {})
  const coordinated = new Map<string, Uint8Array | undefined>()
  for (const jobId of await namesIn(directory, 'coordinated')) {
    await recoverDirectoryOutput(coordinatorDirectory(directory, jobId))
    coordinated.set(jobId, await recordedPrefix(join(coordinatorDirectory(directory, jobId), 'parts')))
  }
  const persisted = new Map<string, readonly HeldAttempt[]>()
  for (const jobId of await namesIn(workerDirectory(directory))) {
    const attempts = await loadPersistedAttempts(join(workerDirectory(directory), jobId))
    if (attempts.length > 0) persisted.set(jobId, attempts)
  }
  const unused = persisted.size === 0 ? directory : join(directory, 'coordinated')
  await rm(unused, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
  return { coordinated, persisted }
}

/**
 * Clears the directory of a node that closes. It leaves an empty marker directory for each released job, so that the
 * node looks for these jobs when it restarts: all other nodes may be closed too.
 */
export async function removeNodeDirectory(nodeDirectory: string, releasedJobIds: readonly string[]): Promise<void> {
  await clearNodeDirectory(nodeDirectory)
  for (const jobId of releasedJobIds)
    await mkdir(coordinatorDirectory(nodeDirectory, jobId), { recursive: true }).catch(() => {})
  // The last runner removes the shared parent directory. For the others this fails, because it is not empty.
  await rmdir(dirname(nodeDirectory)).catch(() => {})
}
