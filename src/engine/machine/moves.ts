/**
 * Moves: a group's part in moving a shard to another group, step by step, each an entry of its log.
 *
 * | at the source | at the destination | what it does |
 * |---|---|---|
 * | offer | | begins a move to a group, and numbers it |
 * | | arrive | makes room |
 * | | fill | brings a part, which nobody sees yet |
 * | freeze | | ends all writes: the destination decides from now on |
 * | | install | brings the rest, and serves |
 * | | refuse | … or will never serve by this move |
 * | release | | it has been installed: nothing of it is needed here any more |
 * | resume | | it has been refused: goes on serving |
 * | purge, purged | purge, purged | what is left of it goes, some keys at a time |
 * | close | | the group has no shard, and will never have one again |
 *
 * Invariants:
 * 1. At most one group serves a shard. It stops before another one can begin, and begins again only when that one's log
 *    says that it never will.
 * 2. Every step may come twice, or late: it is done once, and the same is said of it each time.
 * 3. A shard that is installed is, record for record, what the source had when it was frozen; parts come in order.
 * 4. What is left of an earlier stay is gone before the shard comes back.
 * 5. A shard has a time of its own, which stands still while it moves: nothing in it ends early.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { type CommandResult, CommandStatus, shardOf } from '../kv/codec/command.js'
import { MoveAction, type MovedRecord, type MovedShard, type MoveEntry } from '../kv/codec/move-entry.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { Lifetimes } from './expiry-index.js'
import { decodeRecord, RecordType, shardKeys } from './records/records.js'
import { epochAfter, firstPlace, ownerBy, type Place, PlacePhase } from './records/shard-ownership.js'
import type { ShardStates } from './shard-states.js'
import type { History } from './watch/history.js'

export interface MovesParts {
  readonly store: StateStore
  readonly shards: ShardStates
  readonly lifetimes: Lifetimes
  readonly history: History
  /** The group is being filled from a backup, or waits for that. */
  readonly isRestoring: () => boolean
}

/** What a refusal of a step says, in place of a revision. */
export const MoveRefusal = {
  /** It comes too late, or is not for this group. */
  outdated: 0,
  /** The move was done: the destination has the shard. */
  installed: 1,
  /** Something of an earlier stay is left: ask again. */
  unclean: 2,
} as const

export class Moves {
  readonly #parts: MovesParts
  /** By shard: requests that wait until it has arrived, or will not. */
  readonly #waiting = new Map<number, (() => void)[]>()
  #settled: (() => void)[] = []
  /** By shard: how long each write waits before it is done, since more comes in than can be sent. */
  readonly delays = new Map<number, number>()
  /** Counts the steps that were done: who looks after moves has something to look at. */
  steps = 0

  constructor(parts: MovesParts) {
    this.#parts = parts
  }

  apply(entry: MoveEntry, timeMs: number): CommandResult {
    const { shard } = entry
    const place = this.#parts.shards.placeOf(shard)
    const result = this.#do(entry, place, timeMs)
    const next = this.#parts.shards.placeOf(shard)
    if (next !== place) this.steps++
    if (place?.phase === PlacePhase.arriving && next?.phase !== PlacePhase.arriving) {
      this.#settled.push(...(this.#waiting.get(shard) ?? []))
      this.#waiting.delete(shard)
    }
    return result
  }

