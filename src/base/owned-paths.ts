/**
 * Recognizes the paths that no output may take: the working directory, and the places whose contents quorate replaces
 * and deletes by itself (docs/internals/deletion.md).
 *
 * Invariant: a path is judged by where its symbolic links lead, even if its target does not exist yet.
 */
import { existsSync, readlinkSync, realpathSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import { InvalidArgumentError } from './errors.js'

/** The entries of a data directory that belong to the store. The application may keep other files beside them. */
export const storeEntries: readonly string[] = ['log', 'state', 'local', 'quorate-copies', 'owner']

/** The file in `state` or `local` that holds disk space for a full disk. */
export const ballastName = 'quorate-ballast'

/** The names that LevelDB, the Raft log and upgrades use. A file system may ignore their case. */
const databaseNames =
  /^(?:\d+\.(?:log|ldb|sst|dbtmp)|MANIFEST-\d+|CURRENT|LOCK|LOG(?:\.old)?|segment-\d+|journal|copy|whole|corrupt-.*)$/i

/**
 * Whether a store never replaces or deletes the file `name` in one of its `storeEntries`. It removes the files of `log`
 * and `local` by their names, but the other entries as a whole.
 */
export function isLeftAlone(entry: string, name: string): boolean {
  return (entry === 'log' || entry === 'local') && !databaseNames.test(name) && name !== ballastName
}

export function warnOfSharedDirectory(path: string): void {
  process.emitWarning(
    `quorate: ${path} is in the directory of a database, which deletes files with names like 1.log, and loses data if another program removes its own: keep other files elsewhere`,
    { code: 'QUORATE_DIRECTORY' },
  )
}

/** Links can form a cycle. This is Linux's limit. */
const maxLinks = 40

/** Like `realpath`, but the path, or the target of a link in it, need not exist. */
export function realPathOf(path: string): string {
  let links = 0
  const follow = (next: string): string => {
    const real = orUndefined(() => realpathSync.native(next))
    if (real !== undefined || dirname(next) === next) return real ?? next
    const parent = follow(dirname(next))
    const entry = join(parent, basename(next))
    const target = orUndefined(() => readlinkSync(entry))
    return target === undefined || ++links > maxLinks ? entry : follow(resolve(parent, target))
  }
  return follow(path)
}

export function isWorkingDirectory(path: string): boolean {
  return realPathOf(path) === realPathOf('.')
}

/** Lists a path and its parents, both as written and with links resolved, because a database may be a link. */
export function* enclosingPaths(path: string): Generator<string> {
  for (const start of [resolve(path), realPathOf(path)])
    for (let next = start; dirname(next) !== next; next = dirname(next)) yield next
}

/**
 * Throws InvalidArgumentError if the path is among a store's own files, or among the temporary files of jobs. It only
 * warns if the path is in the directory of a database that leaves it alone.
 */
export function refuseReservedPath(path: string): void {
  const paths = [...enclosingPaths(path)]
  let guest: string | undefined
  for (const [index, reserved] of paths.entries()) {
    if (!isReserved(reserved)) continue
    guest = paths[index - 1] ?? ''
    if (dirname(guest) === reserved && isDatabase(reserved) && isLeftAlone(basename(reserved), basename(guest)))
      continue
    throw new InvalidArgumentError(
      `${path} cannot be used, because ${reserved} is reserved for quorate's own files: choose a path outside it`,
    )
  }
  if (guest !== undefined) warnOfSharedDirectory(guest)
}

const isDatabase = (path: string) => orUndefined(() => existsSync(join(path, 'CURRENT')))

/** Whether a node or a local store has created a database in this directory. */
export const hasDatabase = (location: string): boolean =>
  ['log', 'local'].some((name) => isDatabase(join(location, name)))

function isReserved(path: string): boolean {
  const [parent, name] = [dirname(path), basename(path)]
  if (basename(parent) === 'quorate-jobs' && /^(?:node|store)-/.test(name)) return true
  return storeEntries.includes(name) && hasDatabase(parent)
}

/** A path that cannot be examined is treated as absent. The call that then uses the path reports the cause. */
export function orUndefined<Result>(examine: () => Result): Result | undefined {
  try {
    return examine()
  } catch {
    return undefined
  }
}
