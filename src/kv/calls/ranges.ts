/** Validates the range and the limits of a scan, and converts its bounds to one half-open range. */

import { keyAfter, prefixEnd } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { TextRange } from '../../protocol/keys/footprint.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { Limits } from '../../protocol/limits.js'
import type { KeyLike, ScanOptions, WatchOptions } from '../kv.js'
import { copy, copyBytes } from './copies.js'

/** Combines the bounds of a scan into one half-open range. Throws InvalidArgumentError. */
export function rangeOf(options: Pick<ScanOptions, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'>): KeyRange {
  const { prefix, gt, gte, lt, lte } = options
  let from = prefix === undefined ? noKey : bound(prefix)
  let to = prefixEnd(from) ?? null
  if (gte !== undefined) from = greater(from, bound(gte))
  if (gt !== undefined) from = greater(from, keyAfter(bound(gt)))
  if (lt !== undefined) to = smaller(to, bound(lt))
  if (lte !== undefined) to = smaller(to, keyAfter(bound(lte)))
  return { gte: from, lt: to }
}

const noKey: Buffer = Buffer.alloc(0)
const greater = (one: Buffer, other: Buffer): Buffer => (one.compare(other) > 0 ? one : other)
const smaller = (one: Buffer | null, other: Buffer): Buffer => (one !== null && one.compare(other) < 0 ? one : other)
const bound = (key: KeyLike): Buffer => copyBytes(key, 'a bound')

/** Returns the maximum number of entries of a scan. Throws InvalidArgumentError. */
export function limitOf({ limit = Number.POSITIVE_INFINITY }: Pick<ScanOptions, 'limit'>): number {
  if (!(typeof limit === 'number' && limit >= 0))
    throw new InvalidArgumentError(`Expected \`limit\` to be a number of at least 0, got ${limit}`)
  return Math.floor(limit)
}

/** Returns the range that contains only this key. */
export function keyRange(key: Uint8Array): KeyRange {
  return { gte: key, lt: keyAfter(key) }
}

/**
 * Copies the options of a scan. Pages are requested after the call returns, when the caller may have changed the
 * options or reused their buffers.
 */
export function copyScanOptions(options: ScanOptions, keysOnly = options.keysOnly): ScanOptions {
  // A spread that adds properties creates a new hidden class on each call, which slows every reader.
  const { consistency, onPosition, signal, timeoutMs, reverse, limit, pageEntries } = options
  const { prefix, gt, gte, lt, lte } = options
  return {
    prefix: prefix === undefined ? noKey : copy(prefix),
    gt: copy(gt),
    gte: copy(gte),
    lt: copy(lt),
    lte: copy(lte),
    reverse,
    limit,
    keysOnly,
    pageEntries,
    consistency,
    onPosition,
    signal,
    timeoutMs,
  } satisfies Record<keyof ScanOptions, unknown>
}

export function checkPageEntries(pageEntries: number, { maxPageEntries }: Limits): void {
  if (!(Number.isSafeInteger(pageEntries) && pageEntries >= 1))
    throw new InvalidArgumentError(`Expected \`pageEntries\` to be an integer of at least 1, got ${pageEntries}`)
  if (pageEntries > maxPageEntries)
    throw new InvalidArgumentError(
      `Expected \`pageEntries\` to be at most ${maxPageEntries}, got ${pageEntries}`,
      'PAGE_TOO_LARGE',
    )
}

/** Checks a range that the replicas will keep. */
export function checkBounds({ gte, lt }: TextRange, { maxKeyBytes }: Pick<Limits, 'maxKeyBytes'>): void {
  if (Math.max(gte.length, lt?.length ?? 0) > maxKeyBytes + 1)
    throw new InvalidArgumentError(`A bound of a range is longer than a key, ${maxKeyBytes} bytes`, 'KEY_TOO_LARGE')
}

// biome-ignore lint/correctness/useYield: the generator throws before it yields
export async function* throwOnIteration(error: unknown): AsyncGenerator<never> {
  throw error
}

export function checkRangeOptions({ key, prefix, gt, gte, lt, lte }: { [Name in keyof WatchOptions]?: unknown }): void {
  if (key !== undefined && [prefix, gt, gte, lt, lte].some((bound) => bound !== undefined))
    throw new InvalidArgumentError(
      'Expected either `key` or range options (`prefix`, `gt`, `gte`, `lt`, `lte`), got both',
    )
}
