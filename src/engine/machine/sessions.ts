/**
 * Sessions deduplicates requests so that they take effect exactly once, and expires the sessions of departed clients.
 *
 * A shard keeps a record for each session that wrote to it. Sessions need no keep-alive: a record that has been idle
 * for a long time is deleted, along with the results that a late duplicate of a request would need. In their place the
 * shard keeps one number, the expiry watermark, which is the latest session start of all expired sessions. If a session
 * has no record, a request whose session start is not after the watermark may be such a duplicate, and is refused.
 *
 * Invariants:
 * 1. A request (session, sequence) takes effect at most once. Its duplicates get the first result, `stale` or
 *    `expired`.
 * 2. A record is created only for a session start after the watermark. Every request in a record has a session start
 *    after the record's floor, which is the watermark at the record's creation.
 * 3. When a record expires, the watermark rises to the latest session start in it. No request from an expired record
 *    can therefore be executed again.
 * 4. An idle record expires only at a log time that is a full TTL after its last request.
 */

import {
  type BatchHead,
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
} from '../../protocol/entries/command.js'
import { StepOutcome } from '../../protocol/entries/commit-step.js'
import { isExpired } from '../../protocol/entries/expiry-entry.js'
import type { Slot } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import { RecordType, shardPrefix } from './records/records.js'
import { SessionRecord } from './records/session-record.js'
import { offsetOf, type ShardState } from './shard-states.js'

/** Executes a command. */
export type Execute = (command: CommandInBatch, shard: ShardState, session: SessionRecord) => CommandResult

export const retryResult: CommandResult = { status: CommandStatus.again, version: 0, revision: 0 }

const maxCachedSessions = 64

export class Sessions {
  readonly #store: StateStore
  readonly #execute: Execute
  /** Cached slots, by session and then by shard. */
  readonly #slots = new Map<string, Map<number, Slot>>()

  constructor(store: StateStore, execute: Execute) {
    this.#store = store
    this.#execute = execute
  }

  /**
   * Returns the slot of a session's record in a shard. Every command needs it, and few sessions write at any one time,
   * so the slots are cached.
   */
  #slotOf(shard: number, session: string): Slot {
    let slots = this.#slots.get(session)
    if (slots === undefined) {
      if (this.#slots.size >= maxCachedSessions) this.#slots.clear()
      slots = new Map()
      this.#slots.set(session, slots)
    }
    let slot = slots.get(shard)
    if (slot === undefined || !this.#store.isLive(slot)) {
      slot = this.#store.slot(shardPrefix(shard, RecordType.session) + session)
      slots.set(shard, slot)
    }
    return slot
  }

  /** Drops the cached slots after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#slots.clear()
  }

  /**
   * Returns the stored result if the command is a duplicate, and otherwise executes it. `session` is the session id as
   * a latin1 string.
   */
  applyCommand(
    shard: ShardState,
    head: BatchHead,
    session: string,
    command: CommandInBatch,
    timeMs: number,
  ): CommandResult {
    const slot = this.#slotOf(shard.shard, session)
    let record = slot.record as SessionRecord | null
    if (head.sessionStart <= (record === null ? shard.expiryWatermark : record.floor)) {
      // Convert from the shard's time, because the client knows only the group's.
      const forgottenMs = shard.forgottenMs === 0 ? 0 : Math.max(shard.forgottenMs - offsetOf(shard), 0)
      return { status: CommandStatus.expired, version: forgottenMs, revision: shard.expiryWatermark }
    }
    const storedResult = record?.find(command.sequence)
    if (storedResult !== undefined) return storedResult
    // A record that changed since the last flush started is mutated in place. One that is being flushed, or that came
    // from the database, is copied first.
    const isMutable = this.#store.isMutable(slot)
    if (record === null) record = new SessionRecord(shard.expiryWatermark, head.lowWater)
    else if (isMutable) record.trim(head.lowWater)
    else record = record.trimmedCopy(head.lowWater)
    const { revision } = shard
    const result = this.#execute(command, shard, record)
    if (result.body === undefined) {
      record.complete(command.sequence, result, head.sessionStart, timeMs)
      if (isMutable) this.#store.touch(slot)
      else this.#store.put(slot, record)
      return result
    }
    // A command without effect can safely be retried, so its result, which may be large, is not stored. Its completion
    // is still recorded, because a late duplicate must not take effect. A commit may have changed only other shards.
    const hasEffect =
      shard.revision !== revision || (command.type === CommandType.step && result.version === StepOutcome.done)
    record.complete(command.sequence, hasEffect ? result : retryResult, head.sessionStart, timeMs)
    this.#store.put(slot, record)
    return result
  }

  /**
   * Expires a session that a leader found idle for `ttlMs` since `touchedMs`. Does nothing if that is no longer true.
   */
  expire(shard: ShardState, session: string, touchedMs: number, ttlMs: number, timeMs: number): void {
    const key = shardPrefix(shard.shard, RecordType.session) + session
    const record = this.#store.get(key) as SessionRecord | undefined
    if (record === undefined || record.touchedMs !== touchedMs || !isExpired(touchedMs, ttlMs, timeMs)) return
    shard.forgottenMs = Math.max(shard.forgottenMs, touchedMs + 1)
    this.#remove(shard, key, record)
  }

  #remove(shard: ShardState, key: string, { sessionStart }: SessionRecord): void {
    shard.expiryWatermark = Math.max(shard.expiryWatermark, sessionStart)
    shard.dirty = true
    this.#store.set(key, null)
  }
}
