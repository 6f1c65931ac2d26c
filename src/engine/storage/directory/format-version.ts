/**
 * FolderFormat: which version of quorate wrote a database, by the identity in it, and the mark that says that a data
 * folder needs no upgrade.
 *
 * The version rises with whatever an earlier release must not touch. Node 3 and local 2 are laid out as node 2 and
 * local 1 were; but those may hold records that LevelDB's `get` finds though later ones took their place
 * (docs/formats.md), and what was written by the others does not.
 *
 * Invariant: the mark holds for the very databases that it names: another one in their place, say from an old copy, is
 * looked at anew.
 */
import { constants } from 'node:fs'
import { type FileHandle, open, stat } from 'node:fs/promises'
import { join } from 'node:path'

/** Under which each database says what it is. No other key of a node's or local store's comes before it. */
export const identityKey: Uint8Array = Buffer.from([0x00])

/** Versions of a node's identity that can be read. */
export const nodeVersions: readonly number[] = [2, 3]
export const nodeVersion = 3
/** The first byte of a local store's identity, which no version of a node's ever is. The version follows. */
export const localKind = 0x4c
export const localVersions: readonly number[] = [1, 2]
export const localVersion = 2

/**
 * An identity of an earlier version as the present one; undefined for what needs no change, and for what is none of
 * ours to change.
 */
export function raiseIdentity(identity: Uint8Array): Uint8Array | undefined {
  const [at, versions, version] =
    identity[0] === localKind ? [1, localVersions, localVersion] : [0, nodeVersions, nodeVersion]
  const found = identity[at]
  if (found === undefined || found === version || !versions.includes(found)) return undefined
  const raised = Buffer.from(identity)
  raised[at] = version
  return raised
}

/** The file belongs to whoever owns the folder, who may have it locked: it is never replaced or cut. */
const markFile = 'owner'
/** Always as long, so that a later mark covers an earlier one. */
const markBytes = 256

/** Whether the mark says that these databases of the folder need nothing. */
export async function isMarked(location: string, names: readonly string[]): Promise<boolean> {
  let file: FileHandle
  try {
    file = await open(join(location, markFile), 'r')
  } catch {
    return false
  }
  try {
    const { buffer, bytesRead } = await file.read(Buffer.alloc(markBytes), 0, markBytes, 0)
    return bytesRead === markBytes && buffer.toString('latin1') === (await describe(location, names))
  } finally {
    await file.close()
  }
}

/** Marks the folder, durably. */
export async function mark(location: string, names: readonly string[]): Promise<void> {
  const file = await open(join(location, markFile), constants.O_RDWR | constants.O_CREAT)
  try {
    await file.write(Buffer.from(await describe(location, names), 'latin1'), 0, markBytes, 0)
    await file.sync()
  } finally {
    await file.close()
  }
}

async function describe(location: string, names: readonly string[]): Promise<string> {
  let text = 'quorate folder format 2'
  for (const name of names) {
    const found = await stat(join(location, name), { bigint: true }).catch(() => undefined)
    text += `; ${name} ${found?.ino ?? 'none'} ${found?.birthtimeNs ?? ''}`
  }
  return `${text.padEnd(markBytes - 1)}\n`
}
