/**
 * Administration implements `store.cluster`, the operator's interface: listing, removing, replacing and draining nodes,
 * moving shards, adding and removing groups, transferring leadership, checking replicas, and backup and
 * restore.
 *
 * Invariants:
 * 1. A change of nodes is only a change of the cluster map. The groups follow by themselves (balance/reconciler.ts),
 *    however often their leaders change.
 * 2. Every call can be repeated: if the requested state holds already, the call succeeds.
 * 3. Unless forced, a node leaves the map or is drained only if its groups keep a majority (majority-check.ts).
 */

import type { Writable } from 'node:stream'
import { decode } from '@msgpack/msgpack'
import type { BackupEnvironment, BackupOptions, BackupProgress, StoreEncryption } from '../backup/backup.js'
import { ClusterBackups } from '../backup/cluster-backups.js'
import { backupShapes } from '../backup/option-shapes.js'
import type { RestoreInput, RestoreOptions, RestoreSummary } from '../backup/restore.js'
import { Writer } from '../base/codec.js'
import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { describe } from '../base/options/messages.js'
import { number, string, waitShape } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkTimeout } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { isTransient, pollUntil, proportionalDelay } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import type { StoreClock } from '../base/store-clock.js'
import { pause } from '../base/waiting.js'
import { OwnershipPhase } from '../engine/machine/records/shard-ownership.js'
import { keyBytes } from '../kv/calls/kv-arguments.js'
import type { KeyLike, WaitOptions } from '../kv/kv.js'
import { metaGroup } from '../protocol/entries/command.js'
import { shardOf } from '../protocol/keys/sharding.js'
import { limitsOf } from '../protocol/limits.js'
import { withReason } from '../shard/client/operations.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { Leaders } from '../shard/leaders.js'
import { assignmentOf, assignmentsOf, type ClusterMap, type ClusterNode } from '../shard/map/cluster-map.js'
import { withDrained, withoutNode, withUndrained } from '../shard/map/node-changes.js'
import { withTargets } from '../shard/map/shard-changes.js'
import type { ClusterContext } from '../shard/router.js'
import { askNodes } from '../transport/rpc/node-context.js'
import { avoidingFull } from './balance/full-nodes.js'
import { loadQuery } from './balance/load-report.js'
import { copyingStage, type MoveReport, mergeReports, reportsMethod } from './balance/move-report.js'
import { afterNodeLeft, groupOfRequest, withClosing, withExtraGroup } from './balance/rebalance-plan.js'
import type { CheckOptions, CheckReport } from './check/report.js'
import type { RequestedChecks } from './check/requested-checks.js'
import type { LastBackup } from './last-backup.js'
import { requestTransfer } from './leadership-transfer.js'
import { checkMajorities, type Departure } from './majority-check.js'
import type { MapEditor } from './map-keeper.js'
import { clusterShapes } from './option-shapes.js'
import { checkStop, type StopCheck, waitForSafeStop } from './stop-check.js'

/** @internal */
export interface AdministrationOptions extends ClusterContext {
  readonly clock: StoreClock
  readonly keeper: MapEditor
  readonly checks: Pick<RequestedChecks, 'check'>
  readonly lastBackup: Pick<LastBackup, 'record'>
  readonly encryption?: StoreEncryption
  readonly requestTimeoutMs: number
  /** Explains what the node itself is waiting for; undefined once it is in its cluster. */
  readonly whyWaiting: () => string | undefined
}

/** The options of `addGroup`. */
export interface AddGroupOptions extends WaitOptions {
  /**
   * An idempotency key of 1 to 64 characters: repeating the call with the same key adds no second group. Default: a
   * random key.
   */
  readonly requestId?: string | undefined
}

/** The options of `remove`, `replace` and `drain`. */
export interface RemoveNodeOptions extends WaitOptions {
  /**
   * Makes the change even if unreachable nodes would leave a group without a majority. Such a group serves nothing
   * once the departing node has stopped, until enough of its other nodes are back. Default: false.
   */
  readonly force?: boolean | undefined
}

