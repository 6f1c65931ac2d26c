/**
 * Opens a member: its data directory, its messenger and its engine, and then the components on them
 * (member-components.ts). They all run in one thread, which is the application's (assemble-member.ts) or their own
 * (thread/engine-thread.ts).
 *
 * Invariants:
 * 1. A node takes part in nothing before its identity is durable in its data directory.
 * 2. The messenger serves requests only between the registration of all handlers and the closing of their components.
 */

import { EventEmitter } from 'node:events'
import { UnavailableError } from '../base/errors.js'
import type { ReportNotice } from '../base/notice-fields.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { withDefaults } from '../base/options/options.js'
import { checkMemberVersion } from '../base/protocol.js'
import { systemRuntime } from '../base/runtime.js'
import { timersOf } from '../base/timers.js'
import { waitAtMost } from '../base/waiting.js'
import { applyStartupPlan, planStartup } from '../cluster/bootstrap/startup.js'
import { ClusterTimers } from '../cluster/cluster-timers.js'
import { clockMethod } from '../cluster/peer-clocks.js'
import { statusMethod } from '../cluster/peer-status.js'
import { Engine } from '../engine/engine.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { FileCalls } from '../engine/storage/log/file-calls.js'
import { defaultTuning, type EngineTuning, maxHistoryKeepMs } from '../engine/tuning.js'
import { limitsOf } from '../protocol/limits.js'
import { protocolVersionOf } from '../shard/map/cluster-map.js'
import { checkInitialMembers, checkNodeId } from '../shard/map/map-checks.js'
import { Router } from '../shard/router.js'
import type { Notices } from '../status/notices.js'
import { groupHealthMethod } from '../status/remote-groups.js'
import { Messenger, type Refusal } from '../transport/rpc/messenger.js'
import type { Transport } from '../transport/transport.js'
import { checkRestoreOfOwnArchive, prepareArchiver } from './archiving.js'
import { admitStartupPlan } from './first-start.js'
import { type Closer, closeInOrder } from './lifecycle.js'
import { type Member, type MemberEvents, type MemberSettings, startMember } from './member-components.js'
import { openDataDirectory } from './open-directory.js'
import type { MemberOptions } from './options.js'
import { defaultRequestTimeoutMs, peerAt, watchPeers } from './wiring.js'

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
interface OpeningSettings extends MemberSettings, MemberEnvironment {
  /** Tells the logger the node's id, which the options may lack. */
  readonly onNodeId: (nodeId: string) => void
  readonly onNotice: ReportNotice
}

/**
 * Opens a member. If it rejects, nothing stays open. The caller registers its own request handlers, and then calls
 * `messenger.startServing`.
 */
export async function openMember(options: MemberOptions, environment: MemberEnvironment): Promise<Member> {
  const { location, id, runtime = systemRuntime, bootstrap, requestTimeoutMs = defaultRequestTimeoutMs } = options
  const { notices } = environment
  const events = new EventEmitter<MemberEvents>()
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
    events,
    onLongDowntime: (error) => onLongDowntime(error),
    onStatus: (status) => {
      events.emit('status', status)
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
async function openComponents(options: MemberOptions, settings: OpeningSettings): Promise<Member> {
  const { id, bootstrap, runtime, tuning, events, onFailure, onNotice, onStatus } = settings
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
    const engine = await Engine.open({
      nodeId,
      runtime,
      messenger,
      router,
      directory,
      timers,
      tuning,
      onFailure,
      onNotice,
      onStatus,
      onCaughtUp: () => events.emit('caughtUp'),
      initialRestore: () => router.restore,
      initialShardsOf: (group) => router.ownership.shardsOf(group),
    })
    closers.unshift(() => engine.close())
    // An open messenger sends no Raft messages without the cluster id, and must not before the clone guard holds them.
    if (directory.pendingAdmission()?.kind !== 'founding')
      messenger.setClusterId(Buffer.from(identity.clusterId, 'hex'))
    if (!plan.needsNetwork) await messenger.open()
    const isNew = plan.stored === undefined
    const { host } = engine
    const { ownership } = router
    return startMember(
      {
        nodeId,
        runtime,
        messenger,
        router,
        directory,
        engine,
        host,
        ownership,
        timers,
        identity,
        isNew,
        onFailure,
        onNotice,
      },
      options,
      settings,
    )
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
  { runtime, onRefused, onNodeId }: OpeningSettings,
): Messenger {
  onNodeId(nodeId)
  const messenger: Messenger = new Messenger({
    transport,
    runtime,
    clusterId: unknownCluster,
    nodeId,
    openMethods: ['describe', 'found', 'agree'],
    isStarting: true,
    clientMethods: ['describe', 'introduce', statusMethod, groupHealthMethod, clockMethod],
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
