/**
 * `quorate run`: a MapReduce job over files, on all processors of this machine, or on a cluster.
 *
 * Invariants:
 * 1. Without `--out` the result goes to standard output and nothing else does, in the order of the keys.
 * 2. What it made for itself is removed when it ends, also by a signal.
 */
import { createReadStream } from 'node:fs'
import { readdir } from 'node:fs/promises'
import { constants, tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { InvalidArgumentError } from '../base/errors.js'
import type {
  FolderFormat,
  JobHandle,
  JobInput,
  JobOptions,
  JobResult,
  toFolder as ToFolder,
} from '../mapreduce/index.js'
import { countOf, type Given, openClient } from './client.js'
import type { Command } from './command.js'
import { findClusterJob, findJob } from './find-job.js'
import { Progress } from './progress.js'

const signals = ['SIGHUP', 'SIGINT', 'SIGTERM'] as const

/** What runs jobs: a store in a folder of its own, or a cluster. */
interface Engine {
  mapReduce(options: JobOptions<ReturnType<typeof ToFolder>>): JobHandle<ReturnType<typeof ToFolder>>
  close(): Promise<unknown>
}

export const run: Command = {
  usage: '<job> <file, folder, pattern or ->… [--out <folder>]',
  summary: 'Runs a job over files: a module, or word-count, grep <pattern>, sort, count-by <column>, index.',
  options: {
    out: 'a new folder for the result, which is printed else',
    format: 'of the result: tsv (default), json or text',
    params: 'JSON that the functions of the job get',
    encoding: 'of files that do not say theirs, as windows-1252',
    separator: 'of CSV, when it is not found out; \\t is a tab',
    'header-line': 'of CSV: the line of the header, when it is not found out',
    columns: 'of CSV without a header: their names, with commas between them',
    'skip-bad-records': 'leaves out up to so many records that cannot be read or mapped',
    reducers: 'parts of the result',
    workers: 'threads; default: the processors of the machine',
    temporary: 'a folder for temporary files',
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
    const { toFolder } = await import('../mapreduce/index.js')
    const input = await inputOf(found.inputs, given)
    const skipBadRecords = countOf(given, 'skip-bad-records')
    const format = (given['format'] ?? 'tsv') as FolderFormat
    // Parts are in order each by itself.
    const isOnePart = name === 'grep' || (out === undefined && !found.job.sorted)
    const reducers = countOf(given, 'reducers', 1) ?? (isOnePart ? 1 : undefined)
    const { makeRunFolder } = await import('./run-folder.js')
    const stop = new AbortController()
    let exitCode = 0
    const end = (signal: NodeJS.Signals) => {
      exitCode = 128 + constants.signals[signal]
      stop.abort(new Error(`ended by ${signal}`))
    }
    for (const signal of signals) process.on(signal, end)
    const { folder, remove } = await makeRunFolder(given['temporary'] ?? tmpdir())
    let engine: Engine | null = null
    try {
      const output = toFolder(out ?? join(folder, 'result'), { format })
      engine =
        seeds === undefined
          ? await openMachine(folder, { [found.job.name]: found.url! }, countOf(given, 'workers', 1))
          : ((await openClient(seeds)) as Engine)
      const { job, params } = found
      const handle = engine.mapReduce({
        job: job.name,
        input,
        output,
        params,
        reducers,
        skipBadRecords,
        signal: stop.signal,
      })
      const result = await new Progress(process.stderr).follow(handle)
      if (out === undefined) {
        for (const warning of result.warnings) process.stderr.write(`quorate run: ${warning}\n`)
        await print(join(folder, 'result'), stop.signal)
        return 0
      }
      return given['json'] === undefined ? describe(result, out) : JSON.stringify(result)
    } catch (error) {
      if (stop.signal.aborted) return exitCode
      throw error
    } finally {
      for (const signal of signals) process.off(signal, end)
      await engine?.close()
      remove()
    }
  },
}

async function inputOf(paths: readonly string[], given: Given): Promise<JobInput> {
  const options = {
    encoding: given['encoding'],
    separator: given['separator']?.replace('\\t', '\t'),
    headerLine: countOf(given, 'header-line', 1),
    columns: given['columns']?.split(',').map((name) => name.trim()),
  }
  if (paths.length === 0)
    throw new InvalidArgumentError('name the input: files, folders, patterns, or - for standard input')
  const { fromFiles } = await import('../mapreduce/index.js')
  if (!paths.includes('-')) return fromFiles(paths, options)
  if (paths.length > 1) throw new InvalidArgumentError('standard input is read alone, without other files')
  return fromFiles(process.stdin, options)
}

async function openMachine(folder: string, jobs: Record<string, URL>, workers: number | undefined): Promise<Engine> {
  const { openLocal } = await import('../local.js')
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
