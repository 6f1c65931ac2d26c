/**
 * IndexSet holds the indexes that a view declares, matches them with the catalog, and computes where they list a value.
 *
 * Invariant: the positions of a value in an index depend only on its key and its stored bytes.
 */

import { copyOf, fromLatin1, ownBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf, RefusedError, UnavailableError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { callback, string } from '../../base/options/option-kinds.js'
import { checkArgument } from '../../base/options/options.js'
import { warnOnce } from '../../base/warn-once.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { KeyValue } from '../../kv/kv.js'
import type { KeyWrite } from '../../protocol/keys/footprint.js'
import { indexPrefix } from '../../protocol/keys/reserved-keys.js'
import type { ViewFormat } from '../format.js'
import { escapeBraces } from '../key-parts.js'
import { digestOf, takesKey } from '../user-functions.js'
import {
  type Catalog,
  cacheCatalog,
  cachedCatalogOf,
  currentRecords,
  describeIndex,
  type IndexKind,
  type IndexRecord,
  isLive,
  isSameKind,
} from './catalog.js'
import {
  computePositions,
  confirmPositions,
  type IndexDeclaration,
  type IndexedValue,
  type Positions,
} from './index-function.js'
import { baseOf, rootOf } from './index-layout.js'

export type { IndexDeclaration, Positions }

/** A declared index that the catalog lists as building, ready or failed. */
export interface MaintainedIndex extends IndexDeclaration, IndexRecord {
  /** The prefix of the names of its entries. A position follows it. */
  readonly base: string
  /** Whether this view's function has been found to disagree with the entries. */
  readonly isRefused: boolean
  /** The digests of the other functions that must be checked again after a put through this view. */
  readonly rivals: readonly string[]
}

const noPositions: Positions = new Map()

export class IndexSet {
  readonly kv: ExtendedKV
  readonly format: ViewFormat<unknown, unknown>
  readonly declared: readonly IndexDeclaration[]
  readonly root: string
  readonly catalogKey: Buffer
  readonly #matched = new WeakMap<Catalog, MaintainedIndex[]>()
  readonly #written = new WeakMap<KeyWrite, Map<string, Positions>>()
  /** The results of the multi-value indexes, each of whose entries asks for the same value again. */
  readonly #computed = new WeakMap<Uint8Array, Map<string, Positions | Error>>()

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
    this.catalogKey = ownBytes(fromLatin1(this.root))
  }

  get cachedCatalog(): Catalog | undefined {
    return cachedCatalogOf(this.kv, this.root)?.catalog
  }

  get hasSeenCatalog(): boolean {
    return cachedCatalogOf(this.kv, this.root) !== undefined
  }

  /** It is the same for the views of a store that have the same prefix, and declare the same kinds of indexes. */
  get id(): string {
    return this.root + JSON.stringify(this.declared)
  }

  /** Parses and caches the catalog. If it has not changed, the result is the same object as before. */
  parse(entry: Pick<KeyValue, 'key' | 'value'> | undefined): Catalog | undefined {
    return cacheCatalog(this.kv, this.root, entry)
  }

  declarationOf(record: IndexRecord): IndexDeclaration | undefined {
    return this.declared.find((index) => isSameKind(index, record))
  }

  /** Returns the indexes that a write through this view maintains. */
  indexesIn(catalog: Catalog): readonly MaintainedIndex[] {
    return this.#matched.getOrInsertComputed(catalog, () =>
      currentRecords(catalog).flatMap((record) => {
        const declared = this.declarationOf(record)
        if (declared === undefined) return []
        const { [digestOf(declared.indexKeyOf)]: own, ...others } = (isLive(record) && record.functions) || {}
        const rivals = Object.keys(others).filter(
          (digest) => others[digest] === 'agrees' || others[digest] === 'checking',
        )
        return { ...declared, ...record, base: baseOf(this.root, record), isRefused: own === 'differs', rivals }
      }),
    )
  }

  /** Returns the declared indexes that are not built. */
  unbuiltIn(catalog: Catalog): IndexDeclaration[] {
    const maintained = this.indexesIn(catalog)
    return this.declared.filter(
      ({ name }) => !maintained.some((index) => index.name === name && index.state === 'ready'),
    )
  }

  /** Returns where an index lists a value. Throws InvalidArgumentError if it cannot be decoded or indexed. */
  positionsOf(index: IndexDeclaration, name: string, value: Uint8Array | null | undefined): Positions {
    if (value == null) return noPositions
    const compute = () => this.#apply(index, name, value, (subject) => computePositions(index, subject))
    if (!index.isMulti) return compute()
    const known = this.#computed.getOrInsertComputed(value, () => new Map<string, Positions | Error>())
    const result = known.getOrInsertComputed(`${index.name}\0${name}`, () => {
      try {
        return compute()
      } catch (error) {
        return error as Error
      }
    })
    if (result instanceof Error) throw result
    return result
  }

  /** Like `positionsOf`, for a value whose entries will be written. It also throws if the result does not repeat. */
  positionsToStore(index: IndexDeclaration, name: string, value: Uint8Array | null | undefined): Positions {
    if (value == null) return noPositions
    const positions = this.positionsOf(index, name, value)
    if (!this.#apply(index, name, value, (subject) => confirmPositions(index, subject, positions)))
      this.warn(
        index,
        `has a function with an optional second parameter, which ${takesKey(index.indexKeyOf) ? 'receives' : 'does not receive'} the key. Declare it as \`(value)\` or \`(value, key)\``,
      )
    return positions
  }

  #apply<Result>(index: IndexKind, name: string, value: Uint8Array, run: (subject: IndexedValue) => Result): Result {
    const key = fromLatin1(name)
    try {
      return run({
        // The value is copied, because a codec may return its argument, and the function may modify that.
        value: () => this.format.decodeValue(key, copyOf(value)),
        key: () => this.format.relativeKey(key),
        suffix: index.isUnique ? '' : escapeBraces(this.relativeName(name)),
      })
    } catch (cause) {
      if (cause instanceof InvalidArgumentError && cause.code === 'UNREADABLE_VALUE') throw cause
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
  counts(index: IndexDeclaration, position: string, name: string, value: Uint8Array | null | undefined): boolean {
    return value != null && (this.knownPositionsOf(index, name, value)?.has(position) ?? true)
  }

  /** The result is cached, because the prefetch, the lookups and the commit of an attempt all need it. */
  positionsOfWrite(index: IndexDeclaration, write: KeyWrite): Positions {
    const known = this.#written.getOrInsertComputed(write, () => new Map())
    return known.getOrInsertComputed(index.name, () => this.positionsToStore(index, write.name, write.value))
  }

  relativeName(name: string): string {
    return name.slice(this.format.encodedPrefix.length)
  }

  describe(index: IndexKind): string {
    return describeIndex(this.format.prefix, index)
  }

  warn(index: IndexKind, problem: string): void {
    warnOnce('QUORATE_INDEX', `the ${this.describe(index)} ${problem}`)
  }

  mismatchError(record: IndexRecord): RefusedError {
    const method = `with${record.isUnique ? 'Unique' : ''}${record.isMulti ? 'Multi' : ''}Index`
    const asThatKind = this.declared.some(({ name }) => name === record.name) ? ' as that kind' : ''
    return new RefusedError(
      'INDEX_MISMATCH',
      `The store ${record.state === 'ready' ? 'has' : 'is building'} the ${this.describe(record)}, but this process does not declare it${asThatKind}: add \`${method}\`, or remove the index with \`dropIndex\` or \`quorate indexes --drop\``,
    )
  }

  changedError(index: IndexKind, example = ''): RefusedError {
    return new RefusedError(
      'INDEX_MISMATCH',
      `The function of the ${this.describe(index)} returns other index keys than the one with which it was built${example}: give the index a new name, or call \`buildIndexes({ repair: true })\`, after which the processes with the earlier function are refused`,
    )
  }

  /** Returns the error for a call that needs an index which is not built. */
  unbuiltError(index: IndexKind, catalog: Catalog, consequence = ''): UnavailableError {
    const record = currentRecords(catalog).find(({ name }) => name === index.name)
    const state = record === undefined ? 'has not been built, or was dropped' : 'is not completely built'
    const cause = record?.failure === undefined ? '' : `, because ${record.failure}`
    return this.notReadyError(
      index,
      `${state}${cause}${consequence}: call \`buildIndexes()\` on the view, and wait for it`,
    )
  }

  notReadyError(index: IndexKind, reason: string): UnavailableError {
    return new UnavailableError(`The ${this.describe(index)} ${reason}`, 'INDEX_NOT_READY')
  }
}
