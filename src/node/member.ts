/**
 * Opens the components of a member: its data directory, its messenger and its engine, and the services, the client and
 * the control loops on them. They all run in one thread, which is the application's (assemble-member.ts) or their own
 * (thread/engine-thread.ts).
 *
 * Invariants:
 * 1. A node takes part in nothing before its identity is durable in its data directory.
 * 2. The messenger serves requests only between the registration of all handlers and the closing of their components.
 */

import type { ArchiverFactory } from '../backup/archive/archiver.js'
import { BackupService } from '../backup/service.js'
import { inBackground } from '../base/background.js'
import { UnavailableError } from '../base/errors.js'
import type { ReportNotice } from '../base/notice-fields.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { withDefaults } from '../base/options/options.js'
import { checkMemberVersion } from '../base/protocol.js'
import { systemRuntime } from '../base/runtime.js'
import { type Timers, timersOf } from '../base/timers.js'
import { waitAtMost } from '../base/waiting.js'
import { Rebalancer } from '../cluster/balance/rebalancer.js'
import { Reconciler } from '../cluster/balance/reconciler.js'
import { ShardMover } from '../cluster/balance/shard-mover.js'
import { Bootstrapper } from '../cluster/bootstrap/bootstrapper.js'
import { InitialRestorer } from '../cluster/bootstrap/initial-restore.js'
import { applyStartupPlan, hintsOf, planStartup, type StartupSettings } from '../cluster/bootstrap/startup.js'
import { BackgroundChecks } from '../cluster/check/background-checks.js'
import { CheckState } from '../cluster/check/check-state.js'
import { RepairService } from '../cluster/check/repair-service.js'
import { ClusterSpace } from '../cluster/cluster-space.js'
import { ClusterTimers } from '../cluster/cluster-timers.js'
import { OwnAddress } from '../cluster/discovery/own-address.js'
import { IdentityGuards } from '../cluster/identity/identity-guards.js'
import { OldCopyWatch } from '../cluster/identity/old-copy-watch.js'
import { IndexGuarding } from '../cluster/index-guarding.js'
import { serveTransfers, transferAllLeadership } from '../cluster/leadership-transfer.js'
import { MapKeeper, mapKey } from '../cluster/map-keeper.js'
import type { BalanceContext, MemberContext } from '../cluster/member-context.js'
import { type Controller, Membership } from '../cluster/membership.js'
import { exchangeClocks } from '../cluster/peer-clocks.js'
import { statusMethod } from '../cluster/peer-status.js'
import { serveLinkProbes } from '../cluster/survey.js'
import { DigestService } from '../engine/corruption/digest-service.js'
import { Engine } from '../engine/engine.js'
import type { GroupStatus } from '../engine/group-status.js'
import { DowntimeService } from '../engine/service/downtime.js'
import { ExpiryService } from '../engine/service/expiry.js'
import { IndexExpiry } from '../engine/service/index-expiry.js'
import { KvService } from '../engine/service/kv-service.js'
import type { FileCalls } from '../engine/storage/log/file-calls.js'
import type { Identity } from '../engine/storage/metadata/identity.js'
import { StorageCloser } from '../engine/storage/storage-closer.js'
import { defaultTuning, type EngineTuning, maxHistoryKeepMs } from '../engine/tuning.js'
import { metaGroup } from '../protocol/entries/command.js'
import { type Limits, limitsOf } from '../protocol/limits.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { DirectChannel } from '../shard/client/request-channel.js'
import { protocolVersionOf } from '../shard/map/cluster-map.js'
import { checkInitialMembers, checkNodeId } from '../shard/map/map-checks.js'
import { Relay } from '../shard/relay.js'
import { Router } from '../shard/router.js'
import type { Notices } from '../status/notices.js'
import { Readiness } from '../status/readiness.js'
import { groupHealthMethod } from '../status/remote-groups.js'
import { Messenger, type Refusal } from '../transport/rpc/messenger.js'
import type { Transport } from '../transport/transport.js'
import { archivedMember, checkEmptyStart, checkRestoreOfOwnArchive, prepareArchiver } from './archiving.js'
import { admitStartupPlan } from './first-start.js'
import type { MemberParts } from './health.js'
import { type Closer, closeInOrder } from './lifecycle.js'
import { openDataDirectory } from './open-directory.js'
import type { MemberOptions } from './options.js'
import { createKvClient, defaultRequestTimeoutMs, peerAt, refreshIntervalMs, watchPeers } from './wiring.js'

/** How long a control loop waits for the latest map. */
const mapTimeoutMs = 2000
const unknownCluster = new Uint8Array(8)

