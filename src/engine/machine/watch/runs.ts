/**
 * ShardRuns tells whether a watch's position belongs to a shard's history. A store that is reverted to an older copy
 * issues the same revisions and terms again, so each *run*, which is one term of a leader or one opening of a local
 * store, has a random id (docs/internals/watches.md).
 *
 * Invariants:
 * 1. While a shard retains its history, its record lists the runs that have written it, and where each has ended. Two
 *    copies that both have a revision by the end of the same run therefore agree up to that revision.
 * 2. The list starts again when the retention does, because it does not know who has written in between.
 * 3. The records depend only on the log, and do not exist before its first run entry.
 */
import { noRun } from '../../../protocol/entries/history-entries.js'
import type { StateStore } from '../../storage/state/state-store.js'
import { RecordType, runKey, shardPrefix } from '../records/records.js'
import { RunsRecord } from '../records/runs-record.js'
import type { ShardState, ShardStates } from '../shard-states.js'

/** A shard forgets the runs before these. Changing the number needs a new protocol version. */
export const maxEndedRuns = 4096

export class ShardRuns {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #localRun: number | undefined
  /** Undefined until it has been read from the store. */
  #current: number | undefined

  /** A store without a log passes its run, which need not be stored before it writes a watched shard. */
  constructor(store: StateStore, shards: ShardStates, localRun: number | undefined) {
    this.#store = store
    this.#shards = shards
    this.#localRun = localRun
  }

  /** The run to which the next write belongs. */
  get current(): number {
    this.#current ??= this.#localRun ?? (this.#store.get(runKey) as RunsRecord | undefined)?.latest ?? noRun
    return this.#current
  }

  /** Applies a run entry. */
  begin(run: number): void {
    this.#current = run
    this.#store.set(runKey, new RunsRecord(run))
  }

  /** Returns the run that vouches for all revisions that a shard has now. */
  latest(shard: number): number {
    return this.#latestOf(this.#shards.get(shard))
  }

  /** Whether a shard's retention began before the group had runs, so that a retention entry must give it one. */
  isLacking(shard: number): boolean {
    return this.current !== noRun && this.latest(shard) === noRun
  }

  /** Returns the last revision that a shard shares with a run, or null if it does not know the run. */
  lastRevision(shard: number, run: number): number | null {
    const state = this.#shards.get(shard)
    if (run === this.#latestOf(state)) return state.revision
    // A shard that has left and returned may list a run twice.
    return this.#recordOf(shard)?.ended.findLast(([id]) => id === run)?.[1] ?? null
  }

  /** Call it for each write that enters a shard's history. */
  onWrite(state: ShardState, revision: number): void {
    const { current } = this
    if (current === this.#latestOf(state) || current === noRun) return
    const before = this.#recordOf(state.shard)
    const ended = before === undefined ? [] : [...before.ended, [before.latest, revision - 1] as const]
    this.#save(state, new RunsRecord(current, ended.slice(-maxEndedRuns)))
  }

  /** Call it before a retention entry changes a shard. */
  onRetain(state: ShardState): void {
    if (this.current === noRun) return
    if (state.historyUntilMs === 0 || this.#latestOf(state) === noRun) this.#save(state, new RunsRecord(this.current))
  }

  /** Drops the cached run after the state has been replaced, or its last entries undone. */
  invalidate(): void {
    this.#current = undefined
  }

  #latestOf(state: ShardState): number {
    state.run ??= this.#recordOf(state.shard)?.latest ?? noRun
    return state.run
  }

  #recordOf(shard: number): RunsRecord | undefined {
    return this.#store.get(shardPrefix(shard, RecordType.runs)) as RunsRecord | undefined
  }

  #save(state: ShardState, record: RunsRecord): void {
    state.run = record.latest
    this.#store.set(shardPrefix(state.shard, RecordType.runs), record)
  }
}
