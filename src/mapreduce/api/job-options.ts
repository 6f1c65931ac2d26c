/** The options with which a caller starts a job, their defaults and their validation. */

import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkCompletePart, type ShapeOf, takeOptions, withDefaults } from '../../base/options/options.js'
import { checkValue } from '../../base/values/value-check.js'
import { valueToBytes } from '../../base/values/value-codec.js'
import type { KV } from '../../kv/kv.js'
import { checkBuiltInParams } from './built-in-jobs.js'
import type { FromJobOptions, JobInput } from './input.js'
import { isJobName } from './job.js'
import { limits } from './limits.js'
import { jobParts, jobShapes } from './option-shapes.js'
import type { JobOutput } from './output.js'
import type { JobName, ParamsOf } from './registered-jobs.js'
import { overlap, sourceOf, sourcesOf } from './store-input.js'

/** The options with which a job is started. */
export interface JobOptions<Output extends JobOutput = JobOutput, Name extends string = JobName> {
  /** The name under which the nodes have registered the job's module, or the name of a built-in job. */
  readonly job: Name
  /**
   * An id of up to 200 characters. If a job with this id is running, the call attaches to it instead of starting
   * another, or fails with `JOB_ID_IN_USE` if its job, params, input or output differ. A job with an id is `detached`.
   * Default: a generated id.
   */
  readonly id?: string | undefined
  /** The input, created by `fromFiles`, `fromKv`, `fromItems` or `fromJob`. */
  readonly input: JobInput
  /** The output, created by `toFolder`, `toKv` or `toArray`. */
  readonly output: Output
  /**
   * Plain data that is passed to the job's functions as `context.params`. At most 1 MiB as MessagePack.
   * Default: undefined.
   */
  readonly params?: ParamsOf<Name> | undefined
  /**
   * The number of reduce tasks, and so of parts in the output. Default: the number of map tasks that the input is
   * divided into at the start, or 8 if there are more.
   */
  readonly reducers?: number | undefined
  /** The approximate input size of one map task, in bytes. Default: 8 MiB. */
  readonly splitBytes?: number | undefined
  /**
   * The time limit of one task attempt, in milliseconds. After it, its process is killed and the attempt fails.
   * Starting the process and loading the job's module are timed separately, with the same limit but at least 30
   * seconds. Default: 10 minutes.
   */
  readonly taskTimeoutMs?: number | undefined
  /**
   * How many times a task may fail before the job fails. An attempt that is lost with its node does not count. Default:
   * 4.
   */
  readonly maxAttempts?: number | undefined
  /** The exponential backoff between the attempts of a task. Default: 100 ms, doubled each time up to 5 seconds. */
  readonly backoff?:
    | {
        /** The delay before the second attempt, in milliseconds. Default: 100. */
        readonly initialMs?: number | undefined
        /** The factor by which each further delay grows, at least 1. Default: 2. */
        readonly factor?: number | undefined
        /** The longest delay, in milliseconds, at most one hour. Default: 5,000. */
        readonly maxMs?: number | undefined
      }
    | undefined
  /**
   * The delay before speculative execution, in milliseconds. When no other task is waiting, a task that has run for
   * this long, and for twice as long as other tasks took, is also started on a second node. The attempt that finishes
   * first is used. Likewise, a node that has had none of its own shards to map for this long maps the shards of other
   * nodes. 0 disables both. Default: 10 seconds.
   */
  readonly backupAfterMs?: number | undefined
  /**
   * How many bad records the job may skip. A record is bad if `map` throws on it or if it cannot be parsed. Skipped
   * records are counted in the counter `skipped records`, and some are listed in `warnings`. One more bad record fails
   * the job. Default: 0.
   */
  readonly skipBadRecords?: number | undefined
  /**
   * Compresses the data that map tasks pass to reduce tasks. Temporary files and network traffic shrink to between a
   * third and an eighth, and the whole job uses up to a quarter more CPU time. Default: false.
   */
  readonly compress?: boolean | undefined
  /**
   * `inline` runs all tasks one after another in the calling thread, which is useful for tests and debugging. The
   * output is byte for byte the same. Default: `threads`, which despite its name runs them in child processes.
   */
  readonly engine?: 'threads' | 'inline' | undefined
  /**
   * Lets the job outlive this node, client or store, whether it is closed or crashes. The job continues on another node
   * or, if there is none, when a node is opened again within a week. Task results are written to disk immediately, so
   * they are not recomputed even if all processes have ended.
   *
   * On close, `result()` rejects with ClosedError, and `job(jobId)` finds the job later. This option is not available
   * for streams, `fromItems` or the `inline` engine. Default: false, so closing cancels the job.
   */
  readonly detached?: boolean | undefined
  /** Cancels the job when it is aborted. */
  readonly signal?: AbortSignal | undefined
  /** Fails the job with `JOB_TIMEOUT` after this many milliseconds. Default: no limit. */
  readonly timeoutMs?: number | undefined
}

