/**
 * ShardMover: on every node, for each group that it leads, moves shards to where the map wants them, and tells the map
 * where they are. The steps, and why any number of movers may take them at once: src/engine/machine/moves.ts.
 *
 * 1. The shard is copied while its group serves it, and then what was written meanwhile, until little is left. Where
 *    more comes in than can be sent, each write waits a little longer.
 * 2. It is frozen. Whoever writes or reads it is sent to the other group, which has them wait.
 * 3. The rest is installed with one entry, and the other group serves.
 *
 * Invariants:
 * 1. Nothing is remembered between leaders: what stands in the groups' logs and in the map says what is to be done
 *    next. A leader that finds a frozen shard asks the other group to refuse it, and goes on serving or lets go of it.
 * 2. A shard is copied by one leader at a time, which has noted every record that was changed since it began.
 * 3. One shard at a time leaves a group, and at most a third of the time, so others have their share of its disk and
 *    network. A group that does not take shards holds up none that go elsewhere.
 */

import { encode } from '@msgpack/msgpack'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError, QuorateError, UnavailableError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { Host } from '../../engine/host.js'
import { type CommandResult, CommandStatus, metaGroup, stampEntry } from '../../engine/kv/codec/command.js'
import {
  encodeMoveEntry,
  MoveAction,
  type MovedRecord,
  type MoveStep,
  movedBytes,
  readMoveEntry,
} from '../../engine/kv/codec/move-entry.js'
import { checkMoveStep, hasShard, isLeft, MoveRefusal } from '../../engine/machine/moves.js'
import { RecordType, shardPrefix } from '../../engine/machine/records/records.js'
import { firstPlace, type Place, PlacePhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import type { Ownership } from '../../engine/service/kv-service.js'
import type { ChangedKeys } from '../../engine/storage/state/state-store.js'
import { decodeQuestion, encodeAnswer, LeaderMethod } from '../../shard/leader-messages.js'
import { Leaders } from '../../shard/leaders.js'
import { type ClusterMap, type MapShard, placeIn, withOwners } from '../../shard/map/cluster-map.js'
import type { Router } from '../../shard/router.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { MoveReport } from './move-report.js'

export interface ShardMoverOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  readonly ownership: Ownership
  readonly host: Pick<Host, 'replica' | 'replicas'>
  /** Makes sure that the router has the latest map; rejects with a QuorateError when that cannot be known now. */
  readonly refreshMap: () => Promise<unknown>
  readonly changeMap: (change: (map: ClusterMap) => ClusterMap | null, signal: AbortSignal) => Promise<unknown>
  /** How often all groups are looked at when all is well. */
  readonly intervalMs: number
}

/** What `look` tells of a shard that is being copied, where it else tells the phase of its place. */
export const copyingStage = 0
export const reportsMethod = 'move-reports'

/** Of one entry: callers of both groups wait while it is written. */
const partBytes = 32 * 1024
/** Of an entry that a frozen shard waits for: one is quicker than two. */
const lastPartBytes = 256 * 1024
/** After a part the next one waits so many times longer than it took. */
const restFactor = 2
/** When so little is left the shard is frozen. */
const restBytes = 64 * 1024
/** How long each write of a shard waits at most, when more comes in than can be sent. */
const mostDelayMs = 256
/** Where they wait so long, parts are as large as the last one: the sooner it is over. */
const hurriedDelayMs = 8
/** When even that does not help, the shard is frozen for a rest that takes no longer than this. */
const mostHeldMs = 2000
/** How long the other group has for a step before the move is given up. */
const stepTimeoutMs = 5000
const arriveTimeoutMs = 1000
/** A group that did not take a shard is asked for others only after so long, if there is anything else to do. */
const avoidedMs = 5000
const stepPauseMs = 10
/** A shard that arrives and gets nothing for so long is refused: whoever sent it is gone. */
const arrivalPatienceMs = 15_000
/** A step that failed is tried again after so long. */
const againAfterMs = 50
const keysPerPurge = 512
const purgePauseMs = 5
const keptReports = 100
/** After a change of the map with so many shards there is none for a millisecond. */
const shardsPerRestMs = 8

/** The other group, or this one, did not take a step: the move is over, or somebody else's. */
class MoveEnded extends Error {}

