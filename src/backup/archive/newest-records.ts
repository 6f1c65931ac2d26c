/**
 * NewestRecords keeps the record with the highest revision of each key. What exceeds its memory goes to temporary files
 * as sorted runs, which are merged. The result is sorted too, which spares the restored store most compactions.
 *
 * Invariant: of two records with the same key and revision, the one that was added later wins.
 */
import { asBuffer } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { afterTick } from '../../base/runtime.js'
import { readChangeKey } from '../../protocol/entries/change.js'
import { ByteQueue } from '../format.js'
import { Spool } from '../spool.js'

/** This many runs of one level are merged into one of the next, which limits the open files and their buffers. */
const runsPerMerge = 64
const recordOverheadBytes = 100
const pageBytes = 64 * 1024

interface PageRecord {
  readonly key: string
  readonly revision: number
  /** The encoded record as a latin1 string, because a view would retain its whole segment. */
  readonly text: string
}

type Pages = AsyncIterable<Uint8Array> | Iterable<Uint8Array>

export class NewestRecords {
  readonly #maxBytes: number
  /** Oldest first. */
  readonly #runs: { readonly spool: Spool; readonly level: number }[] = []
  #records: PageRecord[] = []
  #bytes = 0

  constructor(maxBytes = 8 * 1024 * 1024) {
    this.#maxBytes = maxBytes
  }

  /** Adds those records of a page (protocol/messages/archive-protocol.ts) that `accepts` selects. */
  async add(page: Uint8Array, accepts?: (key: string, revision: number) => boolean): Promise<void> {
    for (const record of recordsOf(page)) {
      if (accepts?.(record.key, record.revision) === false) continue
      this.#records.push(record)
      this.#bytes += record.key.length + record.text.length + recordOverheadBytes
    }
    // A member runs this beside its Raft groups.
    await (this.#bytes > this.#maxBytes ? this.#spill() : afterTick())
  }

  /** Yields the result as pages. Call it once. */
  async *pages(): AsyncGenerator<Uint8Array, void> {
    if (this.#runs.length === 0) return yield* pagesOf(this.#records)
    await this.#spill()
    yield* merge(this.#runs.map(({ spool }) => spool))
  }

  async close(): Promise<void> {
    await Promise.all(this.#runs.map(({ spool }) => spool.close()))
  }

  async #spill(): Promise<void> {
    await this.#addRun(pagesOf(this.#records), 0)
    this.#records = []
    this.#bytes = 0
    for (let level = 0; this.#runs.at(-runsPerMerge)?.level === level; level++) {
      const spools = this.#runs.splice(-runsPerMerge).map(({ spool }) => spool)
      await this.#addRun(merge(spools), level + 1).finally(() => Promise.all(spools.map((spool) => spool.close())))
    }
  }

  async #addRun(pages: Pages, level: number): Promise<void> {
    const spool = new Spool(2 * pageBytes)
    this.#runs.push({ spool, level })
    for await (const page of pages) await spool.append(new Writer().u32(page.length).raw(page).view())
  }
}

export function recordsOf(page: Uint8Array): PageRecord[] {
  const buffer = asBuffer(page)
  const records: PageRecord[] = []
  for (const reader = new Reader(page); reader.remaining > 0;) {
    const start = reader.position
    const revision = reader.varint()
    records.push({ revision, key: readChangeKey(reader), text: buffer.toString('latin1', start, reader.position) })
  }
  return records
}

/** Sorts the records, which keeps equal ones in their order, and encodes the last one of each key. */
function* pagesOf(records: PageRecord[]): Generator<Uint8Array, void> {
  records.sort((a, b) => (a.key === b.key ? a.revision - b.revision : a.key < b.key ? -1 : 1))
  const writer = new Writer()
  for (const [at, { key, text }] of records.entries())
    if (records[at + 1]?.key !== key && writer.latin1(text).length >= pageBytes) yield writer.finish()
  if (writer.length > 0) yield writer.finish()
}

/** Each round takes the keys up to the end of the page that ends first. No run has any of them on a later page. */
async function* merge(spools: readonly Spool[]): AsyncGenerator<Uint8Array, void> {
  let runs = spools.map((spool) => ({ input: new ByteQueue(spool.read()), records: [] as PageRecord[] }))
  for (;;) {
    for (const run of runs)
      if (run.records.length === 0 && !(await run.input.isAtEnd()))
        run.records = recordsOf(await run.input.take(new Reader(await run.input.take(4)).u32()))
    runs = runs.filter(({ records }) => records.length > 0)
    if (runs.length === 0) return
    const bound = runs.map(({ records }) => records.at(-1)!.key).sort()[0]!
    const taken = runs.flatMap(({ records }) => {
      const beyond = records.findIndex(({ key }) => key > bound)
      return records.splice(0, beyond < 0 ? records.length : beyond)
    })
    yield* pagesOf(taken)
  }
}
