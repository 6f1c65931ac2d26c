/**
 * ModelStore is the reference implementation of the KV semantics: one synchronous map in memory. A real store's
 * response is correct if this model could have given it.
 *
 * Invariants:
 * 1. The revision increases by one with each call that changes anything, including deletes, and at no other time.
 * 2. A key's version is the number of writes since the key was created.
 * 3. Bytes are copied on the way in and out, so no caller shares memory with the store.
 * 4. A transaction is atomic.
 * 5. A key has the expiry that its last write set, except that an increment, or a put with the rule `keep`, keeps the
 *    existing expiry. All keys that share an expiry are deleted in one step. The store has no clock, so its owner
 *    decides when that happens.
 */

import { InvalidArgumentError } from '../base/errors.js'
import {
  conditionError,
  expiryRequiredError,
  fenceError,
  notANumberError,
  outOfRangeError,
} from '../kv/calls/write-errors.js'
import type { DeleteResult, KeyValue, TxnOperationResult, TxnResult, WriteResult } from '../kv/kv.js'
import type { ExpiryRule, WantedLifetime } from '../protocol/entries/expiry.js'
import { type KeyCondition, maxResultBytes, StepKind, type Transaction } from '../protocol/entries/transaction.js'
import { GuardSet } from '../protocol/keys/index-guards.js'

/** Allows a write only while `key` still has this revision. */
export interface ModelFence {
  /** The key that guards the write, such as the key of a lock. */
  readonly key: Uint8Array
  /** The revision that the key must have. */
  readonly revision: number
}

/** The conditions of a write. If one does not hold, the write throws ConditionFailedError. */
export interface ModelCondition {
  /** The version that the key must have, or 0 if it must be absent. */
  readonly ifVersion?: number | undefined
  /** The revision that the key must have, or 0 if it must be absent. */
  readonly ifRevision?: number | undefined
  /** A condition on another key. */
  readonly fence?: ModelFence | undefined
}

/**
 * A range of keys that satisfy all of the bounds given. Keys are latin1 strings (`modelKey`), which sort in byte order.
 */
export interface ModelRange {
  /** Keys start with this prefix, which may be empty. */
  readonly prefix: string
  /** The exclusive lower bound. */
  readonly gt?: string | undefined
  /** The inclusive lower bound. */
  readonly gte?: string | undefined
  /** The exclusive upper bound. */
  readonly lt?: string | undefined
  /** The inclusive upper bound. */
  readonly lte?: string | undefined
  /** Whether the keys are returned in descending order. */
  readonly reverse: boolean
}

/** A write that took effect. Tests can use these records as the ground truth for a history. */
export interface ModelWrite {
  /** The key that was written or deleted. */
  readonly key: Uint8Array
  /** The new value, or undefined for a delete. */
  readonly value: Uint8Array | undefined
  /** The version of the key after the write, or 0 for a delete. */
  readonly version: number
  /** The revision of the write. The writes of one transaction share it. */
  readonly revision: number
}

/** An expiry that keys can share, compared by identity. */
export interface ModelLifetime {
  /** When the expiry is due, in milliseconds on the clock of the store's owner. */
  readonly endsMs: number
}

interface Entry {
  readonly value: Uint8Array
  readonly version: number
  readonly revision: number
  readonly lifetime: ModelLifetime | undefined
}

/** Converts bytes to a latin1 string, which sorts in the same order. */
export function modelKey(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('latin1')
}

function keyBytes(key: string): Uint8Array {
  return new Uint8Array(Buffer.from(key, 'latin1'))
}

/** An active lease. */
export interface ModelLease {
  /** The expiry that the lease's keys share. */
  readonly lifetime: ModelLifetime
  /** When the expiry timer is due, on that timer's clock. */
  readonly dueMs: number
  /** Cancels the pending expiry timer. */
  readonly cancel: () => void
}

/** The default number of recent writes that a store retains for watches. */
const keptWrites = 10_000

