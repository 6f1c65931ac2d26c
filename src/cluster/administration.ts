/**
 * Administration: what an operator asks of a cluster: who is in it, take one out, put one in another's place, hand
 * leadership over.
 *
 * Invariants:
 * 1. A change of nodes is a change of the map; the groups follow by themselves (`reconciler.ts`), whoever leads them
 *    and however often that changes.
 * 2. Every call may be repeated: what is so already is done.
 */

import type { Writable } from 'node:stream'
import { decode } from '@msgpack/msgpack'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import { ClusterBackups } from '../backup/cluster-backups.js'
import type { BackupInput, BackupSummary } from '../backup/restore.js'
import { Writer } from '../base/codec.js'
import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { describe } from '../base/options/messages.js'
import { number, text } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { pause } from '../base/pacer.js'
import { isTransient } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import { keyBytes } from '../engine/kv/calls/kv-arguments.js'
import { metaGroup, shardOf } from '../engine/kv/codec/command.js'
import type { KeyLike, WaitOptions } from '../engine/kv/kv.js'
import { limitsOf } from '../engine/kv/limits.js'
import { PlacePhase } from '../engine/machine/records/shard-ownership.js'
import { checkTimeout, withReason } from '../shard/client/operations.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { Leaders } from '../shard/leaders.js'
import { type ClusterNode, placeIn } from '../shard/map/cluster-map.js'
import { withDrained, withoutNode, withUndrained } from '../shard/map/node-changes.js'
import { withTargets } from '../shard/map/shard-changes.js'
import type { Router } from '../shard/router.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { joinReports, type MoveReport, reportsMethod } from './balance/move-report.js'
import { copyingStage } from './balance/move-service.js'
import { afterLeaving, groupOfRequest, withClosing, withExtraGroup } from './balance/rebalance-plan.js'
import { requestTransfer } from './leadership-transfer.js'
import type { MapKeeper } from './map-keeper.js'

export interface AdministrationOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  readonly keeper: MapKeeper
  readonly requestTimeoutMs: number
  /** What the node itself waits for; undefined when it is in its cluster. */
  readonly whyWaiting: () => string | undefined
}

export interface AddGroupOptions extends WaitOptions {
  /** Names what is asked for: a call that is repeated with the same name adds no second group. */
  readonly requestId?: string
}

/** Where a key is. */
export interface KeyPlace {
  readonly shard: number
  readonly group: number
  /** The node that leads the group. */
  readonly leader: NodeId
  /** Rises when the shard goes to another group. */
  readonly epoch: number
  /** `copying`: it is being copied to another group; `frozen`: it is about to be served there. */
  readonly stage: 'serving' | 'copying' | 'frozen'
  /** The group to which it is to go. */
  readonly target?: number
}

const stages: Readonly<Record<number, KeyPlace['stage']>> = {
  [copyingStage]: 'copying',
  [PlacePhase.serving]: 'serving',
  [PlacePhase.leaving]: 'frozen',
}
const attemptTimeoutMs = 1000
const movePauseMs = 10
const longestMovePauseMs = 500
const moveTimeoutMs = 600_000
const longestRequestId = 64
const nothing = new Uint8Array(0)

/** What `node.cluster` offers. */
export class Administration {
  readonly #options: AdministrationOptions
  readonly #backups: ClusterBackups
  readonly #leaders: Leaders

  /** @internal */
  constructor(options: AdministrationOptions) {
    this.#options = options
    this.#backups = new ClusterBackups({ ...options, refreshMap: (signal) => options.keeper.latest({ signal }) })
    this.#leaders = new Leaders(options)
  }

  /** The nodes of the cluster, as this node knows them by now. */
  nodes(): readonly ClusterNode[] {
    return this.#options.router.currentNodes()
  }

  /** The nodes that should hold a group. */
  membersOf(group: number): readonly NodeId[] {
    return this.#options.router.membersOf(group)
  }

