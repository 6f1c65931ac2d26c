/**
 * PartCollector downloads the output of each finished reduce from its node, and passes it to the job's sink.
 *
 * Invariant: the sink gets each part once, complete, and verified against the checksum that its attempt reported.
 */
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import PQueue from 'p-queue'
import { messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { JobFailedError } from '../api/errors.js'
import type { Sink } from '../output/sink.js'
import type { Outcome } from '../protocol/task-messages.js'
import { describeDiskFull } from '../util/disk-full.js'
import { collect } from '../worker/collect.js'
import type { SchedulingContext } from './dispatcher.js'
import type { Scheduler } from './scheduler.js'
import type { ReduceTask, ScheduledAttempt } from './task-state.js'

type Reduced = Outcome & { kind: 'reduced' }

const maxConcurrentParts = 2

export class PartCollector {
  readonly #context: SchedulingContext
  readonly #scheduler: Scheduler
  readonly #sink: Sink
  readonly #sinkDirectory: string
  readonly #queue = new PQueue({ concurrency: maxConcurrentParts })

  /** @param sinkDirectory the directory in which the sink expects the files of the parts */
  constructor(context: SchedulingContext, scheduler: Scheduler, sink: Sink, sinkDirectory: string) {
    this.#context = context
    this.#scheduler = scheduler
    this.#sink = sink
    this.#sinkDirectory = sinkDirectory
  }

  /** Queues the output of the task's current attempt for collection. */
  add(task: ReduceTask, outcome: Reduced): void {
    this.#context.planned.table.reduceCollecting(task)
    const attempt = task.current as ScheduledAttempt
    this.#queue.add(() => this.#collect(task, attempt, outcome)).catch((error: unknown) => this.#failOutput(error))
  }

  /** Drops the queued parts, and waits for those that are in flight. */
  stop(): Promise<void> {
    this.#queue.clear()
    return this.#queue.onIdle()
  }

  async #collect(task: ReduceTask, attempt: ScheduledAttempt, outcome: Reduced): Promise<void> {
    const { options, planned, progress, signal } = this.#context
    const { table } = planned
    if (task.current !== attempt || signal.aborted) return
    const path = join(this.#sinkDirectory, `collected-${task.id}-${attempt.number}`)
    try {
      await this.#download(task, attempt, outcome, path)
    } catch (error) {
      await rm(path, { force: true })
      if (signal.aborted || task.current !== attempt) return
      if (!(error instanceof QuorateError)) return this.#failOutput(error)
      const message = `The task's output could not be fetched from node ${attempt.nodeId}: ${error.message}`
      this.#scheduler.loseAttempt(task, 'OUTPUT_LOST', message)
      this.#scheduler.schedule()
      return
    }
    if (task.current !== attempt) return rm(path, { force: true })
    try {
      table.reduceStoring(task)
      const { length: bytes, pairs, checksum } = outcome
      await this.#sink.accept(task.id, path, { bytes, pairs, checksum }, signal)
      table.reduceDone(task)
    } catch (error) {
      return this.#failOutput(error)
    }
    progress.countOnce(task, outcome)
    options.record?.append({
      kind: 'reduced',
      taskId: task.id,
      attempt: attempt.number,
      nodeId: attempt.nodeId,
      outcome,
      elapsedMs: progress.elapsedMs,
    })
    progress.taskFinished(task, task.current!, table.stageOf(task))
    progress.emitProgress('reduce', table.reducesDone, table.reduces.length)
    this.#scheduler.schedule()
  }

  async #download(
    task: ReduceTask,
    attempt: ScheduledAttempt,
    { length, checksum }: Reduced,
    path: string,
  ): Promise<void> {
    const { options, nodes, signal } = this.#context
    const { messenger, runtime, jobId } = options
    const address = nodes.get(attempt.nodeId)?.address
    if (address === undefined) throw new UnavailableError(`Node ${attempt.nodeId} is no longer known`)
    const name = { kind: 'reduce', taskId: task.id, attempt: attempt.number } as const
    if (address === messenger.address && (await options.linkLocalOutput(name, path))) return
    await collect({ messenger, runtime, signal }, { address, jobId, name, segment: 0, length, checksum }, path)
  }

  /** Fails the job. A full disk becomes `OUTPUT_FAILED`, with a message that names the directory. */
  #failOutput(cause: unknown): void {
    const { options, fail } = this.#context
    const error = describeDiskFull(cause, this.#sinkDirectory, 'the output')
    fail(error === cause ? error : new JobFailedError('OUTPUT_FAILED', messageOf(error), options.jobId, {}, { cause }))
  }
}