/** One job in a chain. */
export interface Stage {
  readonly job: string
  readonly params: Uint8Array
  readonly reducers: number
  /** Whether the caller has named no number, so that `reducers` is only an upper bound (plan/reduce-tasks.ts). */
  readonly hasDefaultReducers?: boolean
}

/** The validated options, with defaults applied. */
export interface CheckedOptions extends Stage {
  readonly id?: string | undefined
  /** The jobs that precede this one in its chain, in the order in which they run. */
  readonly before: readonly Stage[]
  /** The input of the first job. */
  readonly input: Exclude<JobInput, { readonly kind: 'job' }>
  readonly output: JobOutput
  /** After a takeover, the directory to which relative paths refer, if it is not the working directory. */
  readonly cwd?: string | undefined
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

function checkInteger(name: string, value: number | undefined, defaultValue: number, min: number, max: number): number {
  const checked = value ?? defaultValue
  if (!Number.isSafeInteger(checked) || checked < min || checked > max) {
    throw new InvalidArgumentError(`\`${name}\` must be an integer from ${min} to ${max}, got ${checked}`)
  }
  return checked
}

/** Returns all jobs of a chain in the order in which they run. Usually there is only one. */
export function stagesOf(job: CheckedOptions): readonly Stage[] {
  return [...job.before, job]
}

function checkStage({ job, params: value, reducers }: FromJobOptions<string>): Stage {
  if (!isJobName(job))
    throw new InvalidArgumentError(
      `Expected \`job\` to be the name under which the job's module is registered in \`jobs\`, got ${describe(job)}`,
      'UNKNOWN_JOB',
    )
  checkBuiltInParams(job, value)
  let params: Uint8Array
  try {
    checkValue(value, 'binary', undefined, 'params')
    params = valueToBytes(value)
  } catch (cause) {
    throw new InvalidArgumentError(`params must be plain data: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
  }
  return {
    job,
    params,
    reducers: checkInteger('reducers', reducers, 8, 1, limits.maxReducers),
    hasDefaultReducers: reducers === undefined,
  }
}

function checkChain(options: FromJobOptions<string>): Stage & Pick<CheckedOptions, 'before' | 'input'> {
  const last = checkStage(options)
  const before: Stage[] = []
  let { input } = options
  for (; input?.kind === 'job'; input = input.input)
    if (before.unshift(checkStage(input)) === limits.maxStages)
      throw new InvalidArgumentError(`A chain can have at most ${limits.maxStages} jobs`)
  if (!['files', 'kv', 'ranges', 'items'].includes(input?.kind))
    throw new InvalidArgumentError('`input` must be created by fromFiles, fromKv, fromItems or fromJob')
  const bytes = before.reduce((sum, { params }) => sum + params.length, last.params.length)
  if (bytes > limits.maxParamsBytes)
    throw new InvalidArgumentError(`params take ${bytes} bytes, which exceeds the limit of ${limits.maxParamsBytes}`)
  if (before.reduce((sum, { reducers }) => sum + reducers, 0) > limits.maxReducers)
    throw new InvalidArgumentError(
      `The jobs before the last one in a chain can have at most ${limits.maxReducers} reducers in total`,
    )
  return { ...last, before, input }
}

/** `pair` exists only as a type. */
type PartShapes<Part extends { kind: string }, Role extends string> = {
  readonly [Each in Part as `${Each['kind']}${Role}`]: ShapeOf<Omit<Each, 'pair'>>
}

/** The type makes it a compile error if the table lacks a field of an input or output, which would then be refused. */
const partShapes: PartShapes<JobInput, 'Input'> & PartShapes<JobOutput, 'Output'> = jobParts

/** Validates the inputs of a chain and its output, which a caller may have built or changed by hand. */
function checkParts(options: JobOptions<JobOutput, string>): void {
  checkCompletePart(partShapes[`${options.output.kind}Output`], options.output, 'output')
  for (let stage: FromJobOptions<string> = options; ; stage = stage.input) {
    checkCompletePart(partShapes[`${stage.input.kind}Input`], stage.input, 'input')
    if (stage.input.kind !== 'job') return
  }
}

/**
 * Validates the options and applies the defaults.
 * @throws InvalidArgumentError
 */
export function checkJob(unchecked: JobOptions<JobOutput, string>): CheckedOptions {
  const options = takeOptions(jobShapes.job, unchecked)
  const chain = checkChain(options)
  const outputKinds: unknown[] = ['folder', 'kv', 'view', 'array']
  if (!outputKinds.includes(options.output?.kind))
    throw new InvalidArgumentError('`output` must be created by toFolder, toKv or toArray')
  checkParts(options)
  if (options.engine !== undefined && options.engine !== 'threads' && options.engine !== 'inline')
    throw new InvalidArgumentError(`engine must be "threads" or "inline", got "${options.engine}"`)
  const backoff = withDefaults({ initialMs: 100, factor: 2, maxMs: 5000 }, options.backoff)
  if (!(backoff.initialMs >= 0 && backoff.factor >= 1 && backoff.maxMs >= 0 && backoff.maxMs <= 3_600_000))
    throw new InvalidArgumentError(
      'backoff is out of range: initialMs must be at least 0, factor at least 1, and maxMs from 0 to 3600000',
    )
  // The job's record holds only finite numbers. `maxMs` caps the delays anyway.
  for (const name of ['initialMs', 'factor'] as const) backoff[name] = Math.min(backoff[name], Number.MAX_VALUE)
  const { id, detached = id !== undefined } = options
  if (id !== undefined) checkJobId('id', id)
  if (id !== undefined && !detached)
    throw new InvalidArgumentError('A job with an `id` outlives its caller, so `detached` cannot be false')
  return {
    ...chain,
    ...(id && { id }),
    output: options.output,
    splitBytes: checkInteger('splitBytes', options.splitBytes, 8 * 1024 * 1024, 1, limits.maxSplitBytes / 2),
    taskTimeoutMs: checkInteger('taskTimeoutMs', options.taskTimeoutMs, 600_000, 1, 7 * 86_400_000),
    maxAttempts: checkInteger('maxAttempts', options.maxAttempts, 4, 1, 1000),
    backoff,
    skipBadRecords: checkInteger('skipBadRecords', options.skipBadRecords, 0, 0, Number.MAX_SAFE_INTEGER),
    backupAfterMs:
      options.backupAfterMs === undefined
        ? undefined
        : checkInteger('backupAfterMs', options.backupAfterMs, 0, 0, 7 * 86_400_000),
    compress: options.compress ?? false,
    detached,
    engine: options.engine ?? 'threads',
    signal: options.signal,
    timeoutMs:
      options.timeoutMs === undefined ? undefined : checkInteger('timeoutMs', options.timeoutMs, 0, 1, 7 * 86_400_000),
  }
}

export const isGeneratedId = (id: string): boolean => /^[0-9a-f]{32}$/.test(id)

export function checkJobId(name: string, id: unknown): void {
  if (typeof id !== 'string' || id === '' || id.length > limits.maxNameLength || !id.isWellFormed())
    throw new InvalidArgumentError(
      `Expected \`${name}\` to be the id of a job, a string of 1 to ${limits.maxNameLength} characters, got ${describe(id)}`,
    )
}

/** Rejects a job that would read the keys that it writes, or whose views belong to another store. */
export function checkKeys({ input, output }: CheckedOptions, kv: KV): void {
  const sources = sourcesOf(input)
  if ('prefix' in output && sources.some((source) => overlap(source, sourceOf({ prefix: output.prefix }))))
    throw new InvalidArgumentError(
      'The input and output prefixes overlap: a job cannot read its own output',
      'CYCLIC_INPUT',
    )
  const stores = [...sources.map(({ store }) => store), output.kind === 'view' ? output.declaration?.kv : undefined]
  if (stores.some((store) => store !== undefined && (store as KV).context !== kv.context))
    throw new InvalidArgumentError(
      'A view belongs to another store: create it from the `kv` of the node that starts the job',
    )
}

/** Whether only the process that starts a job can read its input. */
export function isOnlyInProcess(input: CheckedOptions['input']): boolean {
  if (input.kind === 'kv' || input.kind === 'ranges') return false
  if (input.kind === 'items' || input.stream !== undefined) return true
  // These paths refer to something different in each process.
  return input.paths.some((path) => /^\/(?:dev\/stdin$|dev\/fd\/|proc\/self\/)/.test(path))
}