export class ShardMover {
  readonly #options: ShardMoverOptions
  readonly #leaders: Leaders
  readonly #ending = sharedController()
  /** By group: a shard of it is on its way. */
  readonly #moving = new Set<number>()
  /** By group: until when it is left alone. */
  readonly #avoidedUntilMs = new Map<number, number>()
  /** By group: the last one that it was to hand on. */
  readonly #lastShard = new Map<number, number>()
  /** By group and shard: what is being done about it. */
  readonly #busy = new Set<string>()
  /** By group and shard: since when nothing has come of one that arrives. */
  readonly #arrivals = new Map<string, { readonly epoch: number; readonly parts: number; readonly sinceMs: number }>()
  #isReporting = false
  #cancelTimer: Cancel | null = null
  #isWoken = false
  /** The latest moves from here, the last one last. */
  readonly reports: MoveReport[] = []

  constructor(options: ShardMoverOptions) {
    this.#options = options
    const { messenger, router } = options
    this.#leaders = new Leaders(options)
    messenger.handle(LeaderMethod.move, (_from, request) => this.#take(request))
    messenger.handle(LeaderMethod.look, (_from, request) => this.#lookFor(request))
    messenger.handle(reportsMethod, async () => encode(this.reports))
    router.onUpdate(() => this.wake())
  }

  start(): void {
    this.#schedule(this.#options.intervalMs)
  }

  /** Something changed: looks at all groups soon. */
  wake(): void {
    if (this.#isWoken || this.#ending.signal.aborted) return
    this.#isWoken = true
    this.#options.runtime.defer(() => {
      this.#isWoken = false
      this.#look()
    })
  }

  #schedule(delayMs: number): void {
    if (this.#ending.signal.aborted) return
    this.#cancelTimer = this.#options.runtime.schedule(delayMs, () => {
      this.#look()
      this.#schedule(this.#options.intervalMs)
    })
  }

  #look(): void {
    if (this.#ending.signal.aborted) return
    const { host, router } = this.#options
    const targets = (router.map.moved ?? []).filter(({ target }) => target !== 0)
    for (const replica of host.replicas) {
      if (replica.stopped || !replica.isCurrent || replica.group === metaGroup) continue
      for (const [shard, place] of replica.machine.places) this.#lookAfter(replica, shard, place)
      if (this.#moving.has(replica.group)) continue
      const next = this.#next(replica, targets)
      if (next !== undefined) this.#begin(replica, next)
    }
    this.#reportOwners()
  }

  /** The shard that is to leave a group next: each has its turn. */
  #next(replica: Replica, targets: readonly MapShard[]): number | undefined {
    const { group } = replica
    const nowMs = this.#options.runtime.nowMs()
    const wanted = targets.filter(
      ({ shard, target }) => target !== group && this.#serves(replica, shard) && !this.#busy.has(`${group} ${shard}`),
    )
    const willing = wanted.filter(({ target }) => (this.#avoidedUntilMs.get(target) ?? 0) <= nowMs)
    const candidates = willing.length > 0 ? willing : wanted
    const last = this.#lastShard.get(group) ?? -1
    return (candidates.find(({ shard }) => shard > last) ?? candidates[0])?.shard
  }

  #serves(replica: Replica, shard: number): boolean {
    return hasShard(replica, shard, this.#options.ownership)
  }

  #lookAfter(replica: Replica, shard: number, place: Place): void {
    if (place.phase === PlacePhase.leaving) this.#once(replica, shard, () => this.#decide(replica, shard, place))
    else if (isLeft(place) && !place.isClean) this.#once(replica, shard, () => this.#purge(replica, shard, place))
    const name = `${replica.group} ${shard}`
    if (place.phase !== PlacePhase.arriving) {
      this.#arrivals.delete(name)
      return
    }
    const { epoch, parts, group } = place
    const { runtime } = this.#options
    const known = this.#arrivals.get(name)
    if (known?.epoch !== epoch || known.parts !== parts)
      this.#arrivals.set(name, { epoch, parts, sinceMs: runtime.nowMs() })
    else if (runtime.nowMs() - known.sinceMs > arrivalPatienceMs)
      this.#once(replica, shard, async () => {
        await this.#step(replica, shard, epoch, { action: MoveAction.refuse, group })
      })
  }

  /** Does one thing at a time about a shard. What fails is done again at the next look, if it still must be. */
  #once({ group }: Replica, shard: number, task: () => Promise<void>): void {
    const name = `${group} ${shard}`
    if (this.#busy.has(name)) return
    this.#busy.add(name)
    task()
      .then(
        () => 0,
        (error: unknown) => {
          ignorePassing(error)
          return againAfterMs
        },
      )
      .then((delayMs) => {
        this.#busy.delete(name)
        this.#options.runtime.schedule(delayMs, () => this.wake())
      })
  }

  /** Tells the map what the groups that are led from here have come to have. */
  #reportOwners(): void {
    const { host, router, runtime, changeMap } = this.#options
    if (this.#isReporting) return
    const known = new Map((router.map.moved ?? []).map((each) => [each.shard, each.epoch]))
    const news = new Map<number, [number, number][]>()
    for (const replica of host.replicas) {
      if (replica.stopped || !replica.isCurrent) continue
      const owned = [...replica.machine.places]
        .filter(([shard, { phase, epoch }]) => phase === PlacePhase.serving && epoch > (known.get(shard) ?? 0))
        .map(([shard, { epoch }]): [number, number] => [shard, epoch])
      if (owned.length > 0) news.set(replica.group, owned)
    }
    if (news.size === 0) return
    this.#isReporting = true
    const change = (map: ClusterMap) => {
      let next = map
      for (const [group, owned] of news) next = withOwners(next, group, owned, runtime.wallClockMs()) ?? next
      return next === map ? null : { ...next, epoch: map.epoch + 1 }
    }
    // Every node gets each map, and a long one is worth to be waited for.
    const restMs = (router.map.moved?.length ?? 0) / shardsPerRestMs
    changeMap(change, this.#ending.signal)
      .catch(ignorePassing)
      .finally(() =>
        runtime.schedule(restMs, () => {
          this.#isReporting = false
          this.wake()
        }),
      )
  }

  /** Somebody wants to know how it is with a shard, and may have changed the map for it. */
  async #lookFor(request: Uint8Array): Promise<Uint8Array> {
    const { group, entry } = decodeQuestion(request)
    const shard = new Reader(entry).varint()
    const replica = this.#options.host.replica(group)
    if (replica?.isCurrent !== true) return encodeAnswer({ isLeader: false, leader: replica?.leaderNode ?? '' })
    await this.#options.refreshMap()
    this.wake()
    const isReadable = await new Promise<boolean>((resolve) =>
      replica.awaitReadable((refusal) => resolve(refusal === null)),
    )
    if (!isReadable) return encodeAnswer({ isLeader: false, leader: replica.leaderNode })
    const { epoch, phase } = replica.machine.placeOf(shard) ?? firstPlace
    const isMoving = this.#serves(replica, shard) && this.#busy.has(`${group} ${shard}`)
    return encodeAnswer({ isLeader: true, isDone: true, version: epoch, index: isMoving ? copyingStage : phase })
  }

  /** Takes a step that another group's leader asks for. */
  async #take(request: Uint8Array): Promise<Uint8Array> {
    const { host, ownership } = this.#options
    const { group, entry } = decodeQuestion(request)
    const step = readMoveEntry(entry)
    checkMoveStep(step, ownership.shards)
    const replica = host.replica(group)
    if (group === metaGroup) throw new CorruptionError('the meta group takes no shards', 'MALFORMED')
    if (replica?.isCurrent !== true) return encodeAnswer({ isLeader: false, leader: replica?.leaderNode ?? '' })
    // Of one that it was given at first, and that was never moved, its log says nothing.
    if (replica.machine.placeOf(step.shard) === null && this.#serves(replica, step.shard))
      return encodeAnswer({ isLeader: true, isDone: false, version: 0, index: MoveRefusal.outdated })
    const { status, version, revision } = await this.#propose(replica, Uint8Array.from(entry))
    return encodeAnswer({ isLeader: true, isDone: status === CommandStatus.ok, version, index: revision })
  }

  /**
   * Proposes a step in a group that is led from here. Rejects with UnavailableError when it may not have been taken.
   */
  async #propose(replica: Replica, entry: Uint8Array): Promise<CommandResult> {
    stampEntry(entry, replica.logTimeMs())
    const result = await new Promise<CommandResult | undefined>((resolve) =>
      replica.propose(entry, (results) => resolve(results?.[0])),
    )
    if (result === undefined) throw new UnavailableError(`group ${replica.group} has not said what became of a move`)
    // A move is cause and effect over two groups: it must not straddle one moment of all (engine/machine/barriers.ts).
    const { cuts } = replica.machine
    if (!cuts.isOpen) return result
    const isLost = await new Promise<boolean>((resolve) => cuts.hold(resolve))
    if (isLost) throw new UnavailableError(`group ${replica.group} is led by another node now`)
    return result
  }

  async #step(replica: Replica, shard: number, epoch: number, step: MoveStep): Promise<number> {
    const { status, version } = await this.#propose(replica, encodeMoveEntry(shard, epoch, step))
    if (status !== CommandStatus.ok) throw new MoveEnded()
    return version
  }

  /** Asks another group for a step. Resolves to why it was refused; null when it was done. */
  async #ask(
    group: number,
    shard: number,
    epoch: number,
    step: MoveStep,
    timeoutMs = stepTimeoutMs,
  ): Promise<number | null> {
    const entry = encodeMoveEntry(shard, epoch, step)
    const { signal } = this.#ending
    const { isDone, index } = await this.#leaders.ask({
      ...{ group, method: LeaderMethod.move, entry, timeoutMs, signal },
    })
    return isDone ? null : index
  }

  #begin(replica: Replica, shard: number): void {
    const { group } = replica
    const { refreshMap, router } = this.#options
    this.#moving.add(group)
    this.#lastShard.set(group, shard)
    this.#once(replica, shard, async () => {
      try {
        // An old map may want what nobody wants any more.
        await refreshMap()
        const { target } = placeIn(router.map, shard)
        if (target !== 0 && target !== group && this.#serves(replica, shard)) await this.#move(replica, shard, target)
      } finally {
        this.#moving.delete(group)
      }
    })
  }

  async #move(replica: Replica, shard: number, to: number): Promise<void> {
    const { runtime } = this.#options
    const { machine, group } = replica
    const startedMs = runtime.nowMs()
    const place = machine.placeOf(shard) ?? firstPlace
    const epoch = await this.#step(replica, shard, place.epoch, { action: MoveAction.offer, group: to })
    const changed = machine.watchShard(shard)
    let bytes = 0
    let heldMs = 0
    let isDone = false
    let part = 0
    const send = async (records: readonly MovedRecord[]) => {
      for (const each of portions(records, lastPartBytes)) {
        if ((await this.#ask(to, shard, epoch, { action: MoveAction.fill, part, records: each })) !== null)
          throw new MoveEnded()
        part++
        bytes += sizeOf(each)
      }
    }
    // Until the shard is frozen somebody may want it elsewhere, or where it is.
    const checkWanted = () => {
      if (placeIn(this.#options.router.map, shard).target !== to) throw new MoveEnded()
    }
    const sendIfWanted = (records: readonly MovedRecord[]) => {
      checkWanted()
      return send(records)
    }
    try {
      await this.#arrive(to, shard, epoch, group)
      await this.#copy(replica, shard, changed, sendIfWanted)
      await machine.history.load()
      await this.#options.refreshMap().catch(ignorePassing)
      const last = await this.#catchUp(replica, shard, changed, sendIfWanted)
      checkWanted()
      if (changed.isLost) throw new MoveEnded()
      const frozenMs = runtime.nowMs()
      await this.#step(replica, shard, epoch, { action: MoveAction.freeze, group: to })
      // From here on nothing changes it: what is read now is all of it.
      const state = machine.settle(shard)
      if (changed.isLost || replica.stopped) throw new MoveEnded()
      const rest = [...new Set([...last, ...machine.takeChanges(changed)])].map((key) => machine.movedRecord(key))
      const [final = [], ...before] = portions(rest, lastPartBytes).reverse()
      for (const records of before) await send(records)
      const why = await this.#ask(to, shard, epoch, { action: MoveAction.install, part, records: final, state })
      heldMs = runtime.nowMs() - frozenMs
      if (why !== null) throw new MoveEnded()
      bytes += sizeOf(final)
      isDone = true
      await this.#step(replica, shard, epoch, { action: MoveAction.release })
    } finally {
      machine.unwatchShard(changed)
      machine.moves.delays.delete(shard)
      const outcome = isDone ? 'moved' : 'given-up'
      const durationMs = runtime.nowMs() - startedMs
      const endedAtMs = Math.floor(runtime.wallClockMs())
      this.#report({ shard, from: group, to, epoch, endedAtMs, outcome, bytes, durationMs, heldMs })
    }
  }

  #report(report: MoveReport): void {
    const { reports } = this
    // One that is tried again and again is told once.
    const isRepeat = ({ shard, to, outcome }: MoveReport) =>
      shard === report.shard && to === report.to && outcome === 'given-up'
    const before = reports.findIndex(isRepeat)
    if (before >= 0) reports.splice(before, 1)
    reports.push(report)
    if (reports.length > keptReports) reports.shift()
  }

  /** What an earlier stay has left there goes first. */
  async #arrive(to: number, shard: number, epoch: number, group: number): Promise<void> {
    for (;;) {
      const why = await this.#ask(to, shard, epoch, { action: MoveAction.arrive, group }, arriveTimeoutMs).catch(
        (error: unknown) => {
          this.#avoidedUntilMs.set(to, this.#options.runtime.nowMs() + avoidedMs)
          throw error
        },
      )
      if (why === null) return
      if (why !== MoveRefusal.unclean) throw new MoveEnded()
      await pause(this.#options.runtime, stepPauseMs, this.#ending.signal)
    }
  }

  async #copy(
    { machine }: Replica,
    shard: number,
    changed: ChangedKeys,
    send: (records: MovedRecord[]) => Promise<void>,
  ): Promise<void> {
    const { runtime } = this.#options
    let records: MovedRecord[] = []
    let bytes = 0
    let startedMs = runtime.nowMs()
    for await (const { key, record } of unchanged(machine, shard, changed)) {
      const moved = machine.movedRecord(key, record)
      records.push(moved)
      bytes += movedBytes(moved)
      if (bytes < partBytes) continue
      await send(records)
      records = []
      bytes = 0
      await pause(runtime, restFactor * (runtime.nowMs() - startedMs), this.#ending.signal)
      startedMs = runtime.nowMs()
    }
    if (records.length > 0) await send(records)
  }

  /** Sends what was changed since, again and again, until little is left; resolves to that. */
  async #catchUp(
    { machine }: Replica,
    shard: number,
    changed: ChangedKeys,
    send: (records: MovedRecord[]) => Promise<void>,
  ): Promise<readonly string[]> {
    const { runtime } = this.#options
    const { delays } = machine.moves
    const slowDown = () => delays.set(shard, Math.min(2 * (delays.get(shard) ?? 0.5), mostDelayMs))
    let before = Number.POSITIVE_INFINITY
    for (;;) {
      const startedMs = runtime.nowMs()
      const keys = machine.takeChanges(changed)
      let records: MovedRecord[] = []
      let bytes = 0
      let all = 0
      for (const key of keys) {
        const moved = machine.movedRecord(key)
        records.push(moved)
        bytes += movedBytes(moved)
        if (bytes < ((delays.get(shard) ?? 0) < hurriedDelayMs ? partBytes : lastPartBytes)) continue
        all += bytes
        const waiting = changed.keys.size
        await send(records)
        // Not only after the round: each would be longer than the one before.
        if (all > lastPartBytes && changed.keys.size - waiting >= records.length) slowDown()
        records = []
        bytes = 0
      }
      all += bytes
      if (all <= restBytes) return keys
      if (records.length > 0) await send(records)
      if (all > before / 2) {
        const delayMs = delays.get(shard) ?? 0
        // With large values there may never be little left. To wait for the rest once is no worse than to be slowed.
        if (runtime.nowMs() - startedMs <= (delayMs < mostDelayMs ? delayMs : mostHeldMs)) return []
        slowDown()
      }
      before = all
    }
  }

  /**
   * A frozen shard, and nobody who goes on with its move: the other group says whether it has it, and if not, will
   * never have it by this move.
   */
  async #decide(replica: Replica, shard: number, { epoch, group }: Place): Promise<void> {
    const { refreshMap, router } = this.#options
    if (!router.map.groups.some(({ id }) => id === group)) {
      await refreshMap()
      if (!router.map.groups.some(({ id }) => id === group)) return this.#decideAlone(replica, shard, epoch)
    }
    const why = await this.#ask(group, shard, epoch, { action: MoveAction.refuse, group: replica.group })
    // It has the shard, or knows of a later move: while the shard is frozen here only a later owner can begin one.
    await this.#step(replica, shard, epoch, { action: why === null ? MoveAction.resume : MoveAction.release })
  }

  /**
   * The other group is no more, so it will never take the shard. If it had it, it has handed it on before it closed:
   * then one of the groups that there are has it, or had it since, by a later move, and says so for as long as it is
   * there.
   */
  async #decideAlone(replica: Replica, shard: number, epoch: number): Promise<void> {
    const { router, refreshMap } = this.#options
    const present = () =>
      router.map.groups.flatMap(({ id, beginsOn }) =>
        id === metaGroup || id === replica.group || beginsOn !== undefined ? [] : [id],
      )
    const asked = present()
    const epochs = await Promise.all(asked.map((group) => this.#epochIn(group, shard)))
    const wasTaken = epochs.some((each) => each > epoch)
    if (!wasTaken) {
      await refreshMap()
      // One that has closed meanwhile may have handed it to one that was asked before.
      if (asked.some((group) => !present().includes(group))) return
    }
    await this.#step(replica, shard, epoch, { action: wasTaken ? MoveAction.release : MoveAction.resume })
  }

  /** The latest move of a shard that a group knows of. */
  async #epochIn(group: number, shard: number): Promise<number> {
    const entry = new Writer(8).varint(shard).finish()
    const { signal } = this.#ending
    const { version } = await this.#leaders.ask({
      ...{ group, method: LeaderMethod.look, entry, timeoutMs: stepTimeoutMs, signal },
    })
    return version
  }

  /** Deletes what is left of a shard that is another group's now, some keys at a time. */
  async #purge(replica: Replica, shard: number, { epoch }: Place): Promise<void> {
    const { runtime } = this.#options
    const { signal } = this.#ending
    let keys: string[] = []
    for await (const key of replica.machine.keys(shard)) {
      keys.push(key)
      if (keys.length < keysPerPurge) continue
      await this.#step(replica, shard, epoch, { action: MoveAction.purge, keys })
      keys = []
      await pause(runtime, purgePauseMs, signal)
    }
    if (keys.length > 0) await this.#step(replica, shard, epoch, { action: MoveAction.purge, keys })
    await this.#step(replica, shard, epoch, { action: MoveAction.purged })
  }

  /** Begins nothing more. What is half done another leader goes on with. */
  close(): void {
    this.#ending.abort(new MoveEnded())
    this.#cancelTimer?.()
  }
}

