/**
 * Looks into the Raft log on a simulated disk from outside its node, in order to measure it, to damage it, or to turn
 * it into the log of an earlier release.
 *
 * Invariant: a log is changed only after a power failure, when no write is in flight or cached.
 */
import { toLatin1 } from '../../../src/base/bytes.js'
import { cleanupKey } from '../../../src/engine/migrations/migrate-log.js'
import { decodeLineage, encodeLineage, lineageKey } from '../../../src/engine/old-copies/own-lineage.js'
import { type Anchor, readAnchor } from '../../../src/engine/storage/log/anchor.js'
import { bytesOf, findFrames } from '../../../src/engine/storage/log/frames.js'
import type { LogFile } from '../../../src/engine/storage/log/log-files.js'
import { decodeRunEntries } from '../../../src/engine/storage/log/log-records.js'
import { LogScan, type ScannedLog } from '../../../src/engine/storage/log/log-scan.js'
import { Segment } from '../../../src/engine/storage/log/segment-pool.js'
import { identityKey, nodeVersion } from '../../../src/engine/storage/metadata/format-version.js'
import type { DatabaseFile, SimulatedDisk } from './disk.js'
import { encodeLegacyLog, encodeLegacyMark } from './legacy-log.js'

const allGroups = Array.from({ length: 256 }, (_, group) => group)

/** Returns undefined if the node has no log yet, or its migration is not complete. */
function anchorOf(database: DatabaseFile): Anchor | undefined {
  if (database.get(toLatin1(identityKey))?.[0] !== nodeVersion || database.get(toLatin1(cleanupKey))) return undefined
  return readAnchor({ getSync: (key) => database.get(toLatin1(key)) })
}

export function scanLog(disk: SimulatedDisk, location: string): ScannedLog | undefined {
  const anchor = anchorOf(disk.file(location))
  if (anchor === undefined) return undefined
  const scan = new LogScan(anchor, allGroups)
  // The segments are only looked at, so they need no file.
  for (const [id, { bytes }] of disk.logFiles.stored) scan.add(new Segment(id, {} as LogFile, bytes.length), bytes)
  return scan.finish()
}

/**
 * Flips a bit in a record of the group or in the frame around it, or deletes or truncates the file that holds it.
 * Returns the groups that may be corrupt afterwards. The last frame is spared unless the anchor covers it, because
 * damage there looks like a write that was never acknowledged.
 */
export function damageLog(disk: SimulatedDisk, location: string, group: number): readonly number[] {
  const { random, logFiles } = disk
  const anchor = anchorOf(disk.file(location))
  if (anchor === undefined) return []
  const frames = [...logFiles.stored].flatMap(([id, file]) =>
    findFrames(file.bytes, anchor.salt).map((frame) => ({ ...frame, id, file })),
  )
  frames.sort((one, other) => one.segment - other.segment || one.ordinal - other.ordinal)
  // The last frame may be torn, which makes the one before it the last that was acknowledged.
  const eligible = frames.filter(
    ({ segment, ordinal, directory }, at) =>
      directory?.records.some((record) => record.group === group) &&
      segment <= anchor.segment &&
      (at < frames.length - 2 || segment < anchor.segment || ordinal < anchor.frames),
  )
  if (eligible.length === 0) return []
  const { id, file, offset, directory } = random.pick(eligible.slice(random.pick([0, -1, -5])))
  const flip = (start: number, length: number) => {
    file.bytes[start + random.integer(0, length - 1)]! ^= 1 << random.integer(0, 7)
  }
  const how = random.pick(['record', 'record', 'record', 'header', 'deleted', 'truncated'])
  disk.observer.count(`log-damage-${how}`)
  if (how === 'record') {
    const record = random.pick(directory!.records.filter((each) => each.group === group))
    flip(record.offset, record.bytes)
    return [group]
  }
  if (how === 'header') flip(offset, directory!.records[0]!.offset - offset)
  // Without the newest file, the node would refuse to open.
  else if (how === 'deleted' && id !== anchor.file) logFiles.stored.delete(id)
  else file.bytes = file.bytes.slice(0, Math.min(offset, Math.max(0, anchor.fileBytes - 1)))
  return allGroups
}

/**
 * Rewrites the log as directory version 3 stores it, so that the node migrates it on its next start. Returns false if
 * the log is new, damaged, being migrated or not durable.
 */
export function downgradeLog(disk: SimulatedDisk, location: string): boolean {
  const scanned = scanLog(disk, location)
  if (scanned === undefined || scanned.end === null || scanned.losses.size > 0) return false
  const { stored } = disk.logFiles
  // The power does not fail for a node that is already down, so its last write may be only in the cache.
  if ([...stored.values()].some(({ cached }) => cached !== null)) return false
  const records = [...scanned.marks].map(([group, reason]) => encodeLegacyMark(group, reason))
  for (const [group, log] of scanned.logs) {
    const { hardState, base } = log.state()
    const entries = [...log.table.recordsFrom(0)].map(
      (record) => decodeRunEntries(bytesOf(stored.get(record.segment!.id)!.bytes, record)).entries,
    )
    records.push(...encodeLegacyLog(group, hardState, base, entries))
  }
  disk.file(location).rewrite((old) => {
    for (const [key, value] of records) old.set(toLatin1(key), value)
    // The migration restarts the log's positions. A real directory of that version has never issued a stamp.
    const bytes = old.get(toLatin1(lineageKey))
    const lineage = bytes && decodeLineage(bytes)
    if (lineage)
      old.set(toLatin1(lineageKey), encodeLineage({ ...lineage, generation: lineage.generation + 1, runs: [] }))
    return old.set(toLatin1(identityKey), old.get(toLatin1(identityKey))!.with(0, 3))
  })
  stored.clear()
  return true
}
