/**
 * OpenSnapshot implements `Snapshot` for every store: it checks the arguments, and keeps the snapshot from expiring.
 *
 * Invariant: a read that reaches beyond the snapshot's ranges is refused, because its result would be incomplete.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { ClosedError, InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkOptions, checkTimeout, noOptions } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import type { Cancel } from '../../base/runtime.js'
import { contains, encloses, isEmptyRange, type TextRange, textRangeOf } from '../../protocol/keys/footprint.js'
import type { KeyExpiry } from '../../protocol/messages/pin-protocol.js'
import { keyBytes, listOf } from '../calls/kv-arguments.js'
import { keysOf, valuesOf } from '../calls/kv-conveniences.js'
import { checkBounds, copyScanOptions, rangeOf, throwOnIteration } from '../calls/ranges.js'
import { Caches, type StoreContext } from '../context.js'
import type { KeyLike, KeyValue, KV, ReadOptions, ScanOptions } from '../kv.js'
import { kvShapes } from '../option-shapes.js'
import type { Snapshot, SnapshotOptions, SnapshotReadable } from '../snapshot.js'
import {
  badSnapshotId,
  decodeSnapshotId,
  encodeSnapshotId,
  rangesOf,
  renewalMs,
  type SnapshotBackend,
  type SnapshotSource,
} from './source.js'

const closeTimeoutMs = 1000

/** The part of `StoreBackend` that snapshots use. */
export interface SnapshotHost {
  readonly context: StoreContext
  readonly snapshots: SnapshotBackend
}

/** Implements `Store.snapshot`. */
export async function openSnapshot(host: SnapshotHost, rawOptions?: SnapshotOptions): Promise<OpenSnapshot> {
  const { snapshots, context } = host
  const { id, withCursor = false, signal, timeoutMs, ...bounds } = checkOptions(kvShapes.snapshot, rawOptions)
  checkTimeout('timeoutMs', timeoutMs ?? 0)
  const given = textRangeOf(rangeOf(bounds))
  const range = isEmptyRange(given) ? { gte: given.gte, lt: given.gte } : given
  checkBounds(range, context.limits)
  if (id === undefined) return new OpenSnapshot(context, await snapshots.take(range, withCursor, { signal, timeoutMs }))
  const description = decodeSnapshotId(id)
  if (withCursor && description.cursor === null) throw badSnapshotId('that snapshot has no cursor')
  if (
    (range.gte !== '' || range.lt !== null) &&
    (range.gte !== description.range.gte || range.lt !== description.range.lt)
  )
    throw badSnapshotId('that snapshot has another range')
  return new OpenSnapshot(context, await snapshots.adopt(description, { signal, timeoutMs }))
}

export class OpenSnapshot implements Snapshot {
  readonly #context: StoreContext
  readonly #ownContext: StoreContext
  readonly #source: SnapshotSource
  readonly #ranges: readonly TextRange[]
  #cancelRenewal!: Cancel
  #closing: Promise<void> | undefined

  constructor(context: StoreContext, source: SnapshotSource) {
    this.#context = context
    this.#ownContext = { ...context, caches: new Caches() }
    this.#source = source
    this.#ranges = rangesOf(source.description.range)
    this.#scheduleRenewal()
  }

  /** For the views at this snapshot. It has its own caches, because what they read must not pass for current. */
  get context(): StoreContext {
    return this.#ownContext
  }

