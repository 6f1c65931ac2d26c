/**
 * Replays the write-ahead log (the file `journal`) that directory versions 2 and 3 keep in front of the log database,
 * and then deletes it. After a crash of such a release, acknowledged writes exist only there. docs/internals/log.md
 * gives the layout.
 *
 * Invariant: one batch stores the missing writes and deletes the database's reference to the journal. The file is
 * needed before that batch and ignored after it, by this release and by the earlier ones.
 */
import { readFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { Database } from './database.js'
import { readU64 } from './u64.js'

/** The key under which the database stores the journal's salt and the sequence number of the last record it covers. */
const coveredKey = Buffer.from([0xff])
const blockBytes = 4096
const saltBytes = 8
/** The header holds the salt, the sequence number (8 bytes) and the length of the changes (4 bytes). */
const headerBytes = saltBytes + 12
const checksumBytes = 4

/** Does nothing if the database in `location` has no journal. Throws CorruptionError if a record of it is lost. */
export async function absorbJournal(database: Database, location: string): Promise<void> {
  const path = join(location, 'journal')
  const covered = database.getSync(coveredKey)
  if (covered !== undefined) {
    const bytes = await readFile(path).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'ENOENT') throw error
    })
    if (!bytes?.length) throw new CorruptionError(`The write-ahead log ${path} is missing or empty`)
    const records = findRecords(bytes, covered.subarray(0, saltBytes), new Reader(covered, saltBytes).varint())
    const batch = database.batch()
    for (const changes of records) {
      while (changes.remaining > 0) {
        const key = changes.bytes()
        const length = changes.varint()
        if (length === 0) batch.del(key)
        else batch.put(key, changes.raw(length - 1))
      }
    }
    batch.del(coveredKey)
    await batch.write({ sync: true })
  }
  await rm(path, { force: true })
}

/**
 * Returns the changes of all records with a sequence number above `after`, in order. Throws CorruptionError if an
 * acknowledged record is corrupt, which is known when a later record exists. A corrupt last record looks like a write
 * torn by a crash, and is treated as one.
 */
function findRecords(bytes: Uint8Array, salt: Uint8Array, after: number): Reader[] {
  const records: { sequence: number; changes: Reader }[] = []
  for (let at = 0; at + headerBytes + checksumBytes <= bytes.length; at += blockBytes) {
    if (Buffer.compare(bytes.subarray(at, at + saltBytes), salt) !== 0) continue
    const header = new Reader(bytes, at + saltBytes)
    const sequence = readU64(header)
    const start = at + headerBytes
    const end = start + header.u32()
    if (sequence <= after || end + checksumBytes > bytes.length) continue
    if (crc32(bytes.subarray(at, end)) !== new Reader(bytes, end).u32()) continue
    records.push({ sequence, changes: new Reader(bytes, start, end) })
  }
  records.sort((left, right) => left.sequence - right.sequence)
  for (const [number, { sequence }] of records.entries())
    if (sequence !== after + 1 + number)
      throw new CorruptionError(
        `Record ${after + 1 + number} of the write-ahead log (the file "journal") is corrupt or missing`,
      )
  return records.map(({ changes }) => changes)
}
