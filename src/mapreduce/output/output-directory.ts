/**
 * The files of an output directory: their names, the proof that a job wrote them, and their removal.
 *
 * Invariants:
 * 1. Only the files that a job wrote are deleted.
 * 2. A new output inherits only hidden files. Any other may derive from the old output, and would be read with the new.
 * 3. No subdirectory or link is ever moved, because it may lead to a store or to another output.
 */
import type { Dirent } from 'node:fs'
import { lstat, readdir, readFile, rename, rm, rmdir } from 'node:fs/promises'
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

/** Returns undefined unless quorate wrote this `_SUCCESS`. Hadoop and Spark use that name too. */
export function parseSuccess(text: string): { jobId: string; files: OutputFile[] } | undefined {
  try {
    const found = JSON.parse(text)
    return found.format === 1 && typeof found.jobId === 'string' && Array.isArray(found.files) ? found : undefined
  } catch {
    return undefined
  }
}

export function readSuccess(directory: string): Promise<ReturnType<typeof parseSuccess>> {
  return readFile(join(directory, successName), 'utf8').then(parseSuccess, () => undefined)
}

export function partName(part: number): string {
  return `part-${String(part).padStart(5, '0')}`
}

/** A late attempt can leave a `collected-` file, and Hadoop adds a checksum to each file that it writes locally. */
function isOutputFile(entry: Dirent): boolean {
  return entry.isFile() && /^(?:_SUCCESS|part-\d+|collected-[\d-]+|\.(?:_SUCCESS|part-\d+)\.crc)$/.test(entry.name)
}

const isHidden = ({ name }: Dirent): boolean => name.startsWith('.')

/**
 * Throws unless a new output may take the place of `path`, and returns whether the directory has files. The links in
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
  const foreign = entries.find((entry) => !entry.isFile()) ?? (await findForeignFile(path, entries))
  if (foreign !== undefined)
    throw refusal(`is not empty, and ${JSON.stringify(foreign.name)} in it is not part of a job's output`)
  refuseReservedPath(path)
  if (entries.length > 0 && !overwrite)
    throw new OutputExistsError(
      `The output directory ${path} is not empty: choose another path, delete the directory, or set \`overwrite\``,
    )
  return entries.length > 0
}

/** Finds a file that shows that the directory is not, or not only, the place of quorate's output. */
async function findForeignFile(path: string, entries: readonly Dirent[]): Promise<Dirent | undefined> {
  const success = await readSuccess(path)
  if (success === undefined) return entries.find((entry) => !isHidden(entry) || isOutputFile(entry))
  const listed = new Set(success.files.map((file) => file?.name))
  return entries.find(({ name }) => /^part-\d+$/.test(name) && !listed.has(name))
}

/**
 * Removes an output that has been renamed from `path` to `replaced`, and moves its hidden files back. Anything else
 * stays in `replaced`, and is reported in the returned warnings. It can be repeated after a crash.
 */
export async function removeOutput(replaced: string, path: string): Promise<string[]> {
  const kept: string[] = []
  for (const entry of await readdir(replaced, { withFileTypes: true }).catch(() => [])) {
    const [from, to] = [join(replaced, entry.name), join(path, entry.name)]
    const keep = () => kept.push(entry.name)
    if (isOutputFile(entry)) await rm(from, { force: true })
    else if (isHidden(entry) && !(await lstat(to).catch(() => false))) await rename(from, to).catch(keep)
    else keep()
  }
  await rmdir(replaced).catch(() => {})
  if (kept.length === 0) return []
  return [
    `The replaced output held files that no job wrote, such as ${JSON.stringify(kept[0])}. They are now in ${replaced}, until you delete it: keep such files outside the output`,
  ]
}
