/** Reads what a node knows about itself and its cluster from a data directory whose databases cannot be opened. */
import { join } from 'node:path'
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import type { Runtime } from '../../../base/runtime.js'
import { yieldTick } from '../../../base/waiting.js'
import { DamagedDatabase } from '../leveldb/corruption/damaged-database.js'
import type { SalvageContext } from '../leveldb/corruption/items.js'
import { areaPrefix } from '../state/state-area.js'
import { valuePrefix } from '../state/state-layout.js'
import { checksumBytes } from '../state/stored-record.js'
import { identityKey } from './format-version.js'
import { admissionKey, decodeIdentity, decodePendingAdmission, type Identity, storedMapKey } from './identity.js'

/** Any part may be missing or outdated. */
export interface Remains {
  readonly identity: Identity | undefined
  /** The encoded cluster map from the log database. */
  readonly map: Uint8Array | undefined
  /** The value records of the requested key in the state database, from either area of its group. */
  readonly records: readonly Uint8Array[]
}

/** Throws CorruptionError if a later release wrote the directory. */
export async function readRemains(
  runtime: Runtime,
  location: string,
  group: number,
  key: Uint8Array,
): Promise<Remains> {
  const [logIdentity, map] = await salvageKeys(runtime, join(location, 'log'), [identityKey, storedMapKey])
  const valueKeys = [0, 1].map((area) => fromLatin1(areaPrefix(group, area) + valuePrefix + toLatin1(key)))
  const [stateIdentity, ...values] = await salvageKeys(runtime, join(location, 'state'), [identityKey, ...valueKeys])
  const [ofLog, ofState] = [logIdentity, stateIdentity].map((bytes) => bytes && decodeIdentity(bytes))
  const records = values.flatMap((stored) => (stored === undefined ? [] : [stored.subarray(0, -checksumBytes)]))
  return { identity: ofLog ?? ofState, map, records }
}

/** Whether the directory, which may be in use, is seen to hold a local store, or a node that is past its bootstrap. */
export async function holdsStore(runtime: Runtime, location: string): Promise<boolean> {
  for (const database of ['log', 'local']) {
    const [identity, admission] = await salvageKeys(runtime, join(location, database), [identityKey, admissionKey])
    if (identity === undefined) continue
    return database === 'local' || admission === undefined || decodePendingAdmission(admission).kind !== 'founding'
  }
  return false
}

/** Trusts only the bytes that match LevelDB's checksums, so that a value was certainly written under its key. */
const checksumsOnly: SalvageContext = { isIntact: () => false, onDamage: () => {}, onDisorder: () => {} }

/** Returns the latest readable value of each key, or undefined if there is none. It never rejects. */
export async function salvageKeys(
  runtime: Runtime,
  location: string,
  keys: readonly Uint8Array[],
): Promise<(Uint8Array | undefined)[]> {
  const database = await DamagedDatabase.open(location, checksumsOnly, () => yieldTick(runtime)).catch(() => undefined)
  return keys.map((key) => {
    try {
      return database?.get(toLatin1(key)).value ?? undefined
    } catch {
      return undefined
    }
  })
}
