/**
 * The files of an output directory: their names, the proof that a job wrote them, and their removal.
 *
 * Invariant: an output is never removed recursively, so nothing else that is in its directory can be lost.
 */
import type { Dirent } from 'node:fs'
import { lstat, readdir, readFile, rm, rmdir } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf } from '../../base/errors.js'
import { isWorkingDirectory, refuseReservedPath } from '../../base/owned-paths.js'
import { OutputExistsError } from '../api/errors.js'
import type { OutputFile } from '../api/output.js'

export const successName = '_SUCCESS'

/** The content of the file that marks an output directory as complete. */
export function successText(job: string, jobId: string, files: readonly OutputFile[]): string {
  return `${JSON.stringify({ format: 1, job, jobId, files }, null, 2)}\n`
}

/** Returns undefined unless quorate wrote the directory's `_SUCCESS`. Hadoop and Spark use that name too. */
export async function readSuccess(path: string): Promise<{ jobId: string; files: OutputFile[] } | undefined> {
  const found = await readFile(join(path, successName), 'utf8')
    .then(JSON.parse)
    .catch(() => undefined)
  return found?.format === 1 && typeof found.jobId === 'string' && Array.isArray(found.files) ? found : undefined
}

export function partName(part: number): string {
  return `part-${String(part).padStart(5, '0')}`
}

/** A late attempt can leave a `collected-` file, and Hadoop adds a checksum to each file that it writes locally. */
function isOutputFile(entry: Dirent): boolean {
  return entry.isFile() && /^(?:_SUCCESS|part-\d+|collected-[\d-]+|\.(?:_SUCCESS|part-\d+)\.crc)$/.test(entry.name)
}

/**
 * Throws unless a new output may take the place of `path`, and returns whether an earlier output is there. The links in
 * `path` must have been resolved.
 */
export async function checkReplaceable(path: string, overwrite: boolean): Promise<boolean> {
  const refusal = (reason: string, options?: ErrorOptions) =>
    new OutputExistsError(`The output ${path} ${reason}: choose another path`, options)
  if (isWorkingDirectory(path)) throw refusal('is the working directory, which is never replaced')
  const stats = await lstat(path).catch(() => undefined)
  if (stats?.isDirectory() === false) throw refusal('exists and is not a directory')
  const entries = await readdir(path, { withFileTypes: true }).catch((cause: NodeJS.ErrnoException) => {
    if (cause.code === 'ENOENT') return []
    throw refusal(`cannot be examined (${messageOf(cause)})`, { cause })
  })
  const foreign = entries.find((entry) => !isOutputFile(entry)) ?? (await findUnlisted(path, entries))
  if (foreign !== undefined)
    throw refusal(`is not empty, and ${JSON.stringify(foreign.name)} in it is not part of a job's output`)
  refuseReservedPath(path)
  if (entries.length > 0 && !overwrite)
    throw new OutputExistsError(`The output directory ${path} is not empty: choose another path, or set \`overwrite\``)
  return entries.length > 0
}

async function findUnlisted(path: string, entries: readonly Dirent[]): Promise<Dirent | undefined> {
  const success = await readSuccess(path)
  if (success === undefined) return entries[0]
  const listed = new Set(success.files.map((file) => file?.name))
  return entries.find(({ name }) => name.startsWith('part-') && !listed.has(name))
}

/** Removes an output that has been renamed away. If anything else has entered the directory, that stays in it. */
export async function removeOutput(path: string): Promise<void> {
  for (const entry of await readdir(path, { withFileTypes: true }).catch(() => []))
    if (isOutputFile(entry)) await rm(join(path, entry.name), { force: true })
  await rmdir(path).catch(() => {})
}