/** The data behind a `ModelKV`. Pass its `store` to further clients to simulate a cluster that they share. */
export class ModelStore {
  /** @internal The active leases, by id. */
  readonly leases = new Map<string, ModelLease>()
  /** @internal The open snapshots by id, each with the time until which its readers keep it. */
  readonly snapshots = new Map<string, { copy: ModelStore; timeMs: number; holders: Map<object, number> }>()
  /** @internal Only the writes of clients respect them. */
  readonly guards = new GuardSet()
  readonly #entries = new Map<string, Entry>()
  /** All keys in sorted order. It is null after a key was added or removed, until the next scan. */
  #sortedKeys: string[] | null = []
  #revision = 0
  readonly #onWrite: ((write: ModelWrite) => void) | undefined
  readonly #keptWrites: number
  /** The most recent writes, oldest first. */
  #writes: ModelWrite[] = []
  readonly #listeners = new Set<(key: string) => void>()

  /** @internal */
  constructor(
    options: {
      readonly onWrite?: ((write: ModelWrite) => void) | undefined
      readonly keptWrites?: number | undefined
    } = {},
  ) {
    this.#onWrite = options.onWrite
    this.#keptWrites = options.keptWrites ?? keptWrites
  }

  /** @internal Returns a store with the current entries, which no later write or renewal affects. */
  copy(): ModelStore {
    const copy = new ModelStore()
    copy.#sortedKeys = this.#sortedKeys
    for (const [id, entry] of this.#entries)
      copy.#entries.set(id, entry.lifetime ? { ...entry, lifetime: { ...entry.lifetime } } : entry)
    return copy
  }

  #record(write: ModelWrite): void {
    this.#onWrite?.(write)
    this.#writes.push(write)
    while (this.#writes.length > this.#keptWrites) {
      // Drop whole transactions only.
      const { revision } = this.#writes[0]!
      while (this.#writes[0]?.revision === revision) this.#writes.shift()
    }
    const key = modelKey(write.key)
    for (const listener of [...this.#listeners]) listener(key)
  }

  /** @internal Returns the writes after a revision, or undefined if they are not all retained. */
  writesAfter(revision: number): readonly ModelWrite[] | undefined {
    if (revision > this.#revision || revision < this.oldestPosition) return undefined
    return this.#writes.slice(this.#writes.findLastIndex((write) => write.revision <= revision) + 1)
  }

  /** @internal The lowest revision after which all writes are retained. */
  get oldestPosition(): number {
    return (this.#writes[0]?.revision ?? this.#revision + 1) - 1
  }

  /** @internal Calls the listener on each write, with the key as a latin1 string. Returns a function that unsubscribes. */
  onChange(listener: (key: string) => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** @internal The revision of the latest write, or 0 before the first. */
  get revision(): number {
    return this.#revision
  }

  /** @internal The number of keys. */
  get size(): number {
    return this.#entries.size
  }

  /** @internal */
  read(key: Uint8Array): KeyValue | undefined {
    const id = modelKey(key)
    const entry = this.#entries.get(id)
    return entry && toKeyValue(id, entry)
  }

  /**
   * The time at which a key expires, in milliseconds. It is Infinity if the key never expires, and undefined if it is
   * absent.
   * @internal
   */
  endsMs(key: Uint8Array): number | undefined {
    const entry = this.#entries.get(modelKey(key))
    return entry && (entry.lifetime?.endsMs ?? Number.POSITIVE_INFINITY)
  }

  /** @internal Returns the expiry of a key, or undefined if it has none or is absent. */
  lifetimeOf(key: Uint8Array): ModelLifetime | undefined {
    return this.#entries.get(modelKey(key))?.lifetime
  }

  /** @internal It calls `lifetime` only if the key gets that expiry. */
  write(
    key: Uint8Array,
    value: Uint8Array,
    condition?: ModelCondition & { readonly expiryRule?: ExpiryRule | undefined },
    lifetime?: () => ModelLifetime | undefined,
  ): WriteResult {
    const id = modelKey(key)
    const before = this.#entries.get(id)
    this.#check(key, condition)
    const entry: Entry = {
      value: new Uint8Array(value),
      version: (before?.version ?? 0) + 1,
      lifetime: lifetimeAfterPut(key, before, condition?.expiryRule, lifetime),
      revision: ++this.#revision,
    }
    if (before === undefined) this.#sortedKeys = null
    this.#entries.set(id, entry)
    this.#record({ key: keyBytes(id), value: entry.value.slice(), version: entry.version, revision: entry.revision })
    return { version: entry.version, revision: entry.revision }
  }

  /** @internal */
  remove(key: Uint8Array, condition?: ModelCondition): DeleteResult {
    const id = modelKey(key)
    const before = this.#entries.get(id)
    this.#check(key, condition)
    if (before === undefined) return { deleted: false, revision: this.#revision }
    this.#entries.delete(id)
    this.#sortedKeys = null
    this.#revision++
    this.#record({ key: keyBytes(id), value: undefined, version: 0, revision: this.#revision })
    return { deleted: true, revision: this.#revision }
  }

  /** @internal Adds to the integer that a key holds. `lifetime` applies only if the increment creates the key. */
  increment(
    key: Uint8Array,
    by: bigint,
    condition?: ModelCondition,
    lifetime?: () => ModelLifetime | undefined,
  ): WriteResult & { readonly value: bigint } {
    const before = this.#entries.get(modelKey(key))
    this.#check(key, condition)
    const found = before ?? absent
    const id = before === undefined ? '0' : modelKey(before.value)
    // Only the canonical decimal form counts as a number.
    if (id.length > 20 || !/^-?[0-9]+$/.test(id) || BigInt(id).toString() !== id) throw notANumberError(key, found)
    if (BigInt.asIntN(64, BigInt(id)) !== BigInt(id)) throw notANumberError(key, found)
    const value = BigInt(id) + by
    if (BigInt.asIntN(64, value) !== value) throw outOfRangeError(key, found)
    return {
      ...this.write(key, Buffer.from(value.toString()), { expiryRule: 'keep' }, lifetime),
      value,
    }
  }

  /** @internal Deletes all keys that share this expiry. */
  end(lifetime: ModelLifetime): void {
    const expired = [...this.#entries].filter(([, entry]) => entry.lifetime === lifetime)
    if (expired.length > 0) this.#revision++
    for (const [id] of expired) this.#replace(id, undefined)
  }

  /** @internal */
  transact(
    { compares, branches }: Transaction,
    condition?: ModelCondition,
    lifetimeOf?: (requested: WantedLifetime) => ModelLifetime | undefined,
  ): TxnResult {
    this.#checkFence(condition)
    const succeeded = compares.every((compare) => holds(compare, this.#entries.get(modelKey(compare.key))))
    // Changes are staged in a separate map, and applied only at the end.
    const after = new Map<string, Entry>()
    const touched = new Set<string>()
    const revision = this.#revision + 1
    const find = (id: string) => (touched.has(id) ? after.get(id) : this.#entries.get(id))
    let resultBytes = 0
    const run = ({
      kind,
      key,
      value,
      lifetime: wanted,
      expiryRule,
    }: Transaction['branches'][0][number]): TxnOperationResult => {
      const id = modelKey(key)
      const before = find(id)
      if (kind === StepKind.get) {
        resultBytes += before?.value.length ?? 0
        return before && toKeyValue(id, before)
      }
      touched.add(id)
      if (kind === StepKind.delete) {
        after.delete(id)
        return { deleted: before !== undefined, revision }
      }
      const version = (before?.version ?? 0) + 1
      const lifetime = lifetimeAfterPut(key, before, expiryRule, () => lifetimeOf?.(wanted))
      after.set(id, { value: new Uint8Array(value as Uint8Array), version, revision, lifetime })
      return { version, revision }
    }
    const results = branches[succeeded ? 0 : 1].map(run)
    if (resultBytes > maxResultBytes)
      throw new InvalidArgumentError(
        `The transaction's results have ${resultBytes} bytes, over the limit of ${maxResultBytes}`,
        'RESULT_TOO_LARGE',
      )
    // A key that is absent both before and after has not changed, whatever happened to it in between.
    const changed = [...touched].filter((id) => this.#entries.has(id) || after.has(id))
    if (changed.length > 0) this.#revision = revision
    for (const id of changed) this.#replace(id, after.get(id))
    const reached = this.#revision
    return {
      succeeded,
      revision: reached,
      results: results.map((result) => (result && !('key' in result) ? { ...result, revision: reached } : result)),
    }
  }

  #replace(id: string, entry: Entry | undefined): void {
    if (this.#entries.has(id) !== (entry !== undefined)) this.#sortedKeys = null
    if (entry === undefined) this.#entries.delete(id)
    else this.#entries.set(id, entry)
    this.#record({
      key: keyBytes(id),
      value: entry?.value.slice(),
      version: entry?.version ?? 0,
      revision: this.#revision,
    })
  }

  #checkFence({ fence }: ModelCondition = {}): void {
    if (fence === undefined) return
    const found = this.#entries.get(modelKey(fence.key)) ?? absent
    if (found.revision !== fence.revision) throw fenceError(fence, found)
  }

  #check(key: Uint8Array, condition: ModelCondition = {}): void {
    this.#checkFence(condition)
    const found = this.#entries.get(modelKey(key)) ?? absent
    const { ifVersion = found.version, ifRevision = found.revision } = condition
    if (ifVersion !== found.version || ifRevision !== found.revision) throw conditionError(key, condition, found)
  }

  /** @internal Returns up to `limit` current entries of the range, in the range's direction. */
  page(range: ModelRange, limit: number): KeyValue[] {
    this.#sortedKeys ??= [...this.#entries.keys()].sort()
    const keys = this.#sortedKeys
    const result: KeyValue[] = []
    // Start at the first key that is in or beyond the range, in the direction of the scan.
    let position = range.reverse ? lastPosition(keys, range) : firstPosition(keys, range)
    const step = range.reverse ? -1 : 1
    for (; result.length < limit; position += step) {
      const key = keys[position]
      if (key === undefined || !isInside(key, range)) break
      result.push(toKeyValue(key, this.#entries.get(key) as Entry))
    }
    return result
  }
}

function toKeyValue(key: string, entry: Entry): KeyValue {
  return { key: keyBytes(key), value: entry.value.slice(), version: entry.version, revision: entry.revision }
}

function lifetimeAfterPut(
  key: Uint8Array,
  before: Entry | undefined,
  rule: ExpiryRule | undefined,
  wanted?: () => ModelLifetime | undefined,
): ModelLifetime | undefined {
  if (rule === 'refuse' && before?.lifetime !== undefined) throw expiryRequiredError(key)
  return rule === 'keep' && before !== undefined ? before.lifetime : wanted?.()
}

const absent = { version: 0, revision: 0 }

function holds({ version, revision, value, isAbsent }: KeyCondition, entry: Entry | undefined): boolean {
  return (
    (version === undefined || version === (entry?.version ?? 0)) &&
    (revision === undefined || revision === (entry?.revision ?? 0)) &&
    (value === undefined || (entry !== undefined && modelKey(entry.value) === modelKey(value))) &&
    (isAbsent === undefined || isAbsent === (entry === undefined))
  )
}

function isInside(key: string, range: ModelRange): boolean {
  return !isBelow(key, range) && !isAbove(key, range)
}

function isBelow(key: string, range: ModelRange): boolean {
  return (
    (range.gt !== undefined && key <= range.gt) || (range.gte !== undefined && key < range.gte) || key < range.prefix
  )
}

function isAbove(key: string, range: ModelRange): boolean {
  return (
    (range.lt !== undefined && key >= range.lt) ||
    (range.lte !== undefined && key > range.lte) ||
    (key > range.prefix && !key.startsWith(range.prefix))
  )
}

/** The number of leading keys that satisfy `test`, which must hold for a prefix of the sorted keys. */
function countWhile(keys: readonly string[], test: (key: string) => boolean): number {
  let low = 0
  let high = keys.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (test(keys[middle] as string)) low = middle + 1
    else high = middle
  }
  return low
}

function firstPosition(keys: readonly string[], range: ModelRange): number {
  return countWhile(keys, (key) => isBelow(key, range))
}

function lastPosition(keys: readonly string[], range: ModelRange): number {
  return countWhile(keys, (key) => !isAbove(key, range)) - 1
}