/** The thread in which a member runs, as the member sees it. */
export interface MemberEnvironment {
  readonly notices: Notices
  /** How the Raft log is written. Default: through the thread pool of Node.js. */
  readonly logCalls?: FileCalls
  /** `corruptGroup` is set if only that group's replica has failed. */
  readonly onFailure: (error: unknown, corruptGroup?: number) => void
  readonly onStatus: (status: GroupStatus) => void
  readonly onRefused: (refusal: Refusal) => void
  readonly whyWaiting: () => string | undefined
}

/** The options of a member with their defaults applied, and the callbacks through which its components report. */
interface MemberSettings extends StartupSettings, MemberEnvironment {
  readonly tuning: Required<EngineTuning>
  /** The timers that the options specify. They apply only when a cluster is bootstrapped. */
  readonly configuredTimers: PartialOptions<Timers>
  readonly limits: Limits
  /** Tells the logger the node's id, which the options may lack. */
  readonly onNodeId: (nodeId: string) => void
  readonly onNotice: ReportNotice
  readonly createArchiver: ArchiverFactory | undefined
  readonly onCaughtUp: () => void
  readonly onLongDowntime: (error: unknown) => void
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
  readonly keeper: MapKeeper
  readonly controllers: readonly Controller[]
  readonly downtime: DowntimeService
  /** Leaves the cluster and closes every component. Runs all steps, and then rejects with the first failure. */
  close(): Promise<void>
  /** After `close` has settled: resolves when the data directory is unlocked, which a hung disk delays. */
  unlocked(): Promise<void>
}

/**
 * Opens a member. If it rejects, nothing stays open. The caller registers its own request handlers, and then calls
 * `messenger.startServing`.
 */
export async function openMember(options: MemberOptions, environment: MemberEnvironment): Promise<Member> {
  const { location, id, runtime = systemRuntime, bootstrap, requestTimeoutMs = defaultRequestTimeoutMs } = options
  const { notices } = environment
  let opened: Member | undefined
  const openTimeoutMs = options.openTimeoutMs ?? requestTimeoutMs
  const onFailure = (error: unknown, corruptGroup?: number) => {
    notices.reportFailure(error, corruptGroup)
    environment.onFailure(error, corruptGroup)
  }
  const refused = Promise.withResolvers<unknown>()
  let onLongDowntime = refused.resolve
  notices.nodeId = id ?? ''
  const member = await openComponents(options, {
    ...environment,
    location,
    runtime,
    id,
    clusterId: options.clusterId,
    seeds: options.seeds ?? [],
    bootstrap: bootstrap === true ? {} : bootstrap || undefined,
    createArchiver: options.archive && (await prepareArchiver(options.archive)),
    tuning: tuningOf(options.tuning),
    configuredTimers: options.tuning ?? {},
    limits: limitsOf(options.limits),
    openTimeoutMs,
    onFailure,
    onCaughtUp: () => opened?.downtime.wake(),
    onLongDowntime: (error) => onLongDowntime(error),
    onStatus: (status) => {
      for (const controller of opened?.controllers ?? []) controller.wake()
      opened?.downtime.wake()
      opened?.readiness.onStatus(status)
      opened?.client.onLeader(status.group, status.leader)
      notices.reportLeader(status.group, status.leader)
      environment.onStatus(status)
    },
    onNodeId: (nodeId) => {
      notices.nodeId = nodeId
    },
    onNotice: notices.report,
    onRefused: (refusal) => {
      notices.reportRefusal(refusal)
      environment.onRefused(refusal)
    },
  })
  opened = member
  const { router, messenger, channel, engine } = member
  watchPeers(messenger, router, notices, channel.links)
  messenger.onPeerState((address, state, nodeId, _reason, isDown) => {
    const peer = peerAt(router, address, nodeId)
    if (state === 'lost' && peer !== undefined) engine.host.peerLost(peer, isDown === true)
  })
  try {
    await member.guards.start()
    // The wait is limited, because a sole voter must write to its log first, and its disk may be full.
    const decision = Promise.race([refused.promise, member.downtime.opened])
    const refusal = member.isNew ? undefined : await waitAtMost(runtime, openTimeoutMs, decision)
    if (refusal instanceof Error) throw refusal
    onLongDowntime = onFailure
  } catch (error) {
    await member.close().catch(() => {})
    throw error
  }
  return member
}

function tuningOf(overrides: PartialOptions<EngineTuning> | undefined): Required<EngineTuning> {
  const tuning = withDefaults(defaultTuning, overrides)
  return { ...tuning, historyKeepMs: Math.min(tuning.historyKeepMs, maxHistoryKeepMs) }
}

