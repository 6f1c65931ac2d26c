/**
 * MemoryJobs runs the MapReduce jobs of one connection to a store in memory, with the runner of a local store.
 *
 * Invariants:
 * 1. A connection runs the tasks of its own jobs, in real time. It can follow and cancel those of the others.
 * 2. It has no files, processes or timers before its first use, or after `close`.
 */

import { tmpdir } from 'node:os'
import { inBackground } from '../base/background.js'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { keepProcessAlive } from '../base/runtime.js'
import { forOwnJobs } from '../base/urls.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { WaitOptions } from '../kv/kv.js'
import type { JobHandle } from '../mapreduce/api/job-handle.js'
import type { JobSummary } from '../mapreduce/api/job-result.js'
import type { JobMessenger } from '../mapreduce/api/runner-context.js'
import { JobRunner, type JobStatus } from '../mapreduce/runner.js'
import type { JobRunnerOptions } from '../mapreduce/runner-options.js'
import { RunDirectory } from '../node/run-directory.js'
import type { RequestHandler } from '../transport/rpc/messenger.js'

/** The request handlers of the connections of a store, by address and method. */
export type JobHandlers = Map<string, Map<string, RequestHandler>>

type Options = Pick<JobRunnerOptions, 'jobs' | 'workers'>

export class MemoryJobs {
  readonly #kv: ExtendedKV
  readonly #options: Options
  readonly #handlers: JobHandlers
  readonly #directory = new RunDirectory(tmpdir())
  #runner: JobRunner | undefined
  #isClosed = false
  readonly #removeDirectory = (): void => this.#directory.remove()

  constructor(kv: ExtendedKV, options: Options, handlers: JobHandlers) {
    this.#kv = kv
    this.#options = options
    this.#handlers = handlers
  }

  readonly run: JobRunner['run'] = (options) => keptAlive(this.#open().run(options))

  job(jobId: string): JobHandle {
    return keptAlive(this.#open().job(jobId))
  }

  async jobs(options?: WaitOptions): Promise<JobSummary[]> {
    return this.#open().jobs(options)
  }

  running(): readonly JobStatus[] {
    return this.#runner?.running() ?? []
  }

  /** @throws ClosedError */
  #open(): JobRunner {
    if (this.#isClosed) throw new ClosedError('The store is closed')
    if (this.#runner !== undefined) return this.#runner
    // Tests need not close a store in memory.
    process.once('exit', this.#removeDirectory)
    const nodeId = `memory-${this.#handlers.size + 1}`
    this.#runner = new JobRunner({
      ...this.#options,
      kv: this.#kv,
      nodeId,
      messenger: messengerOf(nodeId, this.#handlers),
      peers: () => [{ id: nodeId, address: nodeId }],
      jobStorage: forOwnJobs(),
      temporaryFolder: this.#directory.path,
      prepareFolder: () => this.#directory.create(),
    })
    return this.#runner
  }

  /** Calls `closeStore` when the jobs no longer need the store, which is at once if there have been none. */
  async close(closeStore: () => void): Promise<void> {
    this.#isClosed = true
    if (this.#runner === undefined) return closeStore()
    await this.#runner.close().finally(keepProcessAlive())
    closeStore()
    process.off('exit', this.#removeDirectory)
    this.#removeDirectory()
  }
}

function messengerOf(address: string, handlers: JobHandlers): JobMessenger {
  const own = handlers.getOrInsertComputed(address, () => new Map())
  return {
    address,
    handle: (method, handler) => void own.set(method, handler),
    async request(to, method, payload, options) {
      const handler = handlers.get(to)?.get(method)
      if (handler === undefined) throw new UnavailableError(`${to} cannot be reached`)
      return handler({ nodeId: address, address }, payload, options?.signal ?? new AbortController().signal)
    },
  }
}

/** Keeps the process alive until the job has ended, because a store in memory and its runner do not. */
function keptAlive<Handle extends JobHandle>(job: Handle): Handle {
  const release = keepProcessAlive()
  inBackground(job.result().then(release, release))
  return job
}
