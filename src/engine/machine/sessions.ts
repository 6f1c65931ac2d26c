/**
 * Sessions: what makes requests exactly once, and how a shard forgets a client that is gone.
 *
 * A shard keeps a record of each session that wrote in it. A session needs no keep-alive: a record that was not touched
 * for a long time is forgotten, and with it the answers that a late copy of a request would need. So the shard keeps a
 * horizon instead of what it forgot: the latest birth of the sessions forgotten, one number for all of them. A request
 * of no later birth, of a session that has no record, may be such a late copy, and is refused.
 *
 * Invariants:
 * 1. A request (session, sequence) takes effect at most once, and its repeats get the first answer, or `stale`, or
 *    `expired`.
 * 2. A record is made only for a birth after the horizon, and a request that is answered in a record is of a birth
 *    after the record's floor: the horizon when it was made.
 * 3. When a record is forgotten the horizon is raised to the latest birth that was answered in it. So of what was
 *    answered in a record that is gone, nothing can be answered again.
 * 4. A record is forgotten for its silence only at a log time that is a whole time to live after its last request.
 */
import { type BatchHead, type CommandInBatch, type CommandResult, CommandStatus } from '../kv/codec/command.js'
import { isOver } from '../kv/codec/expiry-entry.js'
import type { Slot } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import { RecordType, shardPrefix } from './records/records.js'
import { SessionRecord } from './records/session-record.js'
import { offsetOf, type ShardState } from './shard-states.js'

/** Does what a command asks for. */
export type Execute = (command: CommandInBatch, shard: ShardState, session: SessionRecord) => CommandResult

export const askAgain: CommandResult = { status: CommandStatus.again, version: 0, revision: 0 }

const maxSessionsAtHand = 64

export class Sessions {
  readonly #store: StateStore
  readonly #execute: Execute
  /** By session and shard. */
  readonly #slots = new Map<string, Map<number, Slot>>()

  constructor(store: StateStore, execute: Execute) {
    this.#store = store
    this.#execute = execute
  }

  /**
   * Where a session's record of a shard is. It is asked for with every command, and those who write now are few: their
   * slots are kept at hand.
   */
  #slotOf(shard: number, session: string): Slot {
    let slots = this.#slots.get(session)
    if (slots === undefined) {
      if (this.#slots.size >= maxSessionsAtHand) this.#slots.clear()
      slots = new Map()
      this.#slots.set(session, slots)
    }
    let slot = slots.get(shard)
    if (slot === undefined || !this.#store.holds(slot)) {
      slot = this.#store.slot(shardPrefix(shard, RecordType.session) + session)
      slots.set(shard, slot)
    }
    return slot
  }

  /** The store holds another state now. */
  forget(): void {
    this.#slots.clear()
  }

  /**
   * Answers a command of a batch: as it was answered before, or by what executing it gives now. `session` is its id as
   * text.
   */
  answer(shard: ShardState, head: BatchHead, session: string, command: CommandInBatch, timeMs: number): CommandResult {
    const slot = this.#slotOf(shard.shard, session)
    let record = slot.record as SessionRecord | null
    if (head.birth <= (record === null ? shard.horizon : record.floor)) {
      // Its client knows the group's time alone.
      const forgottenMs = shard.forgottenMs === 0 ? 0 : Math.max(shard.forgottenMs - offsetOf(shard), 0)
      return { status: CommandStatus.expired, version: forgottenMs, revision: shard.horizon }
    }
    const first = record?.find(command.sequence)
    if (first !== undefined) return first
    // A record that was changed since the last flush began is changed in place; one that is being flushed, or the
    // database's, is copied first.
    const owned = this.#store.owns(slot)
    if (record === null) record = new SessionRecord(shard.horizon, head.lowWater)
    else if (owned) record.trim(head.lowWater)
    else record = record.raise(head.lowWater)
    const { revision } = shard
    const result = this.#execute(command, shard, record)
    if (result.body === undefined) {
      record.complete(command.sequence, result, head.birth, timeMs)
      if (owned) this.#store.touch(slot)
      else this.#store.put(slot, record)
      return result
    }
    // What had no effect may as well be done at another time: its answer, of any size, is not kept. That it is over is:
    // a late copy of the request must not have an effect.
    record.complete(command.sequence, shard.revision === revision ? askAgain : result, head.birth, timeMs)
    this.#store.put(slot, record)
    return result
  }

  /**
   * The session was silent for so long since `touchedMs`, as a leader has seen; nothing is done when that is not so any
   * more.
   */
  expire(shard: ShardState, session: string, touchedMs: number, ttlMs: number, timeMs: number): void {
    const key = shardPrefix(shard.shard, RecordType.session) + session
    const record = this.#store.get(key) as SessionRecord | undefined
    if (record === undefined || record.touchedMs !== touchedMs || !isOver(touchedMs, ttlMs, timeMs)) return
    shard.forgottenMs = Math.max(shard.forgottenMs, touchedMs + 1)
    this.#forget(shard, key, record)
  }

  #forget(shard: ShardState, key: string, { birth }: SessionRecord): void {
    shard.horizon = Math.max(shard.horizon, birth)
    shard.dirty = true
    this.#store.set(key, null)
  }
}
