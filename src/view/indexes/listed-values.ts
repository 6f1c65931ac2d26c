/**
 * ListedValues fetches and decodes the values that one pass over an index lists. A value with n index keys is listed n
 * times, and fetching or decoding it each time would take n² steps.
 *
 * Invariant: only values with many index keys are kept, and only up to a total size.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { KeyValue } from '../../kv/kv.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { copyEntry } from '../../kv/transactions/prediction.js'
import type { ViewEntry } from '../types.js'
import type { Chunk } from './index-chunks.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'

type Entry = ViewEntry<unknown, unknown>
type GetMany = (keys: readonly Uint8Array[]) => Promise<(KeyValue | undefined)[]>

/** A value is kept if it has more index keys than this. */
const maxRepeats = 16
const maxKeptBytes = 64 * 1024 * 1024
/** The positions of a kept value stay in memory too. */
const bytesPerIndexKey = 100

export class ListedValues {
  readonly #set: IndexSet
  readonly #index: IndexDeclaration
  readonly #attempt: BufferedTransaction | undefined
  /** By name, or by the attempt's write of that name, so that a later write is not hidden. */
  readonly #kept = new Map<unknown, KeyValue>()
  #keptBytes = 0
  readonly #decoded = new WeakMap<Uint8Array, Entry>()

  constructor(set: IndexSet, index: IndexDeclaration, attempt?: BufferedTransaction) {
    this.#attempt = attempt
    this.#set = set
    this.#index = index
  }

  /** Reads the value that each entry lists, and the catalog, in one round trip. */
  async fetch(entries: readonly KeyValue[], getMany: GetMany): Promise<Chunk> {
    const { catalogKey, format } = this.#set
    const names = entries.map(({ value }) => format.encodedPrefix + toLatin1(value))
    const idOf = (name: string) => this.#attempt?.written(name) ?? name
    const known = this.#index.isMulti && new Map(names.map((name) => [name, this.#kept.get(idOf(name))]))
    const missing = known ? [...known.keys()].filter((name) => !known.get(name)) : names
    const ids = known ? missing.map(idOf) : []
    const values = await getMany([...missing.map(fromLatin1), catalogKey])
    const catalog = values.pop()
    if (!known) return { entries, names, values, catalog }
    for (const [at, name] of missing.entries()) {
      known.set(name, values[at])
      this.#keep(ids[at], name, values[at])
    }
    return { entries, names, values: names.map((name) => known.get(name)), catalog }
  }

  #keep(id: unknown, name: string, entry: KeyValue | undefined): void {
    if (entry === undefined || this.#keptBytes > maxKeptBytes || !this.#isWide(name, entry)) return
    this.#kept.set(id, entry)
    this.#keptBytes += entry.value.length + bytesPerIndexKey * (this.#countKeys(name, entry) ?? 0)
  }

  #countKeys(name: string, { value }: KeyValue): number | undefined {
    return this.#set.knownPositionsOf(this.#index, name, value)?.size
  }

  /** An unreadable value may have any number of entries. */
  #isWide(name: string, entry: KeyValue): boolean {
    return (this.#countKeys(name, entry) ?? Number.POSITIVE_INFINITY) > maxRepeats
  }

  /** Decodes a result for the caller. The results for a value with many index keys share its decoded object. */
  decode(entry: KeyValue): Entry {
    const { format } = this.#set
    this.#attempt?.show(entry)
    const scope = this.#attempt?.updateScope
    if (!this.#index.isMulti) return format.decode(entry, scope)
    const decodeCopy = () => format.decode(copyEntry(entry, entry.key, Buffer.from(entry.value)), scope)
    if (!this.#isWide(toLatin1(entry.key), entry)) return decodeCopy()
    const { key, value } = this.#decoded.getOrInsertComputed(entry.value, decodeCopy)
    return copyEntry(entry, key, value)
  }
}
