/**
 * NewestRecords keeps the record with the highest revision of each key. What exceeds its memory is divided by the hash
 * of the key among temporary files, which are then reduced in the same way, one at a time.
 *
 * Invariant: of two records with the same key and revision, the one that was added later wins.
 */
import { asBuffer, fnv1aOfLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { afterTick } from '../../base/runtime.js'
import { readChange } from '../../kv/codec/change.js'
import { ByteQueue } from '../format.js'
import { Spool } from '../spool.js'

const hashBitsPerLevel = 6
const partitions = 2 ** hashBitsPerLevel
const lastLevel = 5
const entryOverheadBytes = 150
const pageBytes = 256 * 1024

/** The record is a latin1 string, because a view would retain its whole segment. */
type Table = Map<string, { readonly revision: number; readonly record: string }>

export class NewestRecords {
  readonly #maxBytes: number
  readonly #level: number
  readonly #tables: Table[] = Array.from({ length: partitions }, () => new Map())
  #spools: Spool[] | undefined
  #bytes = 0

  constructor(maxBytes = 16 * 1024 * 1024, level = 0) {
    this.#maxBytes = maxBytes
    this.#level = level
  }

  /** Adds those records of a page (kv/codec/archive-protocol.ts) that `accepts` selects. */
  async add(page: Uint8Array, accepts?: (key: string, revision: number) => boolean): Promise<void> {
    const buffer = asBuffer(page)
    for (const reader = new Reader(page); reader.remaining > 0; ) {
      const start = reader.position
      const revision = reader.varint()
      const { key } = readChange(reader)
      if (accepts?.(key, revision) === false) continue
      const table = this.#tables[this.#partitionOf(key)]!
      const before = table.get(key)
      if (before !== undefined && before.revision > revision) continue
      const record = buffer.toString('latin1', start, reader.position)
      this.#bytes += record.length + (before === undefined ? key.length + entryOverheadBytes : -before.record.length)
      table.set(key, { revision, record })
    }
    // A member runs this beside its Raft groups.
    await (this.#bytes > this.#maxBytes && this.#level < lastLevel ? this.#spill() : afterTick())
  }

  /** Yields the result as pages, in no particular order. Call it once. */
  async *pages(): AsyncGenerator<Uint8Array, void> {
    if (this.#spools === undefined) return yield* pagesOf(this.#tables)
    await this.#spill()
    for (const spool of this.#spools) {
      const part = new NewestRecords(this.#maxBytes, this.#level + 1)
      try {
        const input = new ByteQueue(spool.read())
        while (!(await input.isAtEnd())) await part.add(await input.take(new Reader(await input.take(4)).u32()))
        await spool.close()
        yield* part.pages()
      } finally {
        await part.close()
      }
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.#spools?.map((spool) => spool.close()) ?? [])
  }

  #partitionOf(key: string): number {
    return (fnv1aOfLatin1(key, 0, key.length) >>> (hashBitsPerLevel * this.#level)) % partitions
  }

  async #spill(): Promise<void> {
    this.#spools ??= this.#tables.map(() => new Spool(0))
    for (const [at, table] of this.#tables.entries()) {
      for (const page of pagesOf([table]))
        await this.#spools[at]!.append(new Writer().u32(page.length).raw(page).view())
      table.clear()
    }
    this.#bytes = 0
  }
}

function* pagesOf(tables: readonly Table[]): Generator<Uint8Array, void> {
  const writer = new Writer()
  for (const table of tables)
    for (const { record } of table.values()) if (writer.latin1(record).length >= pageBytes) yield writer.finish()
  if (writer.length > 0) yield writer.finish()
}
