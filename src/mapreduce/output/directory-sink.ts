/**
 * Output to a folder: parts are written to a sibling folder, which is renamed as a whole.
 *
 * Invariants:
 * 1. The folder appears by one rename, after every file and the sibling folder are on disk.
 * 2. An output that is there is not touched before that, and only with `overwrite`; then it is renamed away first, so
 *    that for a moment there is none, never a mixture.
 * 3. No key ever becomes part of a path.
 * 4. A link stays, and the output is where it leads. What cannot be replaced by a rename is refused before any work.
 * 5. The sibling's name has the epoch of the job's coordinator. The next one renames it, so that one that was only slow
 *    finds nothing to commit.
 */
import { access, mkdir, readdir, readFile, readlink, realpath, rename, rm, stat, writeFile } from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { syncPath } from '../../base/files.js'
import type { OutputFormat } from '../api/data-formats.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { FolderOutput, FolderResult, OutputFile, PartInfo } from '../api/output.js'
import type { Sink } from './sink.js'

export class FolderSink implements Sink {
  readonly format: OutputFormat
  /** As the caller named it. */
  readonly #name: string
  readonly #overwrite: boolean
  #path = ''
  #temporary = ''
  #replaced = ''
  readonly #jobName: string
  readonly #jobId: string
  readonly #folder: string
  readonly #epoch: number
  #files: OutputFile[] = []
  committed: FolderResult | undefined

  constructor(output: FolderOutput, job: { name: string; id: string; folder: string; epoch?: number }) {
    this.#name = resolve(output.path)
    this.#overwrite = output.overwrite
    this.format = output.format === undefined || output.format === 'text' ? 'lines' : output.format
    this.#jobName = job.name
    this.#jobId = job.id
    this.#folder = job.folder
    this.#epoch = job.epoch ?? 1
  }

