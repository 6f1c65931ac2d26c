/** The result of a job, and the collector that adds up the statistics, counters and warnings of its tasks. */
import { addWarning } from '../util/warnings.js'
import { ColumnFindings } from './column-findings.js'
import { skippedCounter, warningPrefix } from './counters.js'
import { JobFailedError } from './errors.js'
import type { JobOutput, ResultOf } from './output.js'

/** The statistics of a finished job. */
export interface JobStats {
  /** The number of map tasks. */
  readonly maps: number
  /** The number of reduce tasks. */
  readonly reducers: number
  /** The number of task attempts that were started. */
  readonly attempts: number
  /** The number of attempts that failed or were lost. */
  readonly retried: number
  /** The bytes of input that map tasks read. */
  readonly inputBytes: number
  /** The number of records that map tasks read. */
  readonly inputRecords: number
  /** The number of pairs that map tasks emitted, before `combine`. */
  readonly mapPairs: number
  /** The bytes of sorted runs that reduce tasks read. */
  readonly shuffledBytes: number
  /** The bytes that tasks spilled to temporary files. */
  readonly spilledBytes: number
  /** The size of the output, in bytes. */
  readonly outputBytes: number
  /** The number of pairs in the output. */
  readonly outputPairs: number
  /** How long the job ran, in milliseconds. */
  readonly elapsedMs: number
}

/** The result of a job that succeeded. */
export interface JobResult<Output extends JobOutput = JobOutput> {
  /** The id of the job. */
  readonly jobId: string
  /** Where the output is or, for `toArray`, its pairs. */
  readonly output: ResultOf<Output>
  /** The job's counters, summed over all attempts whose results were used. */
  readonly counters: Readonly<Record<string, number>>
  /** The numbers of tasks, records and bytes, and the job's duration. */
  readonly stats: JobStats
  /**
   * Notes that cannot make the result wrong, such as an empty input, records that `skipBadRecords` has skipped, or files
   * that could not be cleaned up.
   */
  readonly warnings: readonly string[]
}

/** A job in the list of `jobs()`. */
export interface JobSummary {
  /** The job's `id`, or else its generated id. Pass it to `job()`. */
  readonly jobId: string
  /** The name of the job. It is undefined if the job ended under a release that did not record it. */
  readonly job: string | undefined
  /** A job is `waiting` while it has no coordinator, and `writing` once it has begun to change its output view. */
  readonly state: 'running' | 'waiting' | 'writing' | 'succeeded' | 'failed' | 'cancelled'
  /** The id of the node or client that coordinates the job. */
  readonly coordinator?: string | undefined
  /** The finished tasks of the current phase, a second or two ago. It is undefined once the job has ended. */
  readonly progress?: { readonly phase: 'map' | 'reduce'; readonly done: number; readonly total: number } | undefined
  /** Why the job failed or was cancelled. */
  readonly error?: { readonly code: string; readonly message: string } | undefined
}

/** What every successful attempt adds to the statistics of its job. */
export interface TaskTotals {
  readonly inputBytes: number
  readonly pairs: number
  readonly spilledBytes: number
  readonly counters: readonly { readonly name: string; readonly sum: number }[]
}

/** Adds up the statistics, counters and warnings that attempts report, whichever engine runs them. */
export class StatsCollector {
  readonly counters: Record<string, number> = Object.create(null)
  readonly totals = {
    attempts: 0,
    retried: 0,
    inputBytes: 0,
    inputRecords: 0,
    mapPairs: 0,
    shuffledBytes: 0,
    spilledBytes: 0,
    outputBytes: 0,
    outputPairs: 0,
  }
  readonly warnings: string[] = []
  readonly #findings = new ColumnFindings()

  /** Only a map in a chain has `shuffledBytes`, because it first reduces a partition of the previous job. */
  addMap(map: TaskTotals & { readonly records: number; readonly shuffledBytes?: number | undefined }): void {
    this.totals.inputBytes += map.inputBytes
    this.totals.inputRecords += map.records
    this.totals.mapPairs += map.pairs
    this.totals.shuffledBytes += map.shuffledBytes ?? 0
    this.#add(map)
  }

  addReduce(reduce: TaskTotals, outputBytes: number): void {
    this.totals.shuffledBytes += reduce.inputBytes
    this.totals.outputBytes += outputBytes
    this.totals.outputPairs += reduce.pairs
    this.#add(reduce)
  }

  #add({ spilledBytes, counters }: TaskTotals): void {
    this.totals.spilledBytes += spilledBytes
    for (const { name, sum } of counters) {
      if (this.#findings.add(name)) continue
      if (!name.startsWith(warningPrefix)) this.counters[name] = (this.counters[name] ?? 0) + sum
      else addWarning(this.warnings, name.slice(warningPrefix.length))
    }
  }

  /** Throws if more records were skipped than the job allows. */
  checkSkipped(job: { readonly skipBadRecords: number }, jobId: string): void {
    const skipped = this.counters[skippedCounter] ?? 0
    if (job.skipBadRecords === 0 || skipped <= job.skipBadRecords) return
    const message = `More than ${job.skipBadRecords} bad records (\`skipBadRecords\`): ${this.warnings.join('; ')}`
    throw new JobFailedError('TOO_MANY_BAD_RECORDS', message.slice(0, 5000), jobId)
  }

  /** Throws if the input as a whole shows that the result is wrong. Call it before the output is committed. */
  checkFindings(jobId: string): void {
    const { warnings, error } = this.#findings
    if (error !== undefined) throw new JobFailedError('TASK_FAILED', error, jobId)
    for (const warning of warnings) addWarning(this.warnings, warning)
  }

  /** Adds the warnings of the job's sink. Unlike those of tasks, they are few, so none is dropped. */
  addWarningsOf(source: { readonly warnings?: readonly string[] } | undefined): void {
    this.warnings.push(...(source?.warnings ?? []))
  }

  /** Builds the job's result. It shares `warnings` with this collector, so that cleanup can still add to it. */
  result(jobId: string, output: JobResult['output'], maps: number, reducers: number, elapsedMs: number): JobResult {
    const { totals, counters, warnings } = this
    if (totals.inputRecords === 0) addWarning(warnings, 'Nothing was read: the input has no records')
    return { jobId, output, counters: { ...counters }, stats: { maps, reducers, ...totals, elapsedMs }, warnings }
  }
}
