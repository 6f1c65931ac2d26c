/**
 * A job's marker is an empty file beside its output directory. It shows another node that it sees the same disk, which
 * neither a path nor a host name does.
 *
 * Invariant: the marker outlives the job's coordinators, and is removed when the job ends.
 */
import { access, rm, writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { syncPath } from '../../base/files.js'
import { realPathOf } from '../../base/owned-paths.js'
import { readSuccess } from './output-directory.js'

export function markerOf(output: string, jobId: string): string {
  const path = realPathOf(output)
  return join(dirname(path), `.${basename(path)}.${jobId}.job`)
}

export async function placeMarker(output: string, jobId: string): Promise<void> {
  const marker = markerOf(output, jobId)
  await writeFile(marker, '')
  await syncPath(dirname(marker))
}

export async function removeMarker(output: string, jobId: string): Promise<void> {
  await rm(markerOf(output, jobId), { force: true })
}

/** A committed output proves as much as the marker. */
export function findsMarker(output: string, jobId: string): Promise<boolean> {
  return access(markerOf(output, jobId)).then(
    () => true,
    async () => (await readSuccess(output))?.jobId === jobId,
  )
}
