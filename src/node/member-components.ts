/**
 * Builds the components of a member on its open resources, in three stages: its identity, its services, and its control
 * loops. Each component is given by name what its constructor declares, so this file shows who depends on whom.
 *
 * Invariants:
 * 1. A component is given only components that exist already. It reaches a later one through `MemberEvents`.
 * 2. Building is synchronous, so no request, timer or event meets a member that is half built.
 */

import type { EventEmitter } from 'node:events'
import type { ArchiverFactory } from '../backup/archive/archiver.js'
import { BackupService } from '../backup/service.js'
import { inBackground } from '../base/background.js'
import { UnavailableError } from '../base/errors.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import type { Timers } from '../base/timers.js'
import { Rebalancer } from '../cluster/balance/rebalancer.js'
import { Reconciler } from '../cluster/balance/reconciler.js'
import { ShardMover } from '../cluster/balance/shard-mover.js'
import { Bootstrapper } from '../cluster/bootstrap/bootstrapper.js'
import { InitialRestorer } from '../cluster/bootstrap/initial-restore.js'
import { hintsOf, type StartupSettings } from '../cluster/bootstrap/startup.js'
import { BackgroundChecks } from '../cluster/check/background-checks.js'
import { CheckState } from '../cluster/check/check-state.js'
import { RepairService } from '../cluster/check/repair-service.js'
import { ClusterClock } from '../cluster/cluster-clock.js'
import { ClusterSpace } from '../cluster/cluster-space.js'
import { OwnAddress } from '../cluster/discovery/own-address.js'
import { IdentityGuards } from '../cluster/identity/identity-guards.js'
import { OldCopyWatch } from '../cluster/identity/old-copy-watch.js'
import { IndexGuarding } from '../cluster/index-guarding.js'
import { serveTransfers, transferAllLeadership } from '../cluster/leadership-transfer.js'
import { MapKeeper, mapKey } from '../cluster/map-keeper.js'
import type { MemberContext } from '../cluster/member-context.js'
import { type Controller, Membership } from '../cluster/membership.js'
import { exchangeClocks } from '../cluster/peer-clocks.js'
import { serveLinkProbes } from '../cluster/survey.js'
import { DigestService } from '../engine/corruption/digest-service.js'
import type { GroupStatus } from '../engine/group-status.js'
import { DowntimeService } from '../engine/service/downtime.js'
import { ExpiryService } from '../engine/service/expiry.js'
import { IndexExpiry } from '../engine/service/index-expiry.js'
import { KvService } from '../engine/service/kv-service.js'
import type { Identity } from '../engine/storage/metadata/identity.js'
import { StorageCloser } from '../engine/storage/storage-closer.js'
import type { EngineTuning } from '../engine/tuning.js'
import { metaGroup } from '../protocol/entries/command.js'
import type { Limits } from '../protocol/limits.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { DirectChannel } from '../shard/client/request-channel.js'
import { Relay } from '../shard/relay.js'
import { Readiness } from '../status/readiness.js'
import type { Refusal } from '../transport/rpc/messenger.js'
import { archivedMember, checkEmptyStart } from './archiving.js'
import type { MemberParts } from './health.js'
import { closeInOrder } from './lifecycle.js'
import type { MemberOptions } from './options.js'
import { createKvClient, refreshIntervalMs } from './wiring.js'

/** How long a control loop waits for the latest map. */
const mapTimeoutMs = 2000

/** What a component tells those that are built after it. */
export interface MemberEvents {
  /** A replica has changed its role, term or leader. */
  status: [GroupStatus]
  /** A replica has caught up as the leader. */
  caughtUp: []
  /** The client has found its cluster map to be out of date. */
  mapStale: []
  /** The wall clock of another member may have changed. */
  peerClock: []
  /** A guard of the member's identity has stopped it. */
  stopped: []
}

/** The options of a member with their defaults applied, and what its components report to. */
export interface MemberSettings extends StartupSettings {
  readonly tuning: Required<EngineTuning>
  /** The timers that the options specify. They apply only when a cluster is bootstrapped. */
  readonly configuredTimers: PartialOptions<Timers>
  readonly limits: Limits
  readonly createArchiver: ArchiverFactory | undefined
  readonly events: EventEmitter<MemberEvents>
  readonly onLongDowntime: (error: unknown) => void
  readonly onRefused: (refusal: Refusal) => void
  readonly whyWaiting: () => string | undefined
}

/** The components that have to be opened asynchronously, and what was read from the data directory. */
interface Resources extends MemberContext {
  readonly identity: Identity
  /** Whether the data directory was empty. */
  readonly isNew: boolean
}

export interface Member extends Resources, MemberParts {
  readonly channel: DirectChannel
  readonly client: KvClient
  readonly clock: ClusterClock
  readonly keeper: MapKeeper
  readonly downtime: DowntimeService
  /** Leaves the cluster and closes every component. Runs all steps, and then rejects with the first failure. */
  close(): Promise<void>
  /** After `close` has settled: resolves when the data directory is unlocked, which a hung disk delays. */
  unlocked(): Promise<void>
}

