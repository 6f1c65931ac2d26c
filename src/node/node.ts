/**
 * `Node` is the application's handle on one embedded member or client. It delegates to the components that assemble.ts
 * constructs, and owns the node's closing.
 *
 * Invariant: `close` releases every connection, timer, file and thread, even if an earlier step fails. On a hung disk,
 * the files and threads are released later, when the disk responds.
 */

import { EventEmitter } from 'node:events'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkOptions, checkTimeout } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { pause } from '../base/waiting.js'
import type { Administration } from '../cluster/administration.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Locks, NamedLock } from '../lock/index.js'
import type {
  JobHandle,
  JobName,
  JobOptions,
  JobOutput,
  JobRunner,
  JobSummary,
  NeededParams,
} from '../mapreduce/index.js'
import type { KvClient } from '../shard/client/kv-client.js'
import type { ClusterContext } from '../shard/router.js'
import type { ClusterStatus } from '../status/cluster-status.js'
import type { Monitor } from '../status/monitor.js'
import type { NodeStatus } from '../status/node-status.js'
import type { Refusal } from '../transport/rpc/messenger.js'
import type { Store } from '../view/store.js'
import type { Health } from './health.js'
import { type Closer, closeInOrder, emitSafely, isDiskStall, keepAlive } from './lifecycle.js'
import type { Shutdown, ShutdownOptions, ShutdownResult } from './shutdown.js'

const readyPollMs = 20
/** A node with hundreds of groups can have as many problems. */
const maxNamedProblems = 10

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
export interface NodeParts extends ClusterContext {
  readonly client: KvClient
  readonly locks: Locks
  readonly runner: JobRunner
  readonly cluster: Administration
  readonly health: Health
  /** It is passed in, so that `import 'quorate'` does not load the findings. */
  readonly notReadyReasons: (status: NodeStatus) => string[]
  readonly monitor: Monitor
  readonly shutdown: Shutdown
  readonly clusterStatus: (options: WaitOptions) => Promise<ClusterStatus>
  /** What `close` runs, in this order. */
  readonly closers: Closer[]
}

/** An embedded node of a cluster, either a member or a client. Create one with `openNode`. */
export class Node extends EventEmitter<NodeEvents> {
  /** The id of this node. */
  readonly id: string
  /** The cluster's key-value store. */
  readonly kv: Store
  /** Distributed locks on the store. `lock(name)` is a shortcut for `locks.lock(name)`. */
  readonly locks: Locks
  /** Cluster administration: membership, shards, groups, backup and restore. */
  readonly cluster: Administration
  readonly #parts: NodeParts
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(parts: NodeParts) {
    super()
    this.#parts = parts
    this.id = parts.nodeId
    this.kv = parts.client
    this.locks = parts.locks
    this.cluster = parts.cluster
  }

  /**
   * Returns the distributed lock with this name. A lock is a lease and can be lost while the callback runs. Pass
   * `token` (the fencing token) to every write that must not happen twice, and `signal` to everything that the callback
   * awaits.
   *
   * @example
   * import { writeFile } from 'node:fs/promises'
   *
   * await store.lock('report').run(({ token, signal }) => writeFile(`report-${token}.txt`, 'All is well', { signal }))
   */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /**
   * Runs a MapReduce job on the nodes of the cluster, with this node as the coordinator.
   *
   * @throws InvalidArgumentError if an option is invalid. Later errors reject `result()`: JobFailedError,
   * JobCancelledError or OutputExistsError.
   * @example
   * const job = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toArray() })
   * const { output } = await job.result()
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return this.#parts.runner.run(options)
  }

  /**
   * Returns a handle for a job that any node has started, to follow its progress, await its result or cancel it. A
   * result is kept for ten minutes. The output of `toArray` is kept only if it is small, if the job has an `id`, or if
   * the node that started the job is gone.
   *
   * @throws InvalidArgumentError if `jobId` is not a valid job id. If no such job exists, `result()` rejects with the
   * code `UNKNOWN_JOB`.
   * @example
   * const { jobId } = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toFolder('counts') })
   * const { stats } = await store.job(jobId).result()
   */
  job(jobId: string): JobHandle {
    return this.#parts.runner.job(jobId)
  }

