/**
 * ListedValues fetches and decodes the values that one pass over an index lists. A value with n index keys is listed n
 * times, and fetching or decoding it each time would take n² steps.
 *
 * Invariant: only values with many index keys are kept, and only up to a total size.
 */
import { toLatin1 } from '../../base/bytes.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyValue } from '../../kv/kv.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { copyEntry } from '../../kv/transactions/prediction.js'
import type { ViewEntry } from '../types.js'
import { listedName } from './index-layout.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'

type Entry = ViewEntry<unknown, unknown>
type Get = (name: string) => Promise<KeyValue | undefined>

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

  /** Resolves to the value that each entry lists. */
  fetch(entries: readonly KeyValue[], get: Get): Promise<(KeyValue | undefined)[]> {
    const names = entries.map(listedName)
    if (!this.#index.isMulti) return Promise.all(names.map((name) => get(name)))
    const reads = new Map<string, Promise<KeyValue | undefined>>()
    return Promise.all(names.map((name) => getOrCreate(reads, name, () => this.#read(name, get))))
  }

  async #read(name: string, get: Get): Promise<KeyValue | undefined> {
    const id = this.#attempt?.written(name) ?? name
    if (this.#kept.has(id)) return this.#kept.get(id)
    const entry = await get(name)
    if (entry === undefined || this.#keptBytes > maxKeptBytes || !this.#isWide(name, entry)) return entry
    this.#kept.set(id, entry)
    this.#keptBytes += entry.value.length + bytesPerIndexKey * (this.#countKeys(name, entry) ?? 0)
    return entry
  }

  #countKeys(name: string, { value }: KeyValue): number | undefined {
    return this.#set.knownPositionsOf(this.#index, name, value)?.size
  }

  /** An unreadable value may have any number of entries. */
  #isWide(name: string, entry: KeyValue): boolean {
    return (this.#countKeys(name, entry) ?? Number.POSITIVE_INFINITY) > maxRepeats
  }

  /** The results for a value with many index keys share its decoded object. */
  decode(entry: KeyValue): Entry {
    const { format } = this.#set
    if (!this.#index.isMulti) return format.decode(entry)
    const decodeCopy = () => format.decode(copyEntry(entry, entry.key, Buffer.from(entry.value)))
    if (!this.#isWide(toLatin1(entry.key), entry)) return decodeCopy()
    const { key, value } = getOrCreate(this.#decoded, entry.value, decodeCopy)
    return copyEntry(entry, key, value)
  }
}
