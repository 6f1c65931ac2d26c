/**
 * ThreadPool manages a node's worker threads (with piscina), in which all user code runs.
 *
 * Invariants:
 * 1. At most `workers` tasks run at a time. Further callers wait in a bounded FIFO queue.
 * 2. When a task times out or is aborted, its thread is terminated: that is the only way to stop user code that hangs.
 * 3. A thread that dies fails only its own task.
 * 4. piscina is loaded with the first task, so neither the threads nor a command that runs no task load it.
 */
import { fileURLToPath } from 'node:url'
import PQueue from 'p-queue'
import type { Piscina } from 'piscina'
import { ClosedError, messageOf, OverloadedError, QuorateError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { linkSignals, sharedController } from '../../base/signals.js'
import type { ThreadResponse, ThreadTask } from './thread.js'

const entry = fileURLToPath(new URL('./thread.js', import.meta.url))
/** How long an idle thread is kept. Starting one takes 40 ms. */
const idleMs = 10_000
/**
 * By default V8 grows the young generation to 48 MB with the input, which costs memory per thread and saves no time.
 */
const maxYoungGenerationSizeMb = 6

export class ThreadPool {
  readonly workers: number
  readonly #runtime: Runtime
  readonly #heapBytes: number
  readonly #queue: PQueue
  readonly #closing = sharedController()
  #pool: Promise<Piscina> | undefined

  constructor(options: { workers: number; runtime: Runtime; heapBytes: number }) {
    this.workers = options.workers
    this.#heapBytes = options.heapBytes
    this.#runtime = options.runtime
    this.#queue = new PQueue({ concurrency: Math.max(1, options.workers) })
  }

  /** The number of tasks that are waiting or running. */
  get load(): number {
    return this.#queue.size + this.#queue.pending
  }

  /**
   * Waits for a free thread, calls `prepare` to assemble the task, and runs the task.
   * @throws QuorateError `TASK_TIMEOUT` or `WORKER_CRASHED`, OverloadedError, ClosedError, or the signal's reason
   */
  async run(
    prepare: () => Promise<{ task: ThreadTask; transfer: ArrayBuffer[] }>,
    options: { timeoutMs: number; signal: AbortSignal },
  ): Promise<ThreadResponse> {
    if (this.workers === 0)
      throw new QuorateError('NO_WORKERS', 'This node runs no tasks, because `workers` is 0', false)
    if (this.#closing.signal.aborted) throw new ClosedError('The node is closed')
    if (this.#queue.size >= this.workers * 8)
      throw new OverloadedError(`${this.#queue.size} tasks are already waiting for a worker thread`)
    options.signal.throwIfAborted()
    const { signal, release } = linkSignals([options.signal, this.#closing.signal])
    let prepared: Promise<unknown> | undefined
    try {
      const result = await this.#queue.add(
        async () => {
          const preparing = prepare()
          prepared = preparing
          const { task, transfer } = await preparing
          signal.throwIfAborted()
          return await this.#runInThread(task, transfer, options.timeoutMs, signal)
        },
        { signal },
      )
      return result as ThreadResponse
    } finally {
      release()
      // The queue rejects as soon as the signal aborts. The caller then removes the task's directory, which `prepare`
      // may be about to create, so `prepare` must have finished first.
      await prepared?.catch(() => {})
    }
  }

  async #runInThread(
    task: ThreadTask,
    transfer: ArrayBuffer[],
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<ThreadResponse> {
    this.#pool ??= this.#makePool()
    const limited = linkSignals([signal], {
      runtime: this.#runtime,
      timeoutMs,
      reason: () =>
        new QuorateError('TASK_TIMEOUT', `The task took more than ${timeoutMs} ms, so its thread was stopped`, true),
    })
    try {
      const pool = await this.#pool
      return (await pool.run(task, {
        transferList: transfer as never,
        signal: limited.signal,
      })) as ThreadResponse
    } catch (cause) {
      signal.throwIfAborted()
      limited.signal.throwIfAborted()
      throw new QuorateError('WORKER_CRASHED', `The worker thread died: ${messageOf(cause)}`, true, { cause })
    } finally {
      limited.release()
    }
  }

  async #makePool(): Promise<Piscina> {
    const { Piscina } = await import('piscina')
    const pool = new Piscina({
      filename: entry,
      minThreads: 0,
      maxThreads: this.workers,
      idleTimeout: idleMs,
      // This class does the queueing and limits the running tasks, so piscina's own queue can be short.
      maxQueue: this.workers * 2,
      recordTiming: false,
      // User code that exceeds the limit terminates its thread, and not the whole node.
      resourceLimits: { maxOldGenerationSizeMb: Math.ceil(this.#heapBytes / (1024 * 1024)), maxYoungGenerationSizeMb },
    })
    // A thread that dies between tasks does no harm: the next task gets a new one.
    pool.on('error', () => {})
    return pool
  }

  /** Stops all threads, including those that are running a task. Idempotent. */
  async close(): Promise<void> {
    this.#closing.abort(new ClosedError('The node is closed'))
    await this.#queue.onIdle()
    await (await this.#pool)?.destroy()
    this.#pool = undefined
  }
}
