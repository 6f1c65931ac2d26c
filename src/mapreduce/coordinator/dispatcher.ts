/**
 * Dispatcher chooses the node for a task, and delivers the attempt to that node.
 *
 * Invariants:
 * 1. A node gets no more concurrent attempts than its `workers`.
 * 2. An attempt is sent to only one node, and is resent until that node accepts it, refuses it or is lost.
 * 3. A task that failed on one node goes to another node, as long as another node has capacity.
 * 4. A map of a shard waits for a node with a replica of the shard, unless no such node works for the job, or another
 *    node has been without local work for `backupAfterMs`.
 */
import { OverloadedError, UnavailableError } from '../../base/errors.js'
import { pause } from '../../base/waiting.js'
import { shardOf } from '../plan/splits.js'
import { Method } from '../protocol/methods.js'
import { type TaskRequest, taskReply, taskRequest } from '../protocol/task-messages.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import type { JobProgress } from './job-progress.js'
import type { PlannedJob } from './planned-job.js'
import type { ScheduledAttempt, Task } from './task-state.js'
import type { WorkerNode, WorkerNodes } from './worker-nodes.js'

/** What the components that run the tasks of a planned job share. */
export interface SchedulingContext {
  readonly options: CoordinatorOptions
  readonly planned: PlannedJob
  readonly nodes: WorkerNodes
  readonly progress: JobProgress
  /** Aborts when the job ends on this node, for any reason. */
  readonly signal: AbortSignal
  /** Fails the job. */
  readonly fail: (error: unknown) => void
}

export class Dispatcher {
  readonly #context: SchedulingContext
  readonly #onRefused: (task: Task, attempt: ScheduledAttempt) => void
  /** Since when each node has been passed over because it does not hold the input, by node id. */
  readonly #idleSinceMs = new Map<string, number>()

  /** `onRefused` is called when a node has no capacity, so that the attempt did not start. */
  constructor(context: SchedulingContext, onRefused: (task: Task, attempt: ScheduledAttempt) => void) {
    this.#context = context
    this.#onRefused = onRefused
  }

  /** The nodes that could accept a task now. */
  available(nowMs: number): WorkerNode[] {
    return this.#context.nodes.all.filter(
      ({ state, running, workers, notBeforeMs }) => state === 'usable' && running < workers && notBeforeMs <= nowMs,
    )
  }

  /** Chooses the least loaded node, and prefers nodes that hold the input and on which the task has not failed. */
  choose(task: Task, nowMs: number, exceptNodeId?: string): WorkerNode | undefined {
    const { nodes } = this.#context
    const failedOn = new Set(task.history.map(({ nodeId }) => nodeId))
    const holders = this.#holdersOf(task).filter((id) => {
      const { state, missedRequests } = nodes.get(id) ?? {}
      // The task waits for a holder that is still loading the job, but not for one that does not respond.
      return (
        id !== exceptNodeId &&
        !failedOn.has(id) &&
        (state === 'usable' || (state === 'pending' && missedRequests === 0))
      )
    })
    let best: WorkerNode | undefined
    let bestRank = Number.POSITIVE_INFINITY
    for (const node of this.available(nowMs)) {
      const isRemote = holders.length > 0 && !holders.includes(node.id)
      if (node.id === exceptNodeId || (isRemote && !this.#maySteal(node, nowMs))) continue
      const rank = node.running / node.workers + (isRemote ? 1 : 0) + (failedOn.has(node.id) ? 1 : 0)
      if (rank < bestRank) {
        best = node
        bestRank = rank
      }
    }
    if (best !== undefined && holders.includes(best.id)) this.#idleSinceMs.delete(best.id)
    return best
  }

  /** Returns the nodes that hold the task's input. The list is empty if the input is equally far from all nodes. */
  #holdersOf(task: Task): readonly string[] {
    const shard = task.kind === 'map' ? shardOf(task.split) : undefined
    return shard === undefined ? [] : (this.#context.options.placement?.holdersOf(shard) ?? [])
  }

  #maySteal({ id }: WorkerNode, nowMs: number): boolean {
    const { job, timing } = this.#context.options
    const stealAfterMs = job.backupAfterMs ?? timing.backupAfterMs
    const sinceMs = this.#idleSinceMs.get(id) ?? nowMs
    this.#idleSinceMs.set(id, sinceMs)
    return stealAfterMs > 0 && nowMs - sinceMs >= stealAfterMs
  }

  async send(task: Task, attempt: ScheduledAttempt, node: WorkerNode, request: TaskRequest): Promise<void> {
    const { options, nodes, progress, signal } = this.#context
    const { messenger, runtime, timing } = options
    const payload = taskRequest.encode(request)
    const isCurrent = (): boolean =>
      !signal.aborted && (task.current === attempt || task.speculative === attempt) && task.state === 'running'
    while (isCurrent()) {
      try {
        const reply = await messenger.request(node.address, Method.task, payload, {
          timeoutMs: timing.nodeTimeoutMs,
          signal,
        })
        const { incarnation } = taskReply.decode(reply)
        attempt.acknowledgedMs = runtime.nowMs()
        if (!isCurrent()) return
        progress.taskStarted(task, attempt)
        nodes.recordResponse(node, incarnation)
        return
      } catch (error) {
        if (!isCurrent()) return
        if (error instanceof UnavailableError) {
          await pause(runtime, timing.heartbeatMs / 4, signal).catch(() => {})
          continue
        }
        if (error instanceof OverloadedError) {
          node.running--
          node.notBeforeMs = runtime.nowMs() + timing.heartbeatMs / 2
          this.#onRefused(task, attempt)
        } else {
          // The node has dropped the job, or has restarted without it. Everything that it held is gone.
          nodes.markLost(node)
        }
        return
      }
    }
  }
}
