/**
 * `quorate run` runs a MapReduce job over files or keys, on all processors of this machine, on a cluster or on Spark.
 *
 * Invariants:
 * 1. Without `--out`, the result is written to standard output in key order, and nothing else is written there.
 * 2. Temporary files are removed when the command ends, even after a signal, unless the run is to be resumed.
 * 3. `QUORATE_SEEDS` applies only to a job over keys, so that it never sends a job over files to a cluster.
 */

import { createReadStream } from 'node:fs'
import { readdir, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import { oneLine, printableLines } from '../../base/printable.js'
import { unlessAborted } from '../../base/signals.js'
import { isUrl } from '../../base/urls.js'
import type { KV } from '../../kv/kv.js'
import { builtInJobs } from '../../mapreduce/api/built-in-jobs.js'
import type { FolderFormat, FolderOutput, JobHandle, JobOptions, JobResult } from '../../mapreduce/index.js'
import { parseTaskHeap, taskHeapHelp } from '../../node/environment/setting-table.js'
import { checkStoreOptions, clusterOptions, openClient, openExistingLocal } from '../client.js'
import type { Command } from '../command.js'
import { withFlagHint } from '../flag-hints.js'
import { interruptible } from '../interruption.js'
import { type CliOptions, integerOption } from '../options.js'
import { aggregateFlagsOf, aggregateOptions, repeatableAggregateOptions } from './aggregate-options.js'
import { type ClusterJob, findRunJob } from './find-job.js'
import { inputOf, inputOptions, storeInputOf } from './job-input.js'
import { ProgressLine } from './progress.js'
import { ResumedRun } from './resumed-run.js'
import { checkPaths, sparkOptions, takeSubmitOptions } from './spark-options.js'

/** Runs jobs: either a local store, or a client of a cluster. */
interface Engine {
  /** Only a run that can be resumed is sure to have a store. */
  readonly kv?: KV
  mapReduce(options: JobOptions<FolderOutput>): JobHandle<FolderOutput>
  job(jobId: string): JobHandle
  close(): Promise<unknown>
}

export const run: Command = {
  usage: '<job> <file, directory, pattern or ->… [--out <directory>]',
  options: {
    out: 'a new directory or s3:// URL for the result (default: print the result)',
    format: 'the format of the result: tsv (default), csv (default of aggregate), json or text',
    params: "JSON that is passed to the job's functions as `params`",
    ...aggregateOptions,
    ...inputOptions,
    'skip-bad-records': 'skip up to this many records that cannot be read or mapped',
    reducers: 'with --out: the number of reduce tasks, each of which writes one part of the result',
    'split-bytes': 'the approximate input size of one map task (default: 8388608)',
    workers: 'the number of task processes (default: one for each processor, if memory allows)',
    'task-heap': taskHeapHelp,
    temporary: 'a directory for temporary files',
    resume: 'a directory that keeps the progress, so that the same command continues after Ctrl-C or a crash',
    seeds:
      'run on the cluster with these nodes, which must have the job registered; the secret is read from QUORATE_SECRET',
    transport: clusterOptions.transport,
    prefix: 'instead of files, read the keys with this prefix from --seeds (default: QUORATE_SEEDS) or --local',
    local: 'with --prefix: the directory of a local store that no other process has open',
    ...sparkOptions,
    json: 'print the summary of the job as JSON',
  },
  flags: ['json', 'count'],
  repeatable: [...repeatableAggregateOptions, 'conf'],
  arguments: 1,
  more: true,
  examples: [
    'quorate run word-count ./logs --out ./counts',
    "quorate run count-by city 'sales/*.csv.gz'",
    'quorate run aggregate sales.csv --by country --sum amount --mean amount --top 10',
    'quorate run ./my-job.mjs ./logs --params \'{"since":2024}\'',
    "quorate run count-by level 's3://shop/logs/*.jsonl' --out s3://shop/levels",
    'quorate run count-by city --prefix customers/ --seeds 127.0.0.1:7001',
    'quorate run word-count /shared/logs --out /shared/counts --engine spark --master spark://master:7077',
  ],
  async run([name, ...rest], cliOptions) {
    const { jobArguments, submitOptions } = takeSubmitOptions(rest, cliOptions)
    const { out, prefix, local } = cliOptions
    if (prefix !== undefined) checkStoreOptions(cliOptions)
    else if (local !== undefined)
      throw new InvalidArgumentError('--local needs --prefix, which selects the keys that the job reads')
    const nodeFlag = ['task-heap', 'workers'].find((flag) => cliOptions[flag] !== undefined)
    if (nodeFlag !== undefined && isOnCluster(cliOptions))
      throw new InvalidArgumentError(
        `--${nodeFlag} has no effect on a cluster: give it to \`quorate serve\` on each node`,
      )
    const found = await findRunJob(name!, jobArguments, cliOptions, isOnCluster(cliOptions))
    checkPaths(found.inputs, cliOptions)
    const remote = ['resume', 'temporary', 'spark-log'].find((flag) => isUrl(cliOptions[flag]))
    if (remote !== undefined) throw new InvalidArgumentError(`--${remote} needs a local path, and not a URL`)
    if (cliOptions['json'] !== undefined && out === undefined)
      throw new InvalidArgumentError(
        '--json summarizes a result in a directory: name one with --out, or use --format json',
      )
    const isAggregate = aggregateFlagsOf(cliOptions).length > 0
    const format = (cliOptions['format'] ?? (isAggregate ? 'csv' : 'tsv')) as FolderFormat
    if (format === 'csv') (await import('../../mapreduce/task/table-format.js')).checkFormat(found.job, format)
    const reducers = integerOption(cliOptions, 'reducers', 1)
    // Parts can be printed one after another only if they continue each other's key order, and have no header.
    const needsOnePart = out === undefined && (!found.job.sorted || format === 'csv')
    const prefersOnePart = name === 'grep' || isAggregate
    const job = {
      job: found.job.name,
      params: found.params,
      input: await (prefix === undefined
        ? inputOf(found.inputs, cliOptions)
        : storeInputOf(prefix, found.inputs, cliOptions)),
      reducers: needsOnePart ? 1 : (reducers ?? (prefersOnePart ? 1 : undefined)),
      splitBytes: integerOption(cliOptions, 'split-bytes', 1),
      skipBadRecords: integerOption(cliOptions, 'skip-bad-records'),
    }
    const resumed = await findResumed(found, job, cliOptions)
    const { RunDirectory } = await import('../../node/run-directory.js')
    return interruptible('code', (signal) => {
      const runIn = (directory: string) =>
        runJob({ directory, found, job, format, cliOptions, resumed, submitOptions, signal })
      return resumed ? runIn(resumed.directory) : new RunDirectory(cliOptions['temporary'] ?? tmpdir()).use(runIn)
    })
  },
}

function isOnCluster({ seeds, transport, prefix, local }: CliOptions): boolean {
  return (seeds ?? transport) !== undefined || (prefix !== undefined && local === undefined)
}

interface Run {
  readonly directory: string
  readonly found: ClusterJob
  readonly job: Omit<JobOptions, 'output'>
  readonly format: FolderFormat
  readonly cliOptions: CliOptions
  readonly resumed: ResumedRun | undefined
  /** The options for `spark-submit`, if the job runs on Spark. */
  readonly submitOptions: readonly string[] | undefined
  readonly signal: AbortSignal
}

async function findResumed(
  found: ClusterJob,
  job: Run['job'],
  cliOptions: CliOptions,
): Promise<ResumedRun | undefined> {
  const { resume, out, format, seeds, transport, temporary, prefix } = cliOptions
  if (resume === undefined) return undefined
  if (out === undefined)
    throw new InvalidArgumentError('--resume needs a directory for the result: name one with --out')
  if (found.inputs.includes('-'))
    throw new InvalidArgumentError('--resume needs files as its input, because standard input cannot be read again')
  if (prefix !== undefined) throw new InvalidArgumentError('--resume needs files as its input, and not --prefix')
  if ((seeds ?? transport ?? temporary) !== undefined)
    throw new InvalidArgumentError(
      '--resume keeps all state in its own directory, and cannot be combined with --seeds or --temporary',
    )
  return ResumedRun.find(resume, found.url!, [job, out, format], [out, ...found.inputs])
}

async function runJob(current: Run): Promise<string | number> {
  const { directory, job, format, cliOptions, submitOptions, signal } = current
  const { out } = cliOptions
  const { toFolder } = await import('../../mapreduce/api/output.js')
  const options = { ...job, output: toFolder(out ?? join(directory, 'result'), { format }) }
  const finished = await (submitOptions
    ? runWithSpark(current, options, submitOptions)
    : runWithEngine(current, options))
  const result = { ...finished, warnings: finished.warnings.map((warning) => withFlagHint(warning, run.options)) }
  if (out !== undefined) return cliOptions['json'] === undefined ? describeResult(result, out) : JSON.stringify(result)
  for (const warning of result.warnings) process.stderr.write(`quorate run: ${oneLine(warning)}\n`)
  await print(join(directory, 'result'), signal)
  return 0
}

async function runWithEngine(
  { directory, found, job, cliOptions, resumed, signal }: Run,
  options: JobOptions<FolderOutput>,
): Promise<JobResult> {
  await resumed?.checkStorage(options, signal)
  const isInline = await isSmallJob(found, job, cliOptions)
  const engine = isOnCluster(cliOptions)
    ? ((await unlessAborted(openClient(cliOptions), signal)) as Engine)
    : await openLocalEngine(directory, { [job.job]: found.url! }, cliOptions)
  try {
    signal.throwIfAborted()
    return await (resumed
      ? resume(engine, resumed, options, signal)
      : follow(engine.mapReduce({ ...options, signal, engine: isInline ? 'inline' : undefined })))
  } finally {
    await engine.close()
    if (!signal.aborted) await resumed?.remove()
  }
}

async function runWithSpark(
  { directory, found, cliOptions, signal }: Run,
  options: JobOptions<FolderOutput>,
  submitOptions: readonly string[],
): Promise<JobResult> {
  const { runOnSpark } = await import('../../spark/run.js')
  const progress = new ProgressLine(process.stderr)
  return runOnSpark(options, {
    url: found.url!,
    submitOptions,
    directory,
    signal,
    logPath: cliOptions['spark-log'],
    taskHeapBytes: parseTaskHeap(cliOptions['task-heap']),
    onProgress: (step) => progress.show(step),
  }).finally(() => progress.erase())
}

function follow(job: JobHandle): Promise<JobResult> {
  return new ProgressLine(process.stderr).follow(job)
}

async function resume(
  engine: Engine,
  resumed: ResumedRun,
  options: JobOptions<FolderOutput>,
  signal: AbortSignal,
): Promise<JobResult> {
  await resumed.verify(engine.kv!, options)
  // Close the engine instead of cancelling the job, because cancelling would discard the completed work.
  signal.addEventListener('abort', () => void engine.close().catch(() => {}))
  signal.throwIfAborted()
  try {
    if (resumed.jobId !== undefined) return await follow(engine.job(resumed.jobId))
  } catch (error) {
    // The job was never recorded in the store, or its record has expired, so start it again.
    if (!(error instanceof QuorateError && error.code === 'UNKNOWN_JOB')) throw error
  }
  const job = engine.mapReduce({ ...options, detached: true })
  resumed.recordJobId(job.jobId)
  return follow(job)
}

async function openLocalEngine(directory: string, jobs: Record<string, URL>, cliOptions: CliOptions): Promise<Engine> {
  const workers = integerOption(cliOptions, 'workers', 1)
  const taskHeapBytes = parseTaskHeap(cliOptions['task-heap'])
  const options = {
    temporaryFolder: directory,
    jobs,
    ...(workers && { workers }),
    ...(taskHeapBytes && { taskHeapBytes }),
  }
  if (cliOptions['local'] !== undefined) return openExistingLocal(cliOptions['local'], options)
  if (cliOptions['resume'] === undefined) return (await import('../../node/file-jobs.js')).openFileJobs(options)
  const { openLocalStore } = await import('../../node/local-store.js')
  // The job's record has a TTL, but an interrupted run may be resumed at any later time.
  return openLocalStore({ ...options, location: resolve(directory, 'store'), shards: 1 }, { countsDowntime: false })
}

async function print(directory: string, signal: AbortSignal): Promise<void> {
  const parts = (await readdir(directory)).filter((name) => name.startsWith('part-')).sort()
  async function* read() {
    for (const part of parts) {
      const stream = createReadStream(join(directory, part))
      if (!process.stdout.isTTY) yield* stream
      else for await (const text of stream.setEncoding('utf8')) yield printableLines(text)
    }
  }
  await pipeline(read, process.stdout, { end: false, signal })
}

export function describeResult({ stats, counters, warnings }: Omit<JobResult, 'output'>, out: string): string {
  const { inputRecords, outputPairs, elapsedMs } = stats
  const records = inputRecords === 1 ? 'record' : 'records'
  const lines = [
    `${out}: ${outputPairs} pairs from ${inputRecords} ${records}, in ${(elapsedMs / 1000).toFixed(1)} s`,
    ...Object.entries(counters).map(([name, sum]) => `  ${oneLine(name)}: ${sum}`),
    ...warnings.map((warning) => `  ${oneLine(warning)}`),
  ]
  return lines.join('\n')
}

/** The input, in MiB, that each job reads in about a second. */
const smallInputs: Readonly<Record<string, number>> = { 'count-by': 128, aggregate: 128, 'word-count': 16, sort: 8 }

/** These flags ask for task processes, or for another place to run the job. */
const placementFlags = ['workers', 'task-heap', 'resume', 'seeds', 'transport']

/**
 * Decides whether `quorate run` runs a job in its own process, because starting task processes would take longer than
 * they save.
 *
 * Invariant: a user's code never runs that way. Neither does `grep`, because its pattern can keep a task from ending.
 */
export async function isSmallJob(
  { url }: ClusterJob,
  { job, input }: Omit<JobOptions, 'output'>,
  cliOptions: CliOptions,
): Promise<boolean> {
  if (!Object.hasOwn(smallInputs, job) || url?.href !== builtInJobs[job]!.href) return false
  if (input.kind !== 'files' || input.stream !== undefined) return false
  if (placementFlags.some((flag) => cliOptions[flag] !== undefined)) return false
  let bytes = 0
  for (const path of input.paths) {
    const stats = await stat(path).catch(() => undefined)
    // The size of a pattern, a directory or a compressed file is not known yet.
    if (!stats?.isFile() || !/\.(?:csv|tsv|txt|log|json|jsonl|ndjson)$/i.test(path)) return false
    bytes += stats.size
  }
  return bytes <= smallInputs[job]! * 2 ** 20
}
