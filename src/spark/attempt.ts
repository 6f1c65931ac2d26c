/**
 * SparkAttempt does the work of one Spark task on an executor. It divides files with the planner, and runs maps and
 * reduces in a task process, exactly as a node does.
 *
 * Invariants:
 * 1. Each attempt of a reduce writes a file of its own. The command chooses the one that Spark has accepted.
 * 2. A file that differs from the one that the command has listed is never read.
 */

import { randomUUID } from 'node:crypto'
import { copyFile, mkdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import { systemRuntime } from '../base/runtime.js'
import { originOf } from '../base/urls.js'
import { bytesToValue, valueToBytes } from '../base/values/value-codec.js'
import { defaultTaskMemoryBytes } from '../mapreduce/api/limits.js'
import { changed, isMissing, unreadable } from '../mapreduce/plan/file-access.js'
import type { FileState } from '../mapreduce/plan/file-sources.js'
import { localFiles, statFile } from '../mapreduce/plan/file-system.js'
import { failureOf } from '../mapreduce/plan/input-position.js'
import { divideFile, mustSpool, PieceGroups, spooled } from '../mapreduce/plan/plan-files.js'
import { FilesSplit, isAsPlanned, type Piece } from '../mapreduce/plan/split-files.js'
import type { PlanOptions } from '../mapreduce/plan/splits.js'
import { ProcessPool } from '../mapreduce/task/process-pool.js'
import type { Task, TaskResponse } from '../mapreduce/task/run-task.js'
import { totalsOf } from '../mapreduce/task/task.js'
import { bytesOf } from '../mapreduce/worker/worker-attempt.js'
import type { Channel } from './channel.js'
import { HadoopFiles } from './hadoop-files.js'
import {
  type MapReport,
  type PlannedPiece,
  type PlannedSplit,
  planOptionsOf,
  type ReduceReport,
  type StageSettings,
} from './messages.js'
import { receiveRuns, sendSegment } from './shuffle.js'

export interface SparkAttemptOptions {
  readonly channel: Channel
  readonly settings: StageSettings
  /** An empty directory for temporary files. */
  readonly directory: string
  readonly host: string
  readonly partition: number
  readonly attempt: number
}

/** A failed task reads the file up to its split to find the line number, but not beyond this offset. */
const maxCountedBytes = 2 ** 30
const sharing = 'A path must be on a file system that all executors share. Otherwise use a URL, such as hdfs://…'

export class SparkAttempt {
  readonly #options: SparkAttemptOptions
  readonly #settings: StageSettings
  readonly #planOptions: PlanOptions
  readonly #hadoopFiles: HadoopFiles
  readonly #pool: ProcessPool

  constructor(options: SparkAttemptOptions) {
    this.#options = options
    this.#settings = options.settings
    this.#planOptions = planOptionsOf(options.settings)
    this.#hadoopFiles = new HadoopFiles(options.channel)
    this.#pool = new ProcessPool({
      workers: 1,
      runtime: systemRuntime,
      entry: process.argv[1]!,
      taskHeapBytes: options.settings.taskHeapBytes,
      taskMemoryBytes: defaultTaskMemoryBytes,
    })
  }

  async run(): Promise<void> {
    const { phase } = this.#settings
    await this.#checkPartsDirectory()
    if (phase === 'reduce') return this.#report(await this.#reduce())
    const [input] = await this.#options.channel.request('input')
    // If there is no input, Spark still runs one task.
    for (const item of input === undefined ? [] : (bytesToValue(input) as unknown[]))
      if (phase === 'plan') await this.#report(await this.#plan(item as FileState))
      else await this.#map(item as PlannedSplit)
  }

  /** Kills the task process. */
  close(): Promise<void> {
    return this.#pool.close()
  }

  async #report(report: PlannedPiece[] | MapReport | ReduceReport): Promise<void> {
    await this.#options.channel.request('output', [this.#settings.reducers, valueToBytes(report)])
  }

  /** Every phase checks this, so that a job that cannot write its output fails before it has done any work. */
  async #checkPartsDirectory(): Promise<void> {
    const { partsDirectory } = this.#settings
    if (originOf(partsDirectory) !== undefined) return
    const probe = join(partsDirectory, randomUUID())
    await writeFile(probe, '').catch((cause) => {
      const message = `The executor on ${this.#options.host} cannot write the output: ${messageOf(cause)}. ${sharing}`
      throw new QuorateError('OUTPUT_FAILED', message, false, { cause })
    })
    await rm(probe)
  }

  /** Makes a listed file readable here, and checks that it is the same file. */
  async #locate(listed: FileState): Promise<FileState> {
    const isLocal = originOf(listed.path) === undefined
    const file = { ...listed, fileSystem: isLocal ? localFiles : this.#hadoopFiles }
    const found = await statFile(file).catch((cause) => {
      if (!isMissing(file.path, cause)) unreadable(file.path, cause)
      if (!isLocal) changed(file.path, cause)
      const message = `The executor on ${this.#options.host} does not have the input ${file.copy}. ${sharing}`
      throw new InvalidArgumentError(message, 'INPUT_UNREADABLE', { cause })
    })
    return isAsPlanned(file, found) ? file : changed(file.path)
  }

  async #plan(listed: FileState): Promise<PlannedPiece[]> {
    const file = await this.#locate(listed)
    const { reading } = this.#settings
    if (await mustSpool(file, this.#planOptions, reading)) return [{ start: 0, length: file.size, isSpooled: true }]
    const pieces: PlannedPiece[] = []
    for await (const piece of divideFile(file, this.#planOptions, reading)) pieces.push(piece)
    return pieces
  }

  /** Returns the planned split, or several splits if it has a file that could not be divided as it is stored. */
  async #splitsOf({ pieces }: PlannedSplit, directory: string): Promise<Piece[][]> {
    const { reading, fileCount } = this.#settings
    const groups = new PieceGroups<Piece>(fileCount, this.#planOptions)
    for (const { isSpooled, ...piece } of pieces) {
      const file = await this.#locate(piece.file)
      const copy = isSpooled ? await spooled(file, this.#planOptions, { ...reading, directory }) : undefined
      if (copy === undefined) groups.add({ ...piece, file })
      else for await (const part of divideFile(copy, this.#planOptions, reading)) groups.add({ ...part, file: copy })
    }
    return groups.all
  }

  async #map(planned: PlannedSplit): Promise<void> {
    const { job, phase, records, reducers, skipBadRecords, splitPoints } = this.#settings
    const directory = join(this.#options.directory, `split-${planned.index}`)
    await mkdir(directory)
    const splits = await this.#splitsOf(planned, directory)
    let segments = 0
    for (const [at, pieces] of splits.entries()) {
      const split = new FilesSplit(pieces)
      const options = {
        ...this.#taskOptions(`map-${planned.index}${splits.length > 1 ? `-${at}` : ''}`, directory),
        split: await split.read(0, split.length),
        records,
        partitions: reducers,
        skipBadRecords,
        memoryBytes: defaultTaskMemoryBytes,
        splitPoints: phase === 'sample' ? [] : splitPoints,
      }
      const countsLines = pieces.every(({ start }) => start <= maxCountedBytes)
      const { result } = await this.#runTask('mapped', { kind: 'map', job, options }, countsLines ? split : undefined)
      for (const segment of phase === 'map' ? result.segments : []) {
        await sendSegment(this.#options.channel, planned.index, segments++, segment)
        if ('path' in segment.data) await rm(segment.data.path)
      }
      await this.#report({
        split: planned.index,
        records: result.records,
        ...totalsOf(result, split.length),
        sample: result.sample ?? [],
      })
    }
    await rm(directory, { recursive: true })
  }

  async #reduce(): Promise<ReduceReport> {
    const { channel, directory, partition } = this.#options
    const { job, format, partsDirectory } = this.#settings
    const runs = await receiveRuns(channel, join(directory, 'runs'))
    const options = { ...this.#taskOptions(`reduce-${partition}`, directory), runs, output: format }
    const { result } = await this.#runTask('reduced', { kind: 'reduce', job, options })
    const { output, length: bytes, checksum } = result
    const source = 'path' in output ? output.path : join(directory, 'part')
    if ('bytes' in output) await writeFile(source, output.bytes)
    const path = `${partsDirectory}/${partition}-${randomUUID()}`
    try {
      await (originOf(path) === undefined ? copyFile(source, path) : channel.request('upload', [path, source]))
    } catch (cause) {
      throw new QuorateError('OUTPUT_FAILED', `The output cannot be written: ${messageOf(cause)}`, false, { cause })
    }
    return { path, bytes, checksum, ...totalsOf(result, bytesOf(runs)) }
  }

  #taskOptions(taskId: string, directory: string) {
    const { attempt } = this.#options
    return { taskId, attempt, directory, fileName: taskId, keepBytes: 1024 * 1024, compress: false }
  }

  async #runTask<Kind extends 'mapped' | 'reduced'>(
    kind: Kind,
    task: Extract<Task, { kind: 'map' | 'reduce' }>,
    split?: FilesSplit,
  ): Promise<Extract<TaskResponse, { kind: Kind }>> {
    const { attempt, host } = this.#options
    // Tasks have no time limit, because a reduce over much data may take hours.
    const limits = { timeoutMs: Number.MAX_SAFE_INTEGER, signal: this.#planOptions.signal }
    const response = await this.#pool.run(async () => task, limits)
    if (response.kind === kind) return response as Extract<TaskResponse, { kind: Kind }>
    const { failure } = response as Extract<TaskResponse, { kind: 'failed' }>
    throw await failureOf('', task.options.taskId, [{ ...failure, attempt, nodeId: host, durationMs: 0 }], split)
  }
}
