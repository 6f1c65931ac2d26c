/**
 * Reads a few keys from the files of a LevelDB that does not open.
 *
 * Invariant: a value that is returned was written under its key, because it comes from bytes that match their checksum.
 * It may be outdated, if a later write was lost.
 */
import { open, readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { toLatin1 } from '../../../../base/bytes.js'
import { Reader } from '../../../../base/codec.js'
import { salvageRecords } from '../record-format.js'
import { entriesOf, TableFile, userKeyOf } from '../table-file.js'

/** `value` is undefined for a deletion. */
type OnEntry = (key: Uint8Array, sequence: number, value: Uint8Array | undefined) => void

/** Returns the latest readable value of each key, or undefined if there is none. It skips whatever it cannot read. */
export async function salvageKeys(location: string, keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
  const latest = new Map(
    keys.map((key) => [toLatin1(key), { sequence: -1, value: undefined as Uint8Array | undefined }]),
  )
  const onEntry: OnEntry = (key, sequence, value) => {
    const found = latest.get(toLatin1(key))
    if (found !== undefined && sequence > found.sequence) Object.assign(found, { sequence, value })
  }
  for (const name of await readdir(location).catch(() => [])) {
    if (/^\d+\.ldb$/.test(name)) await searchTable(join(location, name), keys, onEntry).catch(() => {})
    if (/^\d+\.log$/.test(name)) await searchLog(join(location, name), onEntry).catch(() => {})
  }
  return keys.map((key) => latest.get(toLatin1(key))!.value)
}

async function searchTable(path: string, keys: readonly Uint8Array[], onEntry: OnEntry): Promise<void> {
  const file = await open(path)
  try {
    const table = new TableFile(file, (await file.stat()).size)
    let remaining = keys
    for (const block of await table.dataBlocks()) {
      // A key's latest version is in the first block that can hold the key.
      const later = remaining.filter((key) => Buffer.compare(key, block.upTo) > 0)
      if (later.length === remaining.length) continue
      remaining = later
      const contents = await table.readBlock(block, 'data').catch(() => undefined)
      for (const [storedKey, value] of contents === undefined ? [] : entriesOf(contents)) {
        const key = userKeyOf(storedKey)
        onEntry(key, storedKey.readUIntLE(key.length + 1, 6), storedKey[key.length] === 0 ? undefined : value)
      }
    }
  } finally {
    await file.close()
  }
}

/** Each record is a batch: its first sequence number (8 bytes), its count (4 bytes), and its puts and deletions. */
async function searchLog(path: string, onEntry: OnEntry): Promise<void> {
  for (const record of salvageRecords(await readFile(path))) {
    if ('lostAt' in record) continue
    const reader = new Reader(record)
    for (let sequence = Buffer.from(reader.raw(12)).readUIntLE(0, 6); reader.remaining > 0; sequence++) {
      const isPut = reader.u8() === 1
      onEntry(reader.bytes(), sequence, isPut ? reader.bytes() : undefined)
    }
  }
}
