/**
 * The format versions in a database's identity record, and the marker that says a data directory needs no copying.
 *
 * The version increases whenever earlier releases must not open the data (docs/internals/data-directory.md). Two steps
 * lead to the current one.
 *
 * The oldest version may contain overwritten records that LevelDB's `get` still returns, so its
 * databases are copied (upgrade.ts). The open databases are then converted to the current layout (migrate-state.ts).
 *
 * Invariant: the marker applies only to the exact databases that it identifies. A database that replaces one of them,
 * for example from an old copy, is checked again.
 */
import { constants } from 'node:fs'
import { type FileHandle, open, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../base/errors.js'
import { syncFile } from '../../../base/files.js'

/** The key of each database's identity record. It sorts before every other key of a node or a local store. */
export const identityKey: Uint8Array = Buffer.from([0x00])

/** The versions of a node's identity that this release can read. */
export const nodeVersions: readonly number[] = [2, 3, 4]
export const nodeVersion = 4
/** The first byte of a local store's identity, followed by the version. No node identity starts with this byte. */
export const localKind = 0x4c
export const localVersions: readonly number[] = [1, 2, 3, 4, 5]
/** The first local version with the current layout. The later ones only add records, and need no conversion. */
export const indexedLocalVersion = 3
export const localVersion = 5

const unknownFormats = new WeakSet<object>()

/** Creates the error for intact data that a later release wrote. To callers it is an ordinary CorruptionError. */
export function unknownFormatError(message: string): CorruptionError {
  const error = new CorruptionError(message)
  unknownFormats.add(error)
  return error
}

/** Whether an error means that data is corrupt, as opposed to unreadable for another reason. */
export function isDamage(error: unknown): error is CorruptionError {
  return error instanceof CorruptionError && error.code !== 'WRONG_PROTOCOL' && !unknownFormats.has(error)
}

/** Returns the identity that a database of the oldest version gets when it is copied, and otherwise undefined. */
export function upgradeIdentity(identity: Uint8Array): Uint8Array | undefined {
  return raiseVersion(identity, 1)
}

/** Returns an identity with the first version of the current layout, or undefined if it needs no conversion. */
export function currentIdentity(identity: Uint8Array): Uint8Array | undefined {
  return raiseVersion(identity, 2)
}

/** Gives an identity the version at this position in its list of versions, if it has an earlier one. */
function raiseVersion(identity: Uint8Array, position: number): Uint8Array | undefined {
  const [at, versions] = identity[0] === localKind ? [1, localVersions] : [0, nodeVersions]
  if (!versions.slice(0, position).includes(identity[at] ?? 0)) return undefined
  const raised = Buffer.from(identity)
  raised[at] = versions[position]!
  return raised
}

/** The marker is stored in the directory's lock file, which must never be replaced or truncated. */
const markerFile = 'owner'
/** Markers have a fixed length, so that a new one completely overwrites an old one. */
const markerBytes = 256

/** Whether the marker says that these databases need no upgrade. */
export async function isMarkedUpToDate(location: string, names: readonly string[]): Promise<boolean> {
  let file: FileHandle
  try {
    file = await open(join(location, markerFile), 'r')
  } catch {
    return false
  }
  try {
    const { buffer, bytesRead } = await file.read(Buffer.alloc(markerBytes), 0, markerBytes, 0)
    return bytesRead === markerBytes && buffer.toString('latin1') === (await markerText(location, names))
  } finally {
    await file.close()
  }
}

/** Durably marks these databases as needing no upgrade. */
export async function markUpToDate(location: string, names: readonly string[]): Promise<void> {
  const file = await open(join(location, markerFile), constants.O_RDWR | constants.O_CREAT)
  try {
    // A file of any other size is the application's. Without the marker, each open merely repeats the check.
    if (![0, markerBytes].includes((await file.stat()).size)) return
    await file.write(Buffer.from(await markerText(location, names), 'latin1'), 0, markerBytes, 0)
    await syncFile(file)
  } finally {
    await file.close()
  }
}

/** Builds the marker, which identifies each database by the inode number and creation time of its directory. */
async function markerText(location: string, names: readonly string[]): Promise<string> {
  let text = 'quorate folder format 2'
  for (const name of names) {
    const found = await stat(join(location, name), { bigint: true }).catch(() => undefined)
    text += `; ${name} ${found?.ino ?? 'none'} ${found?.birthtimeNs ?? ''}`
  }
  return `${text.padEnd(markerBytes - 1)}\n`
}
