/**
 * Dispatcher: chooses the node for a task, and brings the attempt to it.
 *
 * Invariants:
 * 1. A node gets no more attempts than it has worker threads.
 * 2. An attempt is sent to one node only, again and again until that has it, refuses it or is lost.
 * 3. A task that failed somewhere goes elsewhere, while there is room elsewhere.
 * 4. A map of a shard waits for a node that has the shard, unless none of these works for the job, or another one has
 *    had nothing of its own to do for long.
 */
import { OverloadedError, UnavailableError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import type { Runtime } from '../../base/runtime.js'
import type { JobMessenger } from '../protocol/peers.js'
import { Method, type TaskRequest, taskReply, taskRequest } from '../protocol/task-messages.js'
import type { Attempt, Task } from './task-state.js'
import type { Member, Members } from './worker-nodes.js'

export interface DispatcherOptions {
  readonly messenger: JobMessenger
  readonly runtime: Runtime
  readonly members: Members
  readonly heartbeatMs: number
  readonly nodeTimeoutMs: number
  /** The nodes that have the input of a task; none when it is the same to all. */
  readonly holdersOf: (task: Task) => readonly string[]
  /** A node that has had nothing of its own to do for so long takes the tasks of others; 0: never. */
  readonly helpAfterMs: number
  /** Ends all sending. */
  readonly signal: AbortSignal
  /** The node has the attempt. May come after its report. */
  readonly onAccepted: (task: Task, attempt: Attempt) => void
  /** The node has no room: the attempt did not begin. */
  readonly onRefused: (task: Task, attempt: Attempt) => void
}

export class Dispatcher {
  readonly #options: DispatcherOptions
  /** Since when nodes are passed over, as they lack the input. */
  readonly #idleSinceMs = new Map<string, number>()

  constructor(options: DispatcherOptions) {
    this.#options = options
  }

  /** The nodes that could take a task now. */
  free(nowMs: number): Member[] {
    return this.#options.members.all.filter(
      ({ state, running, workers, notBeforeMs }) => state === 'usable' && running < workers && notBeforeMs <= nowMs,
    )
  }

  /** The node with the most room, of those that have the input, and on which the task has not failed. */
  choose(task: Task, nowMs: number, except?: string): Member | undefined {
    const { members, holdersOf } = this.#options
    const failedOn = new Set(task.history.map(({ nodeId }) => nodeId))
    const holders = holdersOf(task).filter((id) => {
      const { state, missed } = members.get(id) ?? {}
      // One that still loads the job is waited for, and one that does not answer is not.
      return id !== except && !failedOn.has(id) && (state === 'usable' || (state === 'pending' && missed === 0))
    })
    let best: Member | undefined
    let bestRank = Number.POSITIVE_INFINITY
    for (const member of this.free(nowMs)) {
      const isFar = holders.length > 0 && !holders.includes(member.id)
      if (member.id === except || (isFar && !this.#mayHelp(member, nowMs))) continue
      const rank = member.running / member.workers + (isFar ? 1 : 0) + (failedOn.has(member.id) ? 1 : 0)
      if (rank < bestRank) {
        best = member
        bestRank = rank
      }
    }
    if (best !== undefined && holders.includes(best.id)) this.#idleSinceMs.delete(best.id)
    return best
  }

  #mayHelp({ id }: Member, nowMs: number): boolean {
    const { helpAfterMs } = this.#options
    const sinceMs = this.#idleSinceMs.get(id) ?? nowMs
    this.#idleSinceMs.set(id, sinceMs)
    return helpAfterMs > 0 && nowMs - sinceMs >= helpAfterMs
  }

  async send(task: Task, attempt: Attempt, member: Member, request: TaskRequest): Promise<void> {
    const { messenger, runtime, members, heartbeatMs, nodeTimeoutMs, signal, onAccepted, onRefused } = this.#options
    const payload = taskRequest.encode(request)
    const isCurrent = (): boolean =>
      !signal.aborted && (task.current === attempt || task.backup === attempt) && task.state === 'running'
    while (isCurrent()) {
      try {
        const reply = await messenger.request(member.address, Method.task, payload, {
          timeoutMs: nodeTimeoutMs,
          signal,
        })
        const { incarnation } = taskReply.decode(reply)
        attempt.acknowledgedMs = runtime.nowMs()
        if (!isCurrent()) return
        onAccepted(task, attempt)
        members.heard(member, incarnation)
        return
      } catch (error) {
        if (!isCurrent()) return
        if (error instanceof UnavailableError) {
          await pause(runtime, heartbeatMs / 4, signal).catch(() => {})
          continue
        }
        if (error instanceof OverloadedError) {
          member.running--
          member.notBeforeMs = runtime.nowMs() + heartbeatMs / 2
          onRefused(task, attempt)
        } else {
          // It has ended the job by itself, or has been started anew without it: what it had is gone.
          members.lose(member)
        }
        return
      }
    }
  }
}
