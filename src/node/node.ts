/** `Node` adds to the facade what only a member and a client have: their cluster, its status and its events. */

import { ClosedError } from '../base/errors.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { Administration } from '../cluster/administration.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { WaitOptions } from '../kv/kv.js'
import type { ClusterStatus } from '../status/cluster-status.js'
import type { NodeStatus } from '../status/node-status.js'
import type { Refusal } from '../transport/rpc/messenger.js'
import { Facade, type FacadeParts } from './facade.js'
import type { Health } from './health.js'
import { emitSafely, isDiskStall } from './lifecycle.js'

/** The events of a `Node`. */
export interface NodeEvents {
  /** A replica on this node changed its role, term or leader. */
  status: [GroupStatus]
  /**
   * This node, or one of its replicas, stopped serving. The argument is the cause, and `status().failureScope` says
   * which of the two it was.
   */
  failure: [unknown]
  /**
   * This node refused a peer, or a peer refused this node: because of another cluster id, an incompatible protocol
   * version, or corrupt or malformed bytes.
   */
  refused: [Refusal]
}

/** @internal The assembled components that a `Node` delegates to. */
export interface NodeParts extends Omit<FacadeParts<NodeStatus>, 'noun' | 'rethrowCloseFailure'> {
  readonly nodeId: string
  readonly cluster: Administration
  readonly health: Health
  readonly clusterStatus: (options: WaitOptions) => Promise<ClusterStatus>
}

/**
 * An embedded node of a cluster, either a member or a client. Create one with `openNode`. It is an `EventEmitter` of
 * {@link NodeEvents}.
 */
export class Node extends Facade<NodeStatus, NodeEvents> {
  /** The id of this node. */
  readonly id: string
  /** Cluster administration: membership, shards, groups, backup and restore. */
  readonly cluster: Administration
  readonly #parts: NodeParts

  /** @internal */
  constructor(parts: NodeParts) {
    super({ ...parts, noun: 'node', rethrowCloseFailure })
    this.#parts = parts
    this.id = parts.nodeId
    this.cluster = parts.cluster
  }

  /**
   * Collects the status of every node, the leader of each group, and a readable list of problems. A node that does not
   * respond within `timeoutMs` (default: 2,000) is reported as such, and does not make the call fail.
   *
   * @throws RefusedError `NOT_ALLOWED` if this is a client that is restricted to a key prefix.
   * @example
   * const { problems } = await store.clusterStatus()
   */
  async clusterStatus(options?: WaitOptions): Promise<ClusterStatus> {
    return this.#parts.clusterStatus(checkOptions(waitShape, options))
  }

  /** @internal */
  whyWaiting(): string | undefined {
    return this.#parts.health.whyWaiting()
  }

  /** @internal */
  fail(error: unknown, corruptGroup?: number): void {
    this.#parts.health.fail(error, corruptGroup)
    emitSafely(() => this.emit('failure', error))
  }
}

publicMethods(Node.prototype)

function rethrowCloseFailure(cause: unknown): never {
  if (isDiskStall(cause)) throw cause
  throw new ClosedError('The node was closed, but not all of its data could be written', { cause })
}
