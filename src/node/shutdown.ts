/**
 * Shutdown lets the application's work finish before a node or a local store closes. The functions at the end close
 * the locks and the jobs, which may still be running that work.
 *
 * Invariants:
 * 1. Locks are granted until the work that was running at the start has ended, because that work may need them. Nothing
 *    tells its calls from those of others.
 * 2. Queue workers run until the requests have finished, because a request may await a job.
 * 3. No work is awaited beyond the deadline, and the store is closed whatever happens.
 */

import { utimes } from 'node:fs/promises'
import type { Server } from 'node:http'
import type { Http2SecureServer, Http2Server } from 'node:http2'
import type { ArchiveStatus } from '../base/archive-types.js'
import { inBackground } from '../base/background.js'
import { unlessStalled } from '../base/disk-wait.js'
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { syncPath } from '../base/files.js'
import type { ReportNotice } from '../base/notice-fields.js'
import { checkTimeout, takeOptions } from '../base/options/options.js'
import { printable } from '../base/printable.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { linkSignals, unlessAborted, whenAborted } from '../base/signals.js'
import type { StoreWork } from '../base/store-work.js'
import { pause, waitAtMost } from '../base/waiting.js'
import type { Locks } from '../lock/index.js'
import type { JobRunner } from '../mapreduce/runner.js'
import type { Store } from '../view/store.js'
import { ServerDrain } from './close-server.js'
import { nodeShapes } from './option-shapes.js'

/** Options of `shutdown`. */
export interface ShutdownOptions {
  /** How long running work may take to finish, in milliseconds, from the end of `drainMs`. Default: 20,000. */
  readonly timeoutMs?: number | undefined
  /** Ends the wait early, as the timeout does. */
  readonly signal?: AbortSignal | undefined
  /**
   * The application's HTTP, HTTPS or HTTP/2 server. It is closed, and its requests may finish. Idle connections are
   * closed a quarter of a second after the last response, and unused ones after a second. Default: none.
   */
  readonly server?: Server | Http2Server | Http2SecureServer | undefined
  /**
   * How long to keep serving while the readiness probe fails, in milliseconds, so that load balancers send new requests
   * elsewhere first. Default: 0.
   */
  readonly drainMs?: number | undefined
}

/** The result of `shutdown`. */
export interface ShutdownResult {
  /**
   * Whether all requests, queue jobs and functions of locks ended in time, and the archive has their writes. Other
   * pending calls get two seconds, and do not count.
   */
  readonly finished: boolean
  /**
   * The number of requests of `server` that were not seen to finish, if there are any. `finished` is then false. Either
   * the client left while the handler ran, or a client of HTTP/2 may not have received its last response.
   */
  readonly unconfirmedRequests?: number
  /**
   * What was still running when the wait ended early, such as `job "7" of queue "mails"`. It lists at most twenty items,
   * and then the number of the others. The store's logger gets the same list.
   */
  readonly waitingFor?: readonly string[]
  /** Present if the store has an archive, and could not store a last restore point: why not. */
  readonly archiveError?: string
}

/** Closes the store, and resolves to the final state of its archive. */
type Close = () => Promise<ArchiveStatus | undefined>

const defaultTimeoutMs = 20_000
const pollMs = 10
/** A loop of calls never leaves the client idle, so calls outside any known work get only this long. */
const pendingCallsMs = 2000
/** How long `close` waits for the functions of locks to respond to their signal. */
const abortGraceMs = 250
/** How long the workers get after the deadline to return their jobs. */
const returnJobsMs = 2500
const maxNamedWork = 20

/** @internal */
export class Shutdown {
  readonly #kv: Store
  readonly #runtime: Runtime
  readonly #log: ReportNotice
  #server: ShutdownOptions['server']
  #running: Promise<ShutdownResult> | undefined

  constructor(kv: Store, log: ReportNotice, runtime = kv.context.runtime) {
    this.#kv = kv
    this.#log = log
    this.#runtime = runtime
  }

  get hasStarted(): boolean {
    return this.#running !== undefined
  }

  throwIfStarted(): void {
    if (this.hasStarted) throw shuttingDown()
  }

