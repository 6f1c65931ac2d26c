/**
 * Moves implements one group's side of moving a shard to another group. Each step is an entry in the group's log.
 *
 * | source | destination | effect |
 * |---|---|---|
 * | offer | | Starts a move to a group, and assigns its epoch. |
 * | | arrive | Prepares to receive the shard. |
 * | | fill | Stores one part of the shard, not yet visible. |
 * | freeze | | Stops all writes. The destination decides the outcome from here on. |
 * | | install | Stores the rest, and starts serving the shard. |
 * | | refuse | Commits to never serving the shard through this move. |
 * | release | | Follows an install: the source no longer needs its copy. |
 * | resume | | Follows a refusal: the source serves the shard again. |
 * | purge, purged | purge, purged | Deletes the leftover records, in batches. |
 * | close | | Records that the group has no shards and will never accept one. |
 *
 * Invariants:
 * 1. At most one group serves a shard. It stops before another can start, and resumes only when the other group's log
 *    says that it never will start.
 * 2. Every step may be repeated or arrive late. It takes effect once, and returns the same result each time.
 * 3. An installed shard equals, record for record, what the source had at the freeze. Parts are applied in order.
 * 4. Records left from an earlier period in this group are deleted before the shard returns.
 * 5. Each shard has its own time, which stands still during a move, so nothing in the shard expires early.
 */

import { CorruptionError } from '../../base/errors.js'
import { type CommandResult, CommandStatus } from '../../kv/codec/command.js'
import { MoveAction, type MovedRecord, type MovedShard, type MoveEntry } from '../../kv/codec/move-entry.js'
import { shardOfLatin1 } from '../../kv/sharding.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { ExpiryIndex } from './expiry-index.js'
import { decodeRecord, RecordType, shardKeyPrefix } from './records/records.js'
import {
  currentOwner,
  epochAfter,
  initialOwnership,
  OwnershipPhase,
  type ShardOwnership,
} from './records/shard-ownership.js'
import { readValueFields, ValueRecord } from './records/value-record.js'
import type { ShardStates } from './shard-states.js'
import type { Values } from './values.js'
import type { WatchHistory } from './watch/history.js'

export interface MovesOptions {
  readonly store: StateStore
  readonly values: Values
  readonly shards: ShardStates
  readonly expiries: ExpiryIndex
  readonly history: WatchHistory
  /** Whether the group is being restored from a backup, or is waiting for that. */
  readonly isRestoring: () => boolean
}

/** The reason why a step was refused. It is returned in the result's `revision`. */
export const MoveRefusal = {
  /** The step is too late, or is not meant for this group. */
  outdated: 0,
  /** The move has completed, and the destination has the shard. */
  installed: 1,
  /** Records from an earlier period in this group remain. Retry after they are purged. */
  unclean: 2,
} as const

export class Moves {
  readonly #options: MovesOptions
  /** For each arriving shard, the requests that wait until it is installed or refused. */
  readonly #waiting = new Map<number, (() => void)[]>()
  #settled: (() => void)[] = []
  /** For each shard, the delay that throttles its writes because they arrive faster than they can be transferred. */
  readonly delays = new Map<number, number>()
  /** Counts the steps that changed ownership, so that the shard mover can detect new work. */
  steps = 0

  constructor(options: MovesOptions) {
    this.#options = options
  }

  apply(entry: MoveEntry, timeMs: number): CommandResult {
    const { shard } = entry
    const ownership = this.#options.shards.ownershipOf(shard)
    const result = this.#applyStep(entry, ownership, timeMs)
    const next = this.#options.shards.ownershipOf(shard)
    if (next !== ownership) this.steps++
    if (ownership?.phase === OwnershipPhase.arriving && next?.phase !== OwnershipPhase.arriving) {
      this.#settled.push(...(this.#waiting.get(shard) ?? []))
      this.#waiting.delete(shard)
    }
    return result
  }

