/**
 * SavedEntry is a key with its value and metadata, independent of any store. It is used in backup files, and in transit
 * during a backup or a restore.
 *
 * Format (docs/internals/formats.md): bytes key, varint version, varint revision, u8 expiry (0 none, 1 TTL, 2 lease),
 * for a TTL a varint of the remaining milliseconds, bytes value.
 */
import type { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'

/** Undefined for no expiry, the remaining TTL in milliseconds, or `'lease'` if the key was attached to a lease. */
export type SavedExpiry = undefined | number | 'lease'

export interface SavedEntry {
  readonly key: Uint8Array
  readonly version: number
  readonly revision: number
  readonly expiry: SavedExpiry
  readonly value: Uint8Array
}

export function writeSavedEntry(writer: Writer, { key, version, revision, expiry, value }: SavedEntry): void {
  writer.bytes(key).varint(version).varint(revision)
  if (typeof expiry === 'number') writer.u8(1).varint(expiry)
  else writer.u8(expiry === undefined ? 0 : 2)
  writer.bytes(value)
}

/** Decodes an entry. Its key and value are views of the reader's bytes. Throws CorruptionError `MALFORMED`. */
export function readSavedEntry(reader: Reader): SavedEntry {
  const key = reader.bytes()
  const version = reader.varint()
  const revision = reader.varint()
  const kind = reader.u8()
  if (key.length === 0 || version === 0 || revision === 0 || kind > 2)
    throw new CorruptionError(
      `Invalid entry: key of ${key.length} bytes, version ${version}, revision ${revision}, expiry kind ${kind}`,
      'MALFORMED',
    )
  const expiry = kind === 0 ? undefined : kind === 1 ? reader.varint() : 'lease'
  return { key, version, revision, expiry, value: reader.bytes() }
}

/** The minimum size of an encoded entry. */
export const minSavedEntryBytes = 6