  /**
   * Lists the MapReduce jobs of the cluster that are running, and then those that ended in the last ten minutes.
   *
   * @throws UnavailableError `TIMEOUT` if one of its reads of the store takes longer than `timeoutMs`.
   * @example
   * for (const { jobId, state } of await store.jobs()) if (state === 'running') await store.job(jobId).cancel()
   */
  jobs(options?: WaitOptions): Promise<JobSummary[]> {
    return this.#parts.runner.jobs(options)
  }

  /**
   * Returns this node's own view of its state and health, without any network request. `clusterStatus` also asks the
   * other nodes.
   *
   * @example
   * const { state, problems } = store.status()
   */
  status(): NodeStatus {
    return this.#parts.health.status()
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

  /**
   * Resolves when this node is ready to serve: it is in its cluster, each group that it holds has a leader, its disk
   * accepts writes, it votes with current data in the groups that count on it, and no restore is incomplete. A node
   * without replicas is ready when a data group has a leader. By default there is no timeout, because a member that
   * replaces another must first copy its data.
   *
   * @throws UnavailableError `TIMEOUT` after `timeoutMs`, with a message that says what is missing. ClosedError if the
   * node is closed or the whole node has failed. The signal's reason if `signal` aborts.
   * @example
   * await store.ready({ timeoutMs: 30_000 })
   */
  async ready(rawOptions?: WaitOptions): Promise<void> {
    const { signal, timeoutMs = Number.POSITIVE_INFINITY } = checkOptions(waitShape, rawOptions)
    checkTimeout('timeoutMs', timeoutMs)
    const { runtime, health, notReadyReasons } = this.#parts
    const deadlineMs = runtime.nowMs() + timeoutMs
    for (;;) {
      signal?.throwIfAborted()
      if (this.#closing !== null) throw new ClosedError('The node is closed')
      this.#parts.shutdown.throwIfStarted()
      if (health.failure !== null)
        throw new ClosedError('The node has stopped serving after a failure: see `status().failure`', {
          cause: health.failure,
        })
      const status = health.status()
      const isLate = runtime.nowMs() >= deadlineMs
      if (notReadyReasons(status).length === 0) {
        if (isLate || health.hasPolledGroups()) return
      } else if (isLate) {
        const problems = status.problems.slice(0, maxNamedProblems).join('; ')
        throw new UnavailableError(`Node ${this.id} is not ready after ${timeoutMs} ms: ${problems}`, 'TIMEOUT')
      }
      await pause(runtime, readyPollMs).finally(keepAlive(runtime))
    }
  }

  /** @internal */
  get monitor(): Monitor {
    return this.#parts.monitor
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

  /**
   * Shuts down gracefully, and then closes. The readiness probe fails. Running requests of `server`, queue jobs
   * and functions of locks may finish, and queue workers take jobs until the requests have.
   * Watches end without an error, but a load of `follow` and waits for locks reject with ClosedError. A member hands
   * over its leadership. Later calls share the first one's result.
   *
   * At the deadline, the signals of the remaining work abort, its jobs return to their queues, and its locks are left
   * to expire. Work that awaits `shutdown` itself therefore waits until then.
   *
   * @throws InvalidArgumentError if an option is invalid. Otherwise it rejects as `close` does.
   * @example
   * process.once('SIGTERM', () => store.shutdown({ timeoutMs: 10_000 }))
   */
  async shutdown(options?: ShutdownOptions): Promise<ShutdownResult> {
    return this.#parts.shutdown.run(options)
  }

  /** @internal Adds a last step to `close`. */
  addCloser(closer: Closer): void {
    this.#parts.closers.push(closer)
  }

  /**
   * Closes the node. Pending calls reject with ClosedError or OutcomeUnknownError. A node that was removed from the
   * cluster first waits, for at most 30 seconds, until its groups no longer need it. Calling `close` again returns the
   * same promise. Locks are released, but that of a function that is still running is left to expire: see `shutdown`.
   *
   * @throws ClosedError if some data could not be written. All resources are released even then.
   * @throws QuorateError `DISK_STALLED` if the disk makes no progress for 10 seconds. The data directory then stays
   * locked, and the process cannot exit, until the disk responds.
   */
  close(): Promise<void> {
    this.#parts.health.close()
    this.#closing ??= closeInOrder(this.#parts.closers).catch((cause: unknown) => {
      if (isDiskStall(cause)) throw cause
      throw new ClosedError('The node was closed, but not all of its data could be written', { cause })
    })
    return this.#closing
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(Node.prototype)