/** The options of `checkStop`. */
export interface CheckStopOptions extends WaitOptions {
  /** Waits until it is safe to stop the node. `timeoutMs` then defaults to ten minutes. Default: false. */
  readonly wait?: boolean | undefined
}

/** A shard's group and size, as `shards` returns them. */
export interface ShardInfo {
  /** The number of the shard, starting at 0. */
  readonly shard: number
  /** The group that owns the shard. */
  readonly group: number
  /**
   * The number of keys in the shard, including those of locks, queues and jobs. This field and `bytes` are absent if
   * the group's leader did not respond or has protocol 1, and at the instant at which the shard changes
   * groups.
   */
  readonly keys?: number
  /** The total length of those keys and their values, before compression and replication. */
  readonly bytes?: number
  /** The group to which the shard is to move, if a move was requested. */
  readonly target?: number
}

/** The location of a key and the size of its shard, as `explain` returns them. */
export interface KeyPlace extends ShardInfo {
  /** The node that leads the group. */
  readonly leader: NodeId
  /** The shard's ownership epoch, which increases when the shard moves to another group. */
  readonly epoch: number
  /**
   * `serving`: no move is in progress. `copying`: the shard is being copied to another group, and is still served here.
   * `frozen`: the other group is about to take over.
   */
  readonly stage: 'serving' | 'copying' | 'frozen'
}

const stages: Readonly<Record<number, KeyPlace['stage']>> = {
  [copyingStage]: 'copying',
  [OwnershipPhase.serving]: 'serving',
  [OwnershipPhase.leaving]: 'frozen',
}
const attemptTimeoutMs = 1000
const movePauseMs = 10
const maxMovePauseMs = 500
const moveTimeoutMs = 600_000
const stopTimeoutMs = 600_000
const maxRequestIdLength = 64

/**
 * Cluster administration, available as `store.cluster` on members and clients. Unless a method says otherwise,
 * `timeoutMs` defaults to the node's `requestTimeoutMs`, and an aborted `signal` rejects the call with its reason.
 */
export class Administration {
  readonly #options: AdministrationOptions
  #encryption: StoreEncryption | undefined
  #environment: BackupEnvironment | undefined
  readonly #backups: ClusterBackups
  readonly #leaders: Leaders

  /** @internal */
  constructor(options: AdministrationOptions) {
    this.#options = options
    this.#encryption = options.encryption
    this.#backups = new ClusterBackups({ ...options, refreshMap: (signal) => options.keeper.latest({ signal }) })
    this.#leaders = new Leaders(options)
  }

  /**
   * Returns the nodes of the cluster, according to this node's copy of the cluster map, which may be slightly stale.
   *
   * @example
   * for (const { id, address } of store.cluster.nodes()) console.log(id, address)
   */
  nodes(): readonly ClusterNode[] {
    return this.#options.router.currentNodes()
  }

  /** Returns the nodes that should hold a group. While replicas are moving, its actual members may differ. */
  membersOf(group: number): readonly NodeId[] {
    checkArgument('group', group, number)
    return this.#options.router.membersOf(group)
  }

  /**
   * Permanently removes a node from the cluster, and reassigns its replicas to other nodes.
   *
   * Resolves when the removal is committed to the cluster map. The replicas then move in the background, each catching
   * up as a learner first; `status()` on the groups' leaders shows the progress. If possible, keep the removed node
   * running until that is done. It cannot return with its old data, but it can join as a new node with an empty data
   * directory and `seeds`.
   *
   * @throws InvalidArgumentError if it is the last node.
   * @throws RefusedError `QUORUM_AT_RISK` if nodes that are unreachable or cannot write would leave one of the node's
   * groups without a majority. Nothing was changed. `force` skips this check.
   * @throws UnavailableError if a majority of the meta group cannot be reached in time.
   * @example
   * await store.cluster.remove('c')
   */
  async remove(nodeId: NodeId, options?: RemoveNodeOptions): Promise<void> {
    checkArgument('nodeId', nodeId, string)
    await this.#depart('remove', nodeId, (map, full) => withoutNode(map, nodeId, null, full), options)
  }

