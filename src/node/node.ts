/** TODO */

import { EventEmitter } from 'node:events'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { pause } from '../base/pacer.js'
import type { Runtime } from '../base/runtime.js'
import { onlyTimers } from '../base/timers.js'
import type { Administration } from '../cluster/administration.js'
import type { Bootstrapper } from '../cluster/bootstrap/bootstrapper.js'
import type { ClusterTimers } from '../cluster/cluster-timers.js'
import type { Membership } from '../cluster/membership.js'
import type { Engine } from '../engine/engine.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import type { Locks, NamedLock } from '../lock/index.js'
import type { JobHandle, JobName, JobOptions, JobOutput, JobRunner, NeededParams } from '../mapreduce/index.js'
import type { KvClient } from '../shard/client/kv-client.js'
import { checkTimeout } from '../shard/client/operations.js'
import type { Router } from '../shard/router.js'
import { type ClusterStatus, statusOfCluster } from '../status/cluster-status.js'
import { type NodeStatus, obstaclesOf, problemsOf } from '../status/node-status.js'
import type { Notices } from '../status/notices.js'
import type { Messenger, Refusal } from '../transport/rpc/messenger.js'
import { type Closer, closeInOrder, emitSafely, keepAlive } from './lifecycle.js'

export { openNode } from './open-node.js' // TEMP

const readyPollMs = 20

export interface NodeEvents {
  /** A replica on this node changed its role, term or leader. */
  status: [GroupStatus]
  /** This node, or a group of it, stopped serving. */
  failure: [unknown]
  /**
   * Something that does not belong here knocked, or this node was refused elsewhere: another cluster, another protocol,
   * damaged or malformed bytes.
   */
  refused: [Refusal]
}

/** The assembled components that a `Node` delegates to. */
export interface NodeParts {
  readonly id: string
  readonly role: 'member' | 'client'
  readonly runtime: Runtime
  readonly router: Router
  readonly messenger: Messenger
  readonly client: KvClient
  readonly locks: Locks
  readonly runner: JobRunner
  readonly cluster: Administration
  readonly notices: Notices
  /** The components that only a member has; null for a client. */
  readonly member: MemberParts | null
  /** What `close` runs, in this order. */
  readonly closers: readonly Closer[]
}

export interface MemberParts {
  readonly engine: Engine
  readonly timers: ClusterTimers
  readonly bootstrapper: Bootstrapper
  readonly membership: Membership
}

/** One embedded node. Made by `openNode`. */
export class Node extends EventEmitter<NodeEvents> {
  readonly id: string
  /** The cluster's key-value store. */
  readonly kv: Store
  /** Locks on that store; `lock(name)` is the short way. */
  readonly locks: Locks
  /** Who is in the cluster, and changes of that. */
  readonly cluster: Administration
  readonly #parts: NodeParts
  #failure: unknown = null
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(parts: NodeParts) {
    super()
    this.#parts = parts
    this.id = parts.id
    this.kv = parts.client
    this.locks = parts.locks
    this.cluster = parts.cluster
  }

  /**
   * A distributed lock by its name. It is a lease: give `fence` to whatever must not happen twice, and `signal` to all
   * that the callback waits for.
   *
   * @example
   * await node.lock('report').run(async ({ fence, signal }) => writeReport({ fence, signal }))
   */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /**
   * Runs a MapReduce job on the nodes of the cluster, coordinated from here.
   *
   * @throws InvalidArgumentError when an option is wrong; everything later comes with `result()`: JobFailedError,
   * JobCancelledError, OutputExistsError.
   * @example
   * const job = node.mapReduce({ job: 'word-count', input: fromKv({ prefix: 'doc/' }), output: toArray() })
   * const { output } = await job.result()
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return this.#parts.runner.run(options)
  }

  /**
   * A job that any node has started, by its `jobId`: its progress, its result, and `cancel`. The result is kept for ten
   * minutes; that of `toArray` only when it is small, or when the node that started the job is gone.
   *
   * @throws InvalidArgumentError when that is no id of a job; with `result()`, `UNKNOWN_JOB` when there is no such job.
   * @example
   * const { stats } = await node.job(jobId).result()
   */
  job(jobId: string): JobHandle {
    return this.#parts.runner.job(jobId)
  }

