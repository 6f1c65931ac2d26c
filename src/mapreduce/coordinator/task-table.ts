/**
 * TaskTable is the state machine of all tasks of a job. It is synchronous, does no I/O, and alone decides transitions.
 *
 * A map goes from `waiting` to `running` to `done`, and back to `waiting` if its output is lost while a reduce needs
 * it. A reduce has two more states before `done`: `collecting`, while its output is in transit to the coordinator, and
 * `storing`, while the sink takes it.
 *
 * Invariants:
 * 1. A task has at most one current attempt and, while that runs, one speculative attempt. Attempt numbers only
 *    increase. The first of the two attempts that succeeds counts, and the other is stale from then on.
 * 2. A report counts only for the current attempt, and only from the node and session that it was assigned to (M7).
 * 3. Reduces run only while every map is done, each with exactly one committed attempt (M4). Likewise, the maps of a
 *    later job in a chain run only while the maps of all earlier jobs are done.
 * 4. A task fails at most `maxAttempts` times and is lost at most a multiple of that, so every job ends (M5).
 * 5. No task runs twice unless something failed or was lost.
 * 6. An attempt number that a previous coordinator may have used is not used again.
 */

import { backoff, jitter } from '../../base/retry.js'
import type { AttemptRecord } from '../api/errors.js'
import { type Split, stageOf } from '../plan/splits.js'
import type { RunReference } from '../protocol/task-messages.js'
import type { SegmentIndex } from '../shuffle/map-buffer.js'
import {
  initialTaskState,
  type MapOutput,
  type MapTask,
  type ReduceTask,
  type ScheduledAttempt,
  type Task,
  taskName,
} from './task-state.js'

export interface RetryPolicy {
  readonly maxAttempts: number
  readonly backoff: { readonly initialMs: number; readonly factor: number; readonly maxMs: number }
}

/** A task may lose `maxAttempts` times this many attempts. */
const lossesPerAttempt = 4

export class TaskTable {
  readonly #retry: RetryPolicy
  readonly #random: () => number
  /** The maps in input order. */
  readonly #maps: MapTask[] = []
  readonly #mapsById = new Map<number, MapTask>()
  readonly #reduces: ReduceTask[] = []
  readonly #waitingMaps = new Set<MapTask>()
  readonly #waitingReduces = new Set<ReduceTask>()
  /** The highest attempt number that a previous coordinator is known to have used, by task name. */
  readonly #usedAttempts = new Map<string, number>()
  /** The number of unfinished maps, by stage. */
  readonly #mapsLeft: number[] = [0]
  #reducesDone = 0

  constructor(options: { splits: readonly Split[]; reducers: number; retry: RetryPolicy; random: () => number }) {
    this.#retry = options.retry
    this.#random = options.random
    for (const split of options.splits) this.#addMap(split, this.#maps.length)
    for (let id = 0; id < options.reducers; id++) {
      const task: ReduceTask = { kind: 'reduce', id, state: 'waiting', ...initialTaskState() }
      this.#reduces.push(task)
      this.#waitingReduces.add(task)
    }
  }

