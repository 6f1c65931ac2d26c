/**
 * The temporary directory of a process that runs jobs but has no data directory: a command, or a client.
 *
 * Invariants:
 * 1. A directory that a killed process left behind is deleted when the next process creates its own under the same
 *    parent.
 * 2. Another directory is deleted only if it has a generated name, it belongs to this user, its owner file is not
 *    locked, and its process no longer exists.
 */
import { randomUUID } from 'node:crypto'
import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { lstat, mkdir, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { lockFile } from '../engine/directory/file-lock.js'

const prefix = 'quorate-run-'
const generatedName = new RegExp(`^${prefix}[0-9a-f-]{36}$`)
const ownerName = 'owner'

export class RunDirectory {
  readonly path: string
  readonly #parent: string
  #creating: Promise<void> | undefined
  #release: (() => void) | undefined

  constructor(parent: string) {
    this.#parent = parent
    this.path = join(parent, `${prefix}${randomUUID()}`)
  }

  /** Creates the directory, unless that was done already. */
  create(): Promise<void> {
    this.#creating ??= this.#create().catch((error) => {
      this.remove()
      throw error
    })
    return this.#creating
  }

  async #create(): Promise<void> {
    for (const name of await readdir(this.#parent).catch(() => []))
      if (generatedName.test(name)) await removeIfAbandoned(join(this.#parent, name)).catch(() => {})
    await mkdir(this.path, { recursive: true, mode: 0o700 })
    const owner = openSync(join(this.path, ownerName), 'wx')
    let unlock: (() => void) | undefined
    try {
      unlock = lockFile(owner)
    } catch {
      // The name is unique, so the lock only shows that the directory is in use. Without locks, none is ever removed.
    }
    this.#release = () => {
      unlock?.()
      closeSync(owner)
    }
    writeSync(owner, `${process.pid}`)
  }

  /** Creates the directory, runs a command with it, and deletes it when the command ends or the process exits. */
  async use<Result>(run: (path: string) => Promise<Result>): Promise<Result> {
    const remove = (): void => this.remove()
    process.on('exit', remove)
    try {
      await this.create()
      return await run(this.path)
    } finally {
      process.off('exit', remove)
      remove()
    }
  }

  remove(): void {
    if (this.#creating === undefined) return
    this.#creating = undefined
    this.#release?.()
    this.#release = undefined
    rmSync(this.path, { recursive: true, force: true, maxRetries: 5 })
  }
}

async function removeIfAbandoned(directory: string): Promise<void> {
  const stats = await lstat(directory)
  if (!stats.isDirectory() || stats.uid !== (process.getuid?.() ?? stats.uid)) return
  const owner = openSync(join(directory, ownerName), 'r+')
  try {
    // Both checks are needed: the owner may have had no file locks, and a process id says nothing about another container.
    const id = Number(readFileSync(owner, 'utf8'))
    const unlock = id > 0 && isGone(id) ? lockFile(owner) : undefined
    if (unlock === undefined) return
    unlock()
  } finally {
    closeSync(owner)
  }
  const { clearJobDirectories } = await import('../mapreduce/worker/leftovers.js')
  await clearJobDirectories(directory)
  await rm(directory, { recursive: true, force: true })
}

function isGone(processId: number): boolean {
  try {
    process.kill(processId, 0)
    return false
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ESRCH'
  }
}
