/** The options of a JobRunner: their types, defaults and validation. */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { withDefaults } from '../base/options/options.js'
import type { Resources } from '../base/resources.js'
import { availableResources } from '../base/resources.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { checkJobStorage, type JobStorageOptions } from '../base/urls.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { builtInJobs, checkOwnName } from './api/built-in-jobs.js'
import { isJobName } from './api/job.js'
import { defaultTaskHeapBytes, defaultTaskMemoryBytes, minTaskHeapBytes } from './api/limits.js'
import type { PeerAddress, Placement, RunnerContext } from './api/runner-context.js'
import { noStore } from './api/runner-context.js'
import { defaultJobTiming, type JobTiming } from './api/timing.js'
import { Loopback } from './protocol/loopback.js'
import { nodeDirectoryOf, storeDirectoryOf } from './worker/job-directories.js'

/** The options of `new JobRunner()`. */
export interface JobRunnerOptions {
  /** Carries requests between the nodes. The runner registers its request handlers on it. */
  readonly messenger: Pick<MessengerFace, 'address' | 'request' | 'handle'> & Partial<MessengerFace>
  /** The store that holds the records of jobs, and that `fromKv` reads and `toKv` writes. Jobs over files need none. */
  readonly kv: ExtendedKV | undefined
  /** Which nodes hold which keys of `kv`, so that maps run near their input. Default: any node maps any key. */
  readonly placement?: Placement | undefined
  /** The id of this node, as it appears in `peers`. */
  readonly nodeId: string
  /**
   * Returns the nodes of the cluster that may run tasks, including this node if it may. It is called repeatedly, so the
   * list may change while a job runs.
   */
  readonly peers: () => readonly PeerAddress[]
  /**
   * The jobs that this node can run in addition to the built-in ones: the URL of each job's module, by job name.
   * The names of the built-in jobs are reserved. Default: none.
   */
  readonly jobs?: Readonly<Record<string, URL>> | undefined
  /** How jobs reach S3, and where they may read and write. Default: nowhere. */
  readonly jobStorage?: JobStorageOptions | undefined
  /** The directory for temporary files. The runner creates the subdirectory `quorate-jobs` in it. */
  readonly temporaryFolder: string
  /** Awaited before a job that this node coordinates writes anything to `temporaryFolder`. */
  readonly prepareFolder?: (() => Promise<void>) | undefined
  /** The source of time, timers and randomness. Default: the system's. */
  readonly runtime?: Runtime | undefined
  /**
   * The number of task processes, from 0 to 1,024. With 0 the node only coordinates. Default: one for each processor,
   * but no more than fit in memory.
   */
  readonly workers?: number | undefined
  /**
   * The JavaScript heap limit of a task, in bytes, at least 16 MiB. A task that exceeds it fails. Default: 512 MiB,
   * or less with under 1 GiB of memory.
   */
  readonly taskHeapBytes?: number | undefined
  /**
   * The memory in which a task groups its pairs before it spills them to disk, in bytes. Default: 64 MiB, or less with
   * under 1 GiB of memory.
   */
  readonly taskMemoryBytes?: number | undefined
  /** The memory for the outputs of tasks over all jobs, in bytes. The excess goes to files. Default: 16 MiB. */
  readonly outputMemoryBytes?: number | undefined
  /** Overrides fields of `defaultJobTiming`. */
  readonly timing?: PartialOptions<JobTiming> | undefined
}

const mebibyte = 1024 * 1024

/** Validates the options that a node passes on to its runner. Throws InvalidArgumentError. */
export function checkTaskOptions(
  options: PartialOptions<
    Pick<JobRunnerOptions, 'jobs' | 'workers' | 'taskHeapBytes' | 'taskMemoryBytes' | 'temporaryFolder'>
  >,
): void {
  const { jobs = {}, workers = 0, taskMemoryBytes, temporaryFolder } = options
  if (Symbol.iterator in jobs)
    throw new InvalidArgumentError(`Expected \`jobs\` to be an object with a URL for each name, got ${describe(jobs)}`)
  for (const [name, url] of Object.entries(jobs)) {
    if (!isJobName(name))
      throw new InvalidArgumentError(
        `"${name}" cannot be the name of a job: use up to 100 letters, digits, ".", "_" and "-", starting with a letter or digit`,
        'INVALID_JOB',
      )
    if (!isUrl(url))
      throw new InvalidArgumentError(
        `Job ${name} must be registered by the URL of its module, got ${describe(url)}`,
        'INVALID_JOB',
      )
    checkOwnName(name, url)
  }
  if (!Number.isSafeInteger(workers) || workers < 0 || workers > 1024)
    throw new InvalidArgumentError(`\`workers\` must be an integer from 0 to 1024, got ${describe(workers)}`)
  checkSize('taskHeapBytes', options.taskHeapBytes, minTaskHeapBytes)
  checkSize('taskMemoryBytes', taskMemoryBytes, 1)
  if (temporaryFolder?.includes('\0'))
    throw new InvalidArgumentError('Expected `temporaryFolder` to be a path without NUL characters')
}

