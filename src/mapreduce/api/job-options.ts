/** What a caller says of a job to run, its result, and the checking of both against the limits. */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { optionTable, takeOptions } from '../../base/options/options.js'
import { valueToBytes } from '../util/value-codec.js'
import type { FromJobOptions, JobInput } from './input.js'
import { isJobName } from './job.js'
import { limits } from './limits.js'
import type { JobOutput } from './output.js'
import type { JobName, ParamsOf } from './registered-jobs.js'

export interface JobOptions<Output extends JobOutput = JobOutput, Name extends string = JobName> {
  /** The name under which nodes have registered the job's module. */
  readonly job: Name
  /** `fromFiles`, `fromKv`, `fromItems`, `fromJob`. */
  readonly input: JobInput
  /** `toFolder`, `toKv`, `toArray`. */
  readonly output: Output
  /** Plain data for the job's functions, as MessagePack carries it; at most 1 MiB. */
  readonly params?: ParamsOf<Name> | undefined
  /**
   * Parts of the output, and reduce tasks. Default 8. Not by the size of the cluster: the same job gives the same parts
   * wherever it runs.
   */
  readonly reducers?: number | undefined
  /** Input of a map task, about. Default 8 MiB. */
  readonly splitBytes?: number | undefined
  /** A task that takes longer loses its thread and fails. Default 10 minutes. */
  readonly taskTimeoutMs?: number | undefined
  /** Tries of a task before the job fails. Losing a node does not count. Default 4. */
  readonly maxAttempts?: number | undefined
  /** Waits between the tries of a task. Default 100 ms, doubled each time up to 5 s. */
  readonly backoff?: { readonly initialMs?: number; readonly factor?: number; readonly maxMs?: number } | undefined
  /**
   * When no other task waits, one that has run for so long, and twice as long as others took, is given to a second node
   * as well, and whichever is first counts. A node that has had none of its own shards to map for so long maps those
   * of others. 0: never. Default 10 seconds.
   */
  readonly backupAfterMs?: number | undefined
  /**
   * Records that may be left out because the job's `map` throws on them, or because they are no JSON. They are counted
   * as `skipped records`, and some are named in `warnings`. One more ends the job. Default 0.
   */
  readonly skipBadRecords?: number | undefined
  /**
   * Packs what maps hand to reduces: a third to an eighth of the bytes in temporary files and between nodes, for up to
   * a quarter more processor time of the whole job. Default false.
   */
  readonly compress?: boolean | undefined
  /**
   * `inline` runs everything in the calling thread, one task after the other, with the same output byte for byte: for
   * tests and debugging. Default `threads`.
   */
  readonly engine?: 'threads' | 'inline' | undefined
  /**
   * The job outlives this node, client or store, whether that is closed or dies: it goes on at another node, or else
   * when one is opened again within a week. What its tasks make is written to disk at once, so that it is not made
   * again after all processes have ended. On closing `result()` rejects with ClosedError, and `job(jobId)` finds the
   * job later. Not for streams, lists and `inline`. Default false: closing cancels it.
   */
  readonly detached?: boolean | undefined
  /** Cancels the job. */
  readonly signal?: AbortSignal | undefined
  /** Fails the job when it takes longer. Default: no limit. */
  readonly timeoutMs?: number | undefined
}

/** One job of a chain. */
export interface Stage {
  readonly job: string
  readonly params: Uint8Array
  readonly reducers: number
}

/** The options with their defaults. */
export interface CheckedOptions extends Stage {
  /** The jobs before this one, the first first. */
  readonly before: readonly Stage[]
  /** What the first job reads. */
  readonly input: Exclude<JobInput, { readonly kind: 'job' }>
  readonly output: JobOutput
  readonly splitBytes: number
  readonly taskTimeoutMs: number
  readonly maxAttempts: number
  readonly backoff: { readonly initialMs: number; readonly factor: number; readonly maxMs: number }
  readonly skipBadRecords: number
  readonly backupAfterMs: number | undefined
  readonly compress: boolean
  readonly detached: boolean
  readonly engine: 'threads' | 'inline'
  readonly signal: AbortSignal | undefined
  readonly timeoutMs: number | undefined
}

