/**
 * Membership: a node's own place in its cluster: its folder, its replicas, its copy of the map, and the client that
 * reaches all groups; from founding or joining (startup.ts) until it leaves.
 *
 * Invariants:
 * 1. A node takes part in nothing before its folder says, durably, who it is.
 * 2. One that was removed from the map stays out, and says so.
 * 3. A removed node closes only when its groups can do without it, or after `leaveTimeoutMs`.
 */

import { BackupService } from '../backup/service.js'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import { checkMemberLevel, protocol } from '../base/protocol.js'
import { type Timers, timersOf } from '../base/timers.js'
import { Engine } from '../engine/engine.js'
import type { GroupStatus } from '../engine/group-status.js'
import { metaGroup, metaShard } from '../engine/kv/codec/command.js'
import type { Limits } from '../engine/kv/limits.js'
import { Expiry } from '../engine/service/expiry.js'
import { KvService } from '../engine/service/kv-service.js'
import type { FoundationRecord } from '../engine/storage/directory/bootstrap-records.js'
import { DataFolder } from '../engine/storage/directory/data-directory.js'
import type { Entrance, Identity } from '../engine/storage/directory/identity.js'
import type { OnUpgrade } from '../engine/storage/directory/upgrade.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import type { EngineTuning } from '../engine/tuning.js'
import { KvClient, type KvClientOptions } from '../shard/client/kv-client.js'
import {
  checkFounders,
  checkNodeId,
  decodeClusterMap,
  encodeClusterMap,
  isAsFounded,
  levelOf,
  makeClusterMap,
  withNode,
  withTimedNode,
} from '../shard/map/cluster-map.js'
import { Router } from '../shard/router.js'
import { Messenger, type Refusal } from '../transport/rpc/messenger.js'
import type { Transport } from '../transport/transport.js'
import { handOver, serveTransfers } from './administration.js'
import { Growth } from './balance/rebalancer.js'
import { Reconciler } from './balance/reconciler.js'
import { ShardMover } from './balance/shard-mover.js'
import { placeOf } from './bootstrap/advertised-address.js'
import { type AwaitedFounder, Bindings, Founding } from './bootstrap/bootstrap.js'
import { OwnAddress } from './bootstrap/own-address.js'
import { checkQuestion } from './bootstrap/seeds.js'
import {
  type BeginningSettings,
  checkEntrance,
  checkGone,
  checkListed,
  checkNotRemoved,
  found,
  foundingReplicas,
  join,
  readBeginning,
  removedError,
} from './bootstrap/startup.js'
import { ClusterTimers } from './cluster-timers.js'
import { MapKeeper, mapKey, type Self } from './map-keeper.js'

export interface MembershipSettings extends BeginningSettings {
  readonly transport: Transport
  readonly tuning: EngineTuning
  /** What the options say of timers: it counts when a cluster is founded. */
  readonly timers: Partial<Timers>
  readonly limits: Limits
  readonly openDatabase: OpenDatabase | undefined
  readonly onUpgrade: OnUpgrade | undefined
  readonly client: Pick<
    KvClientOptions,
    'requestTimeoutMs' | 'attemptTimeoutMs' | 'sessionTtlMs' | 'maxWaitingOperations' | 'maxWaitingBytes'
  >
  readonly onFailure: (error: unknown) => void
  readonly onStatus: (status: GroupStatus) => void
  readonly onRefused: (refusal: Refusal) => void
}

/**
 * `founding`: it waits for the other founders; `joining`: for its place in the map; `member`: it has one; `removed`: it
 * has none any more, or another folder has taken its name.
 */
export type MembershipState = 'founding' | 'joining' | 'member' | 'removed'

/** How often a node looks for a later map, and at its groups. */
export const refreshIntervalMs = 1000
/** How long a reconciler waits for the latest map. */
const mapTimeoutMs = 2000
/**
 * How long a node that was removed stays when it is closed, at most, for groups that need it until others have taken
 * its places.
 */
