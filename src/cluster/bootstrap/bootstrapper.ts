/**
 * Bootstrapper owns a node's identity while the initial members form a cluster. It runs the bootstrap protocol
 * (bootstrap.ts), makes the outcome durable, and answers the other initial members (bindings.ts). It keeps answering
 * after the bootstrap, because an initial member may start late or come back with an empty data directory.
 *
 * Invariant: no bootstrap request is answered while this node's own state is being made durable.
 */

import { messageOf } from '../../base/errors.js'
import { failureFields } from '../../base/notice-fields.js'
import { checkMemberVersion } from '../../base/protocol.js'
import type { BootstrapRecord, Identity, PendingAdmission } from '../../engine/storage/metadata/identity.js'
import { beginningAt, protocolVersionOf, withVersionAtLeast } from '../../shard/map/cluster-map.js'
import { hasInitialLayout } from '../../shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../shard/map/map-codec.js'
import type { Refusal } from '../../transport/rpc/messenger.js'
import type { OwnAddress } from '../discovery/own-address.js'
import { checkExpectedCluster, checkRunningCluster } from '../discovery/seeds.js'
import type { MemberContext } from '../member-context.js'
import { Bindings } from './bindings.js'
import { type AwaitedFounder, BootstrapProtocol } from './bootstrap.js'
import type { BootstrapRequest } from './bootstrap-messages.js'
import { restoreListId, withRestore } from './initial-restore.js'
import { checkIdNotInUse, initialReplicas, prefersSeeds, type StartupSettings } from './startup.js'

export interface BootstrapperOptions
  extends Pick<MemberContext, 'runtime' | 'messenger' | 'router' | 'directory' | 'engine' | 'timers' | 'onNotice'>,
    Pick<StartupSettings, 'bootstrap' | 'seeds' | 'clusterId'> {
  readonly ownAddress: OwnAddress
  /** The identity that the data directory holds at startup. */
  readonly identity: Identity
  readonly onRefused: (refusal: Refusal) => void
  /** Rejects for as long as this node objects to a new, empty cluster. */
  readonly checkNewCluster?: ((signal: AbortSignal) => Promise<void>) | undefined
}

export interface BootstrapResult {
  /** The cluster exists without this data directory, so the node has to join it. */
  readonly mustJoin: boolean
}

export class Bootstrapper {
  readonly #options: BootstrapperOptions
  readonly #bindings: Bindings
  #identity: Identity
  #isJoining = () => false
  /** The running protocol; null unless this node is waiting for other initial members. */
  #pending: { readonly listId: string; readonly directoryId: number; readonly protocol: BootstrapProtocol } | null =
    null
  /** Whether a state change is being written to the data directory. */
  #isPersisting = false

  constructor(options: BootstrapperOptions) {
    this.#options = options
    this.#identity = options.identity
    this.#bindings = this.#createBindings()
  }

  /** The node's current identity. Its cluster id and directory id can change until the bootstrap has ended. */
  get identity(): Identity {
    return this.#identity
  }

  /** The id of the node's cluster; empty while it is not known. */
  get clusterId(): string {
    return this.#pending === null ? this.#options.router.map.clusterId : ''
  }

  /** The initial members that this node is waiting for. */
  get waitingFor(): readonly AwaitedFounder[] {
    return this.#pending?.protocol.awaited ?? []
  }

  /** `waitingFor` as a fragment of an error message; undefined if the node is not waiting. */
  get whyWaiting(): string | undefined {
    const { waitingFor } = this
    if (waitingFor.length === 0) return undefined
    return `waiting for ${waitingFor.map(({ id, address, reason }) => `initial member ${id} at ${address} (${reason})`).join(', ')}`
  }

