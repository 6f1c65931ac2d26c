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
import { type CommandResult, CommandStatus, readGuardChange } from '../../protocol/entries/command.js'
import { MoveAction, type MovedRecord, type MoveEntry } from '../../protocol/entries/move-entry.js'
import type { IndexGuard } from '../../protocol/keys/index-guards.js'
import { shardOfLatin1 } from '../../protocol/keys/sharding.js'
import { invariant } from '../../raft/invariant.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { ExpiryIndex } from './expiry-index.js'
import type { Guards } from './guards.js'
import { decodeRecord, movedGuardType, RecordType, shardKeyPrefix } from './records/records.js'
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
  readonly guards: Guards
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

type StepOf<Action extends keyof typeof MoveAction> = MoveEntry & { readonly action: (typeof MoveAction)[Action] }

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
    if (ownership !== null && next !== ownership) this.assertChange(entry, ownership, next!)
    if (result.status === CommandStatus.ok) this.assertDone(entry, next ?? initialOwnership)
    if (next !== ownership) this.steps++
    if (ownership?.phase === OwnershipPhase.arriving && next?.phase !== OwnershipPhase.arriving) {
      this.#settled.push(...(this.#waiting.get(shard) ?? []))
      this.#waiting.delete(shard)
    }
    return result
  }

  /** Throws InvariantError if a step has changed a shard's ownership against invariant 1, 3 or 4. */
  assertChange({ action, epoch }: MoveEntry, before: ShardOwnership, next: ShardOwnership): void {
    if (next.phase === OwnershipPhase.serving && before.phase !== OwnershipPhase.serving) {
      const decision = before.phase === OwnershipPhase.arriving ? MoveAction.install : MoveAction.resume
      invariant(
        action === decision && epoch === before.epoch,
        'Only the outcome of its move may put a shard in service',
      )
    } else if (isAt(before, OwnershipPhase.arriving, next.epoch) && next.phase === OwnershipPhase.arriving)
      invariant(next.parts === before.parts + 1, 'The parts of a shard must arrive one by one')
    else if (next.phase === OwnershipPhase.arriving)
      invariant(!hasRecords(before), 'A shard must not arrive among the records of an earlier period')
  }

  /** Throws InvariantError unless a step has had the effect on which the other group will act when it succeeds. */
  assertDone({ action, epoch }: MoveEntry, ownership: ShardOwnership): void {
    if (action === MoveAction.freeze)
      invariant(isAt(ownership, OwnershipPhase.leaving, epoch), 'A shard that is reported as frozen must be frozen')
    else if (action === MoveAction.refuse)
      invariant(isAt(ownership, OwnershipPhase.refused, epoch), 'A refusal must be recorded before it is reported')
    else if (action === MoveAction.install)
      invariant(wasInstalled(ownership, epoch), 'A shard that is reported as installed must have been installed')
  }

  /**
   * `stored` is null if the shard has never moved into or out of this group. A source then has it since bootstrap, and
   * a destination has never had it.
   */
  #applyStep(entry: MoveEntry, stored: ShardOwnership | null, timeMs: number): CommandResult {
    const ownership = stored ?? initialOwnership
    switch (entry.action) {
      case MoveAction.offer:
        return this.#offer(entry, ownership)
      case MoveAction.arrive:
        return this.#arrive(entry, entry.group, stored)
      case MoveAction.fill:
        return this.#fill(entry, ownership)
      case MoveAction.freeze:
        return this.#freeze(entry, entry.group, ownership)
      case MoveAction.install:
        return this.#install(entry, ownership, timeMs)
      case MoveAction.refuse:
        return this.#refuse(entry, entry.group, stored)
      case MoveAction.release:
        return this.#release(entry, ownership)
      case MoveAction.resume:
        return this.#resume(entry, ownership)
      case MoveAction.purge:
        return this.#purge(entry, ownership)
      case MoveAction.purged:
        return this.#finishPurge(entry, ownership)
      case MoveAction.close:
        return this.#close(entry)
      default:
        return entry satisfies never
    }
  }

  /** Each offer gets a new epoch, so that a move that was abandoned can no longer freeze the shard. */
  #offer({ shard, epoch }: MoveEntry, ownership: ShardOwnership): CommandResult {
    const { shards, isRestoring } = this.#options
    if (!isAt(ownership, OwnershipPhase.serving, epoch) || isRestoring()) return refused(MoveRefusal.outdated)
    const offered = epochAfter(Math.max(ownership.epoch, ownership.offered))
    shards.setOwnership(shard, { ...ownership, offered })
    return succeeded(offered)
  }

  #arrive({ shard, epoch }: MoveEntry, source: number, stored: ShardOwnership | null): CommandResult {
    const { shards, isRestoring } = this.#options
    if (isRestoring() || shards.isClosed) return refused(MoveRefusal.outdated)
    if (stored !== null) {
      if (isAt(stored, OwnershipPhase.arriving, epoch)) return succeeded(epoch)
      if (isHeld(stored) || stored.epoch >= epoch) return refused(MoveRefusal.outdated)
      if (hasRecords(stored)) return this.#requirePurge(shard, stored)
    }
    shards.setOwnership(shard, { ...initialOwnership, phase: OwnershipPhase.arriving, epoch, group: source })
    return succeeded(epoch)
  }

  #requirePurge(shard: number, ownership: ShardOwnership): CommandResult {
    // An earlier move was abandoned. Its parts are purged only once it counts as refused.
    if (ownership.phase === OwnershipPhase.arriving)
      this.#options.shards.setOwnership(shard, {
        ...ownership,
        phase: OwnershipPhase.refused,
        parts: 0,
        isClean: false,
      })
    return refused(MoveRefusal.unclean)
  }

  #fill({ shard, epoch, part, records }: StepOf<'fill'>, ownership: ShardOwnership): CommandResult {
    if (!isAt(ownership, OwnershipPhase.arriving, epoch) || part > ownership.parts) return refused(MoveRefusal.outdated)
    // A repeated part must not overwrite the records of later ones.
    if (part < ownership.parts) return succeeded(epoch)
    this.#put(shard, records)
    this.#options.shards.setOwnership(shard, { ...ownership, parts: part + 1 })
    return succeeded(epoch)
  }

  #freeze({ shard, epoch }: MoveEntry, destination: number, ownership: ShardOwnership): CommandResult {
    const { shards, isRestoring } = this.#options
    if (isAt(ownership, OwnershipPhase.leaving, epoch)) return succeeded(epoch)
    const isLatestOffer = ownership.phase === OwnershipPhase.serving && ownership.offered === epoch
    if (!isLatestOffer || isRestoring()) return refused(MoveRefusal.outdated)
    shards.setOwnership(shard, { ...ownership, phase: OwnershipPhase.leaving, epoch, group: destination })
    return succeeded(epoch)
  }

  #install(step: StepOf<'install'>, ownership: ShardOwnership, timeMs: number): CommandResult {
    const { shards, history, expiries } = this.#options
    const { shard, epoch, part, records, state } = step
    if (wasInstalled(ownership, epoch)) return succeeded(epoch)
    const hasEarlierParts = isAt(ownership, OwnershipPhase.arriving, epoch) && part === ownership.parts
    if (!hasEarlierParts) return refused(MoveRefusal.outdated)
    this.#put(shard, records)
    shards.enter(shard, state)
    shards.assertRevisionReaches(shard, state.revision)
    shards.setOwnership(shard, { ...initialOwnership, epoch, offered: epoch, offsetMs: state.timeMs - timeMs })
    shards.assertTimeIs(shard, state.timeMs)
    expiries.invalidateShard(shard)
    history.adopt(shard, state.blocks)
    return succeeded(epoch)
  }

  /** The refusal is recorded even if nothing has arrived, because the move's other steps may still be in flight. */
  #refuse({ shard, epoch }: MoveEntry, source: number, stored: ShardOwnership | null): CommandResult {
    const { shards } = this.#options
    if (stored !== null && wasInstalled(stored, epoch)) return refused(MoveRefusal.installed)
    if (stored !== null && stored.epoch > epoch) return refused(MoveRefusal.outdated)
    const isClean = stored === null || !hasRecords(stored)
    shards.setOwnership(shard, { ...initialOwnership, phase: OwnershipPhase.refused, epoch, group: source, isClean })
    return succeeded(epoch)
  }

  /** Drops the shard's state in memory. Its records stay until they are purged. */
  #release({ shard, epoch }: MoveEntry, ownership: ShardOwnership): CommandResult {
    const { shards, history, expiries } = this.#options
    if (!isAt(ownership, OwnershipPhase.leaving, epoch)) return succeeded(epoch)
    shards.drop(shard)
    expiries.invalidateShard(shard)
    history.leave(shard)
    this.#options.guards.leave(shard)
    shards.setOwnership(shard, { ...initialOwnership, phase: OwnershipPhase.gone, epoch, group: ownership.group })
    return succeeded(epoch)
  }

  #resume({ shard, epoch }: MoveEntry, ownership: ShardOwnership): CommandResult {
    const { shards, expiries } = this.#options
    if (!isAt(ownership, OwnershipPhase.leaving, epoch)) return succeeded(epoch)
    shards.setOwnership(shard, { ...ownership, phase: OwnershipPhase.serving, epoch: epoch + 1, offered: epoch + 1 })
    // Expiry entries were ignored while the shard was frozen, so it must be scanned again.
    expiries.invalidateShard(shard)
    return succeeded(epoch)
  }

  #purge({ shard, epoch, keys }: StepOf<'purge'>, ownership: ShardOwnership): CommandResult {
    const { store, values } = this.#options
    // A late purge must not delete the keys of a shard that has returned.
    if (!isRelinquished(ownership) || ownership.epoch !== epoch) return succeeded(epoch)
    for (const key of keys) {
      if (key.charCodeAt(0) === RecordType.value) values.purge(shard, key.slice(1))
      else store.set(shardKeyPrefix(shard) + key, null)
    }
    return succeeded(epoch)
  }

  #finishPurge({ shard, epoch }: MoveEntry, ownership: ShardOwnership): CommandResult {
    const { shards, values } = this.#options
    if (!isRelinquished(ownership) || ownership.epoch !== epoch || ownership.isClean) return succeeded(epoch)
    shards.setOwnership(shard, { ...ownership, isClean: true })
    values.purged(shard)
    return succeeded(epoch)
  }

  #close({ epoch, shards: initialShards }: StepOf<'close'>): CommandResult {
    const { shards } = this.#options
    const hasUnmovedShard = initialShards.some((shard) => shards.ownershipOf(shard) === null)
    if (hasUnmovedShard || ![...shards.ownerships.values()].every(isRelinquished)) return refused(MoveRefusal.outdated)
    shards.close()
    return succeeded(epoch)
  }

  #put(shard: number, records: readonly MovedRecord[]): void {
    const { store, values, guards } = this.#options
    for (const [key, value] of records) {
      if (key.charCodeAt(0) === movedGuardType) {
        guards.set(shard, guardOf(key, value))
        continue
      }
      if (key.charCodeAt(0) === RecordType.value) {
        values.put(shard, values.slot(key.slice(1)), value && ValueRecord.decode(value))
        continue
      }
      const name = shardKeyPrefix(shard) + key
      // Copy the bytes, so that the record does not keep the whole entry in memory.
      store.set(name, value && decodeRecord(name, Uint8Array.prototype.slice.call(value)))
    }
  }

  /** Registers a callback for when an arriving shard is installed or refused. A later `wake` calls it. */
  whenSettled(shard: number, callback: () => void): void {
    this.#waiting.getOrInsert(shard, []).push(callback)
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

/** Decodes a moved guard. Throws CorruptionError `MALFORMED`. */
function guardOf(key: string, value: Uint8Array | null): IndexGuard {
  return { prefix: key.slice(1), revision: readGuardChange(value ?? new Uint8Array(0)).revision }
}

function isAt(ownership: ShardOwnership, phase: OwnershipPhase, epoch: number): boolean {
  return ownership.phase === phase && ownership.epoch === epoch
}

/** Whether the group may have records of the shard. */
function hasRecords({ phase, parts, isClean }: ShardOwnership): boolean {
  return phase === OwnershipPhase.arriving ? parts > 0 : !isClean
}

/** Whether the group serves a shard, or still holds it until its move is decided. */
export function isHeld(ownership: ShardOwnership | null): boolean {
  return ownership === null || ownership.phase === OwnershipPhase.serving || ownership.phase === OwnershipPhase.leaving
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
    if (type < RecordType.value || type > RecordType.runs)
      throw new CorruptionError(`A record of type ${type} cannot be part of a shard move`, 'MALFORMED')
    if (type === RecordType.value && shardOfLatin1(key, 1, shards) !== shard)
      throw new CorruptionError(`A moved key does not belong to shard ${shard}`, 'MALFORMED')
    if (type === movedGuardType) guardOf(key, value)
    else if (value === null) continue
    else if (type === RecordType.value) readValueFields(value)
    else decodeRecord(shardKeyPrefix(shard) + key, value)
  }
}
