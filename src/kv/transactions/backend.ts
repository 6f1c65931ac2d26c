/** What `runTransaction` needs from a store: reads that say where they were served, and a way to commit. */

import type { Histogram } from '../../base/histogram.js'
import {
  type Footprint,
  type KeyRead,
  type KeyWrite,
  keepExpiry,
  type TextRange,
} from '../../protocol/keys/footprint.js'
import type { LeaseHandle } from '../calls/lease-handle.js'
import type { KeyValue, ReadOptions, ReadPosition, ScanOptions, WaitOptions } from '../kv.js'
import type { SnapshotHost } from '../snapshots/open-snapshot.js'

/** Returns the signal and the remaining time of a call. Throws UnavailableError `TIMEOUT` if no time remains. */
export type Remaining = () => WaitOptions

/** The result of a read. A predicted entry (prediction.ts) has no revision and no position yet. */
export interface KeyState extends ReadPosition {
  readonly entry: KeyValue | undefined
  readonly isPredicted?: boolean | undefined
  /** Whether the entry is known to have no expiry. */
  readonly isPermanent?: boolean | undefined
}

/** A key that was read, and the log position that the result reflects. */
export interface ObservedKey extends KeyRead, Omit<KeyState, 'entry' | 'isPermanent'> {}

/** The log position that a page of a scan reflects, and the shards that it covers. */
export interface PagePosition extends ReadPosition {
  readonly shards: readonly number[]
  /** Whether the page is known to have no entry that expires. */
  readonly isPermanent?: boolean | undefined
}

/** The part of a range that was iterated, and the positions of its pages. */
export interface ObservedRange extends TextRange {
  readonly pages: readonly PagePosition[]
}

export interface BufferedWrite extends KeyWrite {
  /** The lease whose id is the write's expiry. */
  readonly lease: LeaseHandle | undefined
  /** The time that the key has left, if the write keeps its expiry and that time has been read. */
  readonly leftMs?: number | undefined
}

/** Everything that one attempt has read and written. Its writes are in the order of their keys' first writes. */
export interface AttemptFootprint extends Footprint {
  readonly reads: readonly ObservedKey[]
  readonly writes: readonly BufferedWrite[]
  readonly ranges: readonly ObservedRange[]
}

/** Whether it is known when the written value expires. Otherwise it keeps an expiry that has not been read. */
export const knowsExpiry = ({ expiry, leftMs }: BufferedWrite): boolean => expiry !== keepExpiry || leftMs !== undefined

export const hasPredictions = ({ reads }: AttemptFootprint): boolean => reads.some(({ isPredicted }) => isPredicted)

/** The attempt had no effect, and must be repeated. `name` is the contended key, if it is known. */
export interface Conflict {
  readonly name: string | undefined
  /** The function needs something that a shared commit cannot provide. */
  readonly mustRunAlone?: true
  /** The store could not add to this key. The next run reads its counters, and so meets the errors of `increment`. */
  readonly isSumRefused?: true
}

/** `revision` is that of the first written key's shard after the commit, unless the attempt has sums. */
export interface Committed {
  readonly revision: number
  /** The revisions that the predicted entries turned out to have, by key. */
  readonly predicted?: readonly (readonly [string, number])[] | undefined
}

/** The reads of one attempt. */
export interface AttemptReads {
  read(key: Uint8Array): Promise<KeyState>
  scan(options: ScanOptions, onPage: (position: PagePosition) => void): AsyncIterable<KeyValue>
  count(options: ScanOptions, onPage: (position: PagePosition) => void): Promise<number>
  /** Resolves to null if all that was read is still current, and so was the state at one point in time. */
  validate(footprint: AttemptFootprint): Promise<Conflict | null>
}

/** The store's side of one `transaction` call, across all its attempts. */
export interface Coordinator extends AttemptReads {
  /** Resolves when the function can run for the first time. Returns null if it can do so now. */
  start(): Promise<void> | null
  /** Whether only a commit can check these reads, because they were made among the calls of a shared commit. */
  needsCommit?(footprint: AttemptFootprint): boolean
  /** `runMs` is how long the function took. */
  commit(footprint: AttemptFootprint, runMs: number): Promise<Conflict | Committed>
  /**
   * Waits after a conflict until another attempt is promising. `attemptMs` is how long the last one took, including its
   * commit. `runMs` is infinite if the function must run alone.
   */
  awaitTurn(footprint: AttemptFootprint, attemptMs: number, runMs: number): Promise<void>
  /** Called once, when the call ends for any reason. */
  end(): void
}

export interface CallOptions {
  readonly timeoutMs: number
  readonly readOnly: boolean
  /** A contended key. The call runs only in the shared commits of that key, and otherwise throws `notShared`. */
  readonly sharedKey: string | undefined
}

export const notShared = new Error('The call cannot share a commit')

/** What is counted of a store's transactions. */
export interface TransactionMetrics {
  readonly kinds: { readonly transaction: { readonly durations: Histogram; countError(error: unknown): void } }
  /** The attempts that had a conflict. */
  transactionConflicts: number
}

/** The part of `StoreBackend` that transactions use. */
export interface TransactionBackend extends SnapshotHost {
  readonly metrics: TransactionMetrics
  /** Resolves to the time that a key has left, as `KV.ttlMs` does. */
  ttlMs(key: Uint8Array, options: ReadOptions): Promise<number | undefined>
  begin(remaining: Remaining, options: CallOptions): Coordinator
}