  /** Later calls share the first one's result. */
  run(rawOptions: ShutdownOptions | undefined, close: Close): Promise<ShutdownResult> {
    if (typeof Object(rawOptions).listen === 'function')
      throw new InvalidArgumentError('Expected options, as in shutdown({ server })')
    const options = takeOptions(nodeShapes.shutdown, rawOptions)
    for (const name of ['timeoutMs', 'drainMs'] as const) checkTimeout(name, options[name] ?? 0)
    if (this.#running !== undefined && (options.server ?? this.#server) !== this.#server)
      throw new InvalidArgumentError('The shutdown has begun without this `server`: close other servers before it')
    this.#server ??= options.server
    this.#running ??= this.#finishAndClose(options, close)
    return this.#running
  }

  async #finishAndClose(options: ShutdownOptions, close: Close): Promise<ShutdownResult> {
    let archiveError: string | undefined
    const result = await this.#finishWork(options).finally(async () => {
      archiveError = (await close())?.closeError
    })
    return archiveError === undefined ? result : { ...result, finished: false, archiveError }
  }

  async #finishWork(options: ShutdownOptions): Promise<ShutdownResult> {
    const { server, drainMs = 0, timeoutMs = defaultTimeoutMs } = options
    const [kv, runtime] = [this.#kv, this.#runtime]
    const { work } = kv.context
    const timeout = { runtime, timeoutMs: drainMs + timeoutMs, reason: shuttingDown }
    const { signal, release } = linkSignals([options.signal, kv.context.closing], timeout)
    work.isShuttingDown = true
    // Sockets live in real time, whatever the store's clock is.
    const drain = server && new ServerDrain(server, systemRuntime)
    let waitingFor: string[] = []
    // This listener comes before those that abort the work.
    const listWork = () => (waitingFor = describeWork(work, drain))
    if (signal.aborted) listWork()
    else whenAborted(signal, listWork)
    if (drainMs > 0) {
      drain?.endKeepAlive()
      await pause(runtime, drainMs, signal).catch(() => {})
    }
    const hasStartedWorkEnded = trackRunningWork(work)
    let areWorkersClosed = false
    const closing = closeServerAndWorkers(drain, work, runtime, signal).finally(() => {
      areWorkersClosed = true
      work.changes.wakeAll()
    })
    while (!signal.aborted && !(areWorkersClosed && hasStartedWorkEnded())) {
      // A response that streams a watch ends only with it, and such a request may still arrive.
      if (hasStartedWorkEnded() && drain?.hasRequests) this.#endLoops()
      await work.changes.wait(runtime, pollMs)
    }
    const unconfirmedRequests = await closing
    work.watching.abort(shuttingDown())
    work.granting.abort(shuttingDown())
    await waitFor(work, runtime, () => signal.aborted || work.functions.size === 0)
    const finished = !signal.aborted
    kv.backend.endWatches()
    const untilMs = runtime.nowMs() + pendingCallsMs
    // The first pause lets the callers of the finished work make their next call.
    do await pause(runtime, pollMs, signal).catch(() => {})
    while ((kv.backend.isBusy || work.transactions > 0) && !signal.aborted && runtime.nowMs() < untilMs)
    kv.backend.endWatches()
    release()
    const result = unconfirmedRequests === 0 ? { finished } : { finished: false, unconfirmedRequests }
    if (finished || waitingFor.length === 0) return result
    this.#log('warn', `the shutdown was still waiting for ${waitingFor.join(', ')}`, { code: 'SHUTDOWN_UNFINISHED' })
    return { ...result, waitingFor }
  }

  #endLoops(): void {
    this.#kv.context.work.watching.abort(shuttingDown())
    this.#kv.backend.endWatches()
  }
}

const shuttingDown = () => new ClosedError('The store is shutting down')

/** Returns a function that says whether the queue jobs and functions of locks that are running now have ended. */
function trackRunningWork({ functions, workers }: StoreWork): () => boolean {
  const started = [...functions]
  let haveJobsEnded = false
  const jobs = Promise.all([...workers].map((worker) => worker.runningJobs()))
  inBackground(jobs.finally(() => (haveJobsEnded = true)))
  return () => haveJobsEnded && !started.some(({ isRunning }) => isRunning)
}

function describeWork({ functions, workers }: StoreWork, drain: ServerDrain | undefined): string[] {
  const all = [
    ...(drain?.hasRequests ? ['requests of the server'] : []),
    ...[...functions].map(
      ({ name, isRunning }) => `the ${isRunning ? 'function' : 'release'} of lock ${JSON.stringify(name)}`,
    ),
    ...[...workers].flatMap((worker) => worker.describeWork()),
  ]
  const named = all.slice(0, maxNamedWork).map(printable)
  return all.length > maxNamedWork ? [...named, `${all.length - maxNamedWork} more`] : named
}

/** Resolves to the number of unconfirmed requests. */
async function closeServerAndWorkers(
  drain: ServerDrain | undefined,
  work: StoreWork,
  runtime: Runtime,
  signal: AbortSignal,
) {
  const unconfirmedRequests = drain === undefined ? 0 : await drain.close(signal)
  work.allowsWorkers = false
  const closed = Promise.all([...work.workers].map((worker) => worker.close({ signal })))
  // A worker limits its own wait for an unreachable store, but by its queue's clock, which may stand still.
  await unlessAborted(closed, signal).catch(() => waitAtMost(runtime, returnJobsMs, closed))
  return unconfirmedRequests
}

async function waitFor(work: StoreWork, runtime: Runtime, isDone: () => boolean): Promise<void> {
  while (!isDone()) await work.changes.wait(runtime, pollMs)
}

/** @internal Closes the locks of a store. A function that stops at its signal can still release its lock. */
export async function closeLocks(locks: Locks, kv: Store): Promise<void> {
  const { runtime, work } = kv.context
  if (work.functions.size > 0) {
    const untilMs = runtime.nowMs() + abortGraceMs
    await locks.close({ timeoutMs: 0 })
    await waitFor(work, runtime, () => work.functions.size === 0 || runtime.nowMs() >= untilMs)
  }
  await locks.close()
}

/**
 * @internal Closes the job runner of a store, whose temporary files may be on a disk that hangs. Jobs may take long to
 * end for other reasons, so this waits for as long as `directory` accepts a write. It rejects with `DISK_STALLED`
 * otherwise.
 */
export function closeJobs(runner: JobRunner, runtime: Runtime, directory: string): Promise<void> {
  // A real disk cannot be judged by a simulated clock.
  if (runtime !== systemRuntime) return runner.close()
  const checkProgress = async () => {
    const nowSeconds = runtime.wallClockMs() / 1000
    await utimes(directory, nowSeconds, nowSeconds)
    await syncPath(directory)
    return true
  }
  return unlessStalled(runner.close(), { runtime, location: directory, checkProgress })
}
