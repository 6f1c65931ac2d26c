/**
 * IndexCheck proves before the first write that a view's indexes will accept the restored values.
 *
 * Invariant: if it passes, every key that holds the unique index key of a write is replaced or deleted by the plan too.
 * The write may therefore delete that key first, which resolves swaps and cycles of any length.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { bytesToValue, valueToBytes } from '../../base/values/value-codec.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import { type Catalog, type IndexKind, isLive } from '../../view/indexes/catalog.js'
import { findRequired } from '../../view/indexes/guards.js'
import { duplicateError, type IndexEntry, keyOfEntry } from '../../view/indexes/index-entries.js'
import { listedName } from '../../view/indexes/index-layout.js'
import type { IndexSet } from '../../view/indexes/index-set.js'
import type { Write } from './plan.js'
import { type NamedEntry, SortedEntries } from './sorted-entries.js'

const keysPerRead = 1000

export class IndexCheck {
  readonly #set: IndexSet
  readonly #catalog: Catalog
  readonly #snapshot: OpenSnapshot
  readonly #wait: WaitOptions
  /** The unique index keys that the restored values claim. Sorting brings duplicates together. */
  readonly #claims = new SortedEntries()

  constructor(set: IndexSet, catalog: Catalog, snapshot: OpenSnapshot, wait: WaitOptions) {
    this.#set = set
    this.#catalog = catalog
    this.#snapshot = snapshot
    this.#wait = wait
  }

  /** Throws unless the view declares the stored indexes, and each is built or has no value to list. */
  async begin(): Promise<void> {
    const [set, catalog, wait] = [this.#set, this.#catalog, this.#wait]
    const lacking = catalog.indexes.filter((record) => isLive(record) && !set.declarationOf(record))
    const required = await findRequired(set.root, lacking, (key) => this.#snapshot.get(key, wait))
    if (required !== undefined) throw set.mismatchError(required)
    const refused = set.indexesIn(catalog).find(({ isRefused }) => isRefused)
    if (refused !== undefined) throw set.changedError(refused)
    const [unbuilt] = set.unbuiltIn(catalog)
    if (unbuilt !== undefined && (await this.#snapshot.count({ ...wait, limit: 1 })) > 0)
      throw set.unbuiltError(unbuilt, catalog)
  }

  /** Notes values that are in the store already, and stay. */
  keep(entries: readonly NamedEntry[]): Promise<void> {
    const unique = this.#set.declared.filter(({ isUnique }) => isUnique)
    const claimsOf = ({ name, value }: NamedEntry) =>
      unique.flatMap((index) =>
        [...(this.#set.knownPositionsOf(index, name, value) ?? [])].map(([position, indexKey]) =>
          claimOf(index, { position, indexKey, name }),
        ),
      )
    return this.#claims.add(entries.flatMap(claimsOf))
  }

  /** Checks writes, and fills their lists of displaced keys. `mayReplace` says whether the plan covers a key. */
  async add(writes: readonly Write[], mayReplace: (name: string) => boolean): Promise<void> {
    const set = this.#set
    const claims: NamedEntry[] = []
    const lookups: (readonly [IndexEntry, Write])[] = []
    for (const declared of set.declared) {
      const index = set.indexesIn(this.#catalog).find(({ name }) => name === declared.name)
      for (const write of writes) {
        const name = toLatin1(write[0])
        const positions = set.positionsToStore(declared, name, write[2])
        for (const [position, indexKey] of declared.isUnique ? positions : []) {
          claims.push(claimOf(declared, { position, indexKey, name }))
          if (index !== undefined) lookups.push([{ index, position, indexKey, name }, write])
        }
      }
    }
    await this.#claims.add(claims)
    while (lookups.length > 0) await this.#findHolders(lookups.splice(0, keysPerRead), mayReplace)
  }

  async #findHolders(lookups: (readonly [IndexEntry, Write])[], mayReplace: (name: string) => boolean): Promise<void> {
    const [set, snapshot, wait] = [this.#set, this.#snapshot, this.#wait]
    const stored = await snapshot.getMany(
      lookups.map(([entry]) => keyOfEntry(entry)),
      wait,
    )
    const contested = lookups.flatMap(([entry, write], at) => {
      const name = stored[at] && listedName(stored[at])
      return name === undefined || name === entry.name ? [] : { entry, write, name }
    })
    const keys = contested.map(({ name }) => fromLatin1(name))
    const [holders, expiries] = await Promise.all([snapshot.getMany(keys, wait), snapshot.expiries(keys, wait)])
    for (const [at, { entry, write, name }] of contested.entries()) {
      const holder = holders[at]
      if (holder === undefined || !set.counts(entry.index, entry.position, name, holder.value)) continue
      if (!mayReplace(name) || expiries[at]!.isLeased) throw duplicateError(set, entry, holder.key)
      write[4].push([holder.key, holder.revision])
    }
  }

  /** Throws UniqueIndexError if the backup has a duplicate, as one from before the index was added can. */
  async end(): Promise<void> {
    let last = ''
    for await (const { name: claim, value } of this.#claims.read()) {
      const keyAt = claim.indexOf('\0') + 1
      if (last.startsWith(claim.slice(0, keyAt))) {
        const [index, indexKey] = bytesToValue(value) as [string, unknown]
        const entry = { index: { name: index, isUnique: true }, indexKey, name: claim.slice(keyAt) }
        throw duplicateError(this.#set, entry, fromLatin1(last.slice(keyAt)))
      }
      last = claim
    }
  }

  close(): Promise<void> {
    return this.#claims.close()
  }
}

/** Names a claim by its index and position, a zero byte, and its key. The value is only for the error. */
function claimOf(index: IndexKind, { position, indexKey, name }: Omit<IndexEntry, 'index'>): NamedEntry {
  const claimed = Buffer.from(JSON.stringify([index.name, position])).toString('latin1')
  return { name: `${claimed}\0${name}`, value: valueToBytes([index.name, indexKey]) }
}
