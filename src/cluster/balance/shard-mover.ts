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
import type { Runtime } from '../../base/runtime.js'
import type { Host } from '../../engine/host.js'
import { metaGroup } from '../../engine/kv/codec/command.js'
import { MoveAction } from '../../engine/kv/codec/move-entry.js'
import { hasShard, isLeft } from '../../engine/machine/moves.js'
import type { Place } from '../../engine/machine/records/shard-ownership.js'
import { PlacePhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import type { Ownership } from '../../engine/service/kv-service.js'
import { type ClusterMap, type MapShard, placeIn } from '../../shard/map/cluster-map.js'
import { withOwners } from '../../shard/map/shard-changes.js'
import type { Router } from '../../shard/router.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { ControlLoop } from './control-loop.js'
import { purgeShard, resolveFrozenShard } from './move-cleanup.js'
import { type MoveReport, recordReport, reportsMethod } from './move-report.js'
import { serveMoves } from './move-service.js'
import { ignoreExpectedFailure, MoveAborted, MoveSteps } from './move-steps.js'
import { moveShard, type ShardMoveContext } from './shard-move.js'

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

/** A group that did not take a shard is asked for others only after so long, if there is anything else to do. */
const avoidedMs = 5000
/** A shard that arrives and gets nothing for so long is refused: whoever sent it is gone. */
const arrivalPatienceMs = 15_000
/** A step that failed is tried again after so long. */
const againAfterMs = 50
/** After a change of the map with so many shards there is none for a millisecond. */
const shardsPerRestMs = 8

export class ShardMover {
  readonly #options: ShardMoverOptions
  readonly #loop: ControlLoop
  readonly #context: ShardMoveContext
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
  /** The latest moves from here, the last one last. */
  readonly #reports: MoveReport[] = []

  constructor(options: ShardMoverOptions) {
    this.#options = options
    const { runtime, messenger, router, refreshMap, intervalMs } = options
    this.#loop = new ControlLoop(runtime, intervalMs, () => this.#look())
    const { signal } = this.#loop
    this.#context = {
      ...{ runtime, messenger, router, refreshMap, signal },
      steps: new MoveSteps(options, signal),
      onUnresponsive: (group) => this.#avoidedUntilMs.set(group, runtime.nowMs() + avoidedMs),
      onEnded: (report) => recordReport(this.#reports, report),
    }
    serveMoves({ ...options, wake: () => this.wake(), isBusy: (group, shard) => this.#busy.has(`${group} ${shard}`) })
    messenger.handle(reportsMethod, async () => encode(this.#reports))
    router.onUpdate(() => this.wake())
  }

  start(): void {
    this.#loop.start()
  }

  /** Requests a reconcile pass in the next event loop tick. */
  wake(): void {
    this.#loop.wake()
  }

  #look(): void {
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
    if (place.phase === PlacePhase.leaving)
      this.#once(replica, shard, () => resolveFrozenShard(this.#context, replica, shard, place))
    else if (isLeft(place) && !place.isClean)
      this.#once(replica, shard, () => purgeShard(this.#context, replica, shard, place))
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
        await this.#context.steps.commit(replica, shard, epoch, { action: MoveAction.refuse, group })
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
          ignoreExpectedFailure(error)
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
    changeMap(change, this.#loop.signal)
      .catch(ignoreExpectedFailure)
      .finally(() =>
        runtime.schedule(restMs, () => {
          this.#isReporting = false
          this.wake()
        }),
      )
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
        if (target !== 0 && target !== group && this.#serves(replica, shard))
          await moveShard(this.#context, replica, shard, target)
      } finally {
        this.#moving.delete(group)
      }
    })
  }

  /** Begins nothing more. What is half done another leader goes on with. */
  close(): void {
    this.#loop.close(new MoveAborted())
  }
}
