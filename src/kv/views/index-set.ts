/**
 * IndexSet holds the indexes that a view declares, matches them with the catalog, and computes where they list a value.
 *
 * Invariants:
 * 1. The positions of a value in an index depend only on its key and its stored bytes.
 * 2. The cached catalog only says which keys to read. No result depends on it unless the same call has read it too.
 */
import { types } from 'node:util'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf, RefusedError, UnavailableError } from '../../base/errors.js'
import { getOrCreate } from '../../base/get-or-create.js'
import { describe } from '../../base/options/messages.js'
import { callback, string } from '../../base/options/option-kinds.js'
import { checkArgument } from '../../base/options/options.js'
import type { ExtendedKV } from '../extended-kv.js'
import type { KeyWrite } from '../footprint.js'
import type { KeyValue } from '../kv.js'
import { indexPrefix } from '../reserved-keys.js'
import { type Catalog, currentRecords, type IndexKind, type IndexRecord, isSameKind, parseCatalog } from './catalog.js'
import type { ViewFormat } from './format.js'
import { baseOf, rootOf } from './index-layout.js'
import { encodeParts, escapeBraces } from './key-parts.js'

export interface IndexDeclaration extends IndexKind {
  readonly indexKeyOf: (value: never, key: never) => unknown
}

/** A declared index that the catalog lists as building, ready or failed. */
export interface MaintainedIndex extends IndexDeclaration, IndexRecord {
  /** The prefix of the names of its entries. A position follows it. */
  readonly base: string
}

/** The index keys of a value, by position. */
export type Positions = ReadonlyMap<string, unknown>

const noPositions: Positions = new Map()
/** The catalog cache belongs to the store, because applications often create a new view for each request. */
const catalogs = new WeakMap<object, Map<string, { readonly text: string; readonly catalog: Catalog }>>()
const maxCachedCatalogs = 10_000

export class IndexSet {
  readonly kv: ExtendedKV
  readonly format: ViewFormat<unknown, unknown>
  readonly declared: readonly IndexDeclaration[]
  readonly root: string
  readonly catalogKey: Buffer
  readonly #matched = new WeakMap<Catalog, MaintainedIndex[]>()
  readonly #written = new WeakMap<KeyWrite, Map<string, Positions>>()

  /** Throws InvalidArgumentError if a declaration is invalid, or if a view with this prefix cannot have indexes. */
  constructor(kv: ExtendedKV, format: ViewFormat<unknown, unknown>, declared: readonly IndexDeclaration[]) {
    const { prefix } = format
    if (indexPrefix.startsWith(prefix) || prefix.startsWith(indexPrefix) || prefix.includes('\0'))
      throw new InvalidArgumentError(
        `The view ${JSON.stringify(prefix)} cannot have indexes: choose a prefix that contains no zero byte, and does not overlap "${indexPrefix}", where indexes are stored`,
      )
    for (const [at, { name, indexKeyOf }] of declared.entries()) {
      checkArgument('name', name, string)
      checkArgument('indexKeyOf', indexKeyOf, callback)
      if (name === '' || declared.findIndex((other) => other.name === name) !== at)
        throw new InvalidArgumentError(`Expected a non-empty name that no other index has, got ${describe(name)}`)
    }
    this.kv = kv
    this.format = format
    this.declared = declared
    this.root = rootOf(format.encodedPrefix)
    this.catalogKey = fromLatin1(this.root)
  }

  get cachedCatalog(): Catalog | undefined {
    return catalogs.get(this.kv)?.get(this.root)?.catalog
  }

  /** Parses and caches the catalog. If it has not changed, the result is the same object as before. */
  parse(entry: KeyValue | undefined): Catalog | undefined {
    const cache = getOrCreate(catalogs, this.kv, () => new Map())
    const text = entry && toLatin1(entry.value)
    if (cache.get(this.root)?.text !== text) {
      cache.delete(this.root)
      if (text !== undefined) cache.set(this.root, { text, catalog: parseCatalog(entry) })
      if (cache.size > maxCachedCatalogs) cache.delete(cache.keys().next().value!)
    }
    return cache.get(this.root)?.catalog
  }

