/** Converts a state database back to the layout of node directory 3, so that opening it runs the migration. */

import { toLatin1 } from '../../src/base/bytes.js'
import { identityKey, localKind } from '../../src/engine/storage/metadata/format-version.js'
import { isIndexKey, sizeType, valueKeyOf, valuePrefix } from '../../src/engine/storage/state/state-layout.js'
import { checksumBytes } from '../../src/engine/storage/state/stored-record.js'

/** The length of the group and the area, and of the key of an area pointer. */
const prefixLength = 3

/** Returns the records that an earlier release would hold for the same state. Keys are latin1 strings. */
export function toOldState(records: ReadonlyMap<string, Uint8Array>): Map<string, Uint8Array> {
  const old = new Map<string, Uint8Array>()
  for (const [key, stored] of records) {
    const name = key.slice(prefixLength)
    if (key === toLatin1(identityKey)) old.set(key, withOldVersion(stored))
    else if (!name.startsWith(valuePrefix) && name.charCodeAt(2) !== sizeType) {
      const value = isIndexKey(name) ? records.get(key.slice(0, prefixLength) + valueKeyOf(name)) : stored
      if (value !== undefined) old.set(key, value.subarray(0, -checksumBytes))
    }
  }
  return old
}

/**
 * Adds what an interrupted migration leaves if the earlier release runs again afterwards: records in the current
 * layout, out of date, in the areas that are not current. They are taken from an earlier state of the same database.
 */
export function withStaleCopies(
  old: Map<string, Uint8Array>,
  earlier: ReadonlyMap<string, Uint8Array>,
): Map<string, Uint8Array> {
  for (const [key, stored] of earlier) {
    const currentArea = old.get(`${key.slice(0, 2)}\xff`)?.[1]
    if (currentArea !== undefined && key.charCodeAt(2) === 1 - currentArea) old.set(key, stored)
  }
  return old
}

function withOldVersion(identity: Uint8Array): Uint8Array {
  const old = Buffer.from(identity)
  if (old[0] === localKind) old[1] = 2
  else old[0] = 3
  return old
}
