/**
 * State areas are the key ranges that hold a group's records in the state database. Each group has two. One is current;
 * the other is empty, is receiving a Raft snapshot, or is being cleared.
 *
 * Invariants:
 * 1. A pointer record names the group's current area. It changes in the same synced batch that completes the other
 *    area, so a partial state is never current.
 * 2. Records in the other area are garbage. They are deleted on opening, after a switch, and before staging.
 *
 * Key layout (docs/internals/state-format.md): group, area, and the record's own key. The pointer's key is group, ff.
 */

import { fromLatin1, keyAfter } from '../../../base/bytes.js'
import { CorruptionError } from '../../../base/errors.js'
import { type Database, type DatabaseReader, readPage } from '../leveldb/database.js'
import { type RecordBatch, readRecord } from './stored-record.js'

/** An area's number: 0 or 1. */
export type Area = number

const pointerVersion = 1
/** Keys per deletion batch. It limits memory use, and how long another group's flush waits behind the batch. */
const keysPerBatch = 1000

/** Returns the two bytes with which all of a group's keys start. */
export function groupPrefix(group: number): string {
  return String.fromCharCode(group >> 8, group & 0xff)
}

export function areaPrefix(group: number, area: Area): string {
  return groupPrefix(group) + String.fromCharCode(area)
}

export function pointerKey(group: number): string {
  return `${groupPrefix(group)}\xff`
}

/** Reads which area of a group is current. */
export function readCurrentArea(reader: DatabaseReader, group: number): Area {
  return decodePointer(group, readRecord(reader, pointerKey(group)))
}

/** A new group has no pointer, and uses area 0. */
export function decodePointer(group: number, pointer: Uint8Array | undefined): Area {
  if (pointer === undefined) return 0
  const [version, area = 0] = pointer
  if (pointer.length !== 2 || version !== pointerVersion || area > 1)
    throw new CorruptionError(
      `The state of group ${group} has an invalid area pointer (version ${version}, area ${area})`,
    )
  return area
}

export function setCurrentArea(batch: RecordBatch, group: number, area: Area): void {
  batch.put(pointerKey(group), Uint8Array.of(pointerVersion, area))
}

/**
 * Deletes all records of an area in batches, so that memory use is limited and a crash in between is harmless. `pause`
 * runs between batches, and stops the deletion by resolving to false.
 *
 * The deletions are synced. If one were lost after a new Raft snapshot had been staged over the same keys, the records
 * that it should have removed would reappear.
 */
export async function clearArea(
  database: Database,
  group: number,
  area: Area,
  pause: () => Promise<boolean>,
): Promise<void> {
  const end = fromLatin1(areaPrefix(group, area + 1))
  let from = fromLatin1(areaPrefix(group, area))
  for (;;) {
    const page = await readPage(database, { gte: from, lt: end, keysOnly: true }, keysPerBatch)
    if (page.length === 0) return
    const batch = database.batch()
    for (const [key] of page) batch.del(key)
    await batch.write({ sync: true })
    // Resume after the last key. Starting from the beginning would make LevelDB skip over every tombstone again.
    from = keyAfter(page.at(-1)![0])
    if (!(await pause())) return
  }
}

/** Deletes all of a group's records from the state database in batches. Resolves to false if `pause` stopped it. */
export async function deleteState(database: Database, group: number, pause: () => Promise<boolean>): Promise<boolean> {
  let shouldContinue = true
  const pauseOrStop = async () => {
    shouldContinue = await pause()
    return shouldContinue
  }
  for (const area of [0, 1]) if (shouldContinue) await clearArea(database, group, area, pauseOrStop)
  if (!shouldContinue) return false
  const batch = database.batch()
  batch.del(fromLatin1(pointerKey(group)))
  await batch.write({ sync: true })
  return true
}
