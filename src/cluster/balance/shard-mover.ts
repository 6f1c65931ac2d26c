/**
 * ShardMover is the control loop that moves shards. It runs on every node. For each group that the node leads, it moves
 * shards to their targets in the cluster map (shard-move.ts), finishes interrupted moves (move-cleanup.ts), and records
 * the new owners in the map.
 *
 * Invariants:
 * 1. No state passes from one leader to the next: the groups' logs and the map determine the next step. A leader that
 *    finds a frozen shard asks the target group to refuse it, and then either resumes or releases the shard. It
 *    only waits for a predecessor that is still driving a move (move-claims.ts).
 * 2. At most one task at a time works on a given shard of a group.
 * 3. One shard at a time leaves a group. More would be no faster, and would lengthen each other's write pauses. Moves
 *    yield to callers (move-pacer.ts), and a group that does not accept shards delays no move to another group.
 */

import { encode } from '@msgpack/msgpack'
import { ControlLoop } from '../../base/control-loop.js'
import { hasShard, isRelinquished } from '../../engine/machine/moves.js'
import type { ShardOwnership } from '../../engine/machine/records/shard-ownership.js'
import { OwnershipPhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { MoveAction } from '../../protocol/entries/move-entry.js'
import { assignmentOf, type ClusterMap, type MapShard } from '../../shard/map/cluster-map.js'
import { withOwners } from '../../shard/map/shard-changes.js'
import type { BalanceContext } from '../member-context.js'
import { movesOntoFull } from './full-nodes.js'
import { MoveClaims } from './move-claims.js'
import { purgeShard, resolveFrozenShard } from './move-cleanup.js'
import { MovePacer } from './move-pacer.js'
import { type MoveReport, recordReport, reportsMethod } from './move-report.js'
import { serveMoves } from './move-service.js'
import { MoveAborted, MoveSteps } from './move-steps.js'
import { moveShard, type ShardMoveContext } from './shard-move.js'
import { isExpected, TaskFailures } from './task-failures.js'

/** After a group has not responded to an announcement, other targets take priority for this multiple of the wait. */
const avoidedWaits = 5
/** An arriving shard whose source is silent for this long is refused, because the source is presumably gone. */
const arrivalTimeoutMs = 15_000
/** The delay before a failed task is retried. */
const retryDelayMs = 50
/** After reporting owners, the mover waits one millisecond for each this many moved shards in the map. */
const shardsPerPauseMs = 8

type ShardMoverOptions = Pick<
  BalanceContext,
  | 'nodeId'
  | 'runtime'
  | 'messenger'
  | 'router'
  | 'engine'
  | 'host'
  | 'ownership'
  | 'onNotice'
  | 'isFull'
  | 'refreshMap'
  | 'changeMap'
  | 'intervalMs'
>

export class ShardMover {
  readonly #context: ShardMoverOptions
  readonly #loop: ControlLoop
  readonly #moveContext: ShardMoveContext
  readonly #claims: MoveClaims
  readonly #failures: TaskFailures
  /** The groups that a shard is leaving. */
  readonly #sources = new Set<number>()
  /** By target group: the time until which other targets take priority. */
  readonly #avoidedUntilMs = new Map<number, number>()
  /** By source group: the shard whose move was started last. */
  readonly #lastShard = new Map<number, number>()
  /** The shards that a task is working on, as "group shard". */
  readonly #busy = new Set<string>()
  /** By "group shard": the progress of an arriving shard, and the time of the last sign of its source. */
  readonly #arrivals = new Map<string, { readonly epoch: number; readonly parts: number; sinceMs: number }>()
  #isReporting = false
  /** The most recent moves that this node drove, oldest first. */
  readonly #reports: MoveReport[] = []

  constructor(context: ShardMoverOptions) {
    this.#context = context
    this.#failures = new TaskFailures('moving a shard', context)
    const { runtime, messenger, router } = context
    this.#loop = new ControlLoop(runtime, () => this.#reconcile())
    const { signal } = this.#loop
    this.#claims = new MoveClaims(context, this.#loop)
    this.#moveContext = {
      ...context,
      signal,
      claims: this.#claims,
      steps: new MoveSteps(context, signal),
      pacer: new MovePacer(runtime, context.engine.load, signal),
      onUnresponsive: (group, waitedMs) => this.#avoidedUntilMs.set(group, runtime.nowMs() + avoidedWaits * waitedMs),
      onEnded: (report) => recordReport(this.#reports, report),
    }
    serveMoves({
      ...context,
      wake: () => this.wake(),
      isBusy: (group, shard) => this.#busy.has(`${group} ${shard}`) || this.#claims.shardsOf(group).includes(shard),
      onSourceAlive: (group, shard, epoch) => {
        const arrival = this.#arrivals.get(`${group} ${shard}`)
        if (arrival?.epoch === epoch) arrival.sinceMs = runtime.nowMs()
      },
    })
    messenger.handle(reportsMethod, async () => encode(this.#reports))
    router.onUpdate(() => this.wake())
  }

  start(): void {
    this.#loop.start(this.#context.intervalMs)
  }

  /** Requests a reconcile pass in the next event loop tick. */
  wake(): void {
    this.#loop.wake()
  }

  #reconcile(): void {
    const { host, router, isFull } = this.#context
    this.#claims.expire()
    const targets = (router.map.moved ?? []).filter(
      (move) => move.target !== 0 && !movesOntoFull(router.map, isFull, move),
    )
    const led = host.replicas.filter(({ stopped, isCurrent, group }) => !stopped && isCurrent && group !== metaGroup)
    for (const replica of led)
      for (const [shard, ownership] of replica.machine.ownerships) this.#reconcileShard(replica, shard, ownership)
    for (const replica of led) {
      if (this.#sources.has(replica.group) || this.#claims.shardsOf(replica.group).length > 0) continue
      const next = this.#nextShard(replica, targets)
      if (next !== undefined) this.#startMove(replica, next)
    }
    this.#reportOwners()
  }

  /** Chooses the next shard to leave a group, in round-robin order. */
  #nextShard(replica: Replica, targets: readonly MapShard[]): number | undefined {
    const { group } = replica
    const nowMs = this.#context.runtime.nowMs()
    const wanted = targets.filter(
      ({ shard, target }) => target !== group && this.#serves(replica, shard) && !this.#busy.has(`${group} ${shard}`),
    )
    const responsive = wanted.filter(({ target }) => (this.#avoidedUntilMs.get(target) ?? 0) <= nowMs)
    const candidates = responsive.length > 0 ? responsive : wanted
    const last = this.#lastShard.get(group) ?? -1
    return (candidates.find(({ shard }) => shard > last) ?? candidates[0])?.shard
  }

  #serves(replica: Replica, shard: number): boolean {
    return hasShard(replica, shard, this.#context.ownership)
  }

  /** Snapshots go on reading a shard where it was. It cannot return before it is purged, though. */
  #isKeptForPins(replica: Replica, shard: number): boolean {
    const isProtected = replica.machine.pins.protects(replica.logTimeMs(), shard)
    return isProtected && assignmentOf(this.#context.router.map, shard).target !== replica.group
  }

  #reconcileShard(replica: Replica, shard: number, ownership: ShardOwnership): void {
    if (ownership.phase === OwnershipPhase.leaving && !this.#claims.isHandingOver(replica.group, shard))
      this.#runOnce(replica, shard, () => resolveFrozenShard(this.#moveContext, replica, shard, ownership))
    else if (isRelinquished(ownership) && !ownership.isClean && !this.#isKeptForPins(replica, shard))
      this.#runOnce(replica, shard, () => purgeShard(this.#moveContext, replica, shard, ownership))
    const name = `${replica.group} ${shard}`
    if (ownership.phase !== OwnershipPhase.arriving) {
      this.#arrivals.delete(name)
      return
    }
    const { epoch, parts, group } = ownership
    const { runtime } = this.#context
    const known = this.#arrivals.get(name)
    if (known?.epoch !== epoch || known.parts !== parts)
      this.#arrivals.set(name, { epoch, parts, sinceMs: runtime.nowMs() })
    else if (runtime.nowMs() - known.sinceMs > arrivalTimeoutMs)
      this.#runOnce(replica, shard, async () => {
        await this.#moveContext.steps.commit(replica, shard, epoch, { action: MoveAction.refuse, group })
      })
  }

  /**
   * Runs a task unless another one is working on the shard. If it fails, a later pass repeats it if that is still
   * needed.
   */
  #runOnce(replica: Replica, shard: number, task: () => Promise<void>): void {
    const name = `${replica.group} ${shard}`
    if (this.#busy.has(name)) return
    this.#busy.add(name)
    task()
      .then(
        () => 0,
        // A replica that has stopped serving has reported why, and another leader takes over.
        (error: unknown) => (replica.isServing ? this.#onFailure(error) : retryDelayMs),
      )
      .then((delayMs) => {
        this.#busy.delete(name)
        this.#context.runtime.schedule(delayMs, () => this.wake())
      })
  }

  /** Reports a task's failure if it is unexpected, and returns the delay before the next attempt. */
  #onFailure(error: unknown): number {
    // Reads also fail when the node closes under them.
    if (error instanceof MoveAborted || isExpected(error) || this.#loop.signal.aborted) return retryDelayMs
    this.#failures.report(error)
    return this.#context.intervalMs
  }

  /** Records in the map the shards that the groups led by this node have acquired. */
  #reportOwners(): void {
    const { host, router, runtime, changeMap } = this.#context
    if (this.#isReporting) return
    const known = new Map((router.map.moved ?? []).map((each) => [each.shard, each.epoch]))
    const acquired = new Map<number, [number, number][]>()
    for (const replica of host.replicas) {
      if (replica.stopped || !replica.isCurrent) continue
      const owned = [...replica.machine.ownerships]
        .filter(([shard, { phase, epoch }]) => phase === OwnershipPhase.serving && epoch > (known.get(shard) ?? 0))
        .map(([shard, { epoch }]): [number, number] => [shard, epoch])
      if (owned.length > 0) acquired.set(replica.group, owned)
    }
    if (acquired.size === 0) return
    this.#isReporting = true
    const change = (map: ClusterMap) => {
      let next = map
      for (const [group, owned] of acquired) next = withOwners(next, group, owned, runtime.wallClockMs()) ?? next
      return next === map ? null : { ...next, epoch: map.epoch + 1 }
    }
    // Every node receives every version of the map, so changes of a large map are batched for longer.
    const pauseMs = (router.map.moved?.length ?? 0) / shardsPerPauseMs
    changeMap(change, this.#loop.signal)
      .catch((error: unknown) => this.#onFailure(error))
      .finally(() =>
        runtime.schedule(pauseMs, () => {
          this.#isReporting = false
          this.wake()
        }),
      )
  }

  #startMove(replica: Replica, shard: number): void {
    const { group } = replica
    const { refreshMap, router } = this.#context
    this.#sources.add(group)
    this.#lastShard.set(group, shard)
    this.#runOnce(replica, shard, async () => {
      try {
        // A stale map may request a move that has since been cancelled.
        await refreshMap()
        const { target } = assignmentOf(router.map, shard)
        if (target !== 0 && target !== group && this.#serves(replica, shard))
          await moveShard(this.#moveContext, replica, shard, target)
      } finally {
        this.#sources.delete(group)
      }
    })
  }

  /** Starts no further work. Another leader finishes any move that is in progress. */
  close(): void {
    this.#loop.close(new MoveAborted())
  }
}
