/**
 * IndexSet holds the indexes that a view declares, and defines the keys of their entries. docs/internals/indexes.md
 * describes the layout. Keys of the store are Latin-1 strings here, and are called names.
 *
 * Invariants:
 * 1. The position of a value in an index depends only on its key and its stored bytes.
 * 2. No name of an entry or catalog lies within the view's own prefix, or among those of another view's indexes.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf, RefusedError, UnavailableError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { callback, string } from '../../base/options/option-kinds.js'
import { checkArgument } from '../../base/options/options.js'
import type { ExtendedKV } from '../extended-kv.js'
import { indexPrefix } from '../reserved-keys.js'
import { type Catalog, type IndexRecord, liveRecords } from './catalog.js'
import type { ViewFormat } from './format.js'
import { encodeParts, escapeBraces } from './key-parts.js'

export interface IndexDeclaration {
  readonly name: string
  readonly isUnique: boolean
  readonly indexKeyOf: (value: never) => unknown
}

/** A declared index that the catalog lists. */
export interface LiveIndex extends IndexDeclaration, IndexRecord {
  /** The prefix of the names of its entries. A position follows it. */
  readonly base: string
}

export class IndexSet {
  readonly kv: ExtendedKV
  readonly format: ViewFormat<unknown, unknown>
  readonly declared: readonly IndexDeclaration[]
  readonly catalogKey: Buffer
  readonly #root: string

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
    this.#root = `${indexPrefix}${format.encodedPrefix}\0`
    this.catalogKey = fromLatin1(this.#root)
  }

  baseOf({ id }: IndexRecord): string {
    return this.#root + encodeParts(BigInt(id))
  }

  /** Returns the indexes that a write must maintain. Throws RefusedError `INDEX_MISMATCH` if one is not declared. */
  liveIn(catalog: Catalog): LiveIndex[] {
    return liveRecords(catalog).map((record) => this.liveIndexOf(record))
  }

  liveIndexOf(record: IndexRecord): LiveIndex {
    const declared = this.declared.find(({ name, isUnique }) => name === record.name && isUnique === record.isUnique)
    if (declared !== undefined) return { ...declared, ...record, base: this.baseOf(record) }
    throw new RefusedError(
      'INDEX_MISMATCH',
      `The store has the ${this.describe(record)}, but this process does not declare it: add \`${record.isUnique ? 'withUniqueIndex' : 'withIndex'}\`, or remove the index with \`dropIndex\``,
    )
  }

  /** Returns the index key of a stored value, or undefined if the value is not indexed. */
  indexKeyOf(index: IndexDeclaration, name: string, value: Uint8Array): unknown {
    const key = fromLatin1(name)
    // The value is copied, because a codec may return its argument, and the function may modify that.
    const decoded = this.format.decodeValue(key, Buffer.from(value))
    try {
      const indexKey = index.indexKeyOf(decoded as never) ?? undefined
      if (indexKey !== undefined) uniquePositionOf(indexKey)
      return indexKey
    } catch (cause) {
      const message = `The function of the ${this.describe(index)} failed for the key ${this.format.describeKey(key)}`
      throw new InvalidArgumentError(`${message}: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }

  /** Returns where an index lists a value, or undefined if it does not. Throws InvalidArgumentError. */
  positionOf(index: IndexDeclaration, name: string, value: Uint8Array | null | undefined): string | undefined {
    const indexKey = value == null ? undefined : this.indexKeyOf(index, name, value)
    if (indexKey === undefined) return undefined
    return uniquePositionOf(indexKey) + (index.isUnique ? '' : escapeBraces(this.relativeName(name)))
  }

  /** Like `positionOf`. A value that cannot be indexed has no entry, and must not prevent its own replacement. */
  storedPositionOf(index: IndexDeclaration, name: string, value: Uint8Array | undefined): string | undefined {
    try {
      return this.positionOf(index, name, value)
    } catch {
      return undefined
    }
  }

  /** The value of an entry is the name of the key that it lists, without the view's prefix. */
  relativeName(name: string): string {
    return name.slice(this.format.encodedPrefix.length)
  }

  listedName({ value }: { readonly value: Uint8Array }): string {
    return this.format.encodedPrefix + Buffer.from(value).toString('latin1')
  }

  describe({ name, isUnique }: Pick<IndexRecord, 'name' | 'isUnique'>): string {
    return `${isUnique ? 'unique ' : ''}index ${JSON.stringify(name)} of the view ${JSON.stringify(this.format.prefix)}`
  }

  notReadyError(index: IndexDeclaration, reason: string): UnavailableError {
    return new UnavailableError(`The ${this.describe(index)} ${reason}`, 'INDEX_NOT_READY')
  }
}

/** The zero byte ends the index key, and sorts before any further part. Throws InvalidArgumentError. */
export function uniquePositionOf(indexKey: unknown): string {
  const encoded = encodeParts(indexKey)
  if (encoded === '') throw new InvalidArgumentError('Expected an index key to have at least one part, got none')
  return `${encoded}\0`
}