const leaveTimeoutMs = 30_000
const leavePollMs = 10
const unknownCluster = new Uint8Array(8)

export class Membership {
  readonly nodeId: string
  readonly router: Router
  readonly timers: ClusterTimers
  readonly messenger: Messenger
  readonly engine: Engine
  readonly client: KvClient
  readonly keeper: MapKeeper
  readonly #settings: MembershipSettings
  readonly #folder: DataFolder
  readonly #reconciler: Reconciler
  readonly mover: ShardMover
  readonly #growth: Growth
  readonly #expiry: Expiry
  readonly #backups: BackupService
  readonly #ending = new AbortController()
  #identity: Identity
  #entrance: MembershipState = 'member'
  /** While the other founders have not all answered. */
  #founding: { readonly listId: string; readonly incarnation: number; readonly asker: Founding } | null = null
  /** Founding has ended, and the folder does not say so yet. */
  #isDeciding = false
  readonly #ownAddress: OwnAddress
  /** It was in the map when it came, or has come into it since. */
  #wasMember = false
  #hasToldRemoval = false
  #isTooOld = false
  #entering: Promise<void> = Promise.resolve()

  /** Opens the folder and everything on it. Rejects as `openNode` says; nothing stays open then. */
  static async open(settings: MembershipSettings): Promise<Membership> {
    const { id, bootstrap, transport, runtime, tuning, onFailure, onStatus, onRefused } = settings
    if (id !== undefined) checkNodeId(id)
    if (bootstrap?.nodes !== undefined) checkFounders(bootstrap.nodes)
    const own = timersOf(settings.timers)
    const folder = await DataFolder.open(
      settings.location,
      settings.openDatabase,
      tuning.cacheBytes,
      settings.onUpgrade,
    )
    folder.onFailure = onFailure
    let messenger: Messenger | null = null
    let engine: Engine | null = null
    try {
      let beginning = readBeginning(folder, id)
      const isNew = beginning === undefined
      if (beginning !== undefined) await checkNotRemoved(folder, beginning)
      // The list counts until the cluster is founded, and never again.
      const isOpenYet = isNew || folder.entrance()?.kind === 'founding'
      const listed =
        isOpenYet && bootstrap?.nodes !== undefined
          ? makeClusterMap({ ...bootstrap, nodes: bootstrap.nodes }, own)
          : undefined
      if (isNew) checkEntrance(settings, listed)
      const nodeId = beginning?.identity.nodeId ?? id ?? `node-${Buffer.from(runtime.randomBytes(6)).toString('hex')}`
      if (listed !== undefined) checkListed(nodeId, listed)
      const opened: Messenger = new Messenger({
        ...{ transport, runtime, clusterId: unknownCluster, nodeId, openMethods: ['describe', 'found', 'agree'] },
        clientMethods: ['describe', 'introduce'],
        onRefused: (refusal) => {
          // Others are in the cluster already, and count on this one.
          if (refusal.kind === 'not-open' && opened.clusterId.every((byte) => byte === 0)) return
          onRefused(refusal)
        },
      })
      messenger = opened
      messenger.handle('describe', () => {
        throw new UnavailableError(`node ${nodeId} has no cluster yet`)
      })
      let isOpen = false
      if (beginning === undefined) {
        if (listed === undefined) {
          // Whoever joins asks first, and whoever is alone knows its address only once it listens.
          await messenger.open()
          isOpen = true
        }
        beginning =
          bootstrap === undefined
            ? await join(folder, messenger, nodeId, settings)
            : await found(
                folder,
                nodeId,
                listed ?? makeClusterMap({ ...bootstrap, nodes: [{ id: nodeId, address: messenger.address }] }, own),
                listed !== undefined,
                runtime,
              )
      } else if (listed !== undefined) {
        await folder.foundBy({ ...folder.entrance()!, listId: listed.clusterId }, encodeClusterMap(listed))
        beginning = { ...beginning, map: listed }
      }
      const { identity, map } = beginning
      checkMemberLevel(`cluster ${map.clusterId}`, levelOf(map))
      messenger.setLevel(levelOf(map))
      if (folder.entrance()?.kind !== 'founding') messenger.setClusterId(Buffer.from(identity.clusterId, 'hex'))
      const router = new Router(map)
      const timers = new ClusterTimers(router, own)
      engine = await Engine.open({
        nodeId,
        folder,
        runtime,
        messenger,
        tuning,
        timers,
        addressOf: (node) => router.addressOf(node),
        onFailure,
        onStatus,
      })
      if (!isOpen) await messenger.open()
      // In this very turn, before anything can arrive.
      return new Membership(settings, folder, messenger, engine, router, timers, identity, isNew)
    } catch (error) {
      // Why it could not be opened says more than what goes wrong after that.
      for (const close of [() => engine?.close(), () => messenger?.close(), () => folder.close()])
        await Promise.resolve(close()).catch(() => {})
      throw error
    }
  }

