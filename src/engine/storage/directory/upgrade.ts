/**
 * Upgrade: what happens to a data folder of an earlier release before its databases are opened: each is copied into a
 * new one, which takes its place.
 *
 * A database `log` is copied into `log/copy`. When that is complete and durable, `log/CURRENT` is removed, without
 * which LevelDB has no database: this is the turning point. What is left of the old one goes, `copy` becomes `whole`,
 * and its files move up. Files move and not the folder, since a database's folder may be a link, or a disk of its own.
 *
 * Earlier releases would make a new, empty database where they find none. So a file is there meanwhile under the name
 * that the other kind of folder has its database under: they refuse such a folder.
 *
 * Invariants:
 * 1. Before the turning point the old database is complete and in its place, and what was begun beside it is worth
 *    nothing: an earlier release may have written since.
 * 2. After it the new one is complete, and whoever opens the folder next goes on from there.
 * 3. Each step is durable before the next one begins, and can be done again.
 * 4. The log goes first: for it alone an earlier release refuses the folder.
 */
import { existsSync, statSync } from 'node:fs'
import { copyFile, readdir, readFile, rename, rm, stat, statfs, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { CorruptionError, QuorateError } from '../../../base/errors.js'
import { syncPath } from '../../../base/files.js'
import { openLevel } from '../leveldb/open-level.js'
import { identityKey, isMarked, mark, raiseIdentity } from './format-version.js'
import { cacheBytes, DatabaseSource, writeBufferBytes } from './migration-source.js'

type DatabaseName = 'log' | 'state' | 'local'

/** How far the upgrade of a data folder is. One database is copied after the other. */
export interface UpgradeProgress {
  /** The database that is being copied: of a node `log` and then `state`, of a store without replication `local`. */
  readonly database: DatabaseName
  /** Bytes of it that are copied … */
  readonly doneBytes: number
  /** … of so many. */
  readonly totalBytes: number
}

/** Told of the progress of an upgrade. What it throws is ignored. */
export type OnUpgrade = (progress: UpgradeProgress) => void

export interface FolderKind {
  /** In the order in which they are upgraded. */
  readonly databases: readonly DatabaseName[]
  /** A database of the other kind: earlier releases refuse a folder that has anything under this name. */
  readonly barrier: DatabaseName
}

export const folderKinds = {
  node: { databases: ['log', 'state'], barrier: 'local' },
  local: { databases: ['local'], barrier: 'log' },
} as const satisfies Record<string, FolderKind>

const copyName = 'copy'
const wholeName = 'whole'
/**
 * What a database consists of. Whatever else lies in its folder stays, as LevelDB's lock and what it says to people.
 */
const databaseFiles = /^(?:\d+\.(?:log|ldb|sst|dbtmp)|MANIFEST-\d+|CURRENT|journal)$/
const barrierText =
  'This data folder is being upgraded. If that was cut short, open it with the release that began it, or a later one.\n'

/**
 * Makes the databases of a folder such as this release writes them, unless they are. The caller owns the folder, and
 * has none of them open. A new folder, and one of the other kind, is left alone.
 *
 * Rejects with QuorateError `OPEN_FAILED` when there is too little room on the disk, or a write failed: the folder is
 * as it was then. Otherwise as opening the databases would.
 */
export async function upgradeFolder(
  location: string,
  kind: FolderKind,
  onUpgrade: OnUpgrade = () => {},
): Promise<void> {
  const { databases } = kind
  const barrier = join(location, kind.barrier)
  const present = databases.filter((name) => existsSync(join(location, name)))
  // Without its first database a folder is new, or has lost it: that is for those to say who open it.
  if (present[0] !== databases[0] || !(await isFree(barrier))) return
  for (const name of present) await settle(join(location, name))
  await removeBarrier(barrier)
  if (await isMarked(location, databases)) return
  const neededBytes = new Map<DatabaseName, number>()
  for (const name of present) neededBytes.set(name, await measure(join(location, name)))
  const old = new Map<DatabaseName, DatabaseSource>()
  try {
    let isClaimed = false
    for (const name of present) {
      const source = await openSource(join(location, name), neededBytes.get(name)!)
      old.set(name, source)
      const identity = await source.identity()
      if (name === databases[0]) isClaimed = identity !== undefined
      // One without an identity may have records: those of a node that was killed when it had just begun.
      if (identity === undefined ? (await source.first()) !== undefined : raiseIdentity(identity) !== undefined)
        continue
      old.delete(name)
      await source.close()
    }
    for (const name of old.keys()) await checkRoom(join(location, name), neededBytes.get(name)!)
    for (const [name, source] of old) {
      const folder = join(location, name)
      const isNews = (await source.identity()) !== undefined
      const isCopyClaimed = await copy(folder, source, name === 'log', (doneBytes, totalBytes) => {
        // An async function takes what is thrown, at once or later.
        if (isNews) void (async () => onUpgrade({ database: name, doneBytes, totalBytes }))().catch(() => {})
      })
      if (name === databases[0]) isClaimed = isCopyClaimed
      await putBarrier(location, barrier)
      old.delete(name)
      await source.close()
      await rm(join(folder, 'CURRENT'))
      await syncPath(folder)
      await settle(folder)
      await removeBarrier(barrier)
    }
    // What nobody has claimed yet an earlier release may still make its own. A mark that cannot be made costs the next
    // opening a look.
    if (isClaimed) await mark(location, databases).catch(() => {})
  } finally {
    for (const source of old.values()) await source.close().catch(() => {})
  }
}

/**
 * What a copy of a database may take of the disk. Called while it is closed: LevelDB adds and removes files when it
 * likes.
 */
async function measure(folder: string): Promise<number> {
  let bytes = 0
  for (const name of await readdir(folder)) if (databaseFiles.test(name)) bytes += (await stat(join(folder, name))).size
  // LevelDB has what came last in its log as well, not compressed.
  return bytes + Math.min(bytes, 2 * writeBufferBytes) + 1024 * 1024
}

/** Opens an old database. Without room for that the reason is the same as for the copy. */
async function openSource(folder: string, neededBytes: number): Promise<DatabaseSource> {
  try {
    return await DatabaseSource.open(folder)
  } catch (error) {
    if ((error as { code?: unknown }).code === 'OPEN_FAILED') await checkRoom(folder, neededBytes)
    throw error
  }
}

/** Throws unless the disk has room for another copy of a database. */
async function checkRoom(folder: string, neededBytes: number): Promise<void> {
  const { bavail, blocks, bsize } = await statfs(folder)
  const freeBytes = bavail * bsize
  // Some file systems do not tell.
  if (blocks === 0 || freeBytes >= neededBytes) return
  throw new QuorateError(
    'OPEN_FAILED',
    `${folder} has to be copied once for this release, which needs ${neededBytes} bytes of free disk; there are ${freeBytes}`,
    false,
  )
}

/**
 * Copies a database, as this release writes it, into `copy`, durably, and says whether it has an identity. Leaves
 * nothing there when that fails.
 */
async function copy(
  folder: string,
  source: DatabaseSource,
  isJournaled: boolean,
  onProgress: (doneBytes: number, totalBytes: number) => void,
): Promise<boolean> {
  const target = join(folder, copyName)
  try {
    await source.copyTo(target, onProgress)
    const journal = join(folder, 'journal')
    if (existsSync(journal)) await copyFile(journal, join(target, 'journal'))
    // Opening takes in what only the journal has; and what LevelDB has in its log only, of which not every write was
    // synced, goes into tables, which are.
    const database = await openLevel(target, { cacheBytes, writeBufferBytes, isJournaled })
    let identity: Uint8Array | undefined
    try {
      identity = database.getSync(identityKey)
      const raised = identity === undefined ? undefined : raiseIdentity(identity)
      if (raised !== undefined) {
        const batch = database.batch()
        batch.put(identityKey, raised)
        await batch.write({ sync: true })
      }
    } finally {
      await database.close()
    }
    for (const name of await readdir(target)) await syncPath(join(target, name))
    await syncPath(target)
    await syncPath(folder)
    return identity !== undefined
  } catch (cause) {
    await rm(target, { recursive: true, force: true }).catch(() => {})
    if (cause instanceof CorruptionError) throw cause
    throw new QuorateError(
      'OPEN_FAILED',
      `${folder} could not be copied for this release: ${cause instanceof Error ? cause.message : String(cause)}`,
      false,
      { cause },
    )
  }
}

/** Finishes what is beyond the turning point, and removes what did not get there. */
async function settle(folder: string): Promise<void> {
  const copied = join(folder, copyName)
  const whole = join(folder, wholeName)
  if (existsSync(copied)) {
    if (existsSync(join(folder, 'CURRENT'))) return rm(copied, { recursive: true })
    for (const name of await readdir(folder)) if (databaseFiles.test(name)) await rm(join(folder, name))
    // LevelDB would take in an old log that came back beside the new files.
    await syncPath(folder)
    await rename(copied, whole)
    await syncPath(folder)
  }
  if (!existsSync(whole)) return
  for (const name of await readdir(whole))
    if (databaseFiles.test(name)) await rename(join(whole, name), join(folder, name))
  await syncPath(whole)
  await syncPath(folder)
  await rm(whole, { recursive: true })
}

async function putBarrier(location: string, barrier: string): Promise<void> {
  // Under its name it is complete from the start, and so told from what somebody else has put there.
  const begun = join(location, 'upgrade')
  await writeFile(begun, barrierText)
  await syncPath(begun)
  await rename(begun, barrier)
  await syncPath(location)
}

/** Whether nothing is there but what `putBarrier` has put there. */
async function isFree(barrier: string): Promise<boolean> {
  const found = statSync(barrier, { throwIfNoEntry: false })
  return (
    found === undefined ||
    (found.isFile() && found.size === barrierText.length && (await readFile(barrier, 'utf8')) === barrierText)
  )
}

async function removeBarrier(barrier: string): Promise<void> {
  if (!existsSync(barrier)) return
  await rm(barrier)
  await syncPath(dirname(barrier))
}