type IdentityParts = ReturnType<typeof createIdentityParts>
type Services = ReturnType<typeof createServices>

/** Builds the components, registers their request handlers, and starts the membership. */
export function startMember(resources: Resources, options: MemberOptions, settings: MemberSettings): Member {
  const { runtime, messenger, directory, engine, host, timers } = resources
  const { events } = settings
  const identityParts = createIdentityParts(resources, options, settings)
  const services = createServices(resources, options, settings)
  const control = createControl(resources, options, settings, identityParts, services)
  const { bootstrapper, guards } = identityParts
  const { space, backups, digests, channel, relay, client, clock, expiry, downtime } = services
  const { keeper, checkState, readiness, archiver, controllers, membership } = control
  const stopLoops = () => {
    for (const controller of controllers) controller.close()
    expiry.close()
    downtime.close()
    space.close()
  }
  events.on('stopped', () => {
    stopLoops()
    inBackground(keeper.close())
  })
  space.reportWhile(() => membership.state === 'member')
  membership.start()
  events.on('caughtUp', () => downtime.wake())
  events.on('status', (status) => {
    for (const controller of controllers) controller.wake()
    downtime.wake()
    readiness.onStatus(status)
    client.onLeader(status.group, status.leader)
  })
  const storage = new StorageCloser(runtime, directory)
  const close = async () => {
    directory.space?.stopWaiting()
    if (archiver !== undefined) await archiver.finish()
    await membership.leave()
    guards.close()
    stopLoops()
    await closeInOrder([
      () => transferAllLeadership(host, runtime, 2 * timers.electionTimeoutMs),
      () => messenger.stopServing(),
      () => client.close(),
      () => channel.links.close(),
      () => engine.halt(),
      () =>
        storage.run(() =>
          closeInOrder([
            () => keeper.close(),
            () => membership.settled(),
            () => backups.close(),
            () => digests.close(),
            () => engine.close(),
          ]),
        ),
      () => messenger.close(),
      () => storage.run(() => directory.close()),
    ])
  }
  return {
    ...resources,
    bootstrapper,
    guards,
    space,
    channel,
    relay,
    client,
    clock,
    downtime,
    keeper,
    checkState,
    readiness,
    archiver,
    membership,
    close,
    unlocked: () => storage.settled,
  }
}

/** Creates the components that know who this member is, and that stop it if it is somebody else. */
function createIdentityParts(resources: Resources, options: MemberOptions, settings: MemberSettings) {
  const { nodeId, runtime, messenger, router, directory, engine, host, timers, identity, isNew, onNotice, onFailure } =
    resources
  const { bootstrap, seeds, clusterId, location, events, onRefused } = settings
  const listedAddress = bootstrap?.nodes?.find(({ id }) => id === nodeId)?.address
  const ownAddress = new OwnAddress({ nodeId, messenger, router, directory }, listedAddress, isNew)
  const bootstrapper = new Bootstrapper({
    runtime,
    messenger,
    router,
    directory,
    engine,
    timers,
    identity,
    ownAddress,
    bootstrap,
    seeds,
    clusterId,
    onNotice,
    onRefused,
    checkNewCluster: options.archive && ((signal) => checkEmptyStart(directory.location, options, signal)),
  })
  const directoryId = () => bootstrapper.identity.directoryId
  const hints = hintsOf({ id: nodeId, bootstrap, seeds, clusterId, location })
  const guards = new IdentityGuards({
    nodeId,
    runtime,
    messenger,
    router,
    directory,
    engine,
    host,
    timers,
    isNew,
    ownAddress,
    directoryId,
    hints,
    onFailure,
    onStop: () => events.emit('stopped'),
  })
  return { ownAddress, bootstrapper, directoryId, hints, guards }
}

/** Creates the services on the replicas, and the member's own KV client. */
function createServices(resources: Resources, options: MemberOptions, settings: MemberSettings) {
  const { nodeId, runtime, messenger, router, directory, engine, host, ownership, timers, onNotice } = resources
  const { limits, events, whyWaiting } = settings
  const { historyKeepMs, sessionTtlMs, snapshotChunkBytes: chunkBytes } = settings.tuning
  const { diskReserve, longDowntime } = options
  const space = new ClusterSpace({ nodeId, runtime, messenger, router, directory, host, diskReserve, onNotice })
  const service = new KvService({
    runtime,
    messenger,
    host,
    ownership,
    space,
    limits,
    historyKeepMs,
    isCorrupt: (group) => engine.isCorrupt(group),
  })
  const backups = new BackupService({ runtime, messenger, router, engine, space, chunkBytes })
  const digests = new DigestService({ nodeId, runtime, messenger, directory, engine, ownership, onNotice })
  const channel = new DirectChannel({ runtime, messenger, router, local: { nodeId, service } })
  const relay = new Relay({ runtime, messenger, router })
  channel.onReply((requestId, status, body) => relay.returnReply(requestId, status, body))
  const clock = new ClusterClock({ nodeId, runtime, messenger, router }, 'member')
  const client = createKvClient(options, {
    runtime,
    clock,
    channel,
    router,
    whyWaiting,
    onMapStale: () => events.emit('mapStale'),
    isPaused: directory.pendingAdmission()?.kind === 'founding',
  })
  const expiry = new ExpiryService({
    runtime,
    ownership,
    sessionTtlMs,
    source: host,
    transactions: { contention: service.contention, recovery: client.recovery },
    indexes: new IndexExpiry(client.kv, router),
    historyReaders: service.historyReaders,
  })
  const clockContext = { nodeId, runtime, messenger, router: engine.addresses }
  const downtime = new DowntimeService({
    nodeId,
    runtime,
    ownership,
    longDowntime,
    source: host,
    peers: exchangeClocks(
      clockContext,
      timers,
      () => clock.confirmedMs(),
      () => events.emit('peerClock'),
    ),
    location: directory.location,
    onRefused: settings.onLongDowntime,
  })
  events.on('peerClock', () => downtime.refresh())
  return { space, backups, digests, channel, relay, client, clock, expiry, downtime }
}

