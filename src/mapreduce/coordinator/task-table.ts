/**
 * TaskTable: the state of every task of a job at its coordinator. Synchronous and without I/O: what happens to tasks is
 * decided here, and only here.
 *
 * States: waiting -> running -> done for maps; reduces have two more before `done`: `collecting`, while the output is
 * on its way to the coordinator, and `storing`, when it is there and only the sink has yet to take it. A map that is
 * done goes back to waiting when its output is lost and some reduce still needs it.
 *
 * Invariants:
 * 1. A task has at most one current attempt, and while that runs one backup; numbers of attempts only rise. Of the two
 *    the first that succeeds counts, and the other is stale from then on.
 * 2. A report counts only for the current attempt, of the node and session that it was given to (M7).
 * 3. Reduces run only while every map is done, each with exactly one committed attempt (M4). So do the maps of a
 *    later job of a chain, with those of all jobs before it.
 * 4. Failures of a task are bounded by `maxAttempts`, losses by a multiple, so that every job ends (M5).
 * 5. Nothing runs twice unless something failed or was lost.
 * 6. A number of an attempt that an earlier coordinator may have given is not given again.
 */
import type { AttemptRecord } from '../api/errors.js'
import { type Split, stageOf } from '../plan/splits.js'
import type { RunReference } from '../protocol/task-messages.js'
import type { SegmentIndex } from '../shuffle/map-buffer.js'
import {
  type Attempt,
  initialTaskState,
  type MapOutput,
  type MapTask,
  type ReduceTask,
  type Task,
  taskName,
} from './task-state.js'

export interface RetryPolicy {
  readonly maxAttempts: number
  readonly backoff: { readonly initialMs: number; readonly factor: number; readonly maxMs: number }
}

/** How many losses of nodes a task may have for each failure that it may have. */
const lossesPerAttempt = 4