  /** What this node knows, at once; `clusterStatus` asks the others too. */
  status(): NodeStatus {
    const { id, role, router, member, runner, notices } = this.#parts
    const { replicas } = router.map
    const clusterId = member?.bootstrapper.clusterId ?? router.map.clusterId
    const waitingFor = member?.bootstrapper.waitingFor ?? []
    const groups = (member?.engine.status() ?? []).map((status) => ({ ...status, wanted: replicas }))
    const state: NodeStatus['state'] = member?.membership.state ?? 'client'
    const timers = member === null ? {} : { timers: onlyTimers(member.timers) }
    const isCutOff =
      groups.length === 0 &&
      waitingFor.length === 0 &&
      router.map.nodes.every((node) => node.id === id || notices.isLost(node.id))
    const status = {
      ...(this.#closing !== null && { isClosed: true as const }),
      ...(isCutOff && { isCutOff }),
      ...{ id, role, state, clusterId, waitingFor, groups, ...timers },
      ...{ jobs: runner.running(), troubles: notices.troubles },
      failure: this.#failure,
      logWrites: member?.engine.host.logWrites ?? 0,
    }
    return { ...status, problems: problemsOf(status, router.map.nodes.length) }
  }

  /**
   * What all nodes say of themselves, who leads which group, and what is not as it should be, in words. A node that
   * does not answer within `timeoutMs` (default 2000) is a part of the answer.
   */
  async clusterStatus(options: WaitOptions = noOptions): Promise<ClusterStatus> {
    const { messenger, router, id } = this.#parts
    const source = { messenger, router, nodeId: id, own: () => this.status() }
    return statusOfCluster(source, checkOptions(optionTable.wait, options))
  }

  /**
   * Resolves when this node serves: it is in its cluster, and each group that it holds has a leader. `timeoutMs`: no
   * limit by default. Rejects with UnavailableError `TIMEOUT`, which says what is missing, with ClosedError when the
   * node is closed or has failed, or with the signal's reason.
   *
   * @example
   * await node.ready()
   * server.listen(8080)
   */
  async ready(given: WaitOptions = noOptions): Promise<void> {
    const { signal, timeoutMs = Number.POSITIVE_INFINITY } = checkOptions(optionTable.wait, given)
    checkTimeout('timeoutMs', timeoutMs)
    const { runtime } = this.#parts
    const endMs = runtime.nowMs() + timeoutMs
    for (;;) {
      signal?.throwIfAborted()
      if (this.#closing !== null) throw new ClosedError('the node is closed')
      if (this.#failure !== null) throw new ClosedError('the node has stopped serving', { cause: this.#failure })
      const [obstacle] = obstaclesOf(this.status())
      if (obstacle === undefined) return
      if (runtime.nowMs() >= endMs)
        throw new UnavailableError(`node ${this.id} is not ready after ${timeoutMs} ms: ${obstacle}`, 'TIMEOUT')
      await pause(runtime, readyPollMs).finally(keepAlive(runtime))
    }
  }

  /** @internal */
  fail(error: unknown): void {
    this.#failure ??= error
    emitSafely(() => this.emit('failure', error))
  }

  /**
   * Closes the node; what waits rejects with ClosedError or OutcomeUnknownError. A node that was removed from the
   * cluster stays until its groups can do without it, for 30 seconds at most. Idempotent.
   */
  close(): Promise<void> {
    this.#closing ??= closeInOrder(this.#parts.closers).catch((cause: unknown) => {
      throw new ClosedError('The node was closed, but not all of its data could be written', { cause })
    })
    return this.#closing
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}
