/**
 * SortedEntries sorts any number of entries by key, in bounded memory.
 *
 * Invariant: it copies what it is given, so it retains no block of a backup.
 */
import { Reader, Writer } from '../../base/codec.js'
import { ChangeKind, putKindOf, readChange, writeChangeHead } from '../../protocol/entries/change.js'
import { NewestRecords } from '../archive/newest-records.js'

export interface NamedEntry {
  /** The key, as a Latin-1 string. */
  readonly name: string
  readonly value: Uint8Array
  /** The TTL that remained when the backup was taken. */
  readonly expiry?: number | undefined
}

export class SortedEntries {
  readonly #records = new NewestRecords()

  async add(entries: readonly NamedEntry[]): Promise<void> {
    if (entries.length === 0) return
    const page = new Writer()
    for (const { name, value, expiry } of entries)
      writeChangeHead(page.varint(0), putKindOf(expiry), name, { version: 0, expiry }).bytes(value)
    await this.#records.add(page.view())
  }

  /** Call it once. */
  async *read(): AsyncGenerator<NamedEntry, void> {
    for await (const page of this.#records.pages())
      for (const reader = new Reader(page); reader.remaining > 0;) {
        reader.varint()
        const { kind, key, deadlineMs, value } = readChange(reader)
        yield { name: key, value: value!, expiry: kind === ChangeKind.putWithTtl ? deadlineMs : undefined }
      }
  }

  close(): Promise<void> {
    return this.#records.close()
  }
}
