/**
 * The entry point of a worker thread. It loads a job's module from the URL that its own node registered, and runs one
 * task at a time.
 *
 * Invariants:
 * 1. An exception in user code never escapes the thread: a failure is returned as a response.
 * 2. Responses are copied. They are small, because a task keeps at most `keepBytes` of output in memory.
 */
import { isBytes } from '../../base/bytes.js'
import { inheritConsole } from '../../base/console.js'
import { InvalidArgumentError, isError, messageOf, QuorateError } from '../../base/errors.js'
import { type AnyJob, describedInput, isJob } from '../api/job.js'
import { readSplitFiles } from '../plan/split-files.js'
import type { SplitFiles } from '../plan/splits.js'
import { CorruptRunError } from '../shuffle/run-reader.js'
import { describeDiskFull } from '../util/disk-full.js'
import { bytesToValue } from '../util/value-codec.js'
import { type ReduceBefore, runChainedTask } from './chained-task.js'
import { loadDefault } from './load-module.js'
import {
  type MapTaskOptions,
  type MapTaskResult,
  type ReduceTaskOptions,
  type ReduceTaskResult,
  runMapTask,
  runReduceTask,
  TaskFailure,
} from './task.js'

inheritConsole()

/** What a thread receives in place of the job's functions and parameters. */
export interface JobReference {
  /** The URL of the job's module, from this node's own registry. */
  readonly url: string
  readonly name: string
  /** The parameters, encoded as MessagePack. */
  readonly params: Uint8Array
}

/** What a coordinator needs to know about a job without loading its module. */
export interface JobDescription {
  readonly input: ReturnType<typeof describedInput>
  readonly keys: 'text' | 'bytes'
  readonly sorted?: boolean | undefined
  /** Nodes that disagree on this could not read each other's runs. */
  readonly unordered?: boolean | undefined
}

type Without<T> = Omit<T, 'job' | 'params'>

export type ThreadTask =
  | { readonly kind: 'describe'; readonly job: JobReference }
  | {
      readonly kind: 'map'
      readonly job: JobReference
      readonly options: Omit<Without<MapTaskOptions>, 'split'> & { readonly split: Uint8Array | SplitFiles }
    }
  | {
      readonly kind: 'chained'
      readonly job: JobReference
      readonly options: Omit<Without<MapTaskOptions>, 'split'>
      readonly before: Without<ReduceBefore> & { readonly job: JobReference }
    }
  | { readonly kind: 'reduce'; readonly job: JobReference; readonly options: Without<ReduceTaskOptions> }

/** A failure in a form that can be sent between threads and nodes. */
export interface Failure {
  readonly code: string
  readonly message: string
  readonly stack?: string | undefined
  readonly at?: string | undefined
  /** The id of the map whose output was corrupt. */
  readonly corruptMap?: number | undefined
}

export type ThreadResponse =
  | { readonly kind: 'described'; readonly description: JobDescription }
  /** The files of the split cannot be read on this node. */
  | { readonly kind: 'unreadable' }
  | { readonly kind: 'mapped'; readonly result: MapTaskResult }
  | { readonly kind: 'reduced'; readonly result: ReduceTaskResult }
  | { readonly kind: 'failed'; readonly failure: Failure }

/**
 * Loads a job's module.
 * @throws InvalidArgumentError `INVALID_JOB` if the module cannot be loaded, or does not export the named job
 */
export async function loadJob(url: string, name: string): Promise<AnyJob> {
  let job: unknown
  try {
    job = await loadDefault(url)
  } catch (cause) {
    throw new InvalidArgumentError(`The module of job ${name} cannot be loaded: ${messageOf(cause)}`, 'INVALID_JOB', {
      cause,
    })
  }
  if (!isJob(job))
    throw new InvalidArgumentError(
      `The default export of the module of job ${name} is not a job: create it with defineJob`,
      'INVALID_JOB',
    )
  if (job.name !== name)
    throw new InvalidArgumentError(
      `The module that is registered as "${name}" defines the job "${job.name}": the two names must be equal`,
      'INVALID_JOB',
    )
  return job
}

function describeJob({ input, keys = 'text', sorted, unordered }: AnyJob): JobDescription {
  return { input: describedInput(input), keys, sorted: sorted || undefined, unordered: unordered || undefined }
}

/** Converts a thrown value to a Failure. For a full disk, the message names `directory`. */
export function toFailure(thrown: unknown, directory?: string): Failure {
  if (thrown instanceof TaskFailure) return { ...toFailure(thrown.cause, directory), at: thrown.at }
  const error = directory === undefined ? thrown : describeDiskFull(thrown, directory, 'the temporary directory')
  if (error instanceof CorruptRunError) return { code: error.code, message: error.message, corruptMap: error.map }
  if (error instanceof QuorateError) return { code: error.code, message: error.message, stack: error.stack }
  if (isError(error)) {
    const code = (error as NodeJS.ErrnoException).code
    return {
      code: typeof code === 'string' ? code : 'USER_ERROR',
      message: `${error.name}: ${error.message}`,
      stack: error.stack,
    }
  }
  return { code: 'USER_ERROR', message: messageOf(error) }
}

async function load({ url, name, params }: JobReference): Promise<{ job: AnyJob; params: unknown; ownsThread: true }> {
  return { job: await loadJob(url, name), params: bytesToValue(params), ownsThread: true }
}

async function run(task: ThreadTask): Promise<ThreadResponse> {
  const loaded = await load(task.job)
  switch (task.kind) {
    case 'describe':
      return { kind: 'described', description: describeJob(loaded.job) }
    case 'map': {
      const { split: source, ...options } = task.options
      const split = isBytes(source) ? source : readSplitFiles(source)
      if (split === undefined) return { kind: 'unreadable' }
      return { kind: 'mapped', result: await runMapTask({ ...options, split, ...loaded }) }
    }
    case 'chained': {
      const before = { ...task.before, ...(await load(task.before.job)) }
      return { kind: 'mapped', result: await runChainedTask(before, { ...task.options, ...loaded }) }
    }
    case 'reduce':
      return { kind: 'reduced', result: await runReduceTask({ ...task.options, ...loaded }) }
  }
}

/** The function that the pool calls for each task. */
export default async function handleTask(task: ThreadTask): Promise<ThreadResponse> {
  try {
    return await run(task)
  } catch (error) {
    return { kind: 'failed', failure: toFailure(error, task.kind === 'describe' ? undefined : task.options.directory) }
  }
}
