/**
 * The wiring that members, clients and local stores share. Together with assemble-member.ts, assemble-client.ts and
 * assemble-local.ts, this is the only place that constructs the components of a node.
 *
 * Invariant: the order of construction, start and close is deterministic, because the node simulator replays by seed.
 */

import { join, resolve } from 'node:path'
import { Administration } from '../cluster/administration.js'
import type { CheckState } from '../cluster/check/check-state.js'
import { RequestedChecks } from '../cluster/check/requested-checks.js'
import type { MapKeeper } from '../cluster/map-keeper.js'
import { createLocks } from '../lock/index.js'
import { JobRunner } from '../mapreduce/index.js'
import type { Placement } from '../mapreduce/plan/placement.js'
import type { KvClient } from '../shard/client/kv-client.js'
import type { Router } from '../shard/router.js'
import { serveStatus } from '../status/cluster-status.js'
import type { Notices } from '../status/notices.js'
import type { Messenger, Refusal } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import { type MemberParts, NodeHealth } from './health.js'
import { type Closer, emitSafely } from './lifecycle.js'
import { Node, type NodeParts } from './node.js'
import type { CommonOptions, DataOptions } from './options.js'

/** The default of the option `requestTimeoutMs`. */
export const defaultRequestTimeoutMs = 10_000
/** How often a node checks for a newer cluster map, and reconciles its groups. */
export const refreshIntervalMs = 1000

/** The timeouts and queue limits of a `KvClient`. */
export function clientSettings(options: Pick<CommonOptions, 'requestTimeoutMs' | 'attemptTimeoutMs' | 'tuning'>) {
  const { requestTimeoutMs = defaultRequestTimeoutMs, attemptTimeoutMs = 1000, tuning } = options
  return {
    requestTimeoutMs,
    attemptTimeoutMs,
    sessionTtlMs: tuning?.sessionTtlMs,
    maxWaitingOperations: 100_000,
    maxWaitingBytes: 64 * 1024 * 1024,
  }
}

/** What a `JobRunner` needs to run tasks. */
export interface TaskSettings {
  readonly jobs: Readonly<Record<string, URL>>
  readonly temporaryFolder: string
  readonly prepareFolder?: () => Promise<void>
  readonly workers?: number
  readonly taskMemoryBytes?: number
}

/** The task settings of a member or local store whose data directory is at `location`. */
export function taskSettings(options: DataOptions, location: string): TaskSettings {
  const { jobs = {}, workers, taskMemoryBytes, temporaryFolder } = options
  return {
    jobs,
    temporaryFolder: resolve(temporaryFolder ?? join(location, 'temporary')),
    ...(taskMemoryBytes === undefined ? {} : { taskMemoryBytes }),
    ...(workers === undefined ? {} : { workers }),
  }
}

/** Logs a refusal, and emits it as an event if the node exists already. */
export function reportRefusal(refusal: Refusal, notices: Notices, node: Node | null): void {
  notices.report('warn', `${refusal.kind}, ${refusal.from}: ${refusal.detail}`)
  emitSafely(() => node?.emit('refused', refusal))
}

/** Passes lost and restored connections on to the log, the router and the client. */
export function watchPeers(messenger: Messenger, router: Router, client: KvClient, notices: Notices): void {
  messenger.onPeerState((address, state, nodeId, reason) => {
    const peer = peerAt(router, address, nodeId)
    if (peer === undefined) return
    if (state === 'lost') {
      notices.reportDisconnected(peer, address, reason)
      router.recordLoss(peer, address)
      client.onPeerLost(peer, `${address}: ${reason ?? 'the connection was lost'}`)
    } else {
      notices.reportConnected(peer, address)
      client.onPeerConnected(peer)
    }
  })
}

/** Identifies the node at an address: by the router's addresses, or else by the id that the peer sent. */
export function peerAt(router: Router, address: Address, nodeId: string): string | undefined {
  return router.nodeAt(address) ?? router.node(nodeId)?.id
}

/** The key-value layer of a member or client, on which `assembleNode` builds. */
export interface NodeBase extends Omit<NodeParts, 'locks' | 'runner' | 'cluster' | 'health'> {
  readonly notices: Notices
  /** Null for a client. */
  readonly member: MemberParts | null
  readonly keeper: MapKeeper
  readonly checkState: CheckState
  readonly tasks: TaskSettings
  /** In closing order. `assembleNode` prepends the closers of what it constructs. */
  readonly closers: Closer[]
}

/** Adds locks, jobs, administration and the status service to the key-value layer. */
export function assembleNode(base: NodeBase, options: CommonOptions): Node {
  const { id: nodeId, runtime, router, messenger, client, keeper, closers, tasks } = base
  const locks = createLocks(client, { ...options.locks, runtime })
  closers.unshift(() => locks.close())
  const runner = new JobRunner({
    ...{ messenger, kv: client, nodeId, runtime, ...tasks },
    peers: () => router.currentNodes(),
    placement: placementOf(router, client),
  })
  closers.unshift(() => runner.close())
  const { requestTimeoutMs = defaultRequestTimeoutMs } = options
  const health = new NodeHealth({ ...base, transport: options.transport, runningJobs: () => runner.running() })
  const whyWaiting = () => health.whyWaiting()
  const administration = { runtime, messenger, router, keeper, requestTimeoutMs, whyWaiting }
  const checks = new RequestedChecks({ ...administration, nodeId, state: base.checkState })
  closers.unshift(() => checks.close())
  const cluster = new Administration({ ...administration, checks })
  const node = new Node({ ...base, locks, runner, cluster, health })
  serveStatus({ messenger, own: () => node.status() })
  return node
}

/** Describes to the job planner which nodes hold each shard, so that map tasks can run next to their input. */
function placementOf(router: Router, client: KvClient): Placement {
  const isMissingOnSomeNode = (group: number): boolean => router.membersOf(group).length < router.map.nodes.length
  return {
    get shards() {
      return router.shards
    },
    isScattered: () => router.dataGroups.some(isMissingOnSomeNode),
    holdersOf: (shard) => router.membersOf(router.groupOf(shard)),
    scan: (shard, options) => client.scanShard(shard, options),
  }
}
