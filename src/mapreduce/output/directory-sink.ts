/**
 * DirectorySink writes the output to a directory. The parts are written to a temporary sibling directory, which is then
 * renamed.
 *
 * Invariants:
 * 1. The directory appears through a single rename, after every file and the sibling directory are synced to disk.
 * 2. An existing output is not touched before that, and only with `overwrite`. It is renamed away first, so readers may
 *    briefly see no output, but never a mixture. output-directory.ts decides what may be replaced.
 * 3. No key ever becomes part of a path.
 * 4. A symbolic link is preserved, and the output is written to its target. A path that a rename cannot replace is
 *    rejected before any work is done.
 * 5. The sibling's name contains the epoch of the job's coordinator. The next coordinator renames the sibling, so a
 *    predecessor that was only slow finds nothing to commit.
 */

import { access, chmod, mkdir, readdir, readFile, rename, rm, rmdir, stat, writeFile } from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { syncPath } from '../../base/files.js'
import { realPathOf } from '../../base/owned-paths.js'
import type { OutputFormat } from '../api/data-formats.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { FolderOutput, FolderResult, OutputFile, PartInfo } from '../api/output.js'
import { checkReplaceable, partName, readSuccess, removeOutput, successName, successText } from './output-directory.js'
import type { Sink } from './sink.js'

export class DirectorySink implements Sink {
  readonly format: OutputFormat
  /** The absolute path that the caller specified, before symbolic links are followed. */
  readonly #name: string
  readonly #overwrite: boolean
  #path = ''
  #temporary = ''
  #replaced = ''
  readonly #jobName: string
  readonly #jobId: string
  readonly #directory: string
  readonly #epoch: number
  #files: OutputFile[] = []
  committed: FolderResult | undefined
  readonly warnings: string[] = []

  constructor(output: FolderOutput, job: { name: string; id: string; directory: string; epoch?: number }) {
    this.#name = resolve(output.path)
    this.#overwrite = output.overwrite
    this.format = output.format === undefined || output.format === 'text' ? 'lines' : output.format
    this.#jobName = job.name
    this.#jobId = job.id
    this.#directory = job.directory
    this.#epoch = job.epoch ?? 1
  }