  /**
   * Takes a node out of the cluster for good. Its places go to other nodes. Resolves when that is decided; the groups
   * move in the background, one learner caught up at a time, and `status()` of their leaders says how far they are.
   * Keep the node running until then if you can. It never comes back under its old identity; with an empty folder and
   * `seeds` it may join as a new node.
   *
   * @throws InvalidArgumentError when it is the last node. UnavailableError when a majority of the meta group cannot be
   * reached in time.
   */
  async remove(nodeId: NodeId, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('nodeId', nodeId, text)
    await this.#changeMap(
      (signal) => this.#options.keeper.change((map) => afterLeaving(map, withoutNode(map, nodeId, null)), { signal }),
      options,
    )
  }

  /**
   * Takes a node out of the cluster, and gives its places to another one that has joined already.
   *
   * @throws InvalidArgumentError when the replacement is not a node of the cluster. UnavailableError as for `remove`.
   */
  async replace(nodeId: NodeId, replacement: NodeId, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('nodeId', nodeId, text)
    checkArgument('replacement', replacement, text)
    await this.#changeMap(
      (signal) =>
        this.#options.keeper.change((map) => afterLeaving(map, withoutNode(map, nodeId, replacement)), { signal }),
      options,
    )
  }

  /**
   * Moves a shard to another group, while both serve; writes and reads of it wait for some milliseconds once, and none
   * fails. Resolves when the other group has it. When this rejects it may yet come to that: the cluster goes on.
   * `timeoutMs`: default ten minutes.
   *
   * @throws InvalidArgumentError when there is no such shard or group. UnavailableError when it takes longer, or
   * somebody wants it elsewhere meanwhile.
   * @example
   * await node.cluster.moveShard((await node.cluster.explain('order 7')).shard, 2)
   */
  async moveShard(shard: number, group: number, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('shard', shard, number)
    checkArgument('group', group, number)
    const { timeoutMs = moveTimeoutMs, ...rest } = checkOptions(optionTable.wait, options)
    const { router, keeper, runtime } = this.#options
    const startedMs = runtime.nowMs()
    const move = async (signal: AbortSignal) => {
      await keeper.change((map) => withTargets(map, [[shard, group]]), { signal })
      for (;;) {
        const place = placeIn(await keeper.latest({ signal }), shard)
        if (place.group === group) return
        if (place.target !== group) throw new UnavailableError(`shard ${shard} is wanted elsewhere by now`)
        await this.#look(router.groupOf(shard), shard, signal).catch(ignoreRetryable)
        // Each look asks for the latest map: a large shard is not to be held up by who waits for it.
        const waitedMs = runtime.nowMs() - startedMs
        await pause(runtime, Math.min(Math.max(movePauseMs, waitedMs / 4), longestMovePauseMs), signal)
      }
    }
    await this.#changeMap(move, { ...rest, timeoutMs }, `shard ${shard} did not come to group ${group}`)
  }

  /**
   * Gives the cluster one more group, on the nodes with the fewest replicas, and its share of the shards. A cluster
   * that grows does that by itself. Resolves to the group's number when that is decided; the shards move in the
   * background. Should the node that is to begin it not come to that, a group of another number takes its place.
   *
   * When this rejects there may be one more group all the same. To try again without a second one, give both calls the
   * same `requestId`.
   *
   * @throws InvalidArgumentError when there are as many groups as shards. UnavailableError as for `remove`.
   * @example
   * const requestId = crypto.randomUUID()
   * await node.cluster.addGroup({ requestId }).catch(() => node.cluster.addGroup({ requestId }))
   */
  async addGroup(options: AddGroupOptions = noOptions): Promise<number> {
    const { runtime, keeper } = this.#options
    const { requestId = Buffer.from(runtime.randomBytes(8)).toString('hex'), ...rest } = checkOptions(
      optionTable.addGroup,
      options,
    )
    if (requestId.length === 0 || requestId.length > longestRequestId)
      throw new InvalidArgumentError(`Expected \`requestId\` to have 1 to ${longestRequestId} characters`)
    let group = 0
    await this.#changeMap(async (signal) => {
      const map = await keeper.change((latest) => withExtraGroup(latest, requestId), { signal })
      group = groupOfRequest(map, requestId)!
    }, rest)
    return group
  }

  /**
   * Has a group hand its shards to the others, and ends it. Resolves when that is decided; it goes on in the
   * background, and `cluster.groups()` has the group until it is done.
   *
   * @throws InvalidArgumentError when there never was such a group, or is no other one. UnavailableError as for
   * `remove`.
   */
  async removeGroup(group: number, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('group', group, number)
    await this.#changeMap(
      (signal) => this.#options.keeper.change((map) => withClosing(map, group), { signal }),
      options,
    )
  }

  /** The groups that have shards, or are to get some, as this node knows them by now. */
  groups(): readonly { readonly group: number; readonly members: readonly NodeId[]; readonly shards: number }[] {
    const { router } = this.#options
    return router.map.groups
      .filter(({ id }) => id !== metaGroup)
      .map(({ id, members }) => ({ group: id, members, shards: router.shardsOf(id).length }))
  }

  /**
   * Gives the places of a node to others for good, and leaves it in the cluster, as one that asks. Resolves when that
   * is decided; the node has no replicas any more when its `status().groups` is empty. `remove` does all of that too.
   *
   * @throws InvalidArgumentError when there is no such node, or no other one that can hold groups. UnavailableError as
   * for `remove`.
   */
  async drain(nodeId: NodeId, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('nodeId', nodeId, text)
    await this.#changeMap(
      (signal) => this.#options.keeper.change((map) => afterLeaving(map, withDrained(map, nodeId)), { signal }),
      options,
    )
  }

  /**
   * Takes a drained node back: it may hold groups again, and gets its part of them as a node does that joins. Resolves
   * when that is decided.
   *
   * @throws InvalidArgumentError when there is no such node. UnavailableError as for `remove`.
   */
  async undrain(nodeId: NodeId, options: WaitOptions = noOptions): Promise<void> {
    checkArgument('nodeId', nodeId, text)
    await this.#changeMap(
      (signal) => this.#options.keeper.change((map) => withUndrained(map, nodeId), { signal }),
      options,
    )
  }

  /** Has a group's leader look at the map and at a shard. */
  #look(group: number, shard: number, signal: AbortSignal) {
    const entry = new Writer(8).varint(shard).finish()
    return this.#leaders.ask({ group, method: LeaderMethod.look, entry, timeoutMs: attemptTimeoutMs, signal })
  }

  /**
   * Where a key is, as the group that has it says.
   *
   * @throws UnavailableError when that has no leader for long.
   */
  async explain(key: KeyLike, options: WaitOptions = noOptions): Promise<KeyPlace> {
    checkOptions(optionTable.wait, options)
    const { router } = this.#options
    const shard = shardOf(keyBytes(key, limitsOf()), router.shards)
    let place: KeyPlace | undefined
    await this.#changeMap(async (signal) => {
      while (place === undefined) {
        const { group } = router.ownerOf(shard)
        const found = await this.#look(group, shard, signal).catch(ignoreRetryable)
        const stage = found && stages[found.index]
        const { target } = placeIn(router.map, shard)
        if (found && stage !== undefined)
          place = { shard, group, leader: found.node, epoch: found.version, stage, ...(target ? { target } : {}) }
        else await pause(this.#options.runtime, movePauseMs, signal)
      }
    }, options)
    return place!
  }

  /**
   * The latest 500 moves of shards, the last one last. They are kept in the store: undone from the last one on, they
   * tell which group had a shard before, and since when. Those that were given up, and what a move took, the nodes tell
   * that made them and can be reached.
   *
   * @example
   * const { shard } = await node.cluster.explain('order 7')
   * console.log((await node.cluster.moves()).filter((move) => move.shard === shard && move.outcome === 'moved'))
   */
  async moves(options: WaitOptions = noOptions): Promise<readonly MoveReport[]> {
    const { messenger, router, keeper } = this.#options
    const { signal, timeoutMs = attemptTimeoutMs } = checkOptions(optionTable.wait, options)
    checkTimeout('timeoutMs', timeoutMs)
    const waiting = { timeoutMs, ...(signal && { signal }) }
    const [, ...lists] = await Promise.all([
      // Without a majority of the meta group this node's own map has to do.
      keeper.latest(waiting).catch(ignoreRetryable),
      ...router.map.nodes.map(async ({ id, address }) => {
        const asked = messenger.request(router.addressOf(id) ?? address, reportsMethod, nothing, waiting)
        return (await asked.then(decode, () => [])) as MoveReport[]
      }),
    ])
    signal?.throwIfAborted()
    return joinReports(router.map, lists.flat())
  }

  /** Ends a change of the map at the caller's deadline. `trouble`: what was not done then. */
  async #changeMap(
    change: (signal: AbortSignal) => Promise<unknown>,
    options: WaitOptions,
    trouble = 'the map could not be changed',
  ): Promise<void> {
    const { runtime, requestTimeoutMs, whyWaiting } = this.#options
    const { signal, timeoutMs } = checkOptions(optionTable.wait, options)
    const limitMs = timeoutMs ?? requestTimeoutMs
    checkTimeout('timeoutMs', limitMs)
    if (signal?.aborted) throw signal.reason
    const reason = () => new UnavailableError(withReason(`${trouble} within ${limitMs} ms`, whyWaiting()), 'TIMEOUT')
    const linked = linkSignals([signal], { runtime, timeoutMs: limitMs, reason })
    try {
      await change(linked.signal)
    } finally {
      linked.release()
    }
  }

  /**
   * Writes all keys of the running cluster, as they were at one moment, into a stream, and ends it: when a write is in
   * it, so is every write that was answered before that one began. Callers wait once for a few milliseconds.
   *
   * Rejects with UnavailableError when a group or a node is gone for long, OverloadedError when this node takes a
   * backup already, with the signal's reason, or with what the writable fails with. What was written until then is no
   * whole backup, and `restore` says so.
   *
   * @example
   * await node.cluster.backup(createWriteStream('./backup'))
   */
  async backup(writable: Writable, options: BackupOptions = noOptions): Promise<BackupProgress> {
    return this.#backups.backup(writable, checkOptions(optionTable.backup, options))
  }

  /**
   * Fills this cluster, in which nothing was ever written, from a backup of any cluster or local store. The backup is
   * checked first, and the cluster serves nobody until it has everything. When that was interrupted, do it again with
   * the same backup.
   *
   * Rejects with CorruptionError `BAD_BACKUP`, RefusedError `NOT_EMPTY` or `WRONG_PROTOCOL`: nothing was changed then.
   * UnavailableError when a group has no leader for long.
   *
   * @example
   * await node.cluster.restore('./backup')
   */
  async restore(input: BackupInput, options: BackupOptions = noOptions): Promise<BackupSummary> {
    return this.#backups.restore(input, checkOptions(optionTable.backup, options))
  }

  /**
   * Hands the leadership of a group to a node that votes in it. Resolves when that node leads.
   *
   * @throws InvalidArgumentError when the node is no voter of the group. UnavailableError when it did not come to it in
   * time.
   */
  async transfer(group: number, to: NodeId, options: WaitOptions = noOptions): Promise<void> {
    const { router, requestTimeoutMs } = this.#options
    const { signal, timeoutMs = requestTimeoutMs } = checkOptions(optionTable.wait, options)
    checkTimeout('timeoutMs', timeoutMs)
    checkArgument('to', to, text)
    if (!router.map.groups.some(({ id }) => id === group))
      throw new InvalidArgumentError(`There is no group ${describe(group)}`)
    await requestTransfer(this.#options, group, to, timeoutMs, signal)
  }
}

function ignoreRetryable(error: unknown): void {
  if (!isTransient(error, { idempotent: false })) throw error
}