function whole(name: string, value: number | undefined, byDefault: number, min: number, max: number): number {
  const checked = value ?? byDefault
  if (!Number.isSafeInteger(checked) || checked < min || checked > max) {
    throw new InvalidArgumentError(`${name} must be a whole number from ${min} to ${max}, not ${checked}`)
  }
  return checked
}

/** All jobs of a chain, the first first; mostly there is one. */
export function stagesOf(job: CheckedOptions): readonly Stage[] {
  return [...job.before, job]
}

function checkStage({ job, params: given, reducers }: FromJobOptions<string>): Stage {
  if (!isJobName(job)) throw new InvalidArgumentError(`${String(job)} is no name of a job`, 'UNKNOWN_JOB')
  let params: Uint8Array
  try {
    params = valueToBytes(given)
  } catch (cause) {
    throw new InvalidArgumentError(`params must be plain data: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
  }
  return { job, params, reducers: whole('reducers', reducers, 8, 1, limits.maxReducers) }
}

function checkChain(options: FromJobOptions<string>): Stage & Pick<CheckedOptions, 'before' | 'input'> {
  const last = checkStage(options)
  const before: Stage[] = []
  let { input } = options
  for (; input?.kind === 'job'; input = input.input)
    if (before.unshift(checkStage(input)) === limits.maxStages)
      throw new InvalidArgumentError(`a chain has at most ${limits.maxStages} jobs`)
  if (!['files', 'kv', 'items'].includes(input?.kind))
    throw new InvalidArgumentError('the input must be made by fromFiles, fromKv, fromItems or fromJob')
  const bytes = before.reduce((sum, { params }) => sum + params.length, last.params.length)
  if (bytes > limits.maxParamsBytes)
    throw new InvalidArgumentError(`params take ${bytes} bytes, over the limit of ${limits.maxParamsBytes}`)
  if (before.reduce((sum, { reducers }) => sum + reducers, 0) > limits.maxReducers)
    throw new InvalidArgumentError(`the jobs before the last have more than ${limits.maxReducers} reducers together`)
  return { ...last, before, input }
}

/** @throws InvalidArgumentError */
export function checkJob(given: JobOptions<JobOutput, string>): CheckedOptions {
  const options = takeOptions(optionTable.job, given)
  const chain = checkChain(options)
  const outputKinds: unknown[] = ['folder', 'kv', 'array']
  if (!outputKinds.includes(options.output?.kind))
    throw new InvalidArgumentError('the output must be made by toFolder, toKv or toArray')
  if (options.engine !== undefined && options.engine !== 'threads' && options.engine !== 'inline')
    throw new InvalidArgumentError('engine is neither threads nor inline')
  const backoff = { initialMs: 100, factor: 2, maxMs: 5000, ...options.backoff }
  if (!(backoff.initialMs >= 0 && backoff.factor >= 1 && backoff.maxMs >= 0 && backoff.maxMs <= 3_600_000))
    throw new InvalidArgumentError('backoff is out of range')
  return {
    ...chain,
    output: options.output,
    splitBytes: whole('splitBytes', options.splitBytes, 8 * 1024 * 1024, 1, limits.maxSplitBytes / 2),
    taskTimeoutMs: whole('taskTimeoutMs', options.taskTimeoutMs, 600_000, 1, 7 * 86_400_000),
    maxAttempts: whole('maxAttempts', options.maxAttempts, 4, 1, 1000),
    backoff,
    skipBadRecords: whole('skipBadRecords', options.skipBadRecords, 0, 0, Number.MAX_SAFE_INTEGER),
    backupAfterMs:
      options.backupAfterMs === undefined
        ? undefined
        : whole('backupAfterMs', options.backupAfterMs, 0, 0, 7 * 86_400_000),
    compress: options.compress ?? false,
    detached: options.detached ?? false,
    engine: options.engine ?? 'threads',
    signal: options.signal,
    timeoutMs:
      options.timeoutMs === undefined ? undefined : whole('timeoutMs', options.timeoutMs, 0, 1, 7 * 86_400_000),
  }
}

export type { JobResult, JobStats } from './job-result.js' // TEMP
export { StatsCollector } from './job-result.js' // TEMP
