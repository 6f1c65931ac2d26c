/**
 * `quorate run`: a MapReduce job over files, on all processors of this machine, or on a cluster.
 *
 * Invariants:
 * 1. Without `--out` the result goes to standard output and nothing else does, in the order of the keys.
 * 2. What it made for itself is removed when it ends, also by a signal, unless it is to be resumed.
 */
import { createReadStream } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { constants, tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import type { FolderFormat, FolderOutput, JobHandle, JobOptions, JobResult } from '../../mapreduce/index.js'
import { openClient } from '../client.js'
import type { Command } from '../command.js'
import { countOf, type Given } from '../options.js'
import { type ClusterJob, findClusterJob, findJob } from './find-job.js'
import { inputOf, inputOptions } from './job-input.js'
import { Progress } from './progress.js'
import { ResumedRun } from './resumed-run.js'

const signals = ['SIGHUP', 'SIGINT', 'SIGTERM'] as const

/** What runs jobs: a store in a folder of its own, or a cluster. */
interface Engine {
  mapReduce(options: JobOptions<FolderOutput>): JobHandle<FolderOutput>
  job(jobId: string): JobHandle
  close(): Promise<unknown>
}

export const run: Command = {
  usage: '<job> <file, folder, pattern or ->… [--out <folder>]',
  summary: 'Runs a job over files: a module, or word-count, grep <pattern>, sort, count-by <column>, index.',
  options: {
    out: 'a new folder for the result, which is printed else',
    format: 'of the result: tsv (default), json or text',
    params: 'JSON that the functions of the job get',
    ...inputOptions,
    'skip-bad-records': 'leaves out up to so many records that cannot be read or mapped',
    reducers: 'parts of the result',
    workers: 'threads; default: the processors of the machine',
    temporary: 'a folder for temporary files',
    resume: 'a folder that keeps what is done: after Ctrl-C or a crash the same command goes on from there',
    seeds: 'runs it on the cluster with these nodes, which know the job by its name; its secret is in QUORATE_SECRET',
    json: 'tells what was done as JSON',
  },
  flags: ['json'],
  arguments: 1,
  more: true,
  examples: [
    'quorate run word-count ./logs --out ./counts',
    "quorate run count-by city 'sales/*.csv.gz'",
    'quorate run ./my-job.mjs ./logs --params \'{"since":2024}\'',
  ],
  async run([name, ...rest], given) {
    const { out, seeds } = given
    const found = await (seeds === undefined ? findJob : findClusterJob)(name!, rest, given['params'])
    if (given['json'] !== undefined && out === undefined)
      throw new InvalidArgumentError('--json tells of a result in a folder: name one with --out, or use --format json')
    // Parts are in order each by itself.
    const isOnePart = name === 'grep' || (out === undefined && !found.job.sorted)
    const job = {
      job: found.job.name,
      params: found.params,
      input: await inputOf(found.inputs, given),
      reducers: countOf(given, 'reducers', 1) ?? (isOnePart ? 1 : undefined),
      skipBadRecords: countOf(given, 'skip-bad-records'),
    }
    const resumed = await findResumed(found, job, given)
    const { withRunFolder } = await import('../../node/run-directory.js')
    const stop = new AbortController()
    let exitCode = 0
    const end = (signal: NodeJS.Signals) => {
      exitCode = 128 + constants.signals[signal]
      stop.abort(new Error(`ended by ${signal}`))
    }
    for (const signal of signals) process.on(signal, end)
    const runIn = (folder: string) => runJob({ folder, found, job, given, resumed, signal: stop.signal })
    try {
      return await (resumed ? runIn(resumed.folder) : withRunFolder(given['temporary'] ?? tmpdir(), runIn))
    } catch (error) {
      if (stop.signal.aborted) return exitCode
      throw error
    } finally {
      for (const signal of signals) process.off(signal, end)
    }
  },
}

interface Run {
  readonly folder: string
  readonly found: ClusterJob
  readonly job: Omit<JobOptions, 'output'>
  readonly given: Given
  readonly resumed: ResumedRun | undefined
  readonly signal: AbortSignal
}

async function findResumed(found: ClusterJob, job: Run['job'], given: Given): Promise<ResumedRun | undefined> {
  const { resume, out, format, seeds, temporary } = given
  if (resume === undefined) return undefined
  if (out === undefined) throw new InvalidArgumentError('--resume needs a folder for the result: name one with --out')
  if (found.inputs.includes('-')) throw new InvalidArgumentError('--resume needs files, which can be read again')
  if ((seeds ?? temporary) !== undefined)
    throw new InvalidArgumentError('--resume keeps all in its own folder: it goes with neither --seeds nor --temporary')
  return ResumedRun.find(resume, found.url!, [job, out, format])
}

async function runJob({ folder, found, job, given, resumed, signal }: Run): Promise<string | number> {
  const { out, seeds, format = 'tsv' } = given
  const { toFolder } = await import('../../mapreduce/index.js')
  const options = { ...job, output: toFolder(out ?? join(folder, 'result'), { format: format as FolderFormat }) }
  const engine =
    seeds === undefined
      ? await openMachine(folder, { [job.job]: found.url! }, countOf(given, 'workers', 1))
      : ((await openClient(seeds)) as Engine)
  try {
    signal.throwIfAborted()
    const result = await (resumed
      ? resume(engine, resumed, options, signal)
      : follow(engine.mapReduce({ ...options, signal })))
    if (out !== undefined) return given['json'] === undefined ? describe(result, out) : JSON.stringify(result)
    for (const warning of result.warnings) process.stderr.write(`quorate run: ${warning}\n`)
    await print(join(folder, 'result'), signal)
    return 0
  } finally {
    await engine.close()
    if (!signal.aborted) await resumed?.remove()
  }
}

function follow(job: JobHandle): Promise<JobResult> {
  return new Progress(process.stderr).follow(job)
}

async function resume(
  engine: Engine,
  resumed: ResumedRun,
  options: JobOptions<FolderOutput>,
  signal: AbortSignal,
): Promise<JobResult> {
  // A cancel would take back what is done.
  signal.addEventListener('abort', () => void engine.close().catch(() => {}))
  try {
    if (resumed.jobId !== undefined) return await follow(engine.job(resumed.jobId))
  } catch (error) {
    // It never came to stand in the store, or that is too long ago.
    if (!(error instanceof QuorateError && error.code === 'UNKNOWN_JOB')) throw error
  }
  const job = engine.mapReduce({ ...options, detached: true })
  resumed.begin(job.jobId)
  return follow(job)
}

async function openMachine(folder: string, jobs: Record<string, URL>, workers: number | undefined): Promise<Engine> {
  const { openLocal } = await import('../../node/local.js')
  const threads = workers === undefined ? {} : { workers }
  return openLocal({ location: join(folder, 'store'), shards: 1, temporaryFolder: folder, jobs, ...threads })
}

async function print(folder: string, signal: AbortSignal): Promise<void> {
  const parts = (await readdir(folder)).filter((name) => name.startsWith('part-')).sort()
  async function* read() {
    for (const part of parts) yield* createReadStream(join(folder, part))
  }
  try {
    await pipeline(read, process.stdout, { end: false, signal })
  } catch (error) {
    // Whoever read it has seen enough, as `head` does.
    if ((error as NodeJS.ErrnoException).code !== 'EPIPE') throw error
  }
}

function describe({ stats, counters, warnings }: JobResult, out: string): string {
  const { inputRecords, outputPairs, elapsedMs } = stats
  const records = inputRecords === 1 ? 'record' : 'records'
  const lines = [
    `${out}: ${outputPairs} pairs of ${inputRecords} ${records}, in ${(elapsedMs / 1000).toFixed(1)} s`,
    ...Object.entries(counters).map(([name, sum]) => `  ${name}: ${sum}`),
    ...warnings.map((warning) => `  ${warning}`),
  ]
  return lines.join('\n')
}
