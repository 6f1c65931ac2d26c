/**
 * Names, lists and deletes the keys in which a view's totals are stored, as docs/internals/totals.md describes them.
 * None of it needs the application's functions, so `destroy` and the commands use it too. Keys of the store are Latin-1
 * strings here, and `root` is the key of a record.
 *
 * Invariants:
 * 1. All keys of one root have the same tag, so one command changes the record together with the sums.
 * 2. A generation is in the record before it has a key, and never returns once it has left. A key whose generation is
 *    missing from a later read of the record can therefore be deleted without a condition.
 */
import { asBuffer, fnv1aOfLatin1, fromLatin1, prefixEnd, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { printableKey } from '../base/printable.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { KeyValue, KV, WaitOptions } from '../kv/kv.js'
import { totalsPrefix } from '../protocol/keys/reserved-keys.js'
import { formatTag } from '../protocol/keys/sharding.js'
import { chunksOf, keysPerDelete } from './chunks.js'
import { encodeParts } from './key-parts.js'

/** The state of one view's totals of one name. It is stored as JSON, so the property names are fixed. */
export interface TotalsRecord {
  /** The prefix of the view. */
  readonly view: string
  readonly name: string
  /** Distinguishes these totals from earlier ones of the same name that were dropped. */
  readonly id: string
  /** The digest of the function that maintains them. */
  readonly function: string
  /** Differs after every write, so that a writer recognizes its own. */
  readonly write: string
  /** The set of keys that is being maintained. Each build has its own. */
  readonly generation: string
  /** The generation that can be read: the same one, an earlier one while a build runs, or none. */
  readonly served: string | null
  /**
   * - `scanning`: the keys up to `scanned` are counted.
   * - `settling`: all keys are counted, but some may be ahead of the cursor, which can divide a transaction.
   * - `current`: the sums are those of the view at the cursor.
   */
  readonly phase: 'scanning' | 'settling' | 'current'
  /** The last key that the build has counted, without the view's prefix. */
  readonly scanned: string | null
  /** The watch cursor up to which all changes are counted. Null until the build has begun. */
  readonly cursor: string | null
  /** The number of the view's keys that the generation knows, and of those for which the function has failed. */
  readonly values: number
  readonly failures: number
  /** The types of the parts of the groups so far, such as `string,number`. */
  readonly shapes: readonly string[]
}

/** Whether the generation that is being maintained is also the one that is read. */
export const isBuilt = ({ served, generation }: TotalsRecord): boolean => served === generation

/** Whether the sums that would be read lack a value. */
export const isStopped = (record: TotalsRecord): boolean => isBuilt(record) && record.failures > 0

/** What follows a generation in a key. */
export const KeyKind = { contribution: 'c', failure: 'f', group: 'g' } as const
export type KeyKind = (typeof KeyKind)[keyof typeof KeyKind]

export const generationLength = 12
const tagLength = 8

/** `viewPrefix` is a Latin-1 string. If it has a tag, that one counts instead of the root's own. */
export function totalsRootOf(viewPrefix: string, name: string): string {
  const stem = `${totalsPrefix}${viewPrefix}\0${encodeParts(name)}`
  return stem + formatTag(fnv1aOfLatin1(stem, 0, stem.length).toString(16).padStart(tagLength, '0'))
}

/** Returns the root of the totals to which a key of the store belongs, if any. */
export function rootOfKey(name: string): string | undefined {
  if (!name.startsWith(totalsPrefix) || !name.includes('\0')) return undefined
  const tagAt = name.indexOf('{', name.indexOf('\0'))
  return tagAt < 0 ? undefined : name.slice(0, tagAt + tagLength + 2)
}

/** Returns the key by which a reader asks the maintainer to retry failures and save its cursor. It follows the record. */
export const requestKeyOf = (root: string): Buffer => fromLatin1(`${root}!`)

export const totalsBaseOf = (root: string, generation: string, kind: KeyKind): string => `${root}/${generation}${kind}`

export const describeTotals = (view: string, name: string): string =>
  `totals ${JSON.stringify(name)} of the view ${JSON.stringify(view)}`

export function parseTotalsRecord(entry: Pick<KeyValue, 'key' | 'value'> | undefined): TotalsRecord | undefined {
  if (entry === undefined) return undefined
  try {
    const record = JSON.parse(asBuffer(entry.value).toString()) as TotalsRecord
    if (typeof record.generation === 'string') return record
  } catch {
    // This is reported below.
  }
  throw new InvalidArgumentError(
    `The key ${printableKey(entry.key)} is reserved for the state of totals, but has another value`,
    'UNREADABLE_VALUE',
  )
}

/** A value for which the function has failed. Each has a key of its own, so that it can be found quickly. */
export interface Failure {
  /** The key of the view, without its prefix. */
  readonly name: string
  readonly reason: string
}

export const encodeFailure = ({ name, reason }: Failure): string => JSON.stringify([name, reason])

export async function* failuresOf(
  kv: KV,
  root: string,
  generation: string,
  options: WaitOptions & { readonly limit?: number },
): AsyncGenerator<Failure, void, void> {
  const prefix = fromLatin1(totalsBaseOf(root, generation, KeyKind.failure))
  for await (const value of kv.values({ ...options, prefix })) {
    const [name, reason] = JSON.parse(asBuffer(value).toString()) as [string, string]
    yield { name, reason }
  }
}

async function firstEntry(kv: KV, gte: string, prefix: string, wait: WaitOptions): Promise<KeyValue | undefined> {
  const [entry] = await Array.fromAsync(
    kv.scan({ ...wait, prefix: fromLatin1(prefix), gte: fromLatin1(gte), limit: 1 }),
  )
  return entry
}

const endOf = (prefix: string): string => toLatin1(prefixEnd(fromLatin1(prefix))!)

/**
 * Yields the totals of the views whose prefixes start with `prefix`, which is a Latin-1 string. `entry` is the record,
 * and is undefined if a drop was interrupted.
 */
export async function* listTotals(
  kv: KV,
  prefix: string,
  wait: WaitOptions,
): AsyncGenerator<{ readonly root: string; readonly entry: KeyValue | undefined }, void, void> {
  for (let gte = totalsPrefix + prefix; ;) {
    const entry = await firstEntry(kv, gte, totalsPrefix + prefix, wait)
    if (entry === undefined) return
    const name = toLatin1(entry.key)
    const root = rootOfKey(name)
    if (root !== undefined) yield { root, entry: name === root ? entry : undefined }
    gte = root === undefined ? `${name}\0` : endOf(root)
  }
}

/** Deletes the generations that the record does not name. It can run beside a maintainer. */
export async function sweepTotals(kv: KV, root: string, wait: WaitOptions): Promise<void> {
  for (let gte = `${root}/`; ;) {
    const entry = await firstEntry(kv, gte, `${root}/`, wait)
    if (entry === undefined) return
    const prefix = toLatin1(entry.key).slice(0, root.length + 1 + generationLength)
    const record = parseTotalsRecord(await kv.get(fromLatin1(root), wait))
    if (![record?.generation, record?.served].includes(prefix.slice(root.length + 1)))
      for await (const keys of chunksOf(kv.keys({ ...wait, prefix: fromLatin1(prefix) }), keysPerDelete))
        await Promise.all(keys.map((key) => kv.delete(key, wait)))
    gte = endOf(prefix)
  }
}

/** Deletes totals, and resolves to whether they had a record. Deleting that first stops their maintainer. */
export async function dropTotals(kv: KV, root: string, wait: WaitOptions): Promise<boolean> {
  const [{ deleted }] = await Promise.all([kv.delete(fromLatin1(root), wait), kv.delete(requestKeyOf(root), wait)])
  await sweepTotals(kv, root, wait)
  return deleted
}

/** Deletes the totals of the views whose prefixes start with `prefix`, which is a Latin-1 string. */
export async function dropTotalsWithin(kv: ExtendedKV, prefix: string, wait: WaitOptions): Promise<void> {
  try {
    for await (const { root } of listTotals(kv, prefix, wait)) await dropTotals(kv, root, wait)
  } catch (error) {
    // The prefix is too long to have totals, or a restricted client has met a release that has none.
    if (!(error instanceof QuorateError && ['KEY_TOO_LARGE', 'NOT_ALLOWED'].includes(error.code))) throw error
  }
}