  /** Throws InvalidArgumentError unless this is a snapshot of `store`. */
  static check(snapshot: Snapshot, store: KV): void {
    if (!(snapshot instanceof OpenSnapshot))
      throw new InvalidArgumentError(`Expected the result of \`await kv.snapshot()\`, got ${describe(snapshot)}`)
    if (snapshot.#context !== store.context)
      throw new InvalidArgumentError('The snapshot belongs to another store: use the same `kv` for both')
  }

  #scheduleRenewal(): void {
    this.#cancelRenewal = this.#context.runtime.schedule(renewalMs, () => {
      this.#scheduleRenewal()
      // If the renewals fail for too long, the reads report that.
      this.#source
        .renew({ timeoutMs: renewalMs })
        .catch((error) => error instanceof ClosedError && this.#cancelRenewal())
    })
  }

  get id(): string {
    return encodeSnapshotId(this.#source.description)
  }

  get cursor(): string {
    const { cursor } = this.#source.description
    if (cursor === null) throw new InvalidArgumentError('The snapshot has no cursor: take it with `withCursor: true`')
    return cursor
  }

  async get(key: KeyLike, options?: ReadOptions): Promise<KeyValue | undefined> {
    return (await this.getMany([key], options))[0]
  }

  async getMany(keys: readonly KeyLike[], options?: ReadOptions): Promise<(KeyValue | undefined)[]> {
    return this.#source.getMany(this.#checkKeys(keys), checkOptions(kvShapes.read, options))
  }

  async ttlMs(key: KeyLike, options?: ReadOptions): Promise<number | undefined> {
    return (await this.expiries([key], options))[0]?.ttlMs
  }

  async expiries(keys: readonly KeyLike[], options?: ReadOptions): Promise<(KeyExpiry | undefined)[]> {
    return this.#source.expiries(this.#checkKeys(keys), checkOptions(kvShapes.read, options))
  }

  scan(options?: ScanOptions): AsyncIterable<KeyValue> {
    return this.#entries(options)
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.#entries(options, true))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(this.#entries(options))
  }

  async count(options?: ScanOptions): Promise<number> {
    return this.#source.count(this.#checkRange(options))
  }

  view<Reader>(view: SnapshotReadable<Reader>): Reader {
    if (typeof view !== 'object' || Array.isArray(view) || typeof view?.at !== 'function')
      throw new InvalidArgumentError(`Expected a view created by \`kv.view()\`, got ${describe(view)}`)
    return view.at(this)
  }

  #entries(options: ScanOptions = noOptions, keysOnly?: true): AsyncIterable<KeyValue> {
    try {
      return this.#source.scan(this.#checkRange(options, keysOnly))
    } catch (error) {
      return throwOnIteration(error)
    }
  }

  #checkKeys(keys: readonly KeyLike[]): Uint8Array[] {
    this.#checkOpen()
    const checked = listOf(keys, 'keys').map((key) => keyBytes(key, this.#context.limits))
    for (const name of checked.map(toLatin1))
      if (!this.#ranges.some((range) => contains(range, name))) throw this.#outside(`The key ${describeKey(name)}`)
    return checked
  }

  #checkRange(rawOptions?: ScanOptions, keysOnly?: true): ScanOptions {
    this.#checkOpen()
    const options = copyScanOptions(checkOptions(kvShapes.scan, rawOptions), keysOnly)
    const own = this.#source.description.range
    const wanted = textRangeOf(rangeOf(options))
    const range = { gte: wanted.gte || own.gte, lt: wanted.lt ?? own.lt }
    if (!isEmptyRange(wanted) && ![own, ...this.#ranges].some((each) => encloses(each, range)))
      throw this.#outside(`The range ${describeRange(wanted)}`)
    return { ...options, gte: fromLatin1(range.gte), lt: range.lt === null ? undefined : fromLatin1(range.lt) }
  }

  #outside(subject: string): InvalidArgumentError {
    return new InvalidArgumentError(
      `${subject} is not within the snapshot, which has the keys ${describeRange(this.#source.description.range)}: take a wider snapshot. An index needs one of its whole view`,
      'OUTSIDE_SNAPSHOT',
    )
  }

  #checkOpen(): void {
    if (this.#closing !== undefined) throw new ClosedError('The snapshot is closed')
  }

  close(): Promise<void> {
    this.#cancelRenewal()
    // A snapshot that this does not reach expires by itself.
    this.#closing ??= this.#source.release({ timeoutMs: closeTimeoutMs }).catch(() => {})
    return this.#closing
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(OpenSnapshot.prototype, { subject: 'store' })

const describeKey = (name: string) => JSON.stringify(fromLatin1(name).toString())
const describeRange = ({ gte, lt }: TextRange) =>
  `from ${describeKey(gte)}${lt === null ? '' : ` up to ${describeKey(lt)}`}`
