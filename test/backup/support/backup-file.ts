/** Writes backup files with known contents. */
import { randomBytes } from 'node:crypto'
import { writeFile } from 'node:fs/promises'
import { BackupEncoder } from '../../../src/backup/format.js'
import { Writer } from '../../../src/base/codec.js'
import { writeSavedEntry } from '../../../src/protocol/entries/saved-entry.js'

/** The value of the key `counter` in every backup. */
export const savedCount = 1000n

/** Writes the key `counter`, and `count` keys from `key/0` on, each with a value of `valueBytes`. */
export async function writeBackupFile(path: string, count: number, valueBytes = 10): Promise<string> {
  const counter = Buffer.from(`${savedCount}`)
  const value = randomBytes(valueBytes)
  const saved = (key: string, value: Uint8Array) => {
    const writer = new Writer()
    writeSavedEntry(writer, { key: Buffer.from(key), value, version: 1, revision: 1, expiry: undefined })
    return writer.finish()
  }
  const entries = [
    ...Array.from({ length: count }, (_, index) => saved(`key/${index}`, value)),
    saved('counter', counter),
  ]
  const encoder = new BackupEncoder()
  const blocks = [encoder.head({ id: randomBytes(16), clusterId: 'c1', shards: 64 })]
  for (let start = 0; start < entries.length; start += 100)
    blocks.push(encoder.entries(entries.slice(start, start + 100)))
  await writeFile(path, Buffer.concat([...blocks, encoder.end({ entries: entries.length, revision: 1 })]))
  return path
}
