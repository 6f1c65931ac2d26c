/**
 * IndexLedger follows one view and its index through the commit order, and judges the state after every change.
 *
 * - I1: A built index has an entry for every value, by each function that it says agrees. Excused are only the values
 *   that another function has written, until a build or a repair that began afterwards has completed.
 * - I2: A refused function writes no value, and a plain write is refused only if the view has had a live index during
 *   the call.
 * - I4: `buildIndexes()` succeeds only if the index has been built with its function, or verified for it.
 *
 * Invariant: each value names its writer, so the ledger needs no outcomes of writes.
 */
import { type Catalog, currentRecords, type IndexRecord, isLive } from '../../../src/view/indexes/catalog.js'
import { uniquePositionOf } from '../../../src/view/indexes/index-function.js'
import { baseOf, rootOf } from '../../../src/view/indexes/index-layout.js'
import { digestOf } from '../../../src/view/user-functions.js'
import type { ViolationCode } from '../../violation.js'
import type { Release } from '../index-plan.js'
import type { CommitOrder, Writes } from './commit-order.js'

/** A counter in a view is a bare number, which has neither field and is not listed. */
export interface Item {
  readonly number?: number
  readonly by?: Release | 'plain'
}

/** Two functions return the same index key only for the same number, so neither takes over the other's entries. */
export const indexFunctions: Record<Release, (item: Item) => number | undefined> = {
  first: (item) => item.number,
  reformatted: ({ number }) => number,
  changed: ({ number }) => number && (number % 2 === 0 ? number : -number),
}

const releases = Object.keys(indexFunctions) as Release[]

const verdictOn = (record: IndexRecord | undefined, release: Release) =>
  record?.functions?.[digestOf(indexFunctions[release])]

/** Lists the releases whose function agrees with a built index, according to its record. */
const releasesOf = (record: IndexRecord | undefined): Release[] =>
  releases.filter((release) => record?.state === 'ready' && verdictOn(record, release) === 'agrees')

/** Chooses a release that may use an index. After another function's write, none may be known to agree. */
export const readerOf = (record: IndexRecord | undefined): Release =>
  releasesOf(record)[0] ?? releases.find((release) => verdictOn(record, release) !== 'differs') ?? 'first'

export const recordIn = (catalog: string | undefined): IndexRecord | undefined =>
  catalog === undefined ? undefined : currentRecords(JSON.parse(catalog) as Catalog)[0]

/** Whether the writer of a value may have left it without the entry that the function of `release` gives it. */
export function mayLackEntry(item: Item, release: Release): boolean {
  if (item.by === undefined || item.by === 'plain') return false
  return indexFunctions[item.by](item) !== indexFunctions[release](item)
}

export interface IndexLedgerEnvironment {
  readonly commitOrder: CommitOrder
  violation(invariant: ViolationCode, message: string): void
  reach(state: string): void
}

/** A call that may build or verify the index. */
export interface IndexedCall {
  readonly release: Release
  readonly position: number
}

export class IndexLedger {
  readonly #environment: IndexLedgerEnvironment
  readonly #prefix: string
  readonly #root: string
  readonly #items = new Map<string, Item & { readonly position: number }>()
  readonly #entries = new Map<string, string>()
  /** Each state of the index, with the position from which it applies. */
  readonly #records: { readonly position: number; readonly record: IndexRecord | undefined }[] = []
  /** The calls that have not succeeded. One that has failed may still have a commit in flight. */
  readonly #open = new Set<IndexedCall>()
  /** For each function, the position up to which no value is excused. */
  readonly #scannedAt: Record<Release, number> = { first: 0, reformatted: 0, changed: 0 }

  constructor(environment: IndexLedgerEnvironment, prefix: string) {
    this.#environment = environment
    this.#prefix = prefix
    this.#root = rootOf(prefix)
    environment.commitOrder.onChange((writes) => this.#onChange(writes))
  }

  get #record(): IndexRecord | undefined {
    return this.#records.at(-1)?.record
  }

