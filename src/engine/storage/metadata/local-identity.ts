/** The identity record of a local store's database (docs/internals/state-format.md). */
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError, RefusedError } from '../../../base/errors.js'
import { localKind, localVersion, localVersions } from './format-version.js'

export const defaultShards = 64
export const idBytes = 8
const firstGuardedVersion = 5
const Flag = { lacksGuards: 1, awaitsRestore: 2 } as const

/** The permanent properties of a local store's data directory. */
export interface LocalIdentity {
  readonly shards: number
  /** Distinguishes this directory from others. A watch cursor is valid only in the directory that issued it. */
  readonly id: string
  /** Whether it may have indexes without guards, because a release before format 5 has written it. */
  readonly lacksGuards?: boolean
  /** Whether the directory was created for a restore, and so is no store until that has ended. */
  readonly awaitsRestore?: boolean
}

/** The directory has a format version that this release does not know. Its data need not be corrupt. */
export class UnknownVersionError extends CorruptionError {
  override readonly name = 'CorruptionError'
}

export function encodeIdentity({ shards, id, lacksGuards, awaitsRestore }: LocalIdentity): Uint8Array {
  const writer = new Writer(16).u8(localKind).u8(localVersion).varint(shards).raw(Buffer.from(id, 'hex'))
  const flags = (lacksGuards ? Flag.lacksGuards : 0) | (awaitsRestore ? Flag.awaitsRestore : 0)
  return (flags === 0 ? writer : writer.u8(flags)).finish()
}

/** Decodes the identity of the directory `location`. A new directory has none. */
export function decodeIdentity(
  location: string,
  bytes: Uint8Array | undefined,
): (LocalIdentity & { readonly version: number }) | undefined {
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  if (reader.u8() !== localKind)
    throw new RefusedError(
      'WRONG_FOLDER',
      `${location} belongs to a node of a cluster; open it with openNode(), or use another directory`,
    )
  const version = reader.u8()
  if (!localVersions.includes(version))
    throw new UnknownVersionError(`${location} was written by another version of quorate (version ${version})`)
  const identity = { version, shards: reader.varint(), id: Buffer.from(reader.raw(idBytes)).toString('hex') }
  const flags = version < firstGuardedVersion ? Flag.lacksGuards : reader.remaining > 0 ? reader.u8() : 0
  reader.end()
  return {
    ...identity,
    lacksGuards: (flags & Flag.lacksGuards) !== 0,
    awaitsRestore: (flags & Flag.awaitsRestore) !== 0,
  }
}
