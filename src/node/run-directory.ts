/**
 * The temporary directory of a process that runs jobs but has no data directory: a command, or a client.
 *
 * Invariants:
 * 1. A directory that a killed process left behind is deleted when the next process creates its own under the same
 *    parent.
 * 2. Another directory is deleted only if it belongs to this user, its owner file is not locked, and its process no
 *    longer exists.
 */
import { randomUUID } from 'node:crypto'
import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { lstat, mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { lockFile } from '../engine/storage/directory/file-lock.js'
import { clearJobFolders } from '../mapreduce/worker/job-directories.js'

const prefix = 'quorate-run-'
const ownerName = 'owner'

export class RunFolder {
  readonly path: string
  readonly #parent: string
  #making: Promise<void> | undefined
  #release: (() => void) | undefined

  constructor(parent: string) {
    this.#parent = parent
    this.path = join(parent, `${prefix}${randomUUID()}`)
  }

  /** Creates the directory, unless that was done already. */
  make(): Promise<void> {
    this.#making ??= this.#make().catch((error) => {
      this.remove()
      throw error
    })
    return this.#making
  }

  async #make(): Promise<void> {
    for (const name of await readdir(this.#parent).catch(() => []))
      if (name.startsWith(prefix)) await removeIfLeft(join(this.#parent, name)).catch(() => {})
    await mkdir(this.path, { recursive: true, mode: 0o700 })
    const owner = openSync(join(this.path, ownerName), 'wx')
    const unlock = lockFile(owner)
    this.#release = () => {
      unlock?.()
      closeSync(owner)
    }
    writeSync(owner, `${process.pid}`)
  }

  remove(): void {
    if (this.#making === undefined) return
    this.#making = undefined
    this.#release?.()
    this.#release = undefined
    rmSync(this.path, { recursive: true, force: true, maxRetries: 5 })
  }
}

/**
 * Runs a command with a temporary directory, which is deleted when the command ends. That includes `process.exit`,
 * which a command calls when the reader of its output closes the pipe.
 */
export async function withRunFolder<Result>(parent: string, run: (path: string) => Promise<Result>): Promise<Result> {
  const folder = new RunFolder(parent)
  const remove = (): void => folder.remove()
  process.on('exit', remove)
  try {
    await folder.make()
    return await run(folder.path)
  } finally {
    process.off('exit', remove)
    remove()
  }
}

async function removeIfLeft(folder: string): Promise<void> {
  const found = await lstat(folder)
  if (!found.isDirectory() || found.uid !== (process.getuid?.() ?? found.uid)) return
  const owner = openSync(join(folder, ownerName), 'r+')
  try {
    // Both checks are needed: some systems have no file locks, and a process id says nothing about another container.
    const id = Number(readFileSync(owner, 'utf8'))
    const unlock = id > 0 && isGone(id) ? lockFile(owner) : undefined
    if (unlock === undefined) return
    unlock()
  } finally {
    closeSync(owner)
  }
  await clearJobFolders(folder)
  await rm(folder, { recursive: true, force: true })
}

function isGone(processId: number): boolean {
  try {
    process.kill(processId, 0)
    return false
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ESRCH'
  }
}
