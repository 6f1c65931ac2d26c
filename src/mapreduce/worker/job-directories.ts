/**
 * The layout of a node's temporary files for jobs:
 *
 *     quorate-jobs/node-{id}/coordinated/{job}    the coordinator's files, and notes on where the output goes
 *     quorate-jobs/node-{id}/tasks/{job}          the worker's files
 *
 * In a temporary directory that other stores may use too, `store-{hash}` takes the place of `node-{id}`.
 */
import { createHash } from 'node:crypto'
import { join } from 'node:path'

export const sharedName = 'quorate-jobs'

/** The directory of a node. Its name contains the node's id, because several nodes may share the parent directory. */
export function nodeDirectoryOf(temporaryDirectory: string, nodeId: string): string {
  return join(temporaryDirectory, sharedName, `node-${encodeURIComponent(nodeId)}`)
}

/** Names a node's directory after its data directory too, because nodes of different stores may have the same id. */
export function storeDirectoryOf(temporaryDirectory: string, nodeId: string, location: string): string {
  const hash = createHash('sha256').update(`${nodeId}\0${location}`).digest('hex').slice(0, 16)
  return join(temporaryDirectory, sharedName, `store-${hash}`)
}

/** The directory of a job that the node coordinates. */
export function coordinatorDirectory(nodeDirectory: string, jobId: string): string {
  return join(nodeDirectory, 'coordinated', jobId)
}

/** The directory that has a subdirectory for each job that the node runs tasks for. */
export function workerDirectory(nodeDirectory: string): string {
  return join(nodeDirectory, 'tasks')
}
