/**
 * Growth: on every node, what makes the groups follow the nodes: begins groups that the map wants here, gives the
 * cluster more of them as it grows, closes those that are to go, replaces members that are gone for long, and, on
 * whoever leads the meta group, evens out what the nodes have to do. The map says what is wanted (rebalance-plan.ts), the
 * movers bring the shards there (shard-mover.ts), the reconcilers the members (reconciler.ts).
 *
 * Invariants:
 * 1. Nothing is remembered that counts: every step may be done twice, or by several nodes at once.
 * 2. A group is begun by one folder alone, and only while the latest map says so: there are never two of one number.
 * 3. A replica is destroyed with its group only when the latest map has the group no more; and that loses a group only
 *    when its log has closed it, which it does without a shard, and takes none after that.
 * 4. A restart moves nothing: a member is replaced when it was not heard for `deadAfterMs`, and another node is free.
 * 5. A group gets shards only when a majority of the members that it is to have votes in it: what was acknowledged is
 *    never on fewer nodes than before.
 * 6. What is evened out is so one step at a time, each when all groups have done the one before.
 */

import { QuorateError } from '../../base/errors.js'
import { type NodeId, nodeOf } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { Host } from '../../engine/host.js'
import type { Lives } from '../../engine/incarnations.js'
import { CommandStatus, metaGroup, stampEntry } from '../../engine/kv/codec/command.js'
import { encodeMoveEntry, MoveAction } from '../../engine/kv/codec/move-entry.js'
import type { Replica } from '../../engine/replica.js'
import type { Ownership } from '../../engine/service/kv-service.js'
import type { ClusterGroup, ClusterMap } from '../../shard/map/cluster-map.js'
import { withMemberElsewhere, withReturned } from '../../shard/map/node-changes.js'
import type { Router } from '../../shard/router.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { ControlLoop } from './control-loop.js'
import { Survey } from './load-report.js'
import {
  isEmptied,
  missingGroups,
  relieved,
  withBegun,
  withEvenPlaces,
  withFewerGroups,
  withGroups,
  withoutGroup,
  withoutStrays,
  withoutUnbegun,
} from './rebalance-plan.js'

export interface GrowthOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  readonly ownership: Ownership
  readonly host: Pick<Host, 'replicas'>
  readonly lives: Pick<Lives, 'begin' | 'destroy' | 'lifeOf'>
  /** This node, and which folder it has. */
  readonly self: () => { readonly nodeId: NodeId; readonly incarnation: number }
  readonly refreshMap: () => Promise<unknown>
  readonly changeMap: (change: (map: ClusterMap) => ClusterMap | null, signal: AbortSignal) => Promise<unknown>
  readonly intervalMs: number
}

/** A member that was not heard for so long is replaced. */
const deadAfterMs = 15 * 60_000
/** Nodes that join one after the other are waited for. */
const settledAfterMs = 3000
/** A group that nobody has begun for so long is wanted elsewhere. */
const beginTimeoutMs = 30_000
/** … and who was to begin it is passed over for so long, if there is anybody else. */
const avoidedMs = 10 * 60_000
/** How often what the nodes have to do is looked at; by less than that a load is not measured. */
const surveyIntervalMs = 10_000
/** A member has gone elsewhere: the next one follows when that is done. */
const nextMemberAfterMs = 500

export class Growth {
  readonly #options: GrowthOptions
  readonly #loop: ControlLoop
  /** By name: what is under way. */
  readonly #busy = new Set<string>()
  /** By name: since when something is so, at this look and at the one before. What a look passes over begins anew. */
  #since = new Map<string, number>()
  #sinceBefore = new Map<string, number>()
  /** Nodes that did not begin a group in time, and until when they are to begin none. */
  readonly #avoided = new Map<NodeId, number>()
  readonly #survey: Survey
  #surveyAtMs = 0
  #surveyPauseMs = surveyIntervalMs

  constructor(options: GrowthOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, options.intervalMs, () => this.#look())
    this.#survey = new Survey(options)
    options.router.onUpdate(() => this.wake())
  }

  start(): void {
    this.#loop.start()
  }

  /** Requests a reconcile pass in the next event loop tick. */
  wake(): void {
    this.#loop.wake()
  }