  #applyStep(entry: MoveEntry, stored: ShardOwnership | null, timeMs: number): CommandResult {
    const { shard, epoch } = entry
    const { shards, isRestoring } = this.#options
    const ownership = stored ?? initialOwnership
    const { phase } = ownership
    const isSameEpoch = ownership.epoch === epoch
    switch (entry.action) {
      case MoveAction.offer: {
        if (phase !== OwnershipPhase.serving || !isSameEpoch || isRestoring()) return refused(MoveRefusal.outdated)
        const offered = epochAfter(Math.max(ownership.epoch, ownership.offered))
        shards.setOwnership(shard, { ...ownership, offered })
        return succeeded(offered)
      }
      case MoveAction.freeze: {
        if (phase === OwnershipPhase.leaving && isSameEpoch) return succeeded(epoch)
        if (phase !== OwnershipPhase.serving || ownership.offered !== epoch || isRestoring())
          return refused(MoveRefusal.outdated)
        shards.setOwnership(shard, { ...ownership, phase: OwnershipPhase.leaving, epoch, group: entry.group })
        return succeeded(epoch)
      }
      case MoveAction.resume:
        if (phase === OwnershipPhase.leaving && isSameEpoch) {
          shards.setOwnership(shard, {
            ...ownership,
            phase: OwnershipPhase.serving,
            epoch: epoch + 1,
            offered: epoch + 1,
          })
          // Expiry entries were ignored while the shard was frozen, so it must be scanned again.
          this.#options.expiries.invalidateShard(shard)
        }
        return succeeded(epoch)
      case MoveAction.release:
        if (phase === OwnershipPhase.leaving && isSameEpoch) {
          this.#leave(shard)
          shards.setOwnership(shard, { ...initialOwnership, phase: OwnershipPhase.gone, epoch, group: ownership.group })
        }
        return succeeded(epoch)
      case MoveAction.arrive:
        return this.#arrive(entry, entry.group, stored)
      case MoveAction.fill:
        if (phase !== OwnershipPhase.arriving || !isSameEpoch || entry.part > ownership.parts)
          return refused(MoveRefusal.outdated)
        if (entry.part === ownership.parts) {
          this.#put(shard, entry.records)
          shards.setOwnership(shard, { ...ownership, parts: ownership.parts + 1 })
        }
        return succeeded(epoch)
      case MoveAction.install:
        if (wasInstalled(ownership, epoch)) return succeeded(epoch)
        if (phase !== OwnershipPhase.arriving || !isSameEpoch || entry.part !== ownership.parts)
          return refused(MoveRefusal.outdated)
        this.#put(shard, entry.records)
        this.#install(shard, epoch, entry.state, timeMs)
        return succeeded(epoch)
      case MoveAction.refuse: {
        if (stored !== null && wasInstalled(ownership, epoch)) return refused(MoveRefusal.installed)
        if (stored !== null && ownership.epoch > epoch) return refused(MoveRefusal.outdated)
        const isClean =
          stored === null || (phase === OwnershipPhase.arriving ? ownership.parts === 0 : ownership.isClean)
        shards.setOwnership(shard, {
          ...initialOwnership,
          phase: OwnershipPhase.refused,
          epoch,
          group: entry.group,
          isClean,
        })
        return succeeded(epoch)
      }
      case MoveAction.purge:
        if (isRelinquished(ownership) && isSameEpoch) this.#purge(shard, entry.keys)
        return succeeded(epoch)
      case MoveAction.purged:
        if (isRelinquished(ownership) && isSameEpoch && !ownership.isClean) {
          shards.setOwnership(shard, { ...ownership, isClean: true })
          this.#options.values.purged(shard)
        }
        return succeeded(epoch)
      case MoveAction.close: {
        const hasNoShards =
          [...shards.ownerships.values()].every(isRelinquished) &&
          entry.shards.every((each) => shards.ownershipOf(each))
        if (!hasNoShards) return refused(MoveRefusal.outdated)
        shards.close()
        return succeeded(epoch)
      }
      default:
        return entry satisfies never
    }
  }

  #arrive({ shard, epoch }: MoveEntry, group: number, ownership: ShardOwnership | null): CommandResult {
    const { shards, isRestoring } = this.#options
    const arriving = { ...initialOwnership, phase: OwnershipPhase.arriving, epoch, group }
    if (isRestoring() || shards.isClosed) return refused(MoveRefusal.outdated)
    if (ownership?.phase === OwnershipPhase.arriving && ownership.epoch === epoch) return succeeded(epoch)
    const canArrive = ownership === null || ownership.phase === OwnershipPhase.arriving || isRelinquished(ownership)
    if (!canArrive || (ownership !== null && ownership.epoch >= epoch)) return refused(MoveRefusal.outdated)
    const isClean =
      ownership === null || (ownership.phase === OwnershipPhase.arriving ? ownership.parts === 0 : ownership.isClean)
    if (isClean) {
      shards.setOwnership(shard, arriving)
      return succeeded(epoch)
    }
    // An earlier move was abandoned. Mark its parts for purging.
    if (ownership.phase === OwnershipPhase.arriving)
      shards.setOwnership(shard, { ...ownership, phase: OwnershipPhase.refused, parts: 0, isClean: false })
    return refused(MoveRefusal.unclean)
  }

  #put(shard: number, records: readonly MovedRecord[]): void {
    const { store, values } = this.#options
    for (const [key, value] of records) {
      if (key.charCodeAt(0) === RecordType.value) {
        values.put(shard, values.slot(key.slice(1)), value && ValueRecord.decode(value))
        continue
      }
      const name = shardKeyPrefix(shard) + key
      // Copy the bytes, so that the record does not keep the whole entry in memory.
      store.set(name, value && decodeRecord(name, Uint8Array.prototype.slice.call(value)))
    }
  }

  #purge(shard: number, keys: readonly string[]): void {
    const { store, values } = this.#options
    for (const key of keys) {
      if (key.charCodeAt(0) === RecordType.value) values.purge(shard, key.slice(1))
      else store.set(shardKeyPrefix(shard) + key, null)
    }
  }

  #install(shard: number, epoch: number, state: MovedShard, timeMs: number): void {
    const { shards, history, expiries } = this.#options
    const { revision, forgottenMs, historyUntilMs } = state
    shards.enter(shard, { revision, expiryWatermark: state.expiryWatermark, forgottenMs, historyUntilMs })
    shards.assertRevisionReaches(shard, revision)
    shards.setOwnership(shard, { ...initialOwnership, epoch, offered: epoch, offsetMs: state.timeMs - timeMs })
    expiries.invalidateShard(shard)
    history.adopt(shard, state.blocks)
  }

  /** Drops the shard's in-memory state. */
  #leave(shard: number): void {
    const { shards, history, expiries } = this.#options
    shards.drop(shard)
    expiries.invalidateShard(shard)
    history.leave(shard)
  }

  /** Registers a callback for when an arriving shard is installed or refused. A later `wake` calls it. */
  whenSettled(shard: number, callback: () => void): void {
    const waiting = this.#waiting.get(shard)
    if (waiting === undefined) this.#waiting.set(shard, [callback])
    else waiting.push(callback)
  }

  /** Calls the callbacks whose shards were installed or refused by the entries applied so far. */
  wake(): void {
    if (this.#settled.length === 0) return
    for (const callback of this.#settled.splice(0)) callback()
  }

  /** Calls all waiting callbacks because this replica no longer serves them, which they then detect themselves. */
  end(): void {
    if (this.#waiting.size === 0) return
    for (const callbacks of this.#waiting.values()) this.#settled.push(...callbacks)
    this.#waiting.clear()
    this.wake()
  }
}

/** Whether the group has released or refused the shard. Some of its records may remain. */
export function isRelinquished({ phase }: ShardOwnership): boolean {
  return phase === OwnershipPhase.gone || phase === OwnershipPhase.refused
}

/** Whether the group received the shard through this move or a later one. */
function wasInstalled(ownership: ShardOwnership, epoch: number): boolean {
  const { phase } = ownership
  const wasOwned = phase === OwnershipPhase.serving || phase === OwnershipPhase.leaving || phase === OwnershipPhase.gone
  return wasOwned && ownership.epoch >= epoch
}

const succeeded = (epoch: number): CommandResult => ({ status: CommandStatus.ok, version: epoch, revision: 0 })
const refused = (reason: number): CommandResult => ({
  status: CommandStatus.conditionFailed,
  version: 0,
  revision: reason,
})

/**
 * Returns the result for a command on a shard that the group does not serve. The command has no effect, and no
 * deduplication record is kept.
 */
export function movedResult(ownership: ShardOwnership): CommandResult {
  const { group, epoch } = currentOwner(ownership)
  return { status: CommandStatus.moved, version: epoch, revision: group }
}

/** Whether a group serves a shard, according to its log or, if the shard never moved, to the initial placement. */
export function hasShard(
  replica: { readonly group: number; readonly machine: { ownershipOf(shard: number): ShardOwnership | null } },
  shard: number,
  placement: { groupOf(shard: number): number },
): boolean {
  const ownership = replica.machine.ownershipOf(shard)
  return ownership === null ? placement.groupOf(shard) === replica.group : ownership.phase === OwnershipPhase.serving
}

/** Validates a step that another group sent. Throws CorruptionError if it cannot be applied. */
export function checkMoveStep(entry: MoveEntry, shards: number): void {
  const { action, shard } = entry
  const isRemoteStep =
    action === MoveAction.arrive ||
    action === MoveAction.fill ||
    action === MoveAction.install ||
    action === MoveAction.refuse
  if (!isRemoteStep || shard >= shards)
    throw new CorruptionError(
      `Move step ${action} for shard ${shard} is not valid in a request from another group`,
      'MALFORMED',
    )
  if (action !== MoveAction.fill && action !== MoveAction.install) return
  for (const [key, value] of entry.records) {
    const type = key.charCodeAt(0)
    if (type < RecordType.value || type > RecordType.transactions)
      throw new CorruptionError(`A record of type ${type} cannot be part of a shard move`, 'MALFORMED')
    if (type === RecordType.value && shardOfLatin1(key, 1, shards) !== shard)
      throw new CorruptionError(`A moved key does not belong to shard ${shard}`, 'MALFORMED')
    if (value === null) continue
    if (type === RecordType.value) readValueFields(value)
    else decodeRecord(shardKeyPrefix(shard) + key, value)
  }
}
