/**
 * The KV client, settings and listeners that members, client nodes and local stores share. It imports neither
 * locks nor jobs, so that an engine's thread does not load them.
 */

import { join, resolve } from 'node:path'
import { limitsOf, pendingLimits } from '../protocol/limits.js'
import { KvClient, type KvClientOptions } from '../shard/client/kv-client.js'
import type { Links } from '../shard/client/links.js'
import type { Router } from '../shard/router.js'
import type { Notices } from '../status/notices.js'
import type { RequestMessenger } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import type { CommonOptions, DataOptions } from './options.js'

/** The default of the option `requestTimeoutMs`. */
export const defaultRequestTimeoutMs = 10_000
/** How often a node checks for a newer cluster map, and reconciles its groups. */
export const refreshIntervalMs = 1000

/** Creates the KV client of a member, a client node or a local store. */
export function createKvClient(
  options: Pick<CommonOptions, 'requestTimeoutMs' | 'attemptTimeoutMs' | 'limits' | 'tuning'>,
  parts: Pick<KvClientOptions, 'runtime' | 'clock' | 'router' | 'channel' | 'isPaused' | 'onMapStale' | 'whyWaiting'>,
): KvClient {
  const { requestTimeoutMs = defaultRequestTimeoutMs, attemptTimeoutMs = 1000, tuning } = options
  return new KvClient({
    ...parts,
    requestTimeoutMs,
    attemptTimeoutMs,
    limits: limitsOf(options.limits),
    sessionTtlMs: tuning?.sessionTtlMs,
    ...pendingLimits,
  })
}

/** Passes lost and restored connections on to the log, the router and the KV clients' links. */
export function watchPeers(messenger: RequestMessenger, router: Router, notices: Notices, links: Links): void {
  messenger.onPeerState?.((address, state, nodeId, reason) => {
    const peer = peerAt(router, address, nodeId)
    if (peer === undefined) return
    if (state === 'lost') {
      notices.reportDisconnected(peer, address, reason)
      // The links come first, because the router may switch to the node's other address.
      links.onLost(peer, address, reason)
      router.recordLoss(peer, address)
    } else {
      notices.reportConnected(peer, address)
      links.onConnected(peer)
    }
  })
}

/** Identifies the node at an address: by the router's addresses, or else by the id that the peer sent. */
export function peerAt(router: Router, address: Address, nodeId: string): string | undefined {
  return router.nodeAt(address) ?? router.node(nodeId)?.id
}

/** What a `JobRunner` needs to run tasks. */
export interface TaskSettings {
  readonly jobs: Readonly<Record<string, URL>>
  readonly temporaryFolder: string
  /** The data directory, if other stores may use the same `temporaryFolder`. */
  readonly location?: string | undefined
  readonly prepareFolder?: () => Promise<void>
  readonly jobStorage?: DataOptions['jobStorage']
  readonly workers?: number
  readonly taskHeapBytes?: number
  readonly taskMemoryBytes?: number
}

/** The task settings of a member or local store whose data directory is at `location`. */
export function taskSettings(options: DataOptions, location: string): TaskSettings {
  const { jobs = {}, workers, taskHeapBytes, taskMemoryBytes, temporaryFolder } = options
  return {
    jobs,
    jobStorage: options.jobStorage,
    temporaryFolder: resolve(temporaryFolder ?? join(location, 'temporary')),
    location: temporaryFolder === undefined ? undefined : location,
    ...(taskHeapBytes === undefined ? {} : { taskHeapBytes }),
    ...(taskMemoryBytes === undefined ? {} : { taskMemoryBytes }),
    ...(workers === undefined ? {} : { workers }),
  }
}