  #look(): void {
    const { router, host, lives, self } = this.#options
    const { map } = router
    const { nodeId, incarnation } = self()
    this.#sinceBefore = this.#since
    this.#since = new Map()
    if (router.node(nodeId)?.isAbsent) this.#change('back', (latest) => withReturned(latest, nodeId))
    for (const { id, beginsOn } of map.groups)
      if (beginsOn?.node === nodeId && beginsOn.incarnation === incarnation && lives.lifeOf(id) === undefined)
        this.#once(`begin ${id}`, () => this.#begin(id))
    for (const replica of host.replicas) {
      const { group } = replica
      if (!map.groups.some(({ id }) => id === group)) this.#once(`end ${group}`, () => this.#end(replica))
      else if (!replica.stopped && replica.isCurrent) this.#lookAfter(replica, map)
    }
  }

  #lookAfter(replica: Replica, map: ClusterMap): void {
    const { group } = replica
    const wanted = map.groups.find(({ id }) => id === group)!
    if (wanted.beginsOn !== undefined && isCarried(replica, wanted))
      this.#change(`begun ${group}`, (latest) => withBegun(latest, group))
    if (isEmptied(map, group)) this.#once(`close ${group}`, () => this.#close(replica))
    const heard = replica.core.progress().flatMap(({ peer, isActive }) => (isActive ? [nodeOf(peer)] : []))
    // One that was dead when it got its place is no peer at all.
    for (const node of wanted.members) {
      if (node === this.#options.self().nodeId || heard.includes(node)) continue
      if (this.#isSoFor(`silent ${group} ${node}`, deadAfterMs))
        this.#change(`replace ${group}`, (latest) => withMemberElsewhere(latest, group, node))
    }
    if (group === metaGroup) this.#grow(map)
  }

  #grow(map: ClusterMap): void {
    const nowMs = this.#options.runtime.nowMs()
    const unbegun = map.groups.filter(({ beginsOn }) => beginsOn !== undefined)
    const late = unbegun.filter(({ id }) => this.#isSoFor(`unbegun ${id}`, beginTimeoutMs))
    for (const { beginsOn } of late) this.#avoided.set(beginsOn!.node, nowMs + avoidedMs)
    for (const [node, untilMs] of this.#avoided) if (untilMs < nowMs) this.#avoided.delete(node)
    const lateIds = late.map(({ id }) => id)
    if (late.length > 0) this.#change('give up', (latest) => withoutUnbegun(latest, lateIds))
    if (withoutStrays(map) !== null) this.#change('strays', withoutStrays)
    const nodes = map.nodes.map(({ id }) => id).join()
    const isSettled = this.#isSoFor(`nodes ${nodes}`, settledAfterMs)
    if (!isSettled || unbegun.length > 0) return
    if (missingGroups(map) > 0)
      this.#change('grow', (latest) => {
        const count = missingGroups(latest)
        const isBusy = latest.groups.some(({ beginsOn }) => beginsOn !== undefined)
        return count === 0 || isBusy ? null : withGroups(latest, count, new Set(this.#avoided.keys()))
      })
    else if (withFewerGroups(map) !== null) this.#change('shrink', withFewerGroups)
    // With fewer nodes each has a part of everything.
    else if (map.nodes.length > map.replicas && nowMs >= this.#surveyAtMs) {
      const isMeasured = this.#surveyPauseMs === surveyIntervalMs
      this.#surveyPauseMs = Math.min(2 * this.#surveyPauseMs, surveyIntervalMs)
      this.#surveyAtMs = nowMs + this.#surveyPauseMs
      this.#once('even out', () => this.#evenOut(isMeasured))
    }
  }

  /** `isMeasured`: what the nodes have to do since the last look can be told. */
  async #evenOut(isMeasured: boolean): Promise<void> {
    const { refreshMap, router, changeMap, runtime } = this.#options
    await refreshMap()
    const { map } = router
    if (map.moved?.some(({ target }) => target !== 0)) return
    const found = await this.#survey.take()
    if (found === null) return
    const even = withEvenPlaces(map, found.present)
    const next = even ?? (isMeasured && found.loads && relieved(map, found.loads))
    // What was asked for meanwhile comes first.
    if (next) await changeMap((latest) => (latest.epoch === map.epoch ? next : null), this.#loop.signal)
    if (even === null) return
    this.#surveyPauseMs = nextMemberAfterMs
    this.#surveyAtMs = runtime.nowMs() + nextMemberAfterMs
  }

  /** Something is so now: whether it was at each look for so long. */
  #isSoFor(name: string, durationMs: number): boolean {
    const nowMs = this.#options.runtime.nowMs()
    const sinceMs = this.#sinceBefore.get(name) ?? nowMs
    this.#since.set(name, sinceMs)
    return nowMs - sinceMs >= durationMs
  }

  /** What fails is done again at the next look, if it still must be. */
  #once(name: string, task: () => Promise<unknown>): void {
    if (this.#busy.has(name)) return
    this.#busy.add(name)
    task()
      .catch((error: unknown) => {
        if (!(error instanceof QuorateError || this.#loop.signal.aborted)) throw error
      })
      .finally(() => this.#busy.delete(name))
  }

  #change(name: string, change: (map: ClusterMap) => ClusterMap | null): void {
    this.#once(name, () => this.#options.changeMap(change, this.#loop.signal))
  }

  async #begin(group: number): Promise<void> {
    const { router, lives, refreshMap, self } = this.#options
    // An old map may tell of a group that was begun here, and let go, long ago.
    await refreshMap()
    const { nodeId, incarnation } = self()
    const { beginsOn } = router.map.groups.find(({ id }) => id === group) ?? {}
    if (beginsOn?.node === nodeId && beginsOn.incarnation === incarnation) await lives.begin(group, nodeId)
  }

  /** The group is no more. */
  async #end({ group, life }: Replica): Promise<void> {
    const { router, lives, refreshMap } = this.#options
    await refreshMap()
    if (!router.map.groups.some(({ id }) => id === group)) await lives.destroy(group, life)
  }

  /** Has the group's log say that it is without shards, and will be. */
  async #close(replica: Replica): Promise<void> {
    const { ownership, changeMap } = this.#options
    const { group } = replica
    const shards = ownership.shardsOf(group)
    const entry = encodeMoveEntry(0, 0, { action: MoveAction.close, shards })
    stampEntry(entry, replica.logTimeMs())
    const isClosed = await new Promise<boolean>((resolve) =>
      replica.propose(entry, (results) => resolve(results?.[0]?.status === CommandStatus.ok)),
    )
    if (isClosed) await changeMap((latest) => withoutGroup(latest, group), this.#loop.signal)
  }

  close(): void {
    this.#loop.close()
  }
}

/** Whether a majority of the members that a group is to have votes in it. */
function isCarried({ core }: Replica, { members }: ClusterGroup): boolean {
  const { voters, votersOutgoing } = core.configuration
  return (
    votersOutgoing.length === 0 && 2 * voters.filter((voter) => members.includes(nodeOf(voter))).length > members.length
  )
}