  #addMap(split: Split, position: number): void {
    const task: MapTask = {
      kind: 'map',
      id: this.#mapsById.size,
      state: 'waiting',
      split,
      output: undefined,
      ...initialTaskState(),
      attempts: this.#usedAttempts.get(`map-${this.#mapsById.size}`) ?? 0,
    }
    this.#mapsById.set(task.id, task)
    this.#maps.splice(position, 0, task)
    this.#waitingMaps.add(task)
    this.#mapsLeft[stageOf(split)] = (this.#mapsLeft[stageOf(split)] ?? 0) + 1
  }

  #countDone({ split }: MapTask, change: 1 | -1): void {
    this.#mapsLeft[stageOf(split)]! -= change
  }

  /** The current stage: the first one with an unfinished map, or else the stage of the reduces. */
  get stage(): number {
    const stage = this.#mapsLeft.findIndex((left) => left > 0)
    return stage < 0 ? this.#mapsLeft.length : stage
  }

  /** The reduces form the stage after the maps of the last job. */
  stageOf(task: Task): number {
    return task.kind === 'map' ? stageOf(task.split) : this.#mapsLeft.length
  }

  get maps(): readonly MapTask[] {
    return this.#maps
  }

  get reduces(): readonly ReduceTask[] {
    return this.#reduces
  }

  get mapsDone(): number {
    return this.#mapsLeft.reduce((done, left) => done - left, this.#maps.length)
  }

  get reducesDone(): number {
    return this.#reducesDone
  }

  get allDone(): boolean {
    return this.mapsDone === this.#maps.length && this.#reducesDone === this.#reduces.length
  }

  find(kind: 'map' | 'reduce', id: number): Task | undefined {
    return kind === 'map' ? this.#mapsById.get(id) : this.#reduces[id]
  }

  /** Yields the tasks of the current stage that may start now, in the order in which they began to wait. */
  *runnable(nowMs: number): Generator<Task> {
    const waiting = this.mapsDone < this.#maps.length ? this.#waitingMaps : this.#waitingReduces
    const { stage } = this
    for (const task of waiting) if (task.notBeforeMs <= nowMs && this.stageOf(task) === stage) yield task
  }

  /** The time until the next backoff expires, or undefined if no task is backing off. */
  nextDelayMs(nowMs: number): number | undefined {
    let delayMs: number | undefined
    for (const waiting of [this.#waitingMaps, this.#waitingReduces]) {
      for (const { notBeforeMs } of waiting) {
        if (notBeforeMs > nowMs) delayMs = Math.min(delayMs ?? Number.POSITIVE_INFINITY, notBeforeMs - nowMs)
      }
    }
    return delayMs
  }

  start(task: Task, nodeId: string, session: number, nowMs: number): ScheduledAttempt {
    if (task.state !== 'waiting') throw new Error(`Expected ${taskName(task)} to be waiting, but it is ${task.state}`)
    this.#dequeue(task)
    task.state = 'running'
    task.current = this.#newAttempt(task, nodeId, session, nowMs)
    return task.current
  }

  #newAttempt(task: Task, nodeId: string, session: number, startedMs: number): ScheduledAttempt {
    const state = { acknowledgedMs: undefined, isStarted: false, isReported: false }
    return { number: ++task.attempts, nodeId, session, startedMs, ...state }
  }

  // Speculative attempts.

  /** The tasks that have run for `afterMs` without a speculative attempt. None while another task waits to start. */
  slowTasks(nowMs: number, afterMs: number, isHeldBack: (task: Task) => boolean = () => false): Task[] {
    for (const task of this.runnable(Number.POSITIVE_INFINITY)) if (!isHeldBack(task)) return []
    const { stage } = this
    const tasks = [...this.#maps, ...this.#reduces].filter((task) => this.stageOf(task) === stage)
    return tasks.filter(
      ({ state, current, speculative }) =>
        state === 'running' &&
        speculative === undefined &&
        !current?.isReported &&
        nowMs - current!.startedMs >= afterMs,
    )
  }

  startSpeculative(task: Task, nodeId: string, session: number, nowMs: number): ScheduledAttempt {
    this.#requireRunning(task)
    task.speculative = this.#newAttempt(task, nodeId, session, nowMs)
    return task.speculative
  }

  /** The tasks that have a speculative attempt on the node. */
  speculatingOn(nodeId: string): Task[] {
    return [...this.#maps, ...this.#reduces].filter(({ speculative }) => speculative?.nodeId === nodeId)
  }

  /** Makes `attempt` the task's only attempt. Returns the other one, if any, which is now stale. */
  keepOnly(task: Task, attempt: ScheduledAttempt): ScheduledAttempt | undefined {
    const other = task.speculative === attempt ? task.current : task.speculative
    task.current = attempt
    task.speculative = undefined
    return other
  }

  /** Replaces the current attempt with the speculative one. */
  #promote(task: Task): void {
    task.current = task.speculative
    task.speculative = undefined
  }

  #dequeue(task: Task): void {
    if (task.kind === 'map') this.#waitingMaps.delete(task)
    else this.#waitingReduces.delete(task)
  }

  #enqueue(task: Task, notBeforeMs: number): void {
    task.state = 'waiting'
    task.current = undefined
    task.speculative = undefined
    task.notBeforeMs = notBeforeMs
    if (task.kind === 'map') this.#waitingMaps.add(task)
    else this.#waitingReduces.add(task)
  }

  /** The task whose current or speculative attempt this is. Undefined means that the attempt is stale. */
  current(kind: 'map' | 'reduce', id: number, attempt: number, nodeId: string, session: number): Task | undefined {
    const task = this.find(kind, id)
    const matches = (candidate: ScheduledAttempt | undefined): boolean =>
      candidate?.number === attempt && candidate.nodeId === nodeId && candidate.session === session
    return matches(task?.current) || matches(task?.speculative) ? task : undefined
  }

  /** Marks a map as done. `remainder` has the splits for the unread part of its range, which are inserted after it. */
  mapDone(task: MapTask, segments: readonly SegmentIndex[], remainder: readonly Split[] = []): void {
    const attempt = this.#requireRunning(task)
    task.state = 'done'
    task.output = { nodeId: attempt.nodeId, attempt: attempt.number, segments }
    this.#countDone(task, 1)
    this.#insertAfter(task, remainder)
  }

  #insertAfter(task: MapTask, remainder: readonly Split[]): void {
    const position = this.#maps.indexOf(task) + 1
    remainder.forEach((split, index) => {
      this.#addMap(split, position + index)
    })
  }

  reduceCollecting(task: ReduceTask): void {
    this.#requireRunning(task)
    task.state = 'collecting'
  }

  /** Records that the output has arrived, so its node is no longer needed. */
  reduceStoring(task: ReduceTask): void {
    if (task.state !== 'collecting')
      throw new Error(`Expected ${taskName(task)} to be collecting, but it is ${task.state}`)
    task.state = 'storing'
  }

  reduceDone(task: ReduceTask): void {
    if (task.state !== 'storing') throw new Error(`Expected ${taskName(task)} to be storing, but it is ${task.state}`)
    task.state = 'done'
    this.#reducesDone++
  }

  // Recovery from a previous coordinator's journal and from the attempts that nodes hold.

  /** Replays a `mapDone` from the journal. `restoreOutput` supplies the location of the output. */
  restoreMap(task: MapTask, attempt: number, remainder: readonly Split[]): void {
    this.reserveAttempt(task.kind, task.id, attempt)
    task.isCounted = true
    if (task.state === 'done') return
    this.#dequeue(task)
    task.state = 'done'
    this.#countDone(task, 1)
    this.#insertAfter(task, remainder)
  }

  /** Marks a reduce as done because the sink already has its part. */
  restoreReduce(task: ReduceTask): void {
    this.#dequeue(task)
    task.state = 'done'
    this.#reducesDone++
  }

  /** Records that a previous coordinator has used this attempt number. */
  reserveAttempt(kind: 'map' | 'reduce', id: number, attempt: number): void {
    const name = `${kind}-${id}`
    this.#usedAttempts.set(name, Math.max(attempt, this.#usedAttempts.get(name) ?? 0))
    const task = this.find(kind, id)
    if (task !== undefined) task.attempts = Math.max(attempt, task.attempts)
  }

  /** Counts an attempt that failed under a previous coordinator. */
  restoreFailure(kind: 'map' | 'reduce', id: number, record: AttemptRecord): void {
    this.reserveAttempt(kind, id, record.attempt)
    const task = this.find(kind, id)
    if (task === undefined) return
    task.history.push(record)
    task.failures++
  }

  restoreOutput(task: MapTask, output: MapOutput): void {
    task.output = output
  }

  /** Requeues the finished maps whose output no node holds, unless all reduces are done. */
  requeueMapsWithoutOutput(): void {
    if (this.#reducesDone === this.#reduces.length) return
    for (const task of this.#maps) {
      if (task.state !== 'done' || task.output !== undefined) continue
      this.#countDone(task, -1)
      this.#enqueue(task, 0)
    }
  }

  /** Adopts an attempt that a previous coordinator started, and that the node is running or has finished. */
  resume(task: Task, number: number, nodeId: string, session: number, nowMs: number): void {
    this.start(task, nodeId, session, nowMs)
    task.current = {
      ...(task.current as ScheduledAttempt),
      number,
      acknowledgedMs: nowMs,
      isStarted: true,
      isResumed: true,
    }
    task.attempts = Math.max(number, task.attempts - 1)
  }

  #requireRunning(task: Task): ScheduledAttempt {
    if (task.state !== 'running' || task.current === undefined)
      throw new Error(`Expected ${taskName(task)} to be running, but it is ${task.state}`)
    return task.current
  }

  /** Requeues a task without counting a failure, for example because the node refused the attempt for now. */
  requeue(task: Task, notBeforeMs: number): void {
    this.#requireRunning(task)
    this.#enqueue(task, notBeforeMs)
  }

  /** Records a failed attempt. Returns the delay until the next attempt, or undefined if it was the last one. */
  fail(task: Task, record: AttemptRecord, nowMs: number): number | undefined {
    task.history.push(record)
    const delayMs = ++task.failures >= this.#retry.maxAttempts ? undefined : this.#backoffMs(task.failures)
    if (task.speculative !== undefined && delayMs !== undefined) {
      this.#promote(task)
      return 0
    }
    this.#enqueue(task, nowMs + (delayMs ?? Number.POSITIVE_INFINITY))
    return delayMs
  }

  /**
   * Records an attempt that was lost through no fault of its own, together with its node or its inputs. Returns the
   * delay until the next attempt, or undefined after too many losses.
   */
  lose(task: Task, record: AttemptRecord, nowMs: number): number | undefined {
    task.history.push(record)
    if (task.speculative !== undefined) {
      this.#promote(task)
      return 0
    }
    const delayMs =
      ++task.losses >= this.#retry.maxAttempts * lossesPerAttempt
        ? undefined
        : task.losses === 1
          ? 0
          : this.#backoffMs(task.losses - 1)
    this.#enqueue(task, nowMs + (delayMs ?? Number.POSITIVE_INFINITY))
    return delayMs
  }

  #backoffMs(failures: number): number {
    const { initialMs, factor, maxMs } = this.#retry.backoff
    // The jitter of 50 to 100% keeps tasks that failed together from retrying together.
    return jitter({ random: this.#random }, backoff(failures - 1, initialMs, maxMs, factor), 0.5, 1)
  }

  /** Records that the output of a map's attempt is lost. Returns whether the map will run again. */
  mapLost(id: number, attempt: number): boolean {
    const task = this.#mapsById.get(id)
    if (
      task === undefined ||
      task.state !== 'done' ||
      task.output?.attempt !== attempt ||
      this.#reducesDone === this.#reduces.length
    )
      return false
    task.output = undefined
    this.#countDone(task, -1)
    this.#enqueue(task, 0)
    return true
  }

  /** What is lost with a node: the attempts that run on it or are being collected from it, and its map outputs. */
  heldBy(nodeId: string): { readonly attempts: Task[]; readonly outputs: MapTask[] } {
    const active = (task: Task): boolean =>
      (task.state === 'running' || task.state === 'collecting') && task.current?.nodeId === nodeId
    return {
      attempts: [...this.#maps, ...this.#reduces].filter(active),
      outputs: this.#maps.filter((task) => task.state === 'done' && task.output?.nodeId === nodeId),
    }
  }

  /** The runs of a partition in input order, and the nodes that hold them. */
  runsOf(part: number, stage = 0): { nodes: string[]; runs: RunReference[] } {
    const nodes: string[] = []
    const numbers = new Map<string, number>()
    const runs: RunReference[] = []
    for (const { id: map, output, split } of this.#maps) {
      if (stageOf(split) !== stage) continue
      if (output === undefined) throw new Error(`The runs of map-${map} were requested before it is done`)
      const node = numbers.getOrInsertComputed(output.nodeId, () => nodes.push(output.nodeId) - 1)
      for (const [segment, { lengths, checksums }] of output.segments.entries()) {
        const length = lengths[part] ?? 0
        if (length > 0)
          runs.push({ node, map, attempt: output.attempt, segment, length, checksum: checksums[part] as number })
      }
    }
    return { nodes, runs }
  }
}
