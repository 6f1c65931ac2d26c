/**
 * The temporary folder of `quorate run`.
 *
 * Invariants:
 * 1. It goes when its process exits. What a process has left that was killed goes with the next run.
 * 2. Another folder is removed only when it is this user's, its owner's file is not locked and that process is gone.
 */
import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { lstat, mkdtemp, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { lockFile } from '../engine/storage/folder-lock.js'
import { clearJobFolders } from '../mapreduce/runner.js'

const prefix = 'quorate-run-'
const ownerName = 'owner'

/** Makes a folder in `parent`, to be the `temporaryFolder` of a store. */
export async function makeRunFolder(parent: string): Promise<{ readonly folder: string; readonly remove: () => void }> {
  for (const name of await readdir(parent).catch(() => []))
    if (name.startsWith(prefix)) await removeIfLeft(join(parent, name)).catch(() => {})
  const folder = await mkdtemp(join(parent, prefix))
  const owner = openSync(join(folder, ownerName), 'wx')
  const unlock = lockFile(owner)
  writeSync(owner, `${process.pid}`)
  const remove = (): void => {
    process.off('exit', remove)
    unlock?.()
    closeSync(owner)
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 })
  }
  // The program exits at once when its reader has enough.
  process.on('exit', remove)
  return { folder, remove }
}

async function removeIfLeft(folder: string): Promise<void> {
  const found = await lstat(folder)
  if (!found.isDirectory() || found.uid !== (process.getuid?.() ?? found.uid)) return
  const owner = openSync(join(folder, ownerName), 'r+')
  try {
    // Both: some machines have no locks, and the id says nothing of a process in another container.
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