  /**
   * The list by which this node took part in the bootstrap; null if it joined or was recovered. A directory of
   * 0.1.0-preview has no such record, and yields the initial map only while its map is unchanged.
   */
  get #bootstrapRecord(): BootstrapRecord | null {
    const { directoryId, originId } = this.#identity
    if (directoryId !== 0) return null
    const recorded = this.#options.directory.bootstrapRecord()
    if (recorded !== undefined) return recorded
    const { map } = this.#options.router
    return {
      listId: originId,
      map: hasInitialLayout(map) ? encodeClusterMap({ ...map, clusterId: originId }) : new Uint8Array(0),
    }
  }

  /** Registers the handlers of `found` and `agree`. `isJoining` returns whether the node waits to enter the map. */
  serve(isJoining: () => boolean): void {
    const { messenger } = this.#options
    this.#isJoining = isJoining
    messenger.handle('found', (from, request) => this.#bindings.handleFound(from.address, request))
    messenger.handle('agree', (from, request) => this.#bindings.handleAgree(from.address, request))
  }

  #createBindings(): Bindings {
    const { directory, router, onRefused } = this.#options
    return new Bindings({
      nodeId: this.#identity.nodeId,
      waiting: () => {
        if (this.#pending === null) return null
        const { listId, directoryId, protocol } = this.#pending
        return { listId, directoryId, firstDirectoryId: protocol.firstDirectoryId }
      },
      isPersisting: () => this.#isPersisting,
      isJoining: () => this.#isJoining(),
      clusterId: () => this.#identity.clusterId,
      protocolVersion: () => router.protocolVersion,
      bootstrapRecord: () => this.#bootstrapRecord,
      listId: () => this.#bootstrapRecord?.listId ?? this.#identity.originId,
      directoryIdOf: (nodeId) => router.node(nodeId)?.directoryId,
      binding: (nodeId) => directory.binding(nodeId),
      bind: (nodeId, directoryId) => directory.bind(nodeId, directoryId),
      map: () => encodeClusterMap(withVersionAtLeast(router.map)),
      // The requester concludes from its own entry whether its listed address is wrong (own-address.ts).
      nodes: (requester) =>
        this.#pending?.protocol.nodes ??
        router.currentNodes().map(({ id, address }) => ({
          id,
          address: id === requester ? (router.respondedAt(id) ?? address) : address,
        })),
      onPeerSeen: (nodeId, address) => this.#pending?.protocol.recordAddress(nodeId, address),
      shareBackup: (request) => this.#shareBackup(request),
      onListMismatch: (from, detail) => onRefused({ kind: 'wrong-cluster', from, detail }),
    })
  }

  /** If a peer has this node's list with a backup, this node adopts it. In the opposite case the peer will do so. */
  #shareBackup({ listId, backupId }: BootstrapRequest): boolean {
    if (this.#pending === null) return false
    const { map } = this.#options.router
    if (map.restore !== undefined) return restoreListId(listId, map.restore.backupId) === this.#pending.listId
    if (backupId === undefined || restoreListId(this.#pending.listId, backupId) !== listId) return false
    this.#pending.protocol.switchList({ listId, map: encodeClusterMap(withRestore(map, backupId)) })
    return true
  }

  /**
   * Bootstraps the cluster with the other initial members, or prepares to join it if it exists already without this
   * data directory. Unless `signal` has aborted, `onDone` is called synchronously with the last state change, so that
   * no request is answered between the two.
   */
  async run(
    { directoryId, listId = this.#identity.originId }: PendingAdmission,
    signal: AbortSignal,
    onDone: (result: BootstrapResult) => void,
  ): Promise<void> {
    const { runtime, directory, messenger, engine, router, timers, ownAddress, seeds, onRefused, onNotice } =
      this.#options
    const { nodeId } = this.#identity
    const protocol = new BootstrapProtocol({
      runtime,
      messenger,
      listId,
      nodeId,
      directoryId,
      bindings: this.#bindings,
      backupId: router.map.restore?.backupId,
      initialMembers: router.map.nodes,
      seeds: prefersSeeds(this.#options) ? seeds : [],
      signal,
      checkNewCluster: router.map.restore === undefined ? this.#options.checkNewCluster : undefined,
      onObjection: (error) =>
        onNotice('warn', `the cluster is not created: ${messageOf(error)}`, failureFields('ARCHIVE_FAILED', error)),
      onRefused: (from, error) => onRefused({ kind: 'refused-by-peer', from, detail: error.message }),
    })
    this.#pending = { listId, directoryId, protocol }
    // The address must be durable before any request is answered, so that a move during the bootstrap is detected.
    this.#isPersisting = true
    await ownAddress.persist()
    this.#isPersisting = false
    const outcome = await protocol.run()
    this.#isPersisting = true
    if (outcome.kind === 'other-list') {
      // Another node has bootstrapped with a list that this node confirmed before it got its current list, or has a
      // backup.
      const next: PendingAdmission = { kind: 'founding', directoryId, listId: outcome.record.listId }
      const map = decodeClusterMap(outcome.record.map)
      await directory.switchBootstrapList(next, outcome.record.map)
      router.replace(map)
      timers.adopt(map)
      this.#isPersisting = false
      return this.run(next, signal, onDone)
    }
    if (outcome.kind === 'bootstrapped') {
      const { clusterId, protocolVersion } = outcome
      checkExpectedCluster('The unfinished bootstrap', clusterId, this.#options.clusterId)
      const map = beginningAt({ ...router.map, clusterId }, protocolVersion)
      checkMemberVersion(`cluster ${clusterId}`, protocolVersionOf(map))
      const records = initialReplicas(map, nodeId)
      const identity = { ...this.#identity, clusterId }
      await directory.assign(identity, encodeClusterMap(map), records, null, {
        listId,
        map: encodeClusterMap({ ...router.map, clusterId: listId }),
      })
      this.#identity = identity
      router.replace(map)
      ownAddress.reachedAt(protocol.reachedAt)
      for (const { id, address } of protocol.nodes) router.recordResponse(id, address)
      // The other members wait for this node's decision, and need not also wait until its replicas are loaded.
      this.#pending = null
      this.#isPersisting = false
      messenger.setClusterId(Buffer.from(clusterId, 'hex'))
      await engine.incarnations.startAll(records)
    } else {
      const map = decodeClusterMap(outcome.map)
      checkExpectedCluster('Another initial member', map.clusterId, this.#options.clusterId)
      checkRunningCluster(map)
      checkMemberVersion(`cluster ${map.clusterId}`, protocolVersionOf(map))
      messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
      await checkIdNotInUse(map, messenger)
      this.#identity = { ...this.#identity, clusterId: map.clusterId, directoryId }
      await directory.assign(this.#identity, outcome.map, [], { kind: 'joining', directoryId })
      router.replace(map)
      timers.adopt(map)
    }
    this.#pending = null
    this.#isPersisting = false
    if (signal.aborted) return
    messenger.setClusterId(Buffer.from(this.#identity.clusterId, 'hex'))
    onDone({ mustJoin: outcome.kind === 'known' })
  }
}
