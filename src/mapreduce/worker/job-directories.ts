/**
 * The temporary files of a node's jobs, between two lives of the node:
 *
 *     quorate-jobs/node-{id}/coordinated/{job}    what it has as the coordinator, and notes of where outputs go
 *     quorate-jobs/node-{id}/tasks/{job}          what it has as a worker
 *
 * Invariant: after `clearFolder` nothing is left there or beside outputs but the kept attempts of detached jobs.
 */
import { mkdir, readdir, rm, rmdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { recoverFolderOutput } from '../output/directory-sink.js'
import { notedPrefix } from '../output/kv-sink.js'
import type { HeldAttempt } from '../protocol/record-messages.js'
import { readKept } from './persisted-attempts.js'

const sharedName = 'quorate-jobs'

export type KeptJobs = ReadonlyMap<string, readonly HeldAttempt[]>

/** What an earlier life of a node has left, by the ids of its jobs. */
export interface EarlierJobs {
  /** With the prefixes of outputs in the store. */
  readonly coordinated: ReadonlyMap<string, Uint8Array | undefined>
  readonly kept: KeptJobs
}

/** By the node's id, as several nodes may share the folder. */
export function folderOfNode(temporaryFolder: string, nodeId: string): string {
  return join(temporaryFolder, sharedName, `node-${encodeURIComponent(nodeId)}`)
}

/** The directory of a job that the node coordinates. */
export function coordinatorDirectory(nodeDirectory: string, jobId: string): string {
  return join(nodeDirectory, 'coordinated', jobId)
}

/** The directory that has a subdirectory for each job that the node runs tasks for. */
export function workerDirectory(nodeDirectory: string): string {
  return join(nodeDirectory, 'tasks')
}

const namesIn = (...path: string[]): Promise<string[]> => readdir(join(...path)).catch(() => [])

/** Clears the folders of all nodes that had this `temporaryFolder`. They must be gone. */
export async function clearJobFolders(temporaryFolder: string): Promise<void> {
  for (const name of await namesIn(temporaryFolder, sharedName))
    await clearFolder(join(temporaryFolder, sharedName, name))
}

/** Clears a node's directory, and returns what the node's previous incarnation left in it. */
export async function clearFolder(folder: string): Promise<EarlierJobs> {
  const coordinated = new Map<string, Uint8Array | undefined>()
  for (const jobId of await namesIn(folder, 'coordinated')) {
    await recoverFolderOutput(coordinatorDirectory(folder, jobId))
    coordinated.set(jobId, await notedPrefix(join(coordinatorDirectory(folder, jobId), 'parts')))
  }
  const kept = new Map<string, readonly HeldAttempt[]>()
  for (const jobId of await namesIn(workerDirectory(folder))) {
    const attempts = await readKept(join(workerDirectory(folder), jobId))
    if (attempts.length > 0) kept.set(jobId, attempts)
  }
  const unused = kept.size === 0 ? folder : join(folder, 'coordinated')
  await rm(unused, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
  return { coordinated, kept }
}

/**
 * Clears the directory of a node that closes. It leaves an empty marker directory for each released job, so that the
 * node looks for these jobs when it restarts: all other nodes may be closed too.
 */
export async function removeNodeDirectory(nodeDirectory: string, releasedJobIds: readonly string[]): Promise<void> {
  await clearFolder(nodeDirectory)
  for (const jobId of releasedJobIds)
    await mkdir(coordinatorDirectory(nodeDirectory, jobId), { recursive: true }).catch(() => {})
  // The last runner removes the shared parent directory. For the others this fails, because it is not empty.
  await rmdir(dirname(nodeDirectory)).catch(() => {})
}