/** Opens the resources in order and starts the member on them. If a step fails, it closes what it has opened. */
async function openComponents(options: MemberOptions, settings: MemberSettings): Promise<Member> {
  const { id, bootstrap, runtime, tuning, onFailure, onNotice, onStatus } = settings
  if (id !== undefined) checkNodeId(id)
  if (bootstrap?.nodes !== undefined) checkInitialMembers(bootstrap.nodes)
  const ownTimers = timersOf(settings.configuredTimers)
  const directory = await openDataDirectory(options, {
    ...settings,
    cacheBytes: tuning.cacheBytes,
    createMessenger: (nodeId) => createMessenger(options.transport, nodeId, settings),
  })
  directory.onFailure = onFailure
  const closers: Closer[] = [() => directory.close()]
  try {
    const plan = await planStartup(directory, settings, ownTimers)
    await admitStartupPlan(plan, directory, options)
    if (plan.stored === undefined && plan.backupId !== undefined)
      await checkRestoreOfOwnArchive(bootstrap?.restoreFrom, options.archive)
    const { nodeId } = plan
    const messenger = createMessenger(options.transport, nodeId, settings)
    closers.unshift(() => messenger.close())
    if (plan.needsNetwork) await messenger.open()
    const { identity, map } = await applyStartupPlan(plan, directory, messenger, settings, ownTimers)
    checkMemberVersion(`cluster ${map.clusterId}`, protocolVersionOf(map))
    messenger.setProtocolVersion(protocolVersionOf(map))
    const router = new Router(map)
    const timers = new ClusterTimers(router, ownTimers)
    const context = { nodeId, runtime, messenger, router, directory, timers, onFailure, onNotice }
    const engine = await Engine.open({
      ...context,
      tuning,
      onStatus,
      onCaughtUp: settings.onCaughtUp,
      protocolVersion: () => router.protocolVersion,
      initialRestore: () => router.restore,
      initialShardsOf: (group) => router.ownership.shardsOf(group),
    })
    closers.unshift(() => engine.close())
    // An open messenger sends no Raft messages without the cluster id, and must not before the clone guard holds them.
    if (directory.pendingAdmission()?.kind !== 'founding')
      messenger.setClusterId(Buffer.from(identity.clusterId, 'hex'))
    if (!plan.needsNetwork) await messenger.open()
    const isNew = plan.stored === undefined
    const resources = { ...context, engine, host: engine.host, ownership: router.ownership, identity, isNew }
    return startMember(resources, options, settings)
  } catch (error) {
    // The reason why opening failed matters more than any failure during cleanup.
    await closeInOrder(closers).catch(() => {})
    throw error
  }
}

/** Creates the messenger of a member that does not know its cluster id yet. */
function createMessenger(
  transport: Transport,
  nodeId: string,
  { runtime, onRefused, onNodeId }: MemberSettings,
): Messenger {
  onNodeId(nodeId)
  const messenger: Messenger = new Messenger({
    transport,
    runtime,
    clusterId: unknownCluster,
    nodeId,
    openMethods: ['describe', 'found', 'agree'],
    isStarting: true,
    clientMethods: ['describe', 'introduce', statusMethod, groupHealthMethod],
    onRefused: (refusal) => {
      // This is expected: other nodes are in the cluster already, and send to this one before it knows the cluster id.
      if (refusal.kind === 'not-open' && !messenger.hasJoined) return
      onRefused(refusal)
    },
  })
  messenger.handle('describe', () => {
    throw new UnavailableError(`Node ${nodeId} is not in a cluster yet`)
  })
  return messenger
}

