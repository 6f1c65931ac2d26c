/**
 * Lets Node.js keep the compiled code of the command between runs, in the directory `quorate` of the user's cache.
 *
 * Invariants:
 * 1. Node.js runs what it finds in the cache, so nobody but the user and root may be able to change the directory, or
 *    to replace one above it. Node.js's default is in the shared temporary directory, where anybody can create it.
 * 2. The cache only saves time. Whatever stands in its way, the command runs without it and says nothing.
 * 3. Only the executable calls this. It sets no variable, so child processes are unaffected.
 */
import { existsSync, mkdirSync, realpathSync, statfsSync, statSync } from 'node:fs'
import module from 'node:module'
import { homedir } from 'node:os'
import { basename, dirname, isAbsolute, join } from 'node:path'

const sticky = 0o1000
/** On a full disk, Node.js would leave an empty file for each module at every start. */
const minFreeBytes = 64 * 2 ** 20

export function useCompileCache(): void {
  // Deno has no such cache, and Windows has no owners and modes to check.
  if (module.enableCompileCache === undefined || process.geteuid === undefined) return
  const { NODE_COMPILE_CACHE, NODE_DISABLE_COMPILE_CACHE, XDG_CACHE_HOME = '' } = process.env
  if (NODE_COMPILE_CACHE || NODE_DISABLE_COMPILE_CACHE !== undefined) return
  try {
    const caches = isAbsolute(XDG_CACHE_HOME) ? XDG_CACHE_HOME : join(homedir(), '.cache')
    if (!isAbsolute(caches)) return
    const directory = safeDirectory(join(safeDirectory(caches), 'quorate'))
    // The cache also holds the code of the user's jobs, which others must not read.
    const { uid, mode } = statSync(directory)
    if (uid !== process.geteuid() || (mode & 0o077) !== 0) return
    const { bavail, bsize } = statfsSync(directory)
    if (bavail * bsize >= minFreeBytes) module.enableCompileCache(directory)
  } catch {}
}

/** Returns the real path of a directory that no other user can replace. Creates it only where that will hold. */
function safeDirectory(path: string): string {
  if (!existsSync(path)) mkdirSync(join(safePath(dirname(path)), basename(path)), 0o700)
  return safePath(path)
}

function safePath(path: string): string {
  const real = realpathSync.native(path)
  for (let each = real; ; each = dirname(each)) {
    const { uid, mode } = statSync(each)
    const isShared = (mode & 0o022) !== 0 && (mode & sticky) === 0
    if (isShared || (uid !== 0 && uid !== process.geteuid!())) throw new Error(`Another user can change ${each}`)
    if (each === dirname(each)) return real
  }
}