  begin(release: Release): IndexedCall {
    const call = { release, position: this.#environment.commitOrder.now }
    this.#open.add(call)
    return call
  }

  onSucceeded(call: IndexedCall): void {
    this.#open.delete(call)
  }

  onBuilt({ release, position }: IndexedCall, isRepair: boolean): void {
    const isOwn = (record?: IndexRecord) => releasesOf(record).includes(release)
    const records = this.#recordsSince(position)
    // A scan beside the writes of another function ends with that function still due for a check.
    const begun = records.findIndex((record) => ['checking', 'differs'].includes(verdictOn(record, release) ?? ''))
    const isDue = (record?: IndexRecord) => record?.state === 'ready' && verdictOn(record, release) === 'due'
    if (!records.some(isOwn) && !(begun >= 0 && records.slice(begun).some(isDue)))
      this.#violation('I4', `a build with the ${release} function succeeds, but the index is ${this.#description}`)
    if (!isRepair || !isOwn(this.#record)) return
    this.#scannedAt[release] = Math.max(this.#scannedAt[release], position)
    this.#checkEntries(release)
  }

  onPlainWriteRefused({ position }: IndexedCall): void {
    if (!this.#recordsSince(position).some((record) => record !== undefined && isLive(record)))
      this.#violation('I2', `a plain write is refused, but the index is ${this.#description}`)
  }

  #recordsSince(position: number): (IndexRecord | undefined)[] {
    const first = this.#records.findLastIndex((each) => each.position <= position)
    return this.#records.slice(Math.max(first, 0)).map(({ record }) => record)
  }

  #onChange(writes: Writes): void {
    const own = [...writes].filter(([key]) => key.startsWith(this.#prefix) || key.startsWith(this.#root))
    for (const [key, value] of own) {
      if (key === this.#root) this.#onRecord(recordIn(value ?? undefined))
      else if (value === null) (key.startsWith(this.#root) ? this.#entries : this.#items).delete(key)
      else if (key.startsWith(this.#root)) this.#entries.set(key, value)
      else this.#onItem(key, JSON.parse(value) as Item)
    }
    if (own.length > 0) for (const release of releasesOf(this.#record)) this.#checkEntries(release)
  }

  #onItem(key: string, item: Item): void {
    this.#items.set(key, { ...item, position: this.#environment.commitOrder.now })
    const record = this.#record
    const release = releases.find((each) => each === item.by)
    if (release && record && isLive(record) && verdictOn(record, release) === 'differs')
      this.#violation('I2', `the ${release} function writes ${key}, although the index is ${this.#description}`)
  }

  #onRecord(record: IndexRecord | undefined): void {
    const { commitOrder, reach } = this.#environment
    const before = this.#record
    this.#records.push({ position: commitOrder.now, record })
    if (record === undefined) return
    const isSameBuild = before?.state === record.state && before.id === record.id && before.resetId === record.resetId
    if (record.state === 'building' && !isSameBuild)
      for (const release of releases) this.#scannedAt[release] = commitOrder.now
    if (record.state === 'ready' && !isSameBuild) return reach('index-built')
    for (const release of releasesOf(record).filter((each) => !releasesOf(before).includes(each))) {
      reach('index-verified')
      // A verification refuses nobody, so another function may have written behind its scan.
      const starts = [...this.#open].filter((call) => call.release === release).map(({ position }) => position)
      this.#scannedAt[release] = Math.min(commitOrder.now, ...starts)
    }
  }

  #checkEntries(release: Release): void {
    const record = this.#record!
    for (const [key, item] of this.#items) {
      const indexKey = indexFunctions[release](item)
      if (indexKey === undefined) continue
      const name = key.slice(this.#prefix.length)
      const entry = baseOf(this.#root, record) + uniquePositionOf(indexKey) + (record.isUnique ? '' : name)
      if (this.#entries.get(entry) === name) continue
      if (item.position > this.#scannedAt[release] && mayLackEntry(item, release))
        this.#environment.reach('index-bypassed')
      else
        this.#violation(
          'I1',
          `${key} = ${JSON.stringify(item)} has no ${release} entry, but the index is ${this.#description}`,
        )
    }
  }

  get #description(): string {
    return JSON.stringify(this.#record) ?? 'absent'
  }

  #violation(invariant: ViolationCode, message: string): void {
    this.#environment.violation(invariant, `In the view ${this.#prefix}, ${message}`)
  }
}
