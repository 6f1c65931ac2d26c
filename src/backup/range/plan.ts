/**
 * Plan holds the writes that make a range equal to a backup, in a temporary file if they are many.
 *
 * Invariants:
 * 1. A write has the revision that the comparison saw, so that it cannot replace a later put.
 * 2. No write concerns a key that is attached to a lease.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { bytesToValue, valueToBytes } from '../../base/values/value-codec.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'
import type { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import { chunksOf } from '../../view/chunks.js'
import { ByteQueue } from '../format.js'
import { Spool } from '../spool.js'
import type { NamedEntry } from './sorted-entries.js'

/** A key of the range, as the backup and the store have it. One of the two may be absent. */
export interface Pair {
  readonly name: string
  readonly saved: NamedEntry | undefined
  readonly live: KeyValue | undefined
}

export type Outcome = 'added' | 'changed' | 'deleted' | 'unchanged' | 'skipped'

/** A null value deletes the key. `displaced` lists other keys of the plan that hold one of its unique index keys. */
export type Write = readonly [
  key: Uint8Array,
  revision: number,
  value: Uint8Array | null,
  expiry: number | null,
  displaced: (readonly [key: Uint8Array, revision: number])[],
]

/** A chunk has up to this many keys, or about a megabyte. */
const keysPerChunk = 1000
const bytesPerKey = 1024
/** Two clocks and the delay of a write make the deadlines of a restored key differ a little. */
const ttlToleranceMs = 60_000

export const outcomeOf = ([, revision, value]: Write): Outcome =>
  value === null ? 'deleted' : revision === 0 ? 'added' : 'changed'

export function writeOf({ name, saved, live }: Pair): Write {
  return [fromLatin1(name), live?.revision ?? 0, saved?.value ?? null, saved?.expiry ?? null, []]
}

/** Joins the backup's entries with those of the store, in key order. */
export function pairsOf(saved: AsyncIterable<NamedEntry>, snapshot: OpenSnapshot, scan: ScanOptions) {
  async function* pairs(): AsyncGenerator<Pair, void> {
    const entries = saved[Symbol.asyncIterator]()
    const next = async () => (await entries.next()).value as NamedEntry | undefined
    let entry = await next()
    for await (const live of snapshot.scan(scan)) {
      const name = toLatin1(live.key)
      for (; entry !== undefined && entry.name < name; entry = await next())
        yield { name: entry.name, saved: entry, live: undefined }
      yield { name, saved: entry?.name === name ? entry : undefined, live }
      if (entry?.name === name) entry = await next()
    }
    for (; entry !== undefined; entry = await next()) yield { name: entry.name, saved: entry, live: undefined }
  }
  const weightOf = ({ saved, live }: Pair) => 1 + ((saved?.value.length ?? 0) + (live?.value.length ?? 0)) / bytesPerKey
  return chunksOf(pairs(), keysPerChunk, weightOf)
}

/** Decides what a full restore does with each key. The result is undefined for a leased key that the backup lacks. */
export async function compare(pairs: readonly Pair[], snapshot: OpenSnapshot, ageMs: number, signal: AbortSignal) {
  const keys = pairs.flatMap(({ live }) => live?.key ?? [])
  const expiries = await snapshot.expiries(keys, { signal })
  let at = 0
  return pairs.map(({ saved, live }): Outcome | undefined => {
    if (live === undefined) return 'added'
    const { ttlMs, isLeased } = expiries[at++]!
    if (isLeased) return saved && 'skipped'
    if (saved === undefined) return 'deleted'
    const hasSameExpiry =
      saved.expiry === undefined ? !Number.isFinite(ttlMs) : Math.abs(saved.expiry - ageMs - ttlMs) <= ttlToleranceMs
    return hasSameExpiry && Buffer.compare(saved.value, live.value) === 0 ? 'unchanged' : 'changed'
  })
}

export class Plan {
  readonly #spool = new Spool()

  async add(writes: readonly Write[]): Promise<void> {
    if (writes.length === 0) return
    const chunk = valueToBytes(writes)
    await this.#spool.append(new Writer().u32(chunk.length).raw(chunk).view())
  }

  async *chunks(): AsyncGenerator<Write[], void> {
    const input = new ByteQueue(this.#spool.read())
    while (!(await input.isAtEnd()))
      yield bytesToValue(await input.take(new Reader(await input.take(4)).u32())) as Write[]
  }

  close(): Promise<void> {
    return this.#spool.close()
  }
}
