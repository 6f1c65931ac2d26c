/**
 * RangeReads reads the ranges of a view, from the store, from a snapshot or within an attempt.
 *
 * Invariant: a read returns nothing before the types of its bounds have been checked.
 */
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { QuorateError } from '../base/errors.js'
import { limitOf } from '../kv/calls/ranges.js'
import type { KeyValue, KV, ReadOptions, ScanOptions } from '../kv/kv.js'
import type { BufferedTransaction } from '../kv/transactions/buffered-transaction.js'
import { boundNames, checkBoundTypes, hasBounds, type TypedKeys } from './bound-types.js'
import type { BoundsCheck } from './declaration.js'
import type { ViewFormat } from './format.js'
import { type Bounds, decodeParts, encodeParts } from './key-parts.js'
import { readViewPage } from './paging.js'
import type { Page, PageOptions, UnreadableOptions, ViewEntry, ViewScanOptions } from './types.js'

type Format = ViewFormat<unknown, unknown>

/** Resolves to the first key of a range of the store. */
export type Probe = (range: ScanOptions & { gte: Uint8Array; lt: Uint8Array }) => Promise<Uint8Array | undefined>

export interface RangeSource {
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  keys(options: ScanOptions): AsyncIterable<Uint8Array>
  count(options: ScanOptions): Promise<number>
}

export const probeOf =
  (kv: Pick<KV, 'keys'>): Probe =>
  async (range) =>
    (await Array.fromAsync(kv.keys({ ...range, limit: 1 })))[0]

/** A snapshot of a range lacks the keys around it, for which the store gives the evidence. */
export const snapshotProbeOf =
  (snapshot: Pick<KV, 'keys'>, ofStore: Probe): Probe =>
  (range) =>
    probeOf(snapshot)(range).catch((error) => {
      if (error instanceof QuorateError && error.code === 'OUTSIDE_SNAPSHOT') return ofStore(range)
      throw error
    })

/** Throws InvalidArgumentError if a bound of a view's range has the wrong type. `first` is the first key of a read. */
export async function checkViewBounds(
  probe: Probe,
  format: Format,
  options: Bounds & ReadOptions,
  { first, deletes = false }: { readonly first?: Uint8Array | undefined; readonly deletes?: boolean } = {},
): Promise<void> {
  if (!needsCheck(format, options)) return
  const { signal, timeoutMs, consistency } = options
  const { encodedPrefix } = format
  // A foreign key under the prefix is no evidence, and stops only a deletion.
  const partsOf = (key: Uint8Array | undefined) =>
    key && (deletes ? (format.relativeKey(key) as unknown[]) : decodeParts(toLatin1(key).slice(encodedPrefix.length)))
  const keys: TypedKeys = {
    describe: () => `view ${JSON.stringify(format.prefix)}`,
    code: 'INVALID_ARGUMENT',
    found: format.foundTypes,
    async firstIn(range) {
      const [gte, lt] = [fromLatin1(encodedPrefix + range.gte), fromLatin1(encodedPrefix + range.lt)]
      return partsOf(await probe({ gte, lt, signal, timeoutMs, consistency }))
    },
  }
  await checkBoundTypes(keys, options, { first: partsOf(first), deletes })
}

/** Returns the check of a range that is used later, if it needs one. The caller may modify its arrays until then. */
export function laterBoundsCheck(
  probe: Probe,
  format: Format,
  range: Bounds,
  use: { readonly deletes: boolean },
): BoundsCheck | undefined {
  if (!needsCheck(format, range)) return undefined
  const encoded = boundNames.map((name) => [name, encodeParts(range[name] ?? [])] as const)
  return (signal) => {
    const bounds = Object.fromEntries(encoded.map(([name, parts]) => [name, decodeParts(parts)]))
    return checkViewBounds(probe, format, { ...bounds, signal }, use)
  }
}

const needsCheck = (format: Format, bounds: Bounds): boolean => format.hasParts && hasBounds(bounds)

/** The options of each call must have been checked. */
export class RangeReads<Value, Key> {
  readonly #source: RangeSource
  readonly #probe: Probe
  readonly #format: ViewFormat<Value, Key>
  readonly #attempt: BufferedTransaction | undefined

  constructor(source: RangeSource, probe: Probe, format: ViewFormat<Value, Key>, attempt?: BufferedTransaction) {
    this.#source = source
    this.#probe = probe
    this.#format = format
    this.#attempt = attempt
  }

  /** Invalid options are reported by the iteration. A skipped entry does not count for the limit. */
  async *scan(
    checkedOptions: () => ViewScanOptions<unknown> & UnreadableOptions<never>,
  ): AsyncGenerator<ViewEntry<Value, Key>, void, void> {
    const format = this.#format
    const given = checkedOptions()
    const { onUnreadable, ...options } = format.withPrefix(given)
    let remaining = limitOf(options)
    const range = onUnreadable && remaining > 0 ? { ...options, limit: undefined } : options
    for await (const entry of this.#checked(given, this.#source.scan(range), ({ key }) => key)) {
      let decoded: ViewEntry<Value, Key>
      try {
        decoded = format.decode(entry, this.#attempt?.updateScope)
      } catch (error) {
        await format.reportUnreadable(error, entry, { onUnreadable })
        continue
      }
      yield decoded
      if (--remaining === 0) return
    }
  }

  async *keys(checkedOptions: () => ViewScanOptions<unknown>): AsyncGenerator<Key, void, void> {
    const given = checkedOptions()
    const keys = this.#source.keys(this.#format.withPrefix(given))
    for await (const key of this.#checked(given, keys, (first) => first)) yield this.#format.relativeKey(key)
  }

  async count(options: ViewScanOptions<unknown>): Promise<number> {
    const count = this.#source.count(this.#format.withPrefix(options))
    if (!needsCheck(this.#format, options)) return count
    // A count has no first key, so the probe runs beside it. Both end before the call does, as an attempt requires.
    const checked = checkViewBounds(this.#probe, this.#format, options)
    await Promise.allSettled([count, checked])
    return (await Promise.all([count, checked]))[0]
  }

  page(options: PageOptions<Key> & UnreadableOptions<Key> & ReadOptions): Promise<Page<ViewEntry<Value, Key>>> {
    const attempt = this.#attempt
    // A page reads one more entry than it returns.
    const source = attempt?.hidden ?? this.#source
    const scan = (range: ScanOptions) => this.#checked(options, source.scan(range), ({ key }) => key)
    const decode = (entry: KeyValue) => this.#format.decode(attempt?.show(entry) ?? entry, attempt?.updateScope)
    return readViewPage({ scan }, this.#format, options, { decode })
  }

  /** Checks the bounds before the first item. Unlike a generator, it adds no cost to the others. */
  #checked<Item>(given: Bounds & ReadOptions, items: AsyncIterable<Item>, keyOf: (item: Item) => Uint8Array) {
    if (!needsCheck(this.#format, given)) return items
    const iterator = items[Symbol.asyncIterator]()
    const close = async () => (await iterator.return?.()) ?? { done: true as const, value: undefined }
    let next = async (): Promise<IteratorResult<Item>> => {
      next = () => iterator.next()
      const result = await next()
      try {
        await checkViewBounds(this.#probe, this.#format, given, {
          first: result.done ? undefined : keyOf(result.value),
        })
      } catch (error) {
        await close()
        throw error
      }
      return result
    }
    return { [Symbol.asyncIterator]: () => ({ next: () => next(), return: close }) } satisfies AsyncIterable<Item>
  }
}
