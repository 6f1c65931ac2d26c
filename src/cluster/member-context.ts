/**
 * MemberContext names what the services and control loops of a member can need. Each picks its part, and
 * src/node/member-components.ts passes only that.
 */
import type { ReportNotice } from '../base/notice-fields.js'
import type { DataDirectory } from '../engine/directory/data-directory.js'
import type { Engine } from '../engine/engine.js'
import type { Host } from '../engine/host.js'
import type { Ownership } from '../protocol/messages/ownership.js'
import type { Links } from '../shard/client/links.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { ClusterContext } from '../shard/router.js'
import type { Messenger } from '../transport/rpc/messenger.js'
import type { ClusterTimers } from './cluster-timers.js'

export interface MemberContext extends ClusterContext {
  readonly messenger: Messenger
  readonly directory: DataDirectory
  readonly engine: Engine
  readonly host: Host
  readonly ownership: Ownership
  readonly timers: ClusterTimers
  readonly onNotice: ReportNotice
  /** Reports an error after which the node cannot serve. */
  readonly onFailure: (error: unknown) => void
}

/** What else the control loops can need that bring replicas, shards and groups into line with the cluster map. */
export interface BalanceContext extends MemberContext {
  /** Returns the id of this node's data directory, which may change until the node has joined. */
  readonly directoryId: () => number
  /** The option `deadAfterMs`. */
  readonly deadAfterMs: number | undefined
  /** Every member probes the nodes that fail to respond, whether or not it leads a group. */
  readonly links: Pick<Links, 'silentForMs'>
  /** Whether a member's disk space is below its reserve. */
  readonly isFull: (node: string) => boolean
  /** Brings the router's map up to date. Rejects with a QuorateError if the latest map cannot be read now. */
  readonly refreshMap: () => Promise<unknown>
  readonly changeMap: (change: (map: ClusterMap) => ClusterMap | null, signal: AbortSignal) => Promise<unknown>
  /** The interval between reconcile passes when nothing wakes a loop. */
  readonly intervalMs: number
}
