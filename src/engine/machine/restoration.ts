/**
 * Restoration fills a group of a new store from a backup.
 *
 * Invariants:
 * 1. A restore starts only if nothing was ever written, and continues only with the same backup.
 * 2. The group serves no requests during a restore, so no client sees a partial backup.
 * 3. Every step is idempotent, even if it is repeated long after the restore has ended.
 * 4. Afterwards, the shards' revisions continue above every revision that the backed-up store can have issued.
 */

import { toLatin1 } from '../../base/bytes.js'
import { type CommandResult, CommandStatus } from '../../protocol/entries/command.js'
import {
  RestoreAction,
  type RestoreEntry,
  RestoreOutcome,
  type ShardEntry,
} from '../../protocol/entries/restore-entry.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { ExpiryIndex } from './expiry-index.js'
import type { Guards } from './guards.js'
import { restoreKey } from './records/records.js'
import { RestorePhase, RestoreRecord } from './records/restore-record.js'
import { OwnershipPhase } from './records/shard-ownership.js'
import { ValueRecord } from './records/value-record.js'
import { downtimeFor, offsetOf, raiseRevision, type ShardStates } from './shard-states.js'
import type { Values } from './values.js'
import type { WatchHistory } from './watch/history.js'

export interface RestorationOptions {
  readonly store: StateStore
  readonly values: Values
  readonly shards: ShardStates
  readonly expiries: ExpiryIndex
  readonly history: WatchHistory
  readonly guards: Guards
}

export class Restoration {
  readonly #options: RestorationOptions
  /** Undefined until it has been read from the store. */
  #last: RestoreRecord | null | undefined

  constructor(options: RestorationOptions) {
    this.#options = options
  }

  get #record(): RestoreRecord | null {
    if (this.#last === undefined)
      this.#last = (this.#options.store.get(restoreKey) as RestoreRecord | undefined) ?? null
    return this.#last
  }

  /** Whether a restore has started and not ended, so that the group has only some of its keys. */
  get isOpen(): boolean {
    const record = this.#record
    return record !== null && record.phase !== RestorePhase.done
  }

  /** The id of the backup whose restore is open or has ended, in hexadecimal. */
  get backupId(): string | undefined {
    return this.#record === null ? undefined : Buffer.from(this.#record.id, 'latin1').toString('hex')
  }

  /** Whether a restore has ended, so that the group has all keys of the backup. */
  get isDone(): boolean {
    return this.#record?.phase === RestorePhase.done
  }

  /** Applies a restore step. The result's `version` is a `RestoreOutcome`. */
  apply(entry: RestoreEntry, timeMs: number): CommandResult {
    const { shards } = this.#options
    const id = toLatin1(entry.id)
    const record = this.#record
    const refused: CommandResult = { status: CommandStatus.conditionFailed, version: 0, revision: 0 }
    const isDone = record?.phase === RestorePhase.done
    // Check on every `begin`, because a shard that was being moved may have arrived since the first one.
    if (entry.action === RestoreAction.begin && !isDone) {
      const isWritten = (shard: number) => shards.get(shard).revision > 0
      const isElsewhere = (shard: number) =>
        (shards.ownershipOf(shard)?.phase ?? OwnershipPhase.serving) !== OwnershipPhase.serving
      if (entry.shards.some(isElsewhere)) return { ...refused, version: RestoreOutcome.moved }
      if (entry.shards.some(isWritten)) return refused
    }
    if (record === null) {
      if (entry.action !== RestoreAction.begin) return refused
      this.#save(new RestoreRecord(id, RestorePhase.begun))
    } else if (record.id !== id) return refused
    else if (!isDone && entry.action === RestoreAction.put) {
      if (record.phase === RestorePhase.begun) this.#save(new RestoreRecord(id, RestorePhase.filling))
      for (const each of entry.entries) this.#put(each, timeMs)
    } else if (!isDone && entry.action === RestoreAction.guard) {
      for (const guard of entry.entries) this.#options.guards.set(guard.shard, guard)
    } else if (!isDone && entry.action === RestoreAction.end) {
      if (entry.revision > 0) this.#end(id, entry.revision, entry.shards)
      else if (record.phase === RestorePhase.begun) this.#save(null)
    }
    return {
      status: CommandStatus.ok,
      version: isDone ? RestoreOutcome.alreadyRestored : RestoreOutcome.normal,
      revision: 0,
    }
  }

  #put({ shard, entry }: ShardEntry, timeMs: number): void {
    const { values, shards, expiries } = this.#options
    const state = shards.get(shard)
    const { key, version, revision, value, expiry } = entry
    const name = toLatin1(key)
    const slot = values.slot(name)
    const before = slot.record as ValueRecord | null
    const record = new ValueRecord(
      version,
      revision,
      value,
      typeof expiry === 'number' ? timeMs + offsetOf(state) + downtimeFor(state, name) + expiry : undefined,
    )
    expiries.updateKey(shard, name, before?.expiry, record.expiry)
    values.put(shard, slot, record)
  }

  #end(id: string, revision: number, numbers: readonly number[]): void {
    const { shards, history } = this.#options
    this.#save(new RestoreRecord(id, RestorePhase.done))
    for (const number of numbers) {
      const shard = shards.get(number)
      raiseRevision(shard, revision)
      // Restored keys are not in the history, so a watch that started earlier must learn that it missed events.
      shard.historyUntilMs = 0
      history.drop(number)
    }
  }

  #save(record: RestoreRecord | null): void {
    this.#last = record
    this.#options.store.set(restoreKey, record)
  }

  /** Drops the cached record after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#last = undefined
  }
}
