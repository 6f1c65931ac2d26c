/**
 * Runs a job on Apache Spark, from bundling it to committing its output. Spark schedules and retries the tasks, reads
 * and writes its file systems, and shuffles. Dividing, parsing, sorting and formatting are done by the same code as on
 * a node, which is why the result is the same.
 *
 * Invariants:
 * 1. When the call ends, Spark has stopped, and a job that has failed has left no output.
 * 2. The error of a failed job starts with the job's own error, and names Spark's log if that may say more.
 */

import { randomBytes } from 'node:crypto'
import { type FileHandle, mkdir, open, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import { withSentence } from '../base/message-text.js'
import { realPathOf, refuseReservedPath } from '../base/owned-paths.js'
import { whenAborted } from '../base/signals.js'
import { originOf } from '../base/urls.js'
import { JobFailedError, OutputExistsError } from '../mapreduce/api/errors.js'
import type { JobInput } from '../mapreduce/api/input.js'
import { recordsOf } from '../mapreduce/api/job.js'
import { type CheckedOptions, checkJob, type JobOptions } from '../mapreduce/api/job-options.js'
import type { JobResult } from '../mapreduce/api/job-result.js'
import { defaultTaskHeapBytes } from '../mapreduce/api/limits.js'
import type { FolderOutput } from '../mapreduce/api/output.js'
import { DirectorySink } from '../mapreduce/output/directory-sink.js'
import type { Sink } from '../mapreduce/output/sink.js'
import { checkReadingOptions } from '../mapreduce/plan/plan-files.js'
import { chooseCounts } from '../mapreduce/plan/reduce-tasks.js'
import { loadJob } from '../mapreduce/task/run-task.js'
import { coordinatorDirectory, nodeDirectoryOf } from '../mapreduce/worker/job-directories.js'
import { bundleJob } from './bundle.js'
import { JavaError } from './channel.js'
import { Driver, findSparkSubmit } from './driver.js'
import { HadoopSink } from './hadoop-sink.js'
import { listForExecutors } from './input.js'
import { planOptionsOf } from './messages.js'
import { type PhaseProgress, Stages, TaskProgress } from './stages.js'

export interface SparkOptions {
  /** The job's module. */
  readonly url: URL
  /** The options of `spark-submit`. */
  readonly submitOptions: readonly string[]
  readonly taskHeapBytes: number | undefined
  /** An empty directory for temporary files. Spark's log is put beside it, unless `logPath` is set. */
  readonly directory: string
  /** A file for Spark's log, which is then kept even if the job succeeds. */
  readonly logPath: string | undefined
  readonly signal: AbortSignal
  onProgress(progress: PhaseProgress): void
}

type FileJob = CheckedOptions & { readonly input: Extract<JobInput, { kind: 'files' }>; readonly output: FolderOutput }

/**
 * Runs a job from files to a directory. Paths may be URLs of Hadoop's file systems.
 * @throws InvalidArgumentError, OutputExistsError, JobFailedError, or QuorateError `NOT_INSTALLED`
 */
export async function runOnSpark(unchecked: JobOptions<FolderOutput>, options: SparkOptions): Promise<JobResult> {
  const { directory, signal } = options
  const job = checkJob(unchecked) as FileJob
  const submitOptions = ['--conf', `spark.app.name=quorate ${job.job}`, ...options.submitOptions]
  const jobId = randomBytes(16).toString('hex')
  if (options.logPath !== undefined) checkLogPath(options.logPath, [fileURLToPath(options.url), ...job.input.paths])
  const program = await findSparkSubmit()
  const bundle = join(directory, 'quorate-job.mjs')
  await bundleJob(options.url, bundle)
  const logPath = options.logPath ?? join(dirname(directory), `quorate-spark-${jobId}.log`)
  const log = await openLog(logPath)
  const progress = new TaskProgress(options.onProgress)
  const driver = new Driver({
    program,
    submitOptions,
    directory,
    log,
    logPath,
    onTaskEnd: progress.taskEnded.bind(progress),
  })
  const stopListening = whenAborted(signal, () => driver.channel.close(signal.reason))
  let keepsLog = options.logPath !== undefined
  try {
    const { output, maps, reducers } = await runJob({ ...options, job, jobId, bundle, driver, progress })
    // The driver reports its last tasks before it ends.
    await driver.close()
    return progress.stats.result(jobId, output, maps, reducers, progress.elapsedMs)
  } catch (thrown) {
    const error = thrown instanceof JavaError ? await driver.explain(thrown) : thrown
    if (signal.aborted || error instanceof InvalidArgumentError || error instanceof OutputExistsError) throw error
    keepsLog = true
    const code = error instanceof QuorateError ? error.code : 'OUTPUT_FAILED'
    const message = withSentence(messageOf(error), `Spark's log is in ${logPath}`)
    throw new JobFailedError(code, message, jobId, {}, { cause: error })
  } finally {
    stopListening()
    await driver.close()
    await log.close()
    if (!keepsLog) await rm(logPath, { force: true })
  }
}

/** Opening the log empties the file. */
function checkLogPath(path: string, sources: readonly string[]): void {
  refuseReservedPath(path)
  if (sources.map(realPathOf).includes(realPathOf(path)))
    throw new InvalidArgumentError(`Spark's log would replace ${path}, which the job reads: name another file`)
}

async function openLog(path: string): Promise<FileHandle> {
  try {
    await mkdir(dirname(path), { recursive: true })
    // The log may quote records.
    return await open(path, 'w', 0o600)
  } catch (cause) {
    throw new InvalidArgumentError(`Spark's log cannot be written: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
  }
}

interface Run extends SparkOptions {
  readonly job: FileJob
  readonly jobId: string
  readonly bundle: string
  readonly driver: Driver
  readonly progress: TaskProgress
}

async function runJob({ job, jobId, driver, progress, directory, url, signal, ...options }: Run) {
  const { channel } = driver
  const { paths, encoding, csv, inputFormat } = job.input
  const { splitBytes, skipBadRecords } = job
  const definition = await loadJob(url.href, job.job)
  const records = recordsOf(definition.input, 'files')
  const reading = { encoding, csv, inputFormat }
  checkReadingOptions(planOptionsOf({ records, splitBytes }), reading)
  const starting = driver.start(options.bundle)
  // Local paths are checked while Spark starts, so that a mistake in them is reported without waiting for a cluster.
  if ([...paths, job.output.path].some(originOf)) await starting
  else starting.catch(() => {})
  const isLocalOutput = originOf(job.output.path) === undefined
  // The sink records its temporary output here, where the next command looks for it if this process is killed.
  const coordinated = coordinatorDirectory(nodeDirectoryOf(directory, 'spark'), jobId)
  const sink: Sink = isLocalOutput
    ? new DirectorySink(job.output, { name: job.job, id: jobId, directory: coordinated })
    : new HadoopSink(channel, job.output, { name: job.job, id: jobId, directory })
  const temporary = await sink.prepare(signal)
  // Attempts that Spark has given up may still write, so they stay out of the directory that becomes the output.
  const partsDirectory = `${temporary}-parts`
  try {
    const files = await listForExecutors(channel, paths, { records, inputFormat: job.input.inputFormat }, signal)
    await starting
    // The driver removes these when it stops. It must not empty a local directory that this process may be committing.
    for (const path of isLocalOutput ? [`file://${partsDirectory}`] : [temporary, partsDirectory])
      await channel.request('create-temporary', [path])
    const settings = {
      job: { url: url.href, name: job.job, params: job.params },
      records,
      reading,
      fileCount: files.length,
      splitBytes,
      reducers: job.reducers,
      skipBadRecords,
      format: sink.format,
      partsDirectory,
      taskHeapBytes: options.taskHeapBytes ?? defaultTaskHeapBytes,
    }
    const stages = new Stages(driver, settings, progress)
    const splits = await stages.plan(files)
    const reducers = chooseCounts(job, splits.length)[0]!
    stages.useReducers(reducers)
    if (definition.sorted && reducers > 1) await stages.sample(splits)
    const maps = await stages.map(splits)
    progress.stats.checkSkipped(job, jobId)
    progress.stats.checkFindings(jobId)
    for (const [part, { path, bytes, pairs, checksum }] of (await stages.reduce()).entries())
      await sink.accept(part, path, { bytes, pairs, checksum }, signal)
    signal.throwIfAborted()
    const output = await sink.commit(signal)
    progress.stats.addWarningsOf(sink)
    return { output, maps, reducers }
  } catch (error) {
    await sink.abort()
    // The driver may have crashed.
    if (isLocalOutput) await rm(partsDirectory, { recursive: true, force: true, maxRetries: 5 })
    throw error
  }
}
