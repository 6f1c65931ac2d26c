/**
 * Creates the directories that hold a store's data, and makes their names durable. Syncing a file does not sync the
 * path to it, so a power failure could otherwise remove a whole new database with its acknowledged writes.
 *
 * Invariant: the permissions of an existing directory are never changed.
 */
import { existsSync, mkdirSync, realpathSync } from 'node:fs'
import { stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { messageOf } from '../../../base/errors.js'
import { syncPath } from '../../../base/files.js'

/**
 * Creates a directory that only its owner can read, unless it exists. Missing ancestors get the default permissions,
 * because they may hold other files too. Returns the topmost directory that it created.
 */
export function createPrivateDirectory(path: string): string | undefined {
  // Windows refuses to create the root of a drive, although it exists.
  const ancestor = existsSync(dirname(path)) ? undefined : mkdirSync(dirname(path), { recursive: true })
  const created = mkdirSync(path, { recursive: true, mode: 0o700 })
  return ancestor ?? created
}

/**
 * Syncs a directory, and its ancestors on the same file system as far as permissions allow. Any of them may be new, even
 * if this process did not create it: a deployment script or an interrupted start may have.
 */
export async function syncWithAncestors(directory: string): Promise<void> {
  const { dev } = await stat(directory)
  let path = realpathSync(directory)
  await syncPath(path).catch((cause: unknown) => {
    const remedy = 'use a file system and permissions that allow fsync on a directory'
    throw new Error(`the directory cannot be flushed (${messageOf(cause)}): ${remedy}`, { cause })
  })
  while (path !== dirname(path)) {
    path = dirname(path)
    if ((await stat(path).catch(ignoreRefusal))?.dev !== dev) return
    await syncPath(path).catch(ignoreRefusal)
  }
}

/** The last one comes from the permissions of Deno. */
const refusals = ['EACCES', 'EPERM', 'NotCapable']

function ignoreRefusal(error: NodeJS.ErrnoException): undefined {
  if (!refusals.includes(error.code ?? error.name)) throw error
}