function checkSize(name: string, bytes: number | undefined, min: number): void {
  if (bytes !== undefined && !(Number.isSafeInteger(bytes) && bytes >= min))
    throw new InvalidArgumentError(`\`${name}\` must be an integer of at least ${min}, got ${describe(bytes)}`)
}

/** @throws InvalidArgumentError if an option is invalid */
export function createContext(
  options: JobRunnerOptions,
  location?: string,
): RunnerContext & { readonly messenger: Loopback } {
  const { kv = noStore, placement, nodeId, peers, workers, taskHeapBytes, taskMemoryBytes } = options
  checkTaskOptions(options)
  checkJobStorage(options.jobStorage)
  const jobs = { ...builtInJobs, ...options.jobs }
  const { temporaryFolder, runtime = systemRuntime } = options
  const formerDirectory = nodeDirectoryOf(temporaryFolder, nodeId)
  return {
    messenger: new Loopback(options.messenger, nodeId),
    kv,
    placement,
    nodeId,
    peers,
    jobs,
    jobStorage: options.jobStorage ?? {},
    hasJobs: Object.keys(options.jobs ?? {}).length > 0 && workers !== 0,
    incarnation: Buffer.from(runtime.randomBytes(8)).toString('hex'),
    nodeDirectory: location ? storeDirectoryOf(temporaryFolder, nodeId, location) : formerDirectory,
    formerDirectory,
    prepareDirectory: options.prepareFolder,
    runtime,
    ...taskSizes({ workers, taskHeapBytes, taskMemoryBytes }, availableResources()),
    outputMemoryBytes: options.outputMemoryBytes ?? 16 * mebibyte,
    timing: withDefaults(defaultJobTiming, options.timing),
  }
}

/** The nodes other than this one that may run tasks. */
export function otherPeers({ peers, nodeId }: RunnerContext): PeerAddress[] {
  return peers().filter(({ id }) => id !== nodeId)
}

/** Whether a value is a URL, including one from another realm. */
function isUrl(value: unknown): value is URL {
  return Object.prototype.toString.call(value) === '[object URL]'
}

interface TaskSizes {
  readonly workers: number
  readonly taskHeapBytes: number
  readonly taskMemoryBytes: number
}

/** The memory of a task process besides its heap and its pairs. */
const overheadBytes = 64 * mebibyte

/**
 * Chooses the number of task processes and their memory, so that they fit beside the node when their heaps are full. A
 * size that the application has set is never changed. Tasks become fewer before they become smaller, because a job may
 * need its heap.
 */
export function taskSizes(
  options: { readonly [Name in keyof TaskSizes]?: number | undefined },
  { processors, memoryBytes }: Resources,
): TaskSizes {
  // A member under load needs up to 600 MiB, and its application needs some more.
  const budget = memoryBytes - Math.min(768 * mebibyte, (memoryBytes * 3) / 8)
  const share = (budget - overheadBytes) / (defaultTaskHeapBytes + defaultTaskMemoryBytes)
  const scaled = (bytes: number) => Math.floor((bytes / mebibyte) * clamp(share, 1 / 8, 1)) * mebibyte
  const { taskHeapBytes = scaled(defaultTaskHeapBytes), taskMemoryBytes = scaled(defaultTaskMemoryBytes) } = options
  const fitting = Math.floor(budget / (taskHeapBytes + taskMemoryBytes + overheadBytes))
  return { workers: options.workers ?? clamp(fitting, 1, processors), taskHeapBytes, taskMemoryBytes }
}

const clamp = (value: number, min: number, max: number): number => Math.max(min, Math.min(value, max))