/** What was changed is sent later anyway. Where records are appended, a copy of all would never come to their end. */
async function* unchanged(machine: Replica['machine'], shard: number, changed: ChangedKeys) {
  for await (const each of machine.records(shard)) {
    if (!changed.keys.has(each.key)) yield each
    else if (each.key.startsWith(shardPrefix(shard, RecordType.history)) && machine.movedRecord(each.key)[1] !== null) {
      // This block is new, not trimmed away.
      // The history grows at its end alone, and by all that is written: the rest of it is not even read.
      for await (const later of machine.records(shard, RecordType.history + 1))
        if (!changed.keys.has(later.key)) yield later
      return
    }
  }
}

/** What is over, or cannot be done now, is looked at again. */
function ignorePassing(error: unknown): void {
  if (!(error instanceof MoveEnded || error instanceof QuorateError)) throw error
}

const sizeOf = (records: readonly MovedRecord[]): number => records.reduce((sum, each) => sum + movedBytes(each), 0)

/** Records as entries take them. */
function portions(records: readonly MovedRecord[], mostBytes: number): MovedRecord[][] {
  const all: MovedRecord[][] = []
  let bytes = mostBytes
  for (const each of records) {
    if (bytes >= mostBytes) {
      all.push([])
      bytes = 0
    }
    all.at(-1)!.push(each)
    bytes += movedBytes(each)
  }
  return all
}
