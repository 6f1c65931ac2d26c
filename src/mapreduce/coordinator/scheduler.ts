/**
 * Scheduler starts the tasks of a planned job on worker nodes. It starts speculative attempts of slow tasks, and
 * schedules a task again when its attempt fails or is lost.
 *
 * Invariant: the TaskTable alone decides the state transitions of tasks.
 */
import { queueMicrotask } from '../../base/runtime.js'
import type { AttemptRecord } from '../api/errors.js'
import { failureOf } from '../plan/input-position.js'
import { withFailure } from '../record/job-history.js'
import type { AttemptName } from '../worker/task-outputs.js'
import { Dispatcher, type SchedulingContext } from './dispatcher.js'
import { type ScheduledAttempt, type Task, taskName } from './task-state.js'
import type { TaskTable } from './task-table.js'
import { requestFor } from './task-work.js'
import type { WorkerNode } from './worker-nodes.js'

type AttemptFailure = Pick<AttemptRecord, 'code' | 'message' | 'at' | 'stack' | 'causes'>

/** A task is slow when it has run this many times as long as the mean of its stage. */
const slowFactor = 2

export class Scheduler {
  readonly #context: SchedulingContext
  readonly #table: TaskTable
  readonly #dispatcher: Dispatcher
  readonly #onAllDone: () => void
  #cancelWake: () => void = () => {}
  #isScheduled = false

