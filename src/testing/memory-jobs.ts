/**
 * MemoryJobs runs the MapReduce jobs of a store in memory, with the runner of a local store.
 *
 * Invariants:
 * 1. All connections share one runner, which has a connection of its own, and runs in real time.
 * 2. There are no files, processes or timers before the first job, or after the last connection has closed.
 */
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inBackground } from '../base/background.js'
import { ClosedError } from '../base/errors.js'
import { keepProcessAlive } from '../base/runtime.js'
import { forOwnJobs } from '../base/urls.js'
import type { JobHandle } from '../mapreduce/api/job-handle.js'
import { localNodeId as nodeId, noMessenger } from '../mapreduce/protocol/loopback.js'
import { JobRunner } from '../mapreduce/runner.js'
import { checkTaskOptions, type JobRunnerOptions } from '../mapreduce/runner-options.js'
import type { ModelKV } from './model-kv.js'

type Options = Pick<JobRunnerOptions, 'jobs' | 'workers'>

export class MemoryJobs {
  readonly #options: Options
  readonly #connect: () => ModelKV
  /** The connections that are open. */
  readonly #users = new Set<object>()
  #started: { readonly runner: JobRunner; readonly kv: ModelKV; readonly temporaryFolder: string } | undefined

  /** @throws InvalidArgumentError if an option is invalid */
  constructor(options: Options, connect: () => ModelKV) {
    checkTaskOptions(options)
    this.#options = options
    this.#connect = connect
  }

  addUser(user: object): void {
    this.#users.add(user)
  }

  /** @throws ClosedError if the user has been removed */
  runnerFor(user: object): JobRunner {
    if (!this.#users.has(user)) throw new ClosedError('The store is closed')
    if (this.#started === undefined) {
      const kv = this.#connect()
      const temporaryFolder = mkdtempSync(join(tmpdir(), 'quorate-memory-'))
      const peers = () => [{ id: nodeId, address: nodeId }]
      const node = { messenger: noMessenger, kv, nodeId, peers, temporaryFolder, jobStorage: forOwnJobs() }
      this.#started = { runner: new JobRunner({ ...this.#options, ...node }), kv, temporaryFolder }
    }
    return this.#started.runner
  }

  /** Ends the jobs when the last user has gone. */
  async removeUser(user: object): Promise<void> {
    this.#users.delete(user)
    if (this.#users.size > 0 || this.#started === undefined) return
    const { runner, kv, temporaryFolder } = this.#started
    this.#started = undefined
    await runner.close().finally(keepProcessAlive())
    kv.close()
    await rm(temporaryFolder, { recursive: true, force: true })
  }
}

/** Keeps the process alive until the job has ended, because a store in memory and its runner do not. */
export function keptAlive<Handle extends JobHandle>(job: Handle): Handle {
  const release = keepProcessAlive()
  inBackground(job.result().then(release, release))
  return job
}
