/**
 * Stages runs the phases of a job on Spark, one after the other, and adds up what their tasks report.
 *
 * Invariant: the splits, the key ranges and the order of the reports are those of a job without Spark, except that a
 * spooled file is divided by its map task. So the output, the counters and the warnings are the same.
 */

import { systemRuntime } from '../base/runtime.js'
import { StatsCollector } from '../mapreduce/api/job-result.js'
import type { FileState } from '../mapreduce/plan/file-sources.js'
import { PieceGroups } from '../mapreduce/plan/plan-files.js'
import { sampledMaps, splitPointsOf } from '../mapreduce/shuffle/key-ranges.js'
import type { Driver } from './driver.js'
import { fileCostBytes, toTasks } from './input.js'
import {
  type MapReport,
  type Phase,
  type PlannedPiece,
  type PlannedSplit,
  planOptionsOf,
  type ReduceReport,
  type Settings,
} from './messages.js'

export class Stages {
  readonly #driver: Driver
  readonly #progress: TaskProgress
  #settings: Settings

  constructor(driver: Driver, settings: Settings, progress: TaskProgress) {
    this.#driver = driver
    this.#settings = settings
    this.#progress = progress
  }

  /** Executors divide the files, because finding the rows of a CSV file means reading all of it. */
  async plan(files: readonly FileState[]): Promise<PlannedSplit[]> {
    const reports = await this.#run<FileState, PlannedPiece[]>('plan', files, ({ size }) => size + fileCostBytes)
    const groups = new PieceGroups<PlannedSplit['pieces'][number]>(files.length, planOptionsOf(this.#settings))
    for (const [index, file] of files.entries()) for (const piece of reports[index]!) groups.add({ ...piece, file })
    return groups.all.map((pieces, index) => ({ index, pieces }))
  }

  useReducers(reducers: number): void {
    this.#settings = { ...this.#settings, reducers }
  }

  /** Chooses the key ranges of a sorted job. */
  async sample(splits: readonly PlannedSplit[]): Promise<void> {
    const sampled = sampledMaps(splits.length).map((index) => splits[index]!)
    const keys = (await this.#run<PlannedSplit, MapReport>('sample', sampled, costOf)).flatMap(({ sample }) => sample)
    this.#settings = { ...this.#settings, splitPoints: splitPointsOf(keys, this.#settings.reducers) }
  }

  /** Returns the number of maps. */
  async map(splits: readonly PlannedSplit[]): Promise<number> {
    const reports = await this.#run<PlannedSplit, MapReport>('map', splits, costOf)
    for (const report of reports.sort((left, right) => left.split - right.split)) this.#progress.stats.addMap(report)
    return reports.length
  }

  /** Returns the parts, in order. */
  async reduce(): Promise<ReduceReport[]> {
    this.#progress.start('reduce', this.#settings.reducers)
    const reports = await this.#driver.runStage<ReduceReport>('reduce', this.#settings, [])
    for (const report of reports) this.#progress.stats.addReduce(report, report.bytes)
    return reports
  }

  async #run<Item, Report>(phase: Phase, items: readonly Item[], bytesOf: (item: Item) => number): Promise<Report[]> {
    const tasks = toTasks(items, bytesOf, await this.#driver.parallelism())
    this.#progress.start(phase, Math.max(1, tasks.length))
    return this.#driver.runStage(phase, this.#settings, tasks)
  }
}

function costOf({ pieces }: PlannedSplit): number {
  return pieces.reduce((sum, { length }) => sum + length + fileCostBytes, 0)
}

export interface PhaseProgress {
  readonly phase: Phase
  readonly done: number
  readonly total: number
  readonly elapsedMs: number
  readonly remainingMs: number | undefined
}

/** TaskProgress turns the ends of Spark's tasks into the progress of a job, and counts its attempts. */
export class TaskProgress {
  readonly stats = new StatsCollector()
  readonly #onProgress: (progress: PhaseProgress) => void
  readonly #startedMs = systemRuntime.nowMs()
  #current: { phase: Phase; total: number; startedMs: number; done: Set<number> } | undefined

  constructor(onProgress: (progress: PhaseProgress) => void) {
    this.#onProgress = onProgress
  }

  get elapsedMs(): number {
    return systemRuntime.nowMs() - this.#startedMs
  }

  start(phase: Phase, total: number): void {
    this.#current = { phase, total, startedMs: this.elapsedMs, done: new Set() }
    this.#report()
  }

  /** A map may also end during the reduce phase, if its output was lost with an executor. */
  taskEnded(phase: Phase, partition: number, isSuccess: boolean): void {
    this.stats.totals.attempts++
    if (!isSuccess) this.stats.totals.retried++
    if (!isSuccess || phase !== this.#current?.phase) return
    this.#current.done.add(partition)
    this.#report()
  }

  #report(): void {
    const { phase, total, startedMs, done } = this.#current!
    const { elapsedMs } = this
    const remainingMs = done.size === 0 ? undefined : ((elapsedMs - startedMs) / done.size) * (total - done.size)
    this.#onProgress({ phase, done: done.size, total, elapsedMs, remainingMs })
  }
}