  async prepare(): Promise<string> {
    this.#path = realPathOf(this.#name)
    const { temporary, replaced } = siblings(this.#path, this.#jobId, this.#epoch)
    this.#replaced = replaced
    if (this.#epoch > 1) await this.#takeOver(temporary)
    if (this.committed !== undefined) return ''
    this.#temporary = temporary
    await checkReplaceable(this.#path, this.#overwrite)
    if (await isMountPoint(this.#path))
      throw new JobFailedError(
        'OUTPUT_FAILED',
        `${this.#name} is a mount point and cannot be replaced atomically: use a directory inside it`,
        this.#jobId,
      )
    // The path is recorded first, so that the sibling can be found if this process crashes.
    await mkdir(this.#directory, { recursive: true })
    await writeFile(join(this.#directory, `${markerName}${this.#epoch}`), this.#path)
    await mkdir(this.#temporary, { recursive: true })
    return this.#temporary
  }

  /** Takes over the files of the job's earlier coordinators, or detects that one of them has committed. */
  async #takeOver(temporary: string): Promise<void> {
    for (let epoch = this.#epoch - 1; epoch > 0; epoch--) {
      const earlier = siblings(this.#path, this.#jobId, epoch)
      await ignoreMissing(rename(earlier.temporary, temporary))
      if (!(await exists(this.#path))) await ignoreMissing(rename(earlier.replaced, this.#path))
      else this.warnings.push(...(await removeOutput(earlier.replaced, this.#path)))
    }
    // Parts that were in flight when the previous coordinator died are collected again, possibly under other names.
    for (const name of await readdir(temporary).catch(() => []))
      if (name.startsWith('collected-')) await rm(join(temporary, name), { force: true })
    const manifest = await readSuccess(this.#path)
    if (manifest?.jobId !== this.#jobId) return
    this.committed = { kind: 'folder', path: this.#name, files: manifest.files }
  }

  async restore(part: number, info: PartInfo): Promise<boolean> {
    const name = partName(part)
    const found = await stat(join(this.#temporary, name)).catch(() => undefined)
    if (found?.size !== info.bytes) return false
    this.#files[part] = { name, bytes: info.bytes, pairs: info.pairs, checksum: info.checksum }
    return true
  }

  async accept(part: number, path: string, info: PartInfo): Promise<void> {
    await syncPath(path)
    const name = partName(part)
    await rename(path, join(this.#temporary, name))
    this.#files[part] = { name, ...info }
  }

  async commit(): Promise<FolderResult> {
    const path = join(this.#temporary, successName)
    await writeFile(path, successText(this.#jobName, this.#jobId, this.#files))
    await syncPath(path)
    await syncPath(this.#temporary)
    // Anything may have been put there while the job ran.
    const isReplacing = await checkReplaceable(this.#path, this.#overwrite)
    if (isReplacing) {
      // The hidden files that stay may rely on the directory's permissions. Some file systems have none to set.
      await stat(this.#path)
        .then(({ mode }) => chmod(this.#temporary, mode | 0o700))
        .catch(() => {})
      await ignoreMissing(rename(this.#path, this.#replaced))
    }
    try {
      // On Windows, a rename cannot replace an empty directory.
      await ignoreMissing(rmdir(this.#path))
      await rename(this.#temporary, this.#path)
    } catch (error) {
      if (isReplacing) await ignoreMissing(rename(this.#replaced, this.#path))
      const code = (error as NodeJS.ErrnoException).code
      if (code === 'ENOTEMPTY' || code === 'EEXIST' || code === 'ENOTDIR') {
        throw new OutputExistsError(`The output directory ${this.#path} was created while the job was running`, {
          cause: error,
        })
      }
      throw error
    }
    await syncPath(dirname(this.#path))
    this.warnings.push(...(await removeOutput(this.#replaced, this.#path)))
    return { kind: 'folder', path: this.#name, files: this.#files }
  }

  /**
   * Removes the parts, because the next coordinator may be on another machine. If it is on this one, it either fetches
   * them again or has already taken them over.
   */
  async leave(): Promise<void> {
    await this.abort()
  }

  async abort(): Promise<string[]> {
    if (this.#temporary !== '')
      await rm(this.#temporary, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
    return []
  }
}

async function isMountPoint(path: string): Promise<boolean> {
  const stats = await stat(path).catch(() => undefined)
  if (stats === undefined) return false
  if (stats.dev !== (await stat(dirname(path))).dev) return true
  // On Linux, a bind mount can be on the same device as its parent.
  const mounts = await readFile('/proc/self/mountinfo', 'utf8').catch(() => '')
  return mounts.split('\n').some((line) => unescapeMount(line.split(' ')[4] ?? '') === path)
}

function unescapeMount(path: string): string {
  return path.replace(/\\([0-7]{3})/g, (_all, octal) => String.fromCharCode(Number.parseInt(octal, 8)))
}

async function exists(path: string): Promise<boolean> {
  return access(path).then(
    () => true,
    () => false,
  )
}

/** The temporary directories are siblings of the output, so that they are on the same file system. */
function siblings(path: string, jobId: string, epoch: number): { temporary: string; replaced: string } {
  const start = join(dirname(path), `.${basename(path)}.${jobId}${epoch === 1 ? '' : `.${epoch}`}`)
  return { temporary: `${start}.tmp`, replaced: `${start}.old` }
}

/** The name of the marker file in the job's directory that records the output path. The epoch is appended to it. */
const markerName = 'output-folder-'

/**
 * Cleans up what a job left next to its output before this node restarted. `directory` is the job's own directory,
 * whose name is the job's id.
 */
export async function recoverDirectoryOutput(directory: string): Promise<void> {
  for (const name of await readdir(directory).catch(() => [])) {
    // 0.1.0-preview did not append an epoch.
    const epoch = /^output-folder(?:-(\d+))?$/.exec(name)
    if (epoch === null) continue
    const path = await readFile(join(directory, name), 'utf8')
    const { temporary, replaced } = siblings(path, basename(directory), Number(epoch[1] ?? 1))
    // If the process died between the two renames of an overwrite, the previous output is restored.
    if (!(await exists(path))) await ignoreMissing(rename(replaced, path))
    await rm(temporary, { recursive: true, force: true })
    await removeOutput(replaced, path)
  }
}

async function ignoreMissing(task: Promise<unknown>): Promise<void> {
  await task.catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error
  })
}