/** Synchronously builds the remaining components, registers their request handlers, and starts the membership. */
function startMember(context: Resources, options: MemberOptions, settings: MemberSettings): Member {
  const { nodeId, runtime, directory, messenger, engine, host, router, timers } = context
  const { bootstrap, limits, tuning, configuredTimers } = settings
  const { historyKeepMs, sessionTtlMs, snapshotChunkBytes: chunkBytes } = tuning
  const initialMembers = bootstrap?.nodes ?? []
  const ownAddress = new OwnAddress(context, initialMembers.find(({ id }) => id === nodeId)?.address, context.isNew)
  const checkNewCluster =
    options.archive && ((signal: AbortSignal) => checkEmptyStart(directory.location, options, signal))
  const bootstrapper = new Bootstrapper({ ...settings, ...context, ownAddress, checkNewCluster })
  const directoryId = () => bootstrapper.identity.directoryId
  const hints = hintsOf({ ...settings, id: nodeId })
  const stopLoops = () => {
    for (const controller of controllers) controller.close()
    expiry.close()
    downtime.close()
    space.close()
  }
  const onStop = () => {
    stopLoops()
    inBackground(keeper.close())
  }
  const guards = new IdentityGuards({ ...context, ownAddress, directoryId, hints, onStop })
  const hasJoined = (): boolean => membership.state === 'member'
  const space = new ClusterSpace({ ...context, diskReserve: options.diskReserve, hasJoined })
  const service = new KvService({
    ...context,
    space,
    limits,
    historyKeepMs,
    isCorrupt: (group) => engine.isCorrupt(group),
    onUnguarded: (root) => guarding.guardView(root),
  })
  const backups = new BackupService({ ...context, space, chunkBytes })
  const digests = new DigestService({ ...settings, ...context })
  const channel = new DirectChannel({ ...context, local: { nodeId, service } })
  const relay = new Relay(context)
  channel.onReply((requestId, status, body) => relay.returnReply(requestId, status, body))
  const client = createKvClient(options, {
    runtime,
    channel,
    router,
    onMapStale: () => keeper.refreshSoon(),
    isPaused: directory.pendingAdmission()?.kind === 'founding',
    whyWaiting: settings.whyWaiting,
  })
  const transactions = { contention: service.contention, recovery: client.recovery }
  const indexes = new IndexExpiry(client, router)
  const { historyReaders } = service
  const expiry = new ExpiryService({ ...context, source: host, sessionTtlMs, transactions, indexes, historyReaders })
  const downtime: DowntimeService = new DowntimeService({
    ...context,
    source: host,
    peers: exchangeClocks({ ...context, router: engine.addresses }, timers, () => downtime.refresh()),
    location: directory.location,
    longDowntime: options.longDowntime,
    onRefused: settings.onLongDowntime,
  })
  const readLocal = (key: Uint8Array) => host.replica(metaGroup)?.readLocal(key)
  const keeper: MapKeeper = new MapKeeper({
    ...context,
    client,
    links: channel.links,
    refreshIntervalMs,
    hints,
    isHeld: () => messenger.isHeld,
    self: () => ({ nodeId, directoryId: directoryId(), address: ownAddress.address }),
    local: () => readLocal(mapKey),
    store: (encoded) => directory.storeMap(encoded),
  })
  const checkState = new CheckState({ ...context, client, readLocal })
  new RepairService(context)
  const readiness = new Readiness(context, guards.clones)
  const archiver = settings.createArchiver?.(archivedMember(context, client))
  const guarding: IndexGuarding = new IndexGuarding({ runtime, router, host, keeper, kv: client })
  const controllers = [
    readiness,
    ...createControllers(
      { ...context, directoryId, links: channel.links, deadAfterMs: options.deadAfterMs },
      keeper,
      space,
    ),
    new BackgroundChecks({ ...context, state: checkState, intervalMs: options.checkIntervalMs }),
    guarding,
    new InitialRestorer({ ...context, bootstrap, keeper }),
    ...(archiver === undefined ? [] : [archiver]),
  ]
  serveTransfers(messenger, host)
  serveLinkProbes(context)
  const membership = new Membership({
    ...context,
    configuredTimers,
    zone: options.zone,
    client,
    keeper,
    ownAddress,
    bootstrapper,
    clones: guards.clones,
    controllers,
  })
  membership.start()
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
    ...context,
    channel,
    space,
    relay,
    client,
    keeper,
    checkState,
    bootstrapper,
    guards,
    membership,
    readiness,
    archiver,
    controllers,
    downtime,
    close,
    unlocked: () => storage.settled,
  }
}

/** Creates the control loops that bring replicas, shards and groups into line with the cluster map. */
function createControllers(
  member: MemberContext & Pick<BalanceContext, 'directoryId' | 'links' | 'deadAfterMs'>,
  keeper: MapKeeper,
  space: ClusterSpace,
): Controller[] {
  const context: BalanceContext = {
    ...member,
    isFull: (node) => space.isFull(node),
    intervalMs: refreshIntervalMs,
    refreshMap: async () => {
      // A clone leads the groups in which its original is the only voter, and must not act on them.
      if (member.messenger.isHeld) throw new UnavailableError('No member has responded to this node yet')
      return keeper.latest({ timeoutMs: mapTimeoutMs })
    },
    changeMap: (change, signal) => keeper.change(change, { signal }),
  }
  return [
    new OldCopyWatch(context),
    new Reconciler(context),
    new ShardMover(context),
    // The next step is usually another node's, which would otherwise learn of it only from its next poll.
    new Rebalancer({ ...context, changeMap: (change, signal) => keeper.changeAndAnnounce(change, { signal }) }),
  ]
}