export class TaskTable {
  readonly #retry: RetryPolicy
  readonly #random: () => number
  /** In the order of the input. */
  readonly #maps: MapTask[] = []
  readonly #mapsById = new Map<number, MapTask>()
  readonly #reduces: ReduceTask[] = []
  readonly #waitingMaps = new Set<MapTask>()
  readonly #waitingReduces = new Set<ReduceTask>()
  /** The greatest numbers of attempts that an earlier coordinator is known to have given. */
  readonly #given = new Map<string, number>()
  /** By stage. */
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
      attempts: this.#given.get(`map-${this.#mapsById.size}`) ?? 0,
    }
    this.#mapsById.set(task.id, task)
    this.#maps.splice(position, 0, task)
    this.#waitingMaps.add(task)
    this.#mapsLeft[stageOf(split)] = (this.#mapsLeft[stageOf(split)] ?? 0) + 1
  }

  #countDone({ split }: MapTask, change: 1 | -1): void {
    this.#mapsLeft[stageOf(split)]! -= change
  }

  /** Whose turn it is: the first stage with a map that is not done, or that of the reduces. */
  get stage(): number {
    const stage = this.#mapsLeft.findIndex((left) => left > 0)
    return stage < 0 ? this.#mapsLeft.length : stage
  }

  /** The reduces are the stage after the maps of the last job. */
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

  /** Tasks that may start now, the first first; reduces only when all maps are done. */
  *runnable(nowMs: number): Generator<Task> {
    const waiting = this.mapsDone < this.#maps.length ? this.#waitingMaps : this.#waitingReduces
    const { stage } = this
    for (const task of waiting) if (task.notBeforeMs <= nowMs && this.stageOf(task) === stage) yield task
  }

  /** How long until a task that waits for its back-off may start; undefined: none does. */
  nextDelayMs(nowMs: number): number | undefined {
    let delayMs: number | undefined
    for (const waiting of [this.#waitingMaps, this.#waitingReduces]) {
      for (const { notBeforeMs } of waiting) {
        if (notBeforeMs > nowMs) delayMs = Math.min(delayMs ?? Number.POSITIVE_INFINITY, notBeforeMs - nowMs)
      }
    }
    return delayMs
  }

  start(task: Task, nodeId: string, session: number, nowMs: number): Attempt {
    if (task.state !== 'waiting') throw new Error(`${taskName(task)} is ${task.state}`)
    this.#unwait(task)
    task.state = 'running'
    task.current = this.#newAttempt(task, nodeId, session, nowMs)
    return task.current
  }

  #newAttempt(task: Task, nodeId: string, session: number, startedMs: number): Attempt {
    const state = { acknowledgedMs: undefined, begun: false, reported: false }
    return { number: ++task.attempts, nodeId, session, startedMs, ...state }
  }

  // Backups.

  /** Tasks that have run for so long without a backup, when no other task of the phase waits that may start. */
  slow(nowMs: number, afterMs: number, isHeldBack: (task: Task) => boolean = () => false): Task[] {
    for (const task of this.runnable(Number.POSITIVE_INFINITY)) if (!isHeldBack(task)) return []
    const { stage } = this
    const tasks = [...this.#maps, ...this.#reduces].filter((task) => this.stageOf(task) === stage)
    return tasks.filter(
      ({ state, current, backup }) =>
        state === 'running' && backup === undefined && !current?.reported && nowMs - current!.startedMs >= afterMs,
    )
  }

  startBackup(task: Task, nodeId: string, session: number, nowMs: number): Attempt {
    this.#requireRunning(task)
    task.backup = this.#newAttempt(task, nodeId, session, nowMs)
    return task.backup
  }

  /** Tasks that have a backup on a node. */
  backupsOn(nodeId: string): Task[] {
    return [...this.#maps, ...this.#reduces].filter(({ backup }) => backup?.nodeId === nodeId)
  }

  /** An attempt has succeeded. Gives the other one, which is stale now. */
  settle(task: Task, attempt: Attempt): Attempt | undefined {
    const other = task.backup === attempt ? task.current : task.backup
    task.current = attempt
    task.backup = undefined
    return other
  }

  /** The backup goes on alone. */
  #promote(task: Task): void {
    task.current = task.backup
    task.backup = undefined
  }

  #unwait(task: Task): void {
    if (task.kind === 'map') this.#waitingMaps.delete(task)
    else this.#waitingReduces.delete(task)
  }

  #wait(task: Task, notBeforeMs: number): void {
    task.state = 'waiting'
    task.current = undefined
    task.backup = undefined
    task.notBeforeMs = notBeforeMs
    if (task.kind === 'map') this.#waitingMaps.add(task)
    else this.#waitingReduces.add(task)
  }

  /** The task whose current attempt or backup this is, or undefined: then the report is stale. */
  current(kind: 'map' | 'reduce', id: number, attempt: number, nodeId: string, session: number): Task | undefined {
    const task = this.find(kind, id)
    const isIt = (now: Attempt | undefined): boolean =>
      now?.number === attempt && now.nodeId === nodeId && now.session === session
    return isIt(task?.current) || isIt(task?.backup) ? task : undefined
  }

  /** A map is done. `rest`: new splits for what it left of its range, which come right behind it. */
  mapDone(task: MapTask, segments: readonly SegmentIndex[], rest: readonly Split[] = []): void {
    const attempt = this.#requireRunning(task)
    task.state = 'done'
    task.output = { nodeId: attempt.nodeId, attempt: attempt.number, segments }
    this.#countDone(task, 1)
    this.#addBehind(task, rest)
  }

  #addBehind(task: MapTask, rest: readonly Split[]): void {
    const position = this.#maps.indexOf(task) + 1
    rest.forEach((split, index) => {
      this.#addMap(split, position + index)
    })
  }

  reduceCollecting(task: ReduceTask): void {
    this.#requireRunning(task)
    task.state = 'collecting'
  }

  /** The output is here: its node is needed no more. */
  reduceStoring(task: ReduceTask): void {
    if (task.state !== 'collecting') throw new Error(`${taskName(task)} is ${task.state}`)
    task.state = 'storing'
  }

  reduceDone(task: ReduceTask): void {
    if (task.state !== 'storing') throw new Error(`${taskName(task)} is ${task.state}`)
    task.state = 'done'
    this.#reducesDone++
  }

  // What an earlier coordinator of the job has noted, and what nodes have of it.

  /** A map was done, as `mapDone` tells it; where its output is, `foundOutput` says. */
  restoreMap(task: MapTask, attempt: number, rest: readonly Split[]): void {
    this.given(task.kind, task.id, attempt)
    task.counted = true
    if (task.state === 'done') return
    this.#unwait(task)
    task.state = 'done'
    this.#countDone(task, 1)
    this.#addBehind(task, rest)
  }

  /** The sink has the part. */
  restoreReduce(task: ReduceTask): void {
    this.#unwait(task)
    task.state = 'done'
    this.#reducesDone++
  }

  /** An earlier coordinator has given this attempt. */
  given(kind: 'map' | 'reduce', id: number, attempt: number): void {
    const name = `${kind}-${id}`
    this.#given.set(name, Math.max(attempt, this.#given.get(name) ?? 0))
    const task = this.find(kind, id)
    if (task !== undefined) task.attempts = Math.max(attempt, task.attempts)
  }

  foundOutput(task: MapTask, output: MapOutput): void {
    task.output = output
  }

  /** Maps that were done and of which no node has the output run again, if that is needed still. */
  mapsNotFound(): void {
    if (this.#reducesDone === this.#reduces.length) return
    for (const task of this.#maps) {
      if (task.state !== 'done' || task.output !== undefined) continue
      this.#countDone(task, -1)
      this.#wait(task, 0)
    }
  }

  /** A node works on a task, or has done it, that an earlier coordinator gave to it. */
  resume(task: Task, number: number, nodeId: string, session: number, nowMs: number): void {
    this.start(task, nodeId, session, nowMs)
    task.current = { ...(task.current as Attempt), number, acknowledgedMs: nowMs, begun: true, isResumed: true }
    task.attempts = Math.max(number, task.attempts - 1)
  }

  #requireRunning(task: Task): Attempt {
    if (task.state !== 'running' || task.current === undefined) throw new Error(`${taskName(task)} is ${task.state}`)
    return task.current
  }

  /** The attempt has not failed, but did not run either: the node refused it for now. */
  giveBack(task: Task, notBeforeMs: number): void {
    this.#requireRunning(task)
    this.#wait(task, notBeforeMs)
  }

  /** The attempt failed by itself. Gives the delay until the next; undefined: it was the last. */
  fail(task: Task, record: AttemptRecord, nowMs: number): number | undefined {
    task.history.push(record)
    const delayMs = ++task.failures >= this.#retry.maxAttempts ? undefined : this.#backoffMs(task.failures)
    if (task.backup !== undefined && delayMs !== undefined) {
      this.#promote(task)
      return 0
    }
    this.#wait(task, nowMs + (delayMs ?? Number.POSITIVE_INFINITY))
    return delayMs
  }

  /**
   * The attempt was lost without a fault of its own: with its node, or because its inputs were. Gives the delay until
   * the next; undefined: there were too many.
   */
  lose(task: Task, record: AttemptRecord, nowMs: number): number | undefined {
    task.history.push(record)
    if (task.backup !== undefined) {
      this.#promote(task)
      return 0
    }
    const delayMs =
      ++task.losses >= this.#retry.maxAttempts * lossesPerAttempt
        ? undefined
        : task.losses === 1
          ? 0
          : this.#backoffMs(task.losses - 1)
    this.#wait(task, nowMs + (delayMs ?? Number.POSITIVE_INFINITY))
    return delayMs
  }

  #backoffMs(failures: number): number {
    const { initialMs, factor, maxMs } = this.#retry.backoff
    // Between half and all of it, so that tasks that failed together do not come back together.
    return Math.min(maxMs, initialMs * factor ** (failures - 1)) * (0.5 + this.#random() / 2)
  }

  /** The output of this attempt of a map cannot be had any more. True: the map runs again. */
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
    this.#wait(task, 0)
    return true
  }

  /**
   * What a lost node takes with it: attempts that run there or are being collected from there, and outputs that are
   * still needed.
   */
  heldBy(nodeId: string): { readonly attempts: Task[]; readonly outputs: MapTask[] } {
    const active = (task: Task): boolean =>
      (task.state === 'running' || task.state === 'collecting') && task.current?.nodeId === nodeId
    return {
      attempts: [...this.#maps, ...this.#reduces].filter(active),
      outputs: this.#maps.filter((task) => task.state === 'done' && task.output?.nodeId === nodeId),
    }
  }

  /** The runs of a part in the order of the input, with the nodes that keep them. */
  runsOf(part: number, stage = 0): { nodes: string[]; runs: RunReference[] } {
    const nodes: string[] = []
    const numbers = new Map<string, number>()
    const runs: RunReference[] = []
    for (const { id: map, output, split } of this.#maps) {
      if (stageOf(split) !== stage) continue
      if (output === undefined) throw new Error(`map-${map} is not done`)
      let node = numbers.get(output.nodeId)
      if (node === undefined) {
        node = nodes.push(output.nodeId) - 1
        numbers.set(output.nodeId, node)
      }
      for (const [segment, { lengths, checksums }] of output.segments.entries()) {
        const length = lengths[part] ?? 0
        if (length > 0)
          runs.push({ node, map, attempt: output.attempt, segment, length, checksum: checksums[part] as number })
      }
    }
    return { nodes, runs }
  }
}
