/**
 * Verifies the files of a LevelDB by its own checksums, which the stock binary never does. This finds damage that no
 * iterator shows: a corrupt filter or index makes a point read miss a key, or return an older version of it.
 *
 * Invariants:
 * 1. Every byte of every table that MANIFEST listed at the start is verified, unless a compaction deletes the table
 *    first.
 * 2. The database may be open and in use. Nothing is written, and no lock is taken.
 */
import { type FileHandle, open, readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../../base/errors.js'
import type { CorruptFile, DatabaseRange, Pace } from '../database.js'
import { ignoreMissing, logName, logsAmong, tableName } from '../file-names.js'
import { type Manifest, readManifest, type TableDescription } from '../manifest.js'
import { LevelRecordReader } from '../record-format.js'
import { readChunk, TableFile } from '../table-file.js'

type Range = Pick<DatabaseRange, 'gte' | 'lt'>

/** Implements `verifyFiles` of the `Database` interface for the LevelDB in this directory. */
export async function verifyFiles(location: string, pace?: Pace, range?: Range): Promise<CorruptFile[]> {
  const overlaps = (first: Uint8Array, last: Uint8Array) =>
    range === undefined || (Buffer.compare(first, range.lt) < 0 && Buffer.compare(last, range.gte) >= 0)
  const found: CorruptFile[] = []
  try {
    const manifest = await checkFirstLog(location, () => readManifest(location))
    const missing: TableDescription[] = []
    for (const table of manifest.describeTables()) {
      if (!overlaps(table.firstKey, table.lastKey)) continue
      const file = await open(join(location, tableName(table.number))).catch(ignoreMissing)
      if (file === undefined) missing.push(table)
      else found.push(...(await verifyTable(file, table, pace).finally(() => file.close())))
    }
    // A compaction removes a table from MANIFEST before it deletes the file.
    const { tables } = missing.length === 0 ? manifest : await readManifest(location)
    for (const table of missing) if (tables.has(table.number)) found.push(wholeTable(table, 'the file is missing'))
    for (const file of range === undefined ? logsAmong(await readdir(location), manifest.firstLog).map(logName) : [])
      if ((await scanLog(join(location, file), pace).catch(ignoreMissing)) === 'corrupt')
        found.push({ file, reason: 'a record does not match its checksum', keys: null })
  } catch (error) {
    found.push({ file: 'MANIFEST', reason: reasonOf(error), keys: null })
  }
  return found.filter(({ keys }) => keys === null || overlaps(keys.first, keys.last))
}

/**
 * Reads MANIFEST, and throws CorruptionError unless its first log file exists. LevelDB checks only the tables, and
 * takes a MANIFEST record with a corrupt length for the end of the file. Either would silently lose writes.
 */
export async function checkFirstLog(location: string, read: () => Promise<Manifest>): Promise<Manifest> {
  for (let missingLog = 0; ;) {
    const manifest = await read()
    const { firstLog } = manifest
    // A database has no log file until its first opening has completed.
    if (firstLog === 0 || (await stat(join(location, logName(firstLog))).catch(ignoreMissing))) return manifest
    // An open database updates MANIFEST before it deletes a log file.
    if (firstLog === missingLog)
      throw new CorruptionError(`its log file ${logName(firstLog)} is missing, or the end of MANIFEST is lost`)
    missingLog = firstLog
  }
}

/** Verifies a log file's checksums. It is `incomplete` during a write, after a crash, or if a length is corrupt. */
export async function scanLog(path: string, pace?: Pace): Promise<'intact' | 'incomplete' | 'corrupt'> {
  const file = await open(path)
  try {
    const { size } = await file.stat()
    const reader = new LevelRecordReader()
    while (reader.position < size) {
      const start = reader.position
      const chunk = await readChunk(file, start)
      Array.from(reader.readFragments(chunk))
      if (reader.position === start) return 'incomplete'
      await pace?.(chunk.length)
    }
    return 'intact'
  } catch (error) {
    if (error instanceof CorruptionError) return 'corrupt'
    throw error
  } finally {
    await file.close()
  }
}

/** Runs a function, and adds the database's directory to the message of a CorruptionError. */
export async function inDatabase<Result>(location: string, run: () => Promise<Result>): Promise<Result> {
  try {
    return await run()
  } catch (cause) {
    throw new CorruptionError(`${location} is corrupt: ${reasonOf(cause)}`, 'CORRUPTION', { cause })
  }
}

/** Verifies every block of one table. The result is empty if the table is intact. */
export async function verifyTable(
  file: FileHandle,
  description: TableDescription,
  pace?: Pace,
): Promise<CorruptFile[]> {
  const { bytes, firstKey, lastKey } = description
  const { size } = await file.stat()
  if (size !== bytes) return [wholeTable(description, `the file has ${size} bytes instead of ${bytes}`)]
  const table = new TableFile(file, bytes, pace)
  let reason: string | undefined
  let [first, last] = [firstKey, lastKey]
  try {
    await table.verifyFilter()
    let previous = firstKey
    for (const block of await table.dataBlocks()) {
      try {
        await table.verifyBlock(block, 'data')
      } catch (error) {
        const blockReason = reasonOf(error)
        if (reason === undefined) [reason, first] = [blockReason, previous]
        // The index rounds the last block's last key up, possibly into the keys of another group.
        last = Buffer.compare(block.upTo, lastKey) < 0 ? block.upTo : lastKey
      }
      previous = block.upTo
    }
  } catch (error) {
    return [wholeTable(description, reasonOf(error))]
  }
  return reason === undefined ? [] : [{ ...wholeTable(description, reason), keys: { first, last } }]
}

function wholeTable({ number, firstKey, lastKey }: TableDescription, reason: string): CorruptFile {
  return { file: tableName(number), reason, keys: { first: firstKey, last: lastKey } }
}

/** Returns the message of a CorruptionError, and throws any other error. */
function reasonOf(error: unknown): string {
  if (error instanceof CorruptionError) return error.message
  throw error
}