  /**
   * Removes a node from the cluster like `remove`, and gives its replicas to a specific node that has already joined.
   * A replica goes to another node if that spreads its group better over the zones.
   *
   * @throws InvalidArgumentError if the replacement is not another node of the cluster, or is drained.
   * @throws RefusedError `QUORUM_AT_RISK` as for `remove`.
   * @throws UnavailableError as for `remove`.
   * @example
   * await store.cluster.replace('c', 'd')
   */
  async replace(nodeId: NodeId, replacement: NodeId, options?: RemoveNodeOptions): Promise<void> {
    checkArgument('nodeId', nodeId, string)
    checkArgument('replacement', replacement, string)
    await this.#depart('replace', nodeId, (map, full) => withoutNode(map, nodeId, replacement, full), options)
  }

  /** Makes a change of the map that takes a node out of its groups, if the groups keep their majorities. */
  async #depart(
    action: Departure['action'],
    nodeId: NodeId,
    change: (map: ClusterMap, full: ReadonlySet<NodeId>) => ClusterMap | null,
    options: RemoveNodeOptions | undefined,
  ): Promise<void> {
    const { keeper, requestTimeoutMs } = this.#options
    const { force = false, signal: callerSignal, timeoutMs } = checkOptions(clusterShapes.removeNode, options)
    // A caller with a short timeout should still get the refusal, which says more than a timeout.
    const checkTimeoutMs = (timeoutMs ?? requestTimeoutMs) / 2
    await this.#withDeadline(
      (signal) =>
        // The check is repeated with each map that is read, so that concurrent departures see each other. The
        // departing node is told at once, so that it waits for its groups even if it is closed right afterwards.
        keeper.changeAndAnnounce(
          async (before) => {
            const plan = (full: ReadonlySet<NodeId>) => afterNodeLeft(before, change(before, full))
            const after = await avoidingFull(this.#options, before, plan, { timeoutMs: checkTimeoutMs / 4, signal })
            if (after === null || force) return after
            const departure = { action, nodeId, before, after }
            return checkMajorities(this.#options, departure, checkTimeoutMs, signal).then(() => after)
          },
          { signal },
        ),
      { signal: callerSignal, timeoutMs },
    )
  }

  /**
   * Checks whether it is safe to stop a node now: whether every group keeps a majority of voters that respond, have
   * current data, and have just completed a write to their disks. The answer reserves nothing, so stop one node at a
   * time. A node that was removed is safe to stop once its groups can do without it.
   *
   * @throws InvalidArgumentError if the cluster has no such node, and has not removed one recently.
   * @throws UnavailableError `TIMEOUT` with `wait`, if it is not safe within `timeoutMs`. The message has the reasons.
   * @throws RefusedError `NOT_ALLOWED` on a client with restricted permissions.
   * @example
   * const { isSafe, reasons } = await store.cluster.checkStop('c')
   * if (!isSafe) console.log(reasons)
   */
  async checkStop(nodeId: NodeId, options?: CheckStopOptions): Promise<StopCheck> {
    checkArgument('nodeId', nodeId, string)
    const {
      wait,
      signal,
      timeoutMs = wait ? stopTimeoutMs : this.#options.requestTimeoutMs,
    } = checkOptions(clusterShapes.checkStop, options)
    checkTimeout('timeoutMs', timeoutMs)
    signal?.throwIfAborted()
    return (wait ? waitForSafeStop : checkStop)(this.#options, nodeId, timeoutMs, signal)
  }

  /**
   * Moves a shard to another group while both groups keep serving. Reads and writes of the shard pause once for a few
   * milliseconds, and none fails.
   *
   * Resolves when the target group owns the shard. A timeout or abort does not cancel the move, so it may still
   * complete. `timeoutMs` defaults to ten minutes.
   *
   * @throws InvalidArgumentError if the shard or the group does not exist.
   * @throws UnavailableError if the move takes too long, or if another request redirects the shard meanwhile.
   * @example
   * await store.cluster.moveShard((await store.cluster.explain('order 7')).shard, 2)
   */
  async moveShard(shard: number, group: number, options?: WaitOptions): Promise<void> {
    checkArgument('shard', shard, number)
    checkArgument('group', group, number)
    const { timeoutMs = moveTimeoutMs, ...rest } = checkOptions(waitShape, options)
    const { router, keeper, runtime } = this.#options
    const startedMs = runtime.nowMs()
    const move = async (signal: AbortSignal) => {
      await keeper.change((map) => withTargets(map, [[shard, group]]), { signal })
      // Each poll reads the latest map. Backing off keeps the polling from slowing the move of a large shard.
      const delayMs = () => proportionalDelay(runtime.nowMs() - startedMs, movePauseMs, maxMovePauseMs)
      await pollUntil({ runtime, delayMs, signal }, async () => {
        const map = await keeper.latest({ signal }).catch(ignoreTransient)
        if (map === undefined) return false
        const location = assignmentOf(map, shard)
        if (location.group === group) return true
        if (location.target !== group)
          throw new UnavailableError(`The move of shard ${shard} to group ${group} was superseded by another request`)
        await this.#inspectShard(router.groupOf(shard), shard, signal).catch(ignoreTransient)
        return false
      })
    }
    await this.#withDeadline(move, { ...rest, timeoutMs }, `Shard ${shard} did not reach group ${group}`)
  }

  /**
   * Adds a group on the nodes with the fewest replicas, and gives it a share of the shards. A cluster does this
   * automatically when it scales out. A group that only makes up for a removed one stays empty while the cluster keeps
   * all shards in one group.
   *
   * Resolves to the new group's id when the change is committed to the cluster map; the shards move in the background.
   * If the node that should start the group fails to do so, a group with another id replaces it.
   *
   * A rejected call may still have added a group. To retry without adding a second one, pass the same `requestId` to
   * both calls.
   *
   * @throws InvalidArgumentError if there are already as many groups as shards.
   * @throws UnavailableError as for `remove`.
   * @example
   * const requestId = crypto.randomUUID()
   * await store.cluster.addGroup({ requestId }).catch(() => store.cluster.addGroup({ requestId }))
   */
  async addGroup(options?: AddGroupOptions): Promise<number> {
    const { runtime, keeper } = this.#options
    const { requestId = Buffer.from(runtime.randomBytes(8)).toString('hex'), ...rest } = checkOptions(
      clusterShapes.addGroup,
      options,
    )
    if (requestId.length === 0 || requestId.length > maxRequestIdLength)
      throw new InvalidArgumentError(
        `Expected \`requestId\` to have 1 to ${maxRequestIdLength} characters, got ${requestId.length}`,
      )
    let group = 0
    await this.#withDeadline(async (signal) => {
      const map = await keeper.change((latest) => withExtraGroup(latest, requestId), { signal })
      group = groupOfRequest(map, requestId)!
    }, rest)
    return group
  }

  /**
   * Moves a group's shards to the other groups, and then removes the group. Resolves when the change is committed to
   * the cluster map. The work continues in the background, and `groups()` lists the group until it is done.
   *
   * @throws InvalidArgumentError if the group never existed, or is the last one.
   * @throws UnavailableError as for `remove`.
   * @example
   * await store.cluster.removeGroup(2)
   */
  async removeGroup(group: number, options?: WaitOptions): Promise<void> {
    checkArgument('group', group, number)
    await this.#withDeadline(
      (signal) => this.#options.keeper.change((map) => withClosing(map, group), { signal }),
      checkOptions(waitShape, options),
    )
  }

  /**
   * Returns the data groups, each with its desired members and its number of shards, according to this node's copy of
   * the cluster map. The list includes groups without shards, such as group 2 of a default cluster of three nodes.
   */
  groups(): readonly { readonly group: number; readonly members: readonly NodeId[]; readonly shards: number }[] {
    const { router } = this.#options
    return router.map.groups
      .filter(({ id }) => id !== metaGroup)
      .map(({ id, members }) => ({ group: id, members, shards: router.shardsOf(id).length }))
  }

  /**
   * Drains a node: its replicas move to other nodes, and it gets no new ones until `undrain`. It stays in the cluster
   * and still serves its application, as a client does. `remove` drains a node too.
   *
   * Resolves when the change is committed to the cluster map. The node holds no more data once its `status().groups` is
   * empty.
   *
   * @throws InvalidArgumentError if the node does not exist, or if no other node can hold replicas.
   * @throws RefusedError `QUORUM_AT_RISK` as for `remove`.
   * @throws UnavailableError as for `remove`.
   * @example
   * await store.cluster.drain('c')
   */
  async drain(nodeId: NodeId, options?: RemoveNodeOptions): Promise<void> {
    checkArgument('nodeId', nodeId, string)
    await this.#depart('drain', nodeId, (map, full) => withDrained(map, nodeId, full), options)
  }

  /**
   * Lets a drained node hold replicas again. It gets its share like a node that has just joined. Resolves when the
   * change is committed to the cluster map.
   *
   * @throws InvalidArgumentError if the node does not exist.
   * @throws UnavailableError as for `remove`.
   * @example
   * await store.cluster.undrain('c')
   */
  async undrain(nodeId: NodeId, options?: WaitOptions): Promise<void> {
    checkArgument('nodeId', nodeId, string)
    await this.#withDeadline(
      (signal) => this.#options.keeper.changeAndAnnounce((map) => withUndrained(map, nodeId), { signal }),
      checkOptions(waitShape, options),
    )
  }

  /** Asks a group's leader to refresh its map and to report the state of a shard. */
  #inspectShard(group: number, shard: number, signal: AbortSignal) {
    const entry = new Writer(8).varint(shard).finish()
    return this.#leaders.request({ group, method: LeaderMethod.inspect, entry, timeoutMs: attemptTimeoutMs, signal })
  }

  /**
   * Returns the shard, the group and the leader that serve a key, as confirmed by that group, and the shard's size.
   *
   * @throws UnavailableError if the group has no leader within the timeout.
   * @example
   * const { shard, group, leader } = await store.cluster.explain('order 7')
   */
  async explain(key: KeyLike, options?: WaitOptions): Promise<KeyPlace> {
    const wait = checkOptions(waitShape, options)
    const { router } = this.#options
    const bytes = keyBytes(key, limitsOf())
    let location: KeyPlace | undefined
    const locate = async (signal: AbortSignal) => {
      while (location === undefined) {
        const shard = shardOf(bytes, router.shards)
        const { group } = router.ownerOf(shard)
        const state = await this.#inspectShard(group, shard, signal).catch(ignoreTransient)
        const stage = state && stages[state.index]
        const { target } = assignmentOf(router.map, shard)
        // A node that has joined its cluster in the meantime may have learned another number of shards.
        if (state && stage !== undefined && shard === shardOf(bytes, router.shards))
          location = { shard, group, leader: state.node, epoch: state.version, stage, ...(target ? { target } : {}) }
        else await pause(this.#options.runtime, movePauseMs, signal)
      }
      const sizes = await this.#sizesOn([location.leader], { timeoutMs: attemptTimeoutMs, signal })
      signal.throwIfAborted()
      location = { ...sizes.get(location.shard), ...location }
    }
    await this.#withDeadline(locate, wait, "No leader of the key's group was reached directly")
    return location!
  }

  /**
   * Returns all shards in order, each with its group and size. The sizes come from the groups' leaders, and are missing
   * for leaders that do not respond within `timeoutMs` (default: 1,000). They may miss the latest writes.
   *
   * @throws RefusedError `NOT_ALLOWED` on a client with restricted permissions.
   * @example
   * const largest = (await store.cluster.shards()).toSorted((a, b) => (b.bytes ?? 0) - (a.bytes ?? 0))[0]
   */
  async shards(options?: WaitOptions): Promise<readonly ShardInfo[]> {
    const { router, keeper } = this.#options
    const { signal, timeoutMs = attemptTimeoutMs } = checkOptions(waitShape, options)
    checkTimeout('timeoutMs', timeoutMs)
    const waitOptions = { timeoutMs, ...(signal && { signal }) }
    const nodes = router.map.nodes.map(({ id }) => id)
    const [sizes] = await Promise.all([
      this.#sizesOn(nodes, waitOptions),
      // If the meta group has no quorum, this node's own copy of the map is used.
      keeper.latest(waitOptions).catch(ignoreTransient),
    ])
    signal?.throwIfAborted()
    return assignmentsOf(router.map).map(({ shard, group, target }) => {
      // A group serves a shard slightly before the map says so.
      const info = { shard, group, ...sizes.get(shard) }
      return target === 0 || target === info.group ? info : { ...info, target }
    })
  }

  /** Asks nodes for the shards of the groups that they lead. A node that does not respond is skipped. */
  async #sizesOn(nodes: readonly NodeId[], options: { timeoutMs: number; signal?: AbortSignal }) {
    const sizes = new Map<number, Pick<ShardInfo, 'group' | 'keys' | 'bytes'>>()
    for (const outcome of await askNodes(this.#options, nodes, { ...loadQuery, ...options })) {
      if (outcome.failure !== undefined) ignoreTransient(outcome.error)
      for (const [group, , shards] of outcome.response ?? [])
        for (const [shard, , bytes, keys] of shards) sizes.set(shard, { group, keys, bytes })
    }
    return sizes
  }

  /**
   * Returns the latest 500 shard moves, oldest first. Completed moves are stored in the cluster, so reading them
   * backwards shows which group owned a shard earlier, and since when. Abandoned moves and the cost of each move come
   * from the nodes that drove them, and are missing for nodes that do not respond within `timeoutMs` (default: 1,000).
   *
   * @example
   * const { shard } = await store.cluster.explain('order 7')
   * console.log((await store.cluster.moves()).filter((move) => move.shard === shard && move.outcome === 'moved'))
   */
  async moves(options?: WaitOptions): Promise<readonly MoveReport[]> {
    const { router, keeper } = this.#options
    const { signal, timeoutMs = attemptTimeoutMs } = checkOptions(waitShape, options)
    checkTimeout('timeoutMs', timeoutMs)
    const waitOptions = { timeoutMs, ...(signal && { signal }) }
    const [, outcomes] = await Promise.all([
      // If the meta group has no quorum, this node's own copy of the map is used.
      keeper.latest(waitOptions).catch(ignoreTransient),
      askNodes(this.#options, router.currentNodes(), { ...waitOptions, method: reportsMethod, decode }),
    ])
    signal?.throwIfAborted()
    return mergeReports(
      router.map,
      outcomes.flatMap(({ response = [] }) => response as MoveReport[]),
    )
  }

  /**
   * Runs an operation under the caller's timeout and signal. `timeoutMessage` is the start of the timeout error's
   * message.
   */
  async #withDeadline(
    operation: (signal: AbortSignal) => Promise<unknown>,
    options: WaitOptions,
    timeoutMessage = 'The cluster map could not be changed',
  ): Promise<void> {
    const { runtime, requestTimeoutMs, whyWaiting } = this.#options
    const { signal, timeoutMs } = checkOptions(waitShape, options)
    const limitMs = timeoutMs ?? requestTimeoutMs
    checkTimeout('timeoutMs', limitMs)
    if (signal?.aborted) throw signal.reason
    const reason = () =>
      new UnavailableError(withReason(`${timeoutMessage} within ${limitMs} ms`, whyWaiting()), 'TIMEOUT')
    using linked = linkSignals([signal], { runtime, timeoutMs: limitMs, reason })
    await operation(linked.signal)
  }

  /**
   * Writes a point-in-time backup of all keys to a stream, and ends the stream. The cluster keeps serving; callers
   * pause once for a few milliseconds. If the backup contains a write, it also contains every write that was
   * acknowledged before that write started. The cluster records the time of a complete backup for its metrics. The
   * backup is encrypted with `encryptionKey`, or else with the key of `open`'s environment or of this node's `archive`.
   *
   * After a failure or an abort, the stream holds an incomplete backup, which `restore` rejects. The call then rejects
   * with the stream's error, the signal's reason, or one of these errors:
   *
   * @throws UnavailableError if a group or a node is unavailable for too long.
   * @throws RefusedError `WRONG_KEY` if the cluster's archive is encrypted, and this call has no key.
   * @throws OverloadedError if this node is already taking a backup.
   * @example
   * import { createWriteStream } from 'node:fs'
   *
   * await store.cluster.backup(createWriteStream('./backup', { flush: true, mode: 0o600 }))
   */
  async backup(writable: Writable, options?: BackupOptions): Promise<BackupProgress> {
    const checked = checkOptions(backupShapes.backup, options)
    const totals = await this.#backups.backup(writable, checked, this.#encryption)
    await this.#options.lastBackup.record(checked.signal)
    return totals
  }

  /** @internal Replaces the default key of `backup`, and the variables of `restore`. */
  useEnvironment(environment: BackupEnvironment): void {
    this.#environment = environment
    this.#encryption &&= { ...this.#encryption, readKey: environment.readKey }
  }

  /**
   * Like `backup`, for a reader that does not keep the backup, so that the metrics do not report one.
   *
   * @internal
   */
  async backupUnrecorded(writable: Writable, options: BackupOptions): Promise<BackupProgress> {
    return this.#backups.backup(writable, options)
  }

  /**
   * Restores a backup of any cluster or local store into this cluster, which must never have been written to. The
   * backup is verified first, and the cluster serves no requests until the restore is complete. If a restore is
   * interrupted, run it again with the same backup.
   *
   * `input` is a path, a stream such as `process.stdin`, or a function that opens a stream. It may be compressed with
   * gzip. It may also be an `s3://` URL, or an archive with a time: `{ from, at }`.
   *
   * The backup's age counts against the TTLs of its keys, unless `keepExpired` is set. The result says how many have
   * expired.
   *
   * @throws CorruptionError `BAD_BACKUP`, or RefusedError `NOT_EMPTY`, `WRONG_KEY` or `WRONG_PROTOCOL`. Nothing was
   * changed in these cases.
   * @throws UnavailableError if a group has no leader for too long.
   * @example
   * await store.cluster.restore('./backup')
   */
  async restore(input: RestoreInput, options?: RestoreOptions): Promise<RestoreSummary> {
    const source = this.#environment?.completeInput(input) ?? input
    return this.#backups.restore(source, checkOptions(backupShapes.restore, options))
  }

  /**
   * Compares the replicas of each group, one group after another, while the cluster keeps serving. Every replica reads
   * all its data and verifies its checksums. A replica that differs from a majority of its group's voters is rebuilt,
   * and the call waits for that. Without such a majority, the difference is only reported.
   *
   * Corruption and unreachable replicas do not make the call reject: see the report's `outcome`. By default there is no
   * timeout. A timeout or abort does not stop a rebuild that has started.
   *
   * @throws InvalidArgumentError if one of `groups` does not exist.
   * @throws RefusedError `NOT_ALLOWED` on a client with restricted permissions.
   * @throws UnavailableError `TIMEOUT` after `timeoutMs`.
   * @example
   * const { outcome, groups } = await store.cluster.check({ onProgress: ({ fraction }) => console.log(fraction) })
   */
  async check(options?: CheckOptions): Promise<CheckReport> {
    return this.#options.checks.check(checkOptions(clusterShapes.check, options))
  }

  /**
   * Transfers the leadership of a group to one of its voters. Resolves when that node is the leader.
   *
   * @throws InvalidArgumentError if the group does not exist, or if the node is not one of its voters.
   * @throws UnavailableError if the transfer does not complete in time.
   * @example
   * await store.cluster.transfer(1, 'b')
   */
  async transfer(group: number, to: NodeId, options?: WaitOptions): Promise<void> {
    const { router, requestTimeoutMs } = this.#options
    const { signal, timeoutMs = requestTimeoutMs } = checkOptions(waitShape, options)
    checkTimeout('timeoutMs', timeoutMs)
    checkArgument('to', to, string)
    if (!router.map.groups.some(({ id }) => id === group))
      throw new InvalidArgumentError(`The cluster has no group ${describe(group)}`)
    await requestTransfer(this.#options, group, to, timeoutMs, signal)
  }
}

publicMethods(Administration.prototype, { subject: 'internal' })

function ignoreTransient(error: unknown): void {
  if (!isTransient(error, { idempotent: false })) throw error
}
