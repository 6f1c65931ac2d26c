/**
 * SavedEntry: a key with all that belongs to it, outside of any store: in a backup, and on its way out of one store and
 * into another.
 *
 * Format (docs/formats.md): bytes key, varint version, varint revision, u8 lifetime (0 for ever, 1 a time, 2 a lease),
 * (1) varint milliseconds that are left, bytes value.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'

/** For ever, for so many milliseconds more, or as long as somebody held a lease. */
export type SavedLifetime = undefined | number | 'lease'

export interface SavedEntry {
  readonly key: Uint8Array
  readonly version: number
  readonly revision: number
  readonly lifetime: SavedLifetime
  readonly value: Uint8Array
}

export function writeSavedEntry(writer: Writer, { key, version, revision, lifetime, value }: SavedEntry): void {
  writer.bytes(key).varint(version).varint(revision)
  if (typeof lifetime === 'number') writer.u8(1).varint(lifetime)
  else writer.u8(lifetime === undefined ? 0 : 2)
  writer.bytes(value)
}

/** Its bytes are views. Throws CorruptionError `MALFORMED`. */
export function readSavedEntry(reader: Reader): SavedEntry {
  const key = reader.bytes()
  const version = reader.varint()
  const revision = reader.varint()
  const kind = reader.u8()
  if (key.length === 0 || version === 0 || revision === 0 || kind > 2)
    throw new CorruptionError('an entry that no store can have had', 'MALFORMED')
  const lifetime = kind === 0 ? undefined : kind === 1 ? reader.varint() : 'lease'
  return { key, version, revision, lifetime, value: reader.bytes() }
}

/** The fewest bytes that an entry has. */
export const leastEntryBytes = 6
