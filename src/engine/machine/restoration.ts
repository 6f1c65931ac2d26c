/**
 * Restoration: fills a group of a new store from a backup.
 *
 * Invariants:
 * 1. It begins only where nothing was ever written, and goes on only with the same backup.
 * 2. While it lasts the group serves nobody, so nobody sees half of a backup.
 * 3. Every step may come again, also long after the end: it changes nothing then.
 * 4. Afterwards the shards' revisions go on above all that the backup's store can have given out.
 */
import { toLatin1 } from '../../base/bytes.js'
import { type CommandResult, CommandStatus } from '../kv/codec/command.js'
import { RestoreAction, type RestoreEntry, type ShardEntry } from '../kv/codec/restore-entry.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { Lifetimes } from './expiry-index.js'
import { RecordType, restoreKey, shardPrefix } from './records/records.js'
import { RestorePhase, RestoreRecord } from './records/restore-record.js'
import { PlacePhase } from './records/shard-ownership.js'
import { ValueRecord } from './records/value-record.js'
import { offsetOf, type ShardStates } from './shard-states.js'
import type { History } from './watch/history.js'

export interface RestorationParts {
  readonly store: StateStore
  readonly shards: ShardStates
  readonly lifetimes: Lifetimes
  readonly history: History
}

/** What the result of a step says, in place of a version. */
export const RestoreAnswer = {
  plain: 0,
  /** The group had all that the backup has for it already. */
  over: 1,
  /** Refused: a shard is not in this group. */
  moved: 2,
} as const

export class Restoration {
  readonly #parts: RestorationParts
  /** Undefined while only the store knows. */
  #last: RestoreRecord | null | undefined

  constructor(parts: RestorationParts) {
    this.#parts = parts
  }

  get #known(): RestoreRecord | null {
    if (this.#last === undefined) this.#last = (this.#parts.store.get(restoreKey) as RestoreRecord | undefined) ?? null
    return this.#last
  }

  /** It has begun and not ended: the group has a part of its keys. */
  get isOpen(): boolean {
    const known = this.#known
    return known !== null && known.phase !== RestorePhase.over
  }

  /** The result has a `RestoreAnswer` for a version. */
  apply(entry: RestoreEntry, timeMs: number): CommandResult {
    const { shards } = this.#parts
    const id = toLatin1(entry.id)
    const known = this.#known
    const refused: CommandResult = { status: CommandStatus.conditionFailed, version: 0, revision: 0 }
    const isOver = known?.phase === RestorePhase.over
    // Each time: a shard that was on its way may have come since the first.
    if (entry.action === RestoreAction.begin && !isOver) {
      const isWritten = (shard: number) => shards.get(shard).revision > 0
      const isElsewhere = (shard: number) => (shards.placeOf(shard)?.phase ?? PlacePhase.serving) !== PlacePhase.serving
      if (entry.shards.some(isElsewhere)) return { ...refused, version: RestoreAnswer.moved }
      if (entry.shards.some(isWritten)) return refused
    }
    if (known === null) {
      if (entry.action !== RestoreAction.begin) return refused
      this.#keep(new RestoreRecord(id, RestorePhase.begun))
    } else if (known.id !== id) return refused
    else if (!isOver && entry.action === RestoreAction.put) {
      if (known.phase === RestorePhase.begun) this.#keep(new RestoreRecord(id, RestorePhase.filling))
      for (const each of entry.entries) this.#put(each, timeMs)
    } else if (!isOver && entry.action === RestoreAction.end) {
      if (entry.revision > 0) this.#end(id, entry.revision, entry.shards)
      else if (known.phase === RestorePhase.begun) this.#keep(null)
    }
    return { status: CommandStatus.ok, version: isOver ? RestoreAnswer.over : RestoreAnswer.plain, revision: 0 }
  }

  #put({ shard, entry }: ShardEntry, timeMs: number): void {
    const { store, shards, lifetimes } = this.#parts
    const state = shards.get(shard)
    const { key, version, revision, value, lifetime } = entry
    const name = toLatin1(key)
    const slot = store.slot(shardPrefix(shard, RecordType.value) + name)
    const before = slot.record as ValueRecord | null
    if (before === null) state.created.add(name)
    const record = new ValueRecord(
      version,
      revision,
      value,
      typeof lifetime === 'number' ? timeMs + offsetOf(state) + lifetime : undefined,
    )
    lifetimes.change(shard, name, before?.lifetime, record.lifetime)
    store.put(slot, record)
  }

  #end(id: string, revision: number, numbers: readonly number[]): void {
    const { shards, history } = this.#parts
    this.#keep(new RestoreRecord(id, RestorePhase.over))
    for (const number of numbers) {
      const shard = shards.get(number)
      shard.revision = Math.max(shard.revision, revision)
      // What was restored is in no history: a watch that began before must be told that it has missed something.
      shard.historyUntilMs = 0
      shard.dirty = true
      history.drop(number)
    }
  }

  #keep(record: RestoreRecord | null): void {
    this.#last = record
    this.#parts.store.set(restoreKey, record)
  }

  /** The store holds another state now. */
  forget(): void {
    this.#last = undefined
  }
}