  async prepare(): Promise<string> {
    this.#path = await followLinks(this.#name)
    const { temporary, replaced } = siblings(this.#path, this.#jobId, this.#epoch)
    this.#replaced = replaced
    if (this.#epoch > 1) await this.#continue(temporary)
    if (this.committed !== undefined) return ''
    this.#temporary = temporary
    await this.#refuseExisting()
    if (await isMountPoint(this.#path))
      throw new JobFailedError(
        'OUTPUT_FAILED',
        `${this.#name} is a mount point, which cannot be replaced as a whole: name a folder in it`,
        this.#jobId,
      )
    // Noted first, so that the sibling is found again should this process die.
    await mkdir(this.#folder, { recursive: true })
    await writeFile(join(this.#folder, `${noteName}${this.#epoch}`), this.#path)
    await mkdir(this.#temporary, { recursive: true })
    return this.#temporary
  }

  /** Takes over what earlier coordinators of the job have left, or finds out that one of them has committed. */
  async #continue(temporary: string): Promise<void> {
    for (let epoch = this.#epoch - 1; epoch > 0; epoch--) {
      const earlier = siblings(this.#path, this.#jobId, epoch)
      await ignoreMissing(rename(earlier.temporary, temporary))
      if (!(await isThere(this.#path))) await ignoreMissing(rename(earlier.replaced, this.#path))
      else await rm(earlier.replaced, { recursive: true, force: true })
    }
    // Parts that were on their way when it died come again, under the same names or others.
    for (const name of await readdir(temporary).catch(() => []))
      if (name.startsWith('collected-')) await rm(join(temporary, name), { force: true })
    const manifest = await readFile(join(this.#path, successName), 'utf8')
      .then(JSON.parse)
      .catch(() => undefined)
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

  async #refuseExisting(): Promise<void> {
    if (this.#overwrite) return
    const present = await readdir(this.#path).catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOENT') return []
      throw new OutputExistsError(`${this.#path} is there and is no folder`, { cause: error })
    })
    if (present.length > 0) throw new OutputExistsError(`the folder ${this.#path} has something in it`)
  }

  async accept(part: number, path: string, info: PartInfo): Promise<void> {
    await syncPath(path)
    const name = partName(part)
    await rename(path, join(this.#temporary, name))
    this.#files[part] = { name, ...info }
  }

  async commit(): Promise<FolderResult> {
    const manifest = { format: 1, job: this.#jobName, jobId: this.#jobId, files: this.#files }
    const path = join(this.#temporary, successName)
    await writeFile(path, `${JSON.stringify(manifest, null, 2)}\n`)
    await syncPath(path)
    await syncPath(this.#temporary)
    if (this.#overwrite) await ignoreMissing(rename(this.#path, this.#replaced))
    try {
      // Onto nothing or an empty folder: anything else makes it fail.
      await rename(this.#temporary, this.#path)
    } catch (error) {
      if (this.#overwrite) await ignoreMissing(rename(this.#replaced, this.#path))
      const code = (error as NodeJS.ErrnoException).code
      if (code === 'ENOTEMPTY' || code === 'EEXIST' || code === 'ENOTDIR') {
        throw new OutputExistsError(`the folder ${this.#path} was made while the job was running`, { cause: error })
      }
      throw error
    }
    await syncPath(dirname(this.#path))
    await rm(this.#replaced, { recursive: true, force: true })
    return { kind: 'folder', path: this.#name, files: this.#files }
  }

  /**
   * There may be no next coordinator on this machine. One that there is fetches the parts again, or has them already.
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

async function followLinks(path: string): Promise<string> {
  const target = await readlink(path).catch(() => undefined)
  if (target === undefined) return path
  // One that leads to nothing yet has no real path.
  return realpath(path).catch(({ code }) => (code === 'ELOOP' ? path : followLinks(resolve(dirname(path), target))))
}

async function isMountPoint(path: string): Promise<boolean> {
  const own = await stat(path).catch(() => undefined)
  if (own === undefined) return false
  if (own.dev !== (await stat(dirname(path))).dev) return true
  // On Linux, a folder of the same disk can be mounted, too.
  const mounts = await readFile('/proc/self/mountinfo', 'utf8').catch(() => '')
  const real = await realpath(path)
  return mounts.split('\n').some((line) => unescapeMount(line.split(' ')[4] ?? '') === real)
}

function unescapeMount(path: string): string {
  return path.replace(/\\([0-7]{3})/g, (_all, octal) => String.fromCharCode(Number.parseInt(octal, 8)))
}

async function isThere(path: string): Promise<boolean> {
  return access(path).then(
    () => true,
    () => false,
  )
}

const successName = '_SUCCESS'

function partName(part: number): string {
  return `part-${String(part).padStart(5, '0')}`
}

/** Beside the output, so that they are on the same file system. */
function siblings(path: string, jobId: string, epoch: number): { temporary: string; replaced: string } {
  const start = join(dirname(path), `.${basename(path)}.${jobId}${epoch === 1 ? '' : `.${epoch}`}`)
  return { temporary: `${start}.tmp`, replaced: `${start}.old` }
}

/** In the job's own folder: where its output goes, behind it the epoch. */
const noteName = 'output-folder-'

/**
 * Takes back what a job of an earlier life of this node has left beside its output. `folder`: that job's own; its name
 * is the job's id.
 */
export async function recoverFolderOutput(folder: string): Promise<void> {
  for (const name of await readdir(folder).catch(() => [])) {
    // Earlier releases wrote no epoch.
    const epoch = /^output-folder(?:-(\d+))?$/.exec(name)
    if (epoch === null) continue
    const path = await readFile(join(folder, name), 'utf8')
    const { temporary, replaced } = siblings(path, basename(folder), Number(epoch[1] ?? 1))
    // It died between the two renames of an overwrite: the earlier output stays.
    if (!(await isThere(path))) await ignoreMissing(rename(replaced, path))
    for (const sibling of [temporary, replaced]) await rm(sibling, { recursive: true, force: true })
  }
}

async function ignoreMissing(task: Promise<unknown>): Promise<void> {
  await task.catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error
  })
}
