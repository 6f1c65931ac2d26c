/** What a process has declared about totals, and the reads and watches that all their parts share. */
import { fromLatin1 } from '../base/bytes.js'
import { CompactedError, InvalidArgumentError, RefusedError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import type { DecodingWatch, KeyValue, KV, WatchOptions } from '../kv/kv.js'
import { describeTotals, generationLength, parseTotalsRecord, type TotalsRecord } from '../view/stored-totals.js'
import { type Contribution, contributionOf, type Mapping } from './contribution.js'

export interface Definition extends Mapping {
  readonly kv: KV
  readonly runtime: Runtime
  readonly name: string
  readonly root: string
  /** The id of the record that the process has opened. */
  readonly id: string
  /** The digest of `totalsOf`. */
  readonly digest: string
  /** Returns the number of totals that are declared in the same store object. */
  readonly countDeclared: () => number
}

export const subjectOf = ({ format, name }: Pick<Definition, 'format' | 'name'>): string =>
  describeTotals(format.prefix, name)

export const randomId = (runtime: Runtime): string =>
  Buffer.from(runtime.randomBytes((generationLength * 3) / 4)).toString('base64url')

/** Returns the fields of a record with which a build begins. */
export function newBuild({ runtime, digest }: Pick<Definition, 'runtime' | 'digest'>) {
  const generation = randomId(runtime)
  const progress = { phase: 'scanning', scanned: null, cursor: null, values: 0, failures: 0, shapes: [] } as const
  return { function: digest, generation, ...progress }
}

/** Throws RefusedError `TOTALS_DROPPED` unless the entry is the record that the process has opened. */
export function ownRecordOf(definition: Definition, entry: KeyValue | undefined): TotalsRecord {
  const record = parseTotalsRecord(entry)
  if (record?.id === definition.id) return record
  throw new RefusedError(
    'TOTALS_DROPPED',
    `The ${subjectOf(definition)} were dropped: to build them again, call \`store.totals()\``,
  )
}

export const recordKeyOf = ({ root }: Definition): Buffer => fromLatin1(root)

/** Opens a watch that a shutdown leaves open, because the requests that are still running may read totals. */
export const watchOwn = (kv: KV, options: WatchOptions): DecodingWatch => ownWatch(kv.watch(options)) as DecodingWatch

/** Whether an error says that no watch can continue from a cursor. That of a restored store is another store's. */
export const isHistoryGone = (error: unknown): boolean =>
  error instanceof CompactedError || (error instanceof InvalidArgumentError && error.code === 'BAD_CURSOR')

/** Resolves to the result of this process's function for the current value of a key, or to null if the key is gone. */
export async function tryAgain(
  definition: Definition,
  name: string,
  signal: AbortSignal,
): Promise<Contribution | null> {
  const entry = await definition.kv.get(fromLatin1(definition.format.encodedPrefix + name), { signal })
  return entry === undefined ? null : contributionOf(definition, entry)
}
