/**
 * Prepares a closed LevelDB for opening, because LevelDB 1.20 mishandles several kinds of damage
 * (docs/internals/storage.md). It opens without an error after losing writes from its log files or MANIFEST. In a
 * corrupt table, the stock binary may miss a key, or fail an assertion that aborts the process.
 *
 * Invariants:
 * 1. Nothing that a crash or a power failure can leave behind is refused, provided that every write was synced.
 * 2. The only bytes that are ever changed belong to blocks that do not match their checksum.
 */
import { open, readdir, readFile, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../../base/errors.js'
import { syncFile } from '../../../../base/files.js'
import { logName, logsAmong, tableName } from '../file-names.js'
import { readManifest } from '../manifest.js'
import { salvageRecords } from '../record-format.js'
import { type BlockHandle, TableFile } from '../table-file.js'
import { checkFirstLog, inDatabase, scanLog } from './verify-files.js'

/** Added to a block's compression type, so that LevelDB rejects the block without interpreting it. */
const disabledBit = 0x80

/** Throws CorruptionError if LevelDB would lose writes by opening the database in this directory. */
export function checkBeforeOpen(location: string): Promise<void> {
  return inDatabase(location, async () => {
    const names = await readdir(location)
    if (!names.includes('CURRENT')) return checkIsEmpty(location, names)
    const { firstLog } = await checkFirstLog(location, () => readManifest(location))
    // Releases before 0.2.0 did not sync the writes that their own write-ahead log protects (legacy-journal.ts).
    if (!names.includes('journal')) await checkLogs(location, logsAmong(names, firstLog).map(logName))
  })
}

/** Without CURRENT, LevelDB would treat the database as new, delete its tables, and keep only its log files. */
async function checkIsEmpty(location: string, names: readonly string[]): Promise<void> {
  for (const name of names)
    if (/^\d+\.(?:ldb|log)$/.test(name) && (await stat(join(location, name))).size > 0)
      throw new CorruptionError('its CURRENT file is missing')
}

/** A write starts only after the previous one was synced, so a crash can tear only the last record. */
async function checkLogs(location: string, names: readonly string[]): Promise<void> {
  let loss: string | undefined
  for (const name of names) {
    const path = join(location, name)
    if (loss === undefined && (await scanLog(path)) === 'intact') continue
    for (const record of salvageRecords(await readFile(path))) {
      if ('lostAt' in record)
        loss ??= `the write at offset ${record.lostAt} of ${name} is missing, but later ones exist`
      else if (loss !== undefined) throw new CorruptionError(loss)
    }
  }
}

/**
 * Makes the stock LevelDB reject the corrupt blocks of a closed database: a read that needs one then fails with
 * CorruptionError, and a corrupt filter is ignored. The scope `indexes` skips the data blocks, which are about 97 % of
 * a table.
 */
export async function disableCorruptBlocks(location: string, scope: 'indexes' | 'all'): Promise<void> {
  const manifest = await readManifest(location).catch(() => undefined)
  // Whatever prevents reading or changing a file here is reported by opening the database or by `verifyFiles`.
  for (const { number, bytes } of manifest?.describeTables() ?? [])
    await disableInTable(join(location, tableName(number)), bytes, scope).catch(() => {})
}

async function disableInTable(path: string, bytes: number, scope: 'indexes' | 'all'): Promise<void> {
  const corrupt: BlockHandle[] = []
  const file = await open(path, 'r+')
  try {
    const table = new TableFile(file, bytes)
    table.onMismatch = (block) => corrupt.push(block)
    const ignore = () => undefined
    await table.verifyFilter().catch(ignore)
    const blocks = await table.dataBlocks().catch(ignore)
    if (scope === 'all') for (const block of blocks ?? []) await table.verifyBlock(block, 'data').catch(ignore)
    for (const { offset, bytes } of corrupt) {
      const { buffer } = await file.read(Buffer.alloc(1), 0, 1, offset + bytes)
      if (buffer[0]! <= 1) await file.write(Buffer.of(buffer[0]! | disabledBit), 0, 1, offset + bytes)
    }
    if (corrupt.length > 0) await syncFile(file)
  } finally {
    await file.close()
  }
}