  declarationOf(record: IndexRecord): IndexDeclaration | undefined {
    return this.declared.find((index) => isSameKind(index, record))
  }

  /** Returns the indexes that a write through this view maintains. */
  indexesIn(catalog: Catalog): readonly MaintainedIndex[] {
    return getOrCreate(this.#matched, catalog, () =>
      currentRecords(catalog).flatMap((record) => {
        const declared = this.declarationOf(record)
        return declared ? { ...declared, ...record, base: baseOf(this.root, record) } : []
      }),
    )
  }

  /** Returns where an index lists a value. Throws InvalidArgumentError if it cannot be decoded or indexed. */
  positionsOf(index: IndexDeclaration, name: string, value: Uint8Array | null | undefined): Positions {
    if (value == null) return noPositions
    const key = fromLatin1(name)
    // The value is copied, because a codec may return its argument, and the function may modify that.
    const decoded = this.format.decodeValue(key, Buffer.from(value))
    const suffix = index.isUnique ? '' : escapeBraces(this.relativeName(name))
    try {
      const result = index.indexKeyOf(decoded as never, this.format.relativeKey(key) as never)
      const indexKeys = index.isMulti ? (result ?? []) : [result]
      if (!Array.isArray(indexKeys) && !types.isSet(indexKeys))
        throw new TypeError(`Expected an array or a set of index keys, got ${describe(result)}`)
      const positions = new Map<string, unknown>()
      for (const each of indexKeys) if (each != null) positions.set(uniquePositionOf(each) + suffix, each)
      return positions
    } catch (cause) {
      const message = `The function of the ${this.describe(index)} failed for the key ${this.format.describeKey(key)}`
      throw new InvalidArgumentError(`${message}: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }

  /** Like `positionsOf`, but returns undefined if this process cannot tell. Another release may have indexed it. */
  knownPositionsOf(index: IndexDeclaration, name: string, value: Uint8Array | undefined): Positions | undefined {
    try {
      return this.positionsOf(index, name, value)
    } catch {
      return undefined
    }
  }

  /** Whether an entry counts. It does unless the value that it lists certainly lacks its position. */
  counts(index: IndexDeclaration, position: string, listed: KeyValue | undefined): boolean {
    if (listed === undefined) return false
    return this.knownPositionsOf(index, toLatin1(listed.key), listed.value)?.has(position) ?? true
  }

  /** The result is cached, or a transaction that alternates writes and lookups would decode n²/2 values. */
  positionsOfWrite(index: IndexDeclaration, write: KeyWrite): Positions {
    const known = getOrCreate(this.#written, write, () => new Map())
    return getOrCreate(known, index.name, () => this.positionsOf(index, write.name, write.value))
  }

  relativeName(name: string): string {
    return name.slice(this.format.encodedPrefix.length)
  }

  describe({ name, isUnique }: IndexKind): string {
    return `${isUnique ? 'unique ' : ''}index ${JSON.stringify(name)} of the view ${JSON.stringify(this.format.prefix)}`
  }

  mismatchError(record: IndexRecord): RefusedError {
    const method = `with${record.isUnique ? 'Unique' : ''}${record.isMulti ? 'Multi' : ''}Index`
    return new RefusedError(
      'INDEX_MISMATCH',
      `The store ${record.state === 'ready' ? 'has' : 'is building'} the ${this.describe(record)}, but this process does not declare it: add \`${method}\`, or remove the index with \`dropIndex\` or \`quorate indexes --drop\``,
    )
  }

  notReadyError(index: IndexKind, reason: string): UnavailableError {
    return new UnavailableError(`The ${this.describe(index)} ${reason}`, 'INDEX_NOT_READY')
  }
}

/** The zero byte ends the index key, and sorts before any further part. Throws InvalidArgumentError. */
export function uniquePositionOf(indexKey: unknown): string {
  const encoded = encodeParts(indexKey)
  if (encoded === '') throw new InvalidArgumentError('Expected an index key to have at least one part, got none')
  return `${encoded}\0`
}