  private constructor(
    settings: MembershipSettings,
    folder: DataFolder,
    messenger: Messenger,
    engine: Engine,
    router: Router,
    timers: ClusterTimers,
    identity: Identity,
    isNew: boolean,
  ) {
    const { runtime, bootstrap, seeds, limits, tuning } = settings
    this.#settings = settings
    this.#folder = folder
    this.messenger = messenger
    this.engine = engine
    this.router = router
    this.timers = timers
    this.#identity = identity
    this.nodeId = identity.nodeId
    this.#wasMember = isNew
    const entrance = folder.entrance()
    const listed = bootstrap?.nodes?.find(({ id }) => id === identity.nodeId)?.address
    const mapped = isNew || entrance?.kind === 'founding' ? undefined : router.node(identity.nodeId)?.address
    const place = placeOf({ listed, transport: messenger.address }, folder.whereabouts(), mapped)
    this.#ownAddress = new OwnAddress({ place, folder, messenger, map: () => router.map })
    const { ownership } = router
    const service = new KvService({
      host: engine.host,
      messenger,
      ownership,
      limits,
      runtime,
      historyKeepMs: tuning.historyKeepMs,
    })
    this.#expiry = new Expiry({ runtime, source: engine.host, ownership, sessionTtlMs: tuning.sessionTtlMs })
    const chunkBytes = tuning.snapshotChunkBytes
    this.#backups = new BackupService({ messenger, engine, ownership: router, runtime, chunkBytes })
    const local = { nodeId: this.nodeId, service }
    const onMapInDoubt = () => this.keeper.refreshSoon()
    this.client = new KvClient({
      ...settings.client,
      runtime,
      messenger,
      router,
      limits,
      local,
      onMapInDoubt,
      isHeld: entrance?.kind === 'founding',
      whyWaiting: () => this.whyWaiting,
    })
    this.keeper = new MapKeeper({
      ...{ runtime, messenger, router, refreshIntervalMs },
      client: this.client,
      hints: [
        ...(bootstrap?.nodes ?? []).flatMap(({ id, address }) => (id === identity.nodeId ? [] : [address])),
        ...seeds,
      ],
      self: () => this.#self,
      local: () => engine.host.replica(metaGroup)?.machine.read(metaShard, mapKey),
      store: (encoded) => folder.storeMap(encoded),
      onFailure: settings.onFailure,
    })
    this.#reconciler = new Reconciler({
      ...{ nodeId: this.nodeId, runtime, messenger, router, host: engine.host, lives: engine.lives },
      refreshMap: () => this.keeper.latest({ timeoutMs: mapTimeoutMs }),
      timers,
      intervalMs: refreshIntervalMs,
    })
    const following = {
      ...{ runtime, messenger, router, ownership, host: engine.host, intervalMs: refreshIntervalMs },
      refreshMap: () => this.keeper.latest({ timeoutMs: mapTimeoutMs }),
      changeMap: (change: Parameters<MapKeeper['change']>[0], signal: AbortSignal) =>
        this.keeper.change(change, { signal }),
    }
    this.mover = new ShardMover(following)
    this.#growth = new Growth({ ...following, lives: engine.lives, self: () => this.#identity })
    const bindings = new Bindings({
      nodeId: this.nodeId,
      waiting: () => this.#founding && { ...this.#founding, first: this.#founding.asker.first },
      isDeciding: () => this.#isDeciding,
      isJoining: () => this.#entrance === 'joining',
      clusterId: () => this.#identity.clusterId,
      foundation: () => this.#foundation,
      listId: () => this.#foundation?.listId ?? this.#identity.originId,
      incarnationOf: (nodeId) => router.node(nodeId)?.incarnation,
      binding: (founder) => folder.binding(founder),
      bind: (founder, incarnation) => folder.bind(founder, incarnation),
      map: () => encodeClusterMap(router.map),
      nodes: () =>
        this.#founding?.asker.nodes ??
        router.map.nodes.map(({ id, address }) => ({ id, address: router.addressOf(id) ?? address })),
      onHeard: (nodeId, address) => this.#founding?.asker.heard(nodeId, address),
      onStranger: (from, detail) => settings.onRefused({ kind: 'wrong-cluster', from, detail }),
    })
    const whenEntered = <T>(answer: () => T): T => {
      if (this.#entrance === 'founding')
        throw new UnavailableError(`node ${this.nodeId} has no cluster yet: ${this.whyWaiting}`)
      return answer()
    }
    serveTransfers(messenger, engine.host)
    messenger.handle('found', (from, request) => bindings.answer(from.address, request))
    messenger.handle('agree', (from, request) => bindings.agree(from.address, request))
    messenger.handle('describe', (_from, request) =>
      whenEntered(() => {
        checkQuestion(request)
        return encodeClusterMap(router.map)
      }),
    )
    messenger.handle('introduce', ({ identity }, request) =>
      whenEntered(() => this.keeper.answer(request, identity?.rights === undefined)),
    )
    router.onUpdate(() => {
      this.#followLevel()
      this.#tellRemoval()
    })
    if (entrance?.kind === 'founding') {
      this.#entrance = 'founding'
      this.#entering = this.#found(entrance).catch((error: unknown) => {
        if (!this.#ending.signal.aborted) settings.onFailure(error)
      })
    } else this.#enter(entrance?.kind === 'joining')
  }

  /** This node, as others should know it. */
  get #self(): Self {
    const { nodeId, incarnation } = this.#identity
    return { nodeId, incarnation, address: this.#ownAddress.address }
  }

  /**
   * By which list this node took part as a founder; null when it joined, was recovered, or began alone. Folders of an
   * earlier version say so only as long as their map does.
   */
  get #foundation(): FoundationRecord | null {
    const { incarnation, originId } = this.#identity
    if (incarnation !== 0) return null
    const recorded = this.#folder.foundation()
    if (recorded !== undefined) return recorded
    const { map } = this.router
    return {
      listId: originId,
      map: isAsFounded(map) ? encodeClusterMap({ ...map, clusterId: originId }) : new Uint8Array(0),
    }
  }

  /** Where its data folder really is. */
  get location(): string {
    return this.#folder.location
  }

  /** The founders that this one waits for. */
  get waitingFor(): readonly AwaitedFounder[] {
    return this.#founding?.asker.awaited ?? []
  }

  /** The same as a text for errors; undefined when it waits for none. */
  get whyWaiting(): string | undefined {
    const { waitingFor } = this
    if (waitingFor.length === 0) return undefined
    return `waiting for ${waitingFor.map(({ id, address, reason }) => `founder ${id} at ${address} (${reason})`).join(', ')}`
  }

  /** Of the cluster that it is in; empty while that is not known. */
  get clusterId(): string {
    return this.#founding === null ? this.router.map.clusterId : ''
  }

  get state(): MembershipState {
    if (this.#entrance !== 'member') return this.#entrance
    return this.router.node(this.nodeId)?.incarnation === this.#identity.incarnation ? 'member' : 'removed'
  }

  /** Founds the cluster with the others, or joins it when one of them is in it and knows no place for this folder. */
  async #found({ incarnation, listId = this.#identity.originId }: Entrance): Promise<void> {
    const { runtime, onRefused, bootstrap, seeds } = this.#settings
    const { messenger, router, nodeId } = this
    const asker = new Founding({
      ...{ runtime, messenger, listId, nodeId, incarnation },
      founders: router.map.nodes,
      seeds: bootstrap === undefined ? seeds : [],
      signal: this.#ending.signal,
      onRefused: (from, error) => onRefused({ kind: 'refused-by-peer', from, detail: error.message }),
    })
    this.#founding = { listId, incarnation, asker }
    // Should it move before all have come, that must show: nobody gets an answer before.
    this.#isDeciding = true
    await this.#ownAddress.remember()
    this.#isDeciding = false
    const outcome = await asker.run()
    this.#isDeciding = true
    const { shards, groups } = router.map
    if (outcome.kind === 'other-list') {
      // Somebody took part by a list that this node has answered to, before it was given the present one.
      const next: Entrance = { kind: 'founding', incarnation, listId: outcome.foundation.listId }
      const map = decodeClusterMap(outcome.foundation.map)
      await this.#folder.foundBy(next, outcome.foundation.map)
      router.replace(map)
      this.timers.follow(map)
      this.#isDeciding = false
      return this.#found(next)
    }
    if (outcome.kind === 'founded') {
      const { clusterId } = outcome
      const map = { ...router.map, clusterId }
      const records = foundingReplicas(map, nodeId)
      const identity = { ...this.#identity, clusterId }
      await this.#folder.claim(identity, encodeClusterMap(map), records, null, {
        listId,
        map: encodeClusterMap({ ...map, clusterId: listId }),
      })
      this.#identity = identity
      router.replace(map)
      this.#ownAddress.reachedAt(asker.reachedAt)
      for (const { id, address } of asker.nodes) router.answered(id, address)
      // The others wait for this one's word, and need not wait until its replicas are loaded.
      this.#founding = null
      this.#isDeciding = false
      messenger.setClusterId(Buffer.from(clusterId, 'hex'))
      await this.engine.lives.startAll(records)
    } else {
      const map = decodeClusterMap(outcome.map)
      checkMemberLevel(`cluster ${map.clusterId}`, levelOf(map))
      messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
      await checkGone(map, messenger)
      this.#identity = { ...this.#identity, clusterId: map.clusterId, incarnation }
      await this.#folder.claim(this.#identity, outcome.map, [], { kind: 'joining', incarnation })
      router.replace(map)
      this.timers.follow(map)
    }
    this.#founding = null
    this.#isDeciding = false
    this.#wasMember = true
    if (this.#ending.signal.aborted) return
    messenger.setClusterId(Buffer.from(this.#identity.clusterId, 'hex'))
    const isOther = router.shards !== shards || router.map.groups.length !== groups.length
    this.#enter(outcome.kind === 'known', isOther)
  }

  /** Takes part from now on. `isOther`: the cluster has other shards or groups than this node's options said. */
  #enter(isJoining: boolean, isOther = false): void {
    this.#entrance = isJoining ? 'joining' : 'member'
    // The list is of a time when an earlier folder of this node was where it says.
    if (isJoining) this.#ownAddress.doubt()
    if (!this.#ownAddress.isInDoubt) this.keeper.start()
    this.#reconciler.start()
    this.mover.start()
    this.#growth.start()
    this.client.release(
      isOther
        ? new UnavailableError('this node came into a cluster with other shards than its options say: ask again')
        : null,
    )
    this.#tellRemoval()
    this.#entering = this.#announce(isJoining).catch((error: unknown) => {
      if (!(error instanceof ClosedError)) this.#settings.onFailure(error)
    })
  }

  /** Puts this node, or its new address, into the map. A node that was removed from it stays out. */
  async #announce(isJoining: boolean): Promise<void> {
    if (this.#ownAddress.isInDoubt) {
      await this.#ownAddress.tryListed()
      this.keeper.start()
    }
    await this.#ownAddress.remember()
    const { nodeId, incarnation, address } = this.#self
    await this.keeper.change((map) => {
      const isKnown = map.nodes.find(({ id }) => id === nodeId)?.incarnation === incarnation
      return isKnown || isJoining
        ? withNode(map, { id: nodeId, address, incarnation, latest: protocol.latest }, this.timers)
        : null
    })
    // By now the folder has the cluster's timers, and the next start is by these.
    if (this.timers.isClusters && this.router.map.untimed?.includes(nodeId))
      await this.keeper.change((map) => withTimedNode(map, nodeId))
    this.#tellTimers()
    if (isJoining) {
      await this.#folder.entered()
      this.#entrance = 'member'
    }
    this.#tellRemoval()
    this.#wasMember = true
  }

  /** Options that are not obeyed must not look as if they were. */
  #tellTimers(): void {
    const text = this.timers.whyIgnored(this.#settings.timers)
    if (text !== null) process.emitWarning(`quorate: node ${this.nodeId} ${text}`, { code: 'QUORATE_TIMERS' })
  }

  /**
   * From now on what the level brought is written and sent. A node that went back to an earlier release while it was
   * away may be too old by now.
   */
  #followLevel(): void {
    const { level, map } = this.router
    this.messenger.setLevel(level)
    if (level <= protocol.latest || this.#isTooOld) return
    this.#isTooOld = true
    try {
      checkMemberLevel(`cluster ${map.clusterId}`, level)
    } catch (error) {
      this.#settings.onFailure(error)
    }
  }

  /**
   * A node that was removed while it was away has to be told apart from one that is well; one that is removed while it
   * runs was meant to be.
   */
  #tellRemoval(): void {
    if (this.#wasMember || this.#hasToldRemoval || this.state !== 'removed') return
    this.#hasToldRemoval = true
    this.#settings.onFailure(removedError(this.#folder.location, this.#identity))
  }

  /** A replica here changed its role, term or leader. */
  statusChanged(): void {
    this.#reconciler.wake()
    this.mover.wake()
    this.#growth.wake()
  }

  /** Waits until no group needs a node that was removed: its vote may be the one that lets it go. */
  async #leave(): Promise<void> {
    const { runtime } = this.#settings
    if (this.#entrance !== 'member') return
    // It may have been removed a moment ago. One that went then without knowing it could take the last vote along.
    if (this.state === 'member') await this.keeper.catchUp(2 * this.timers.electionTimeoutMs)
    const endMs = runtime.nowMs() + leaveTimeoutMs
    const isNeeded = () => this.state === 'removed' && this.engine.host.replicas.some(({ stopped }) => !stopped)
    while (isNeeded() && runtime.nowMs() < endMs) await pause(runtime, leavePollMs)
  }

  /** Stops everything and closes the folder; runs every step, and rejects with the first failure. */
  async close(): Promise<void> {
    this.#ending.abort(new ClosedError('the node is closed'))
    await this.#leave()
    this.#reconciler.close()
    this.mover.close()
    this.#growth.close()
    this.#expiry.close()
    const { runtime } = this.#settings
    const steps = [
      () => handOver(this.engine.host, runtime, 2 * this.timers.electionTimeoutMs),
      () => this.client.close(),
      () => this.keeper.close(),
      () => this.#entering,
      () => this.#backups.close(),
      () => this.engine.close(),
      () => this.messenger.close(),
      () => this.#folder.close(),
    ]
    const failures: unknown[] = []
    for (const step of steps) {
      try {
        await step()
      } catch (error) {
        failures.push(error)
      }
    }
    if (failures.length > 0) throw failures[0]
  }
}