  constructor(context: SchedulingContext, onAllDone: () => void) {
    const { table } = context.planned
    this.#context = context
    this.#table = table
    this.#onAllDone = onAllDone
    this.#dispatcher = new Dispatcher(context, (task, attempt) => {
      if (task.speculative === attempt) task.speculative = undefined
      else if (task.speculative !== undefined) table.keepOnly(task, task.speculative)
      else table.requeue(task, 0)
      this.schedule()
    })
  }

  /** Starts all runnable tasks in a microtask, so that several calls in a row cost one pass. */
  schedule(): void {
    if (this.#isScheduled || this.#context.signal.aborted) return
    this.#isScheduled = true
    queueMicrotask(() => {
      this.#isScheduled = false
      this.#startRunnable()
    })
  }

  stop(): void {
    this.#cancelWake()
  }

  #startRunnable(): void {
    const { options, planned, nodes, signal } = this.#context
    const table = this.#table
    if (signal.aborted) return
    if (table.allDone) {
      this.#onAllDone()
      return
    }
    const nowMs = options.runtime.nowMs()
    for (const task of table.runnable(nowMs)) {
      if (this.#dispatcher.available(nowMs).length === 0) break
      if (planned.isHeldBack(task)) continue
      const node = this.#dispatcher.choose(task, nowMs)
      if (node !== undefined) this.#send(task, table.start(task, node.id, node.session, nowMs), node)
    }
    this.#cancelWake()
    let delayMs = table.nextDelayMs(nowMs)
    for (const { notBeforeMs } of nodes.all)
      if (notBeforeMs > nowMs) delayMs = Math.min(delayMs ?? notBeforeMs - nowMs, notBeforeMs - nowMs)
    if (delayMs !== undefined && Number.isFinite(delayMs))
      this.#cancelWake = options.runtime.schedule(delayMs, () => this.schedule())
  }

  /** Starts a speculative attempt of each slow task on a second node, provided that no other task waits to start. */
  speculate(): void {
    const { options, planned, progress } = this.#context
    const table = this.#table
    const { backupAfterMs = options.timing.backupAfterMs } = options.job
    if (backupAfterMs === 0) return
    const nowMs = options.runtime.nowMs()
    const afterMs = Math.max(backupAfterMs, progress.meanDurationMs(table.stage) * slowFactor)
    for (const task of table.slowTasks(nowMs, afterMs, (task) => planned.isHeldBack(task))) {
      const node = this.#dispatcher.choose(task, nowMs, task.current?.nodeId)
      if (node !== undefined) this.#send(task, table.startSpeculative(task, node.id, node.session, nowMs), node)
    }
  }

  #send(task: Task, attempt: ScheduledAttempt, node: WorkerNode): void {
    node.running++
    void this.#dispatcher.send(task, attempt, node, requestFor(this.#context.planned, task, attempt))
  }

  /** Requeues the tasks that a lost node was running, and the maps whose output it held. */
  requeueTasksOf(node: WorkerNode): void {
    const table = this.#table
    const { attempts, outputs } = table.heldBy(node.id)
    const lost: string[] = []
    for (const task of table.speculatingOn(node.id)) task.speculative = undefined
    for (const { id, output } of outputs) if (table.mapLost(id, output?.attempt ?? 0)) lost.push(`map-${id}`)
    for (const task of attempts) {
      lost.push(taskName(task))
      this.loseAttempt(task, 'WORKER_LOST', `Node ${node.id} does not respond`)
    }
    this.#context.options.emit({ type: 'worker-lost', nodeId: node.id, tasks: lost })
  }

  /**
   * Compares the attempts in a node's heartbeat response with the table. An attempt is lost if the node acknowledged it
   * before the heartbeat was sent, at `sentMs`, and no longer lists it.
   */
  reconcile(node: WorkerNode, attempts: readonly AttemptName[], sentMs: number): void {
    const table = this.#table
    if (this.#context.signal.aborted) return
    const listed = new Set(attempts.map(({ kind, taskId, attempt }) => `${kind}-${taskId}-${attempt}`))
    const isMissing = (task: Task, { number, acknowledgedMs = sentMs }: ScheduledAttempt): boolean =>
      acknowledgedMs < sentMs && !listed.has(`${task.kind}-${task.id}-${number}`)
    for (const task of table.speculatingOn(node.id)) {
      if (!isMissing(task, task.speculative as ScheduledAttempt)) continue
      node.running--
      task.speculative = undefined
    }
    for (const task of table.heldBy(node.id).attempts) {
      const { current } = task
      if (task.state !== 'running' || current === undefined || current.isReported || !isMissing(task, current)) continue
      node.running--
      this.loseAttempt(task, 'ATTEMPT_LOST', `Node ${node.id} no longer knows the attempt`)
    }
    this.schedule()
  }

  /** Records that the current attempt was lost through no fault of its own. Too many losses fail the job. */
  loseAttempt(task: Task, code: string, message: string): void {
    const { options, progress } = this.#context
    const nowMs = options.runtime.nowMs()
    const record = this.#attemptRecord(task, { code, message })
    progress.stats.totals.retried++
    if (this.#table.lose(task, record, nowMs) === undefined) this.#failJob(task, record)
  }

  /** Records that the current attempt failed. The job fails if it was the task's last attempt. */
  failAttempt(task: Task, failure: AttemptFailure): void {
    const { options, progress } = this.#context
    const record = this.#attemptRecord(task, failure)
    const willRetryInMs = this.#table.fail(task, record, options.runtime.nowMs())
    options.record?.note(withFailure(options.record.history, task, record))
    options.record?.flushSoon()
    progress.taskFailed(task, record, willRetryInMs)
    if (willRetryInMs === undefined) this.#failJob(task, record)
  }

  #attemptRecord(task: Task, { code, message, at, stack, causes }: AttemptFailure): AttemptRecord {
    const { number, nodeId, startedMs } = task.current as ScheduledAttempt
    const durationMs = this.#context.options.runtime.nowMs() - startedMs
    return { attempt: number, nodeId, code, message, at, stack, ...(causes && { causes }), durationMs }
  }

  #failJob(task: Task, last: AttemptRecord): void {
    const { options, fail } = this.#context
    const split = task.kind === 'map' ? task.split : undefined
    void failureOf(options.jobId, taskName(task), task.history.length > 0 ? task.history : [last], split).then(fail)
  }
}