/** Creates the keeper of the cluster map, the control loops that act on it, and the membership that starts them. */
function createControl(
  resources: Resources,
  options: MemberOptions,
  { bootstrap, configuredTimers, createArchiver, events }: MemberSettings,
  { ownAddress, bootstrapper, directoryId, hints, guards: { clones } }: IdentityParts,
  { space, channel: { links }, client, clock }: Services,
) {
  const { nodeId, runtime, messenger, router, directory, engine, host, ownership, timers, isNew, onNotice, onFailure } =
    resources
  const { checkIntervalMs: intervalMs, deadAfterMs, zone } = options
  const readLocal = (key: Uint8Array) => host.replica(metaGroup)?.readLocal(key)
  const keeper = new MapKeeper({
    runtime,
    messenger,
    router,
    client,
    links,
    refreshIntervalMs,
    hints,
    onFailure,
    isHeld: () => messenger.isHeld,
    self: () => ({ nodeId, directoryId: directoryId(), address: ownAddress.address }),
    local: () => readLocal(mapKey),
    store: (encoded) => directory.storeMap(encoded),
  })
  events.on('mapStale', () => keeper.refreshSoon())
  const checkState = new CheckState({ runtime, router, client, readLocal, onNotice })
  new RepairService({ nodeId, runtime, messenger, router, engine })
  const readiness = new Readiness({ nodeId, runtime, messenger, router, engine, host, timers }, clones)
  const archiver = createArchiver?.(archivedMember({ nodeId, router, onNotice }, client))
  const guarding = new IndexGuarding({ runtime, router, host, keeper, kv: client.kv })
  const refreshMap = async () => {
    // A clone leads the groups in which its original is the only voter, and must not act on them.
    if (messenger.isHeld) throw new UnavailableError('No member has responded to this node yet')
    return keeper.latest({ timeoutMs: mapTimeoutMs })
  }
  const isFull = (node: string) => space.isFull(node)
  const controllers: Controller[] = [
    // The clocks do not depend on the replicas, whose changes wake the other loops.
    { start: () => clock.start(), wake: () => {}, close: () => clock.close() },
    readiness,
    new OldCopyWatch({ nodeId, runtime, messenger, router, engine, host, timers, refreshMap, onNotice }),
    new Reconciler({
      nodeId,
      runtime,
      messenger,
      router,
      directory,
      engine,
      host,
      timers,
      directoryId,
      refreshMap,
      onNotice,
      intervalMs: refreshIntervalMs,
    }),
    new ShardMover({
      nodeId,
      runtime,
      messenger,
      router,
      engine,
      host,
      ownership,
      isFull,
      refreshMap,
      onNotice,
      intervalMs: refreshIntervalMs,
      changeMap: (change, signal) => keeper.change(change, { signal }),
    }),
    new Rebalancer({
      nodeId,
      runtime,
      messenger,
      router,
      engine,
      host,
      ownership,
      directoryId,
      links,
      deadAfterMs,
      isFull,
      refreshMap,
      onNotice,
      intervalMs: refreshIntervalMs,
      // The next step is usually another node's, which would otherwise learn of it only from its next poll.
      changeMap: (change, signal) => keeper.changeAndAnnounce(change, { signal }),
    }),
    new BackgroundChecks({ nodeId, runtime, messenger, router, host, state: checkState, intervalMs, onNotice }),
    guarding,
    new InitialRestorer({ nodeId, runtime, clock, messenger, router, host, bootstrap, keeper, onNotice, onFailure }),
    ...(archiver === undefined ? [] : [archiver]),
  ]
  serveTransfers(messenger, host)
  serveLinkProbes({ nodeId, runtime, messenger, router })
  const membership = new Membership({
    nodeId,
    runtime,
    messenger,
    router,
    directory,
    engine,
    timers,
    configuredTimers,
    isNew,
    zone,
    client,
    keeper,
    ownAddress,
    bootstrapper,
    clones,
    controllers,
    onNotice,
    onFailure,
  })
  return { keeper, checkState, readiness, archiver, controllers, membership }
}