  #do(entry: MoveEntry, known: Place | null, timeMs: number): CommandResult {
    const { shard, epoch } = entry
    const { shards, isRestoring } = this.#parts
    const place = known ?? firstPlace
    const { phase } = place
    const isIts = place.epoch === epoch
    switch (entry.action) {
      case MoveAction.offer: {
        if (phase !== PlacePhase.serving || !isIts || isRestoring()) return refusedAs(MoveRefusal.outdated)
        const offered = epochAfter(Math.max(place.epoch, place.offered))
        shards.setPlace(shard, { ...place, offered })
        return doneAt(offered)
      }
      case MoveAction.freeze: {
        if (phase === PlacePhase.leaving && isIts) return doneAt(epoch)
        if (phase !== PlacePhase.serving || place.offered !== epoch || isRestoring())
          return refusedAs(MoveRefusal.outdated)
        shards.setPlace(shard, { ...place, phase: PlacePhase.leaving, epoch, group: entry.group })
        return doneAt(epoch)
      }
      case MoveAction.resume:
        if (phase === PlacePhase.leaving && isIts) {
          shards.setPlace(shard, { ...place, phase: PlacePhase.serving, epoch: epoch + 1, offered: epoch + 1 })
          // What was told to end while it was frozen has not ended.
          this.#parts.lifetimes.forgetShard(shard)
        }
        return doneAt(epoch)
      case MoveAction.release:
        if (phase === PlacePhase.leaving && isIts) {
          this.#leave(shard)
          shards.setPlace(shard, { ...firstPlace, phase: PlacePhase.gone, epoch, group: place.group })
        }
        return doneAt(epoch)
      case MoveAction.arrive:
        return this.#arrive(entry, entry.group, known)
      case MoveAction.fill:
        if (phase !== PlacePhase.arriving || !isIts || entry.part > place.parts) return refusedAs(MoveRefusal.outdated)
        if (entry.part === place.parts) {
          this.#put(shard, entry.records)
          shards.setPlace(shard, { ...place, parts: place.parts + 1 })
        }
        return doneAt(epoch)
      case MoveAction.install:
        if (wasInstalled(place, epoch)) return doneAt(epoch)
        if (phase !== PlacePhase.arriving || !isIts || entry.part !== place.parts)
          return refusedAs(MoveRefusal.outdated)
        this.#put(shard, entry.records)
        this.#install(shard, epoch, entry.state, timeMs)
        return doneAt(epoch)
      case MoveAction.refuse: {
        if (known !== null && wasInstalled(place, epoch)) return refusedAs(MoveRefusal.installed)
        if (known !== null && place.epoch > epoch) return refusedAs(MoveRefusal.outdated)
        const isClean = known === null || (phase === PlacePhase.arriving ? place.parts === 0 : place.isClean)
        shards.setPlace(shard, { ...firstPlace, phase: PlacePhase.refused, epoch, group: entry.group, isClean })
        return doneAt(epoch)
      }
      case MoveAction.purge:
        if (isLeft(place) && isIts) for (const key of entry.keys) this.#parts.store.set(shardKeys(shard) + key, null)
        return doneAt(epoch)
      case MoveAction.purged:
        if (isLeft(place) && isIts && !place.isClean) shards.setPlace(shard, { ...place, isClean: true })
        return doneAt(epoch)
      case MoveAction.close: {
        const hasNone = [...shards.places.values()].every(isLeft) && entry.shards.every((each) => shards.placeOf(each))
        if (!hasNone) return refusedAs(MoveRefusal.outdated)
        shards.close()
        return doneAt(epoch)
      }
      default:
        return entry satisfies never
    }
  }

  #arrive({ shard, epoch }: MoveEntry, group: number, place: Place | null): CommandResult {
    const { shards, isRestoring } = this.#parts
    const arriving = { ...firstPlace, phase: PlacePhase.arriving, epoch, group }
    if (isRestoring() || shards.isClosed) return refusedAs(MoveRefusal.outdated)
    if (place?.phase === PlacePhase.arriving && place.epoch === epoch) return doneAt(epoch)
    const isOver = place === null || place.phase === PlacePhase.arriving || isLeft(place)
    if (!isOver || (place !== null && place.epoch >= epoch)) return refusedAs(MoveRefusal.outdated)
    const isClean = place === null || (place.phase === PlacePhase.arriving ? place.parts === 0 : place.isClean)
    if (isClean) {
      shards.setPlace(shard, arriving)
      return doneAt(epoch)
    }
    // An earlier move that came to nothing.
    if (place.phase === PlacePhase.arriving)
      shards.setPlace(shard, { ...place, phase: PlacePhase.refused, parts: 0, isClean: false })
    return refusedAs(MoveRefusal.unclean)
  }

  #put(shard: number, records: readonly MovedRecord[]): void {
    const { store } = this.#parts
    for (const [key, value] of records) {
      const name = shardKeys(shard) + key
      // Bytes of its own: a record must not hold the whole entry.
      store.set(name, value && decodeRecord(name, Uint8Array.prototype.slice.call(value)))
    }
  }

  #install(shard: number, epoch: number, state: MovedShard, timeMs: number): void {
    const { shards, history, lifetimes } = this.#parts
    shards.enter(shard, state)
    shards.setPlace(shard, { ...firstPlace, epoch, offered: epoch, offsetMs: state.timeMs - timeMs })
    lifetimes.forgetShard(shard)
    history.adopt(shard, state.blocks)
  }

  /** What is in memory of the shard means nothing any more. */
  #leave(shard: number): void {
    const { shards, history, lifetimes } = this.#parts
    shards.drop(shard)
    lifetimes.forgetShard(shard)
    history.leave(shard)
  }

  /** Calls back, in another turn of applying, when the shard does not arrive any more: it is here, or will not come. */
  whenSettled(shard: number, callback: () => void): void {
    const waiting = this.#waiting.get(shard)
    if (waiting === undefined) this.#waiting.set(shard, [callback])
    else waiting.push(callback)
  }

  /** Calls back those who waited for what was applied. */
  wake(): void {
    if (this.#settled.length === 0) return
    for (const callback of this.#settled.splice(0)) callback()
  }

  /** This replica serves them no more: they are called back, and find that out. */
  end(): void {
    if (this.#waiting.size === 0) return
    for (const callbacks of this.#waiting.values()) this.#settled.push(...callbacks)
    this.#waiting.clear()
    this.wake()
  }
}

/** The group has nothing to do with the shard any more, and something of it may be left. */
export function isLeft({ phase }: Place): boolean {
  return phase === PlacePhase.gone || phase === PlacePhase.refused
}

/** Whether the group has had the shard by this move, or since. */
function wasInstalled(place: Place, epoch: number): boolean {
  const { phase } = place
  const hadIt = phase === PlacePhase.serving || phase === PlacePhase.leaving || phase === PlacePhase.gone
  return hadIt && place.epoch >= epoch
}

const doneAt = (epoch: number): CommandResult => ({ status: CommandStatus.ok, version: epoch, revision: 0 })
const refusedAs = (why: number): CommandResult => ({
  status: CommandStatus.conditionFailed,
  version: 0,
  revision: why,
})

/**
 * What a command of a shard that the group does not serve is answered. It has no effect, and no record of it is kept.
 */
export function movedResult(place: Place): CommandResult {
  const { group, epoch } = ownerBy(place)
  return { status: CommandStatus.moved, version: epoch, revision: group }
}

/** Whether a group has a shard: as its log says, or, of one that was never moved, as the founding did. */
export function hasShard(
  replica: { readonly group: number; readonly machine: { placeOf(shard: number): Place | null } },
  shard: number,
  ownership: { groupOf(shard: number): number },
): boolean {
  const place = replica.machine.placeOf(shard)
  return place === null ? ownership.groupOf(shard) === replica.group : place.phase === PlacePhase.serving
}

/** The shards that a group serves, of which it was given `first` when the cluster was founded. */
export function servedShards(machine: { readonly places: ReadonlyMap<number, Place> }, first: readonly number[]) {
  const { places } = machine
  if (places.size === 0) return first
  const arrived = [...places].filter(([, { phase }]) => phase === PlacePhase.serving).map(([shard]) => shard)
  return [...first.filter((shard) => !places.has(shard)), ...arrived].sort((one, other) => one - other)
}

/** Throws CorruptionError unless a step that comes from another group can be applied. */
export function checkMoveStep(entry: MoveEntry, shards: number): void {
  const { action, shard } = entry
  const isTheirs =
    action === MoveAction.arrive ||
    action === MoveAction.fill ||
    action === MoveAction.install ||
    action === MoveAction.refuse
  if (!isTheirs || shard >= shards)
    throw new CorruptionError(`no step ${action} of shard ${shard} is for others`, 'MALFORMED')
  if (action !== MoveAction.fill && action !== MoveAction.install) return
  for (const [key, value] of entry.records) {
    const type = key.charCodeAt(0)
    if (type < RecordType.value || type > RecordType.deadline)
      throw new CorruptionError(`a record of type ${type} does not move`, 'MALFORMED')
    if (type === RecordType.value && shardOf(fromLatin1(key.slice(1)), shards) !== shard)
      throw new CorruptionError(`a key does not belong to shard ${shard}`, 'MALFORMED')
    if (value !== null) decodeRecord(shardKeys(shard) + key, value)
  }
}
