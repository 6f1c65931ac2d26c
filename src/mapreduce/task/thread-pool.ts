/**
 * ThreadPool: a node's worker threads (piscina), where all user code runs.
 *
 * Invariants:
 * 1. At most `workers` tasks run at a time, and callers beyond that wait in order, in a bounded queue.
 * 2. A task that takes longer than its time, or is aborted, loses its thread: the only way to stop user code that
 *    hangs.
 * 3. A dead thread fails its own task alone.
 * 4. Who runs no task does not load piscina: neither a command nor the threads themselves.
 */
import { fileURLToPath } from 'node:url'
import PQueue from 'p-queue'
import type { Piscina } from 'piscina'
import { ClosedError, messageOf, OverloadedError, QuorateError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { linkSignals, sharedController } from '../../base/signals.js'
import type { ThreadAnswer, ThreadTask } from './thread.js'

const entry = fileURLToPath(new URL('./thread.js', import.meta.url))
/** A thread without work stays so long; starting one takes 40 ms. */
const idleMs = 10_000
/** V8 lets it grow to 48 with the input; that costs memory in each thread, and saves no time. */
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

  /** Tasks that wait or run. */
  get load(): number {
    return this.#queue.size + this.#queue.pending
  }

  /**
   * Waits for a thread, lets `prepare` get the task together, and runs it.
   * @throws QuorateError `TASK_TIMEOUT`, `WORKER_CRASHED`; OverloadedError; ClosedError; the signal's reason.
   */
  async run(
    prepare: () => Promise<{ task: ThreadTask; transfer: ArrayBuffer[] }>,
    options: { timeoutMs: number; signal: AbortSignal },
  ): Promise<ThreadAnswer> {
    if (this.workers === 0) throw new QuorateError('NO_WORKERS', 'this node runs no tasks', false)
    if (this.#closing.signal.aborted) throw new ClosedError('the node is closed')
    if (this.#queue.size >= this.workers * 8)
      throw new OverloadedError(`${this.#queue.size} tasks wait for a worker thread already`)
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
      return result as ThreadAnswer
    } finally {
      release()
      // The queue lets go as soon as the signal aborts. The caller removes the task's folder then, which `prepare` may
      // be about to make.
      await prepared?.catch(() => {})
    }
  }

  async #runInThread(
    task: ThreadTask,
    transfer: ArrayBuffer[],
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<ThreadAnswer> {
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
      })) as ThreadAnswer
    } catch (cause) {
      signal.throwIfAborted()
      limited.signal.throwIfAborted()
      throw new QuorateError('WORKER_CRASHED', `the worker thread died: ${messageOf(cause)}`, true, { cause })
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
      // The queue is ours, and so is the count of running tasks.
      maxQueue: this.workers * 2,
      recordTiming: false,
      // What user code takes beyond this costs it its thread, not the node its life.
      resourceLimits: { maxOldGenerationSizeMb: Math.ceil(this.#heapBytes / (1024 * 1024)), maxYoungGenerationSizeMb },
    })
    // A thread that dies between tasks harms nobody: the next task gets another.
    pool.on('error', () => {})
    return pool
  }

  /** Stops all threads, whatever they do. Idempotent. */
  async close(): Promise<void> {
    this.#closing.abort(new ClosedError('the node is closed'))
    await this.#queue.onIdle()
    await (await this.#pool)?.destroy()
    this.#pool = undefined
  }
}
