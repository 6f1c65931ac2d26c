/**
 * A Tenure is the time for which one member archives. It runs four loops: sampling, writing, pruning, and the heartbeat
 * that keeps the other members from taking over.
 *
 * Invariants:
 * 1. The archive record is written only on the condition that nobody else has written it. A failure ends the tenure.
 * 2. Any other failure is reported and retried, and delays only its own loop.
 */
import { messageOf, RefusedError } from '../../base/errors.js'
import { backoff } from '../../base/retry.js'
import { type LinkedSignal, linkSignals } from '../../base/signals.js'
import { Waiters } from '../../base/waiting.js'
import type { PinContext } from '../../shard/client/pins/pin-attempt.js'
import { ChainWriter, type ChainWriterOptions } from './chain-writer.js'
import type { Progress } from './progress.js'
import { type Observation, Sampler, startAfter, type Waiting } from './sampler.js'
import { StoreSource } from './store-source.js'

/** What the archived store keeps about its archive, as JSON. It contains no secret. */
export interface ArchiveRecord {
  /** Identifies the store. A recovered cluster and a copied local store have another, and start their own timeline. */
  readonly origin: string
  readonly archiver: string | null
  /** The destination that `progress` describes. */
  readonly to: string
  /** The archiver's retention. It is a string, because JSON has no Infinity. */
  readonly retentionMs: string
  /** Whether the archiver is storing its last point. */
  readonly isClosing: boolean
  /** Why the archiver fails, and whether that keeps it from storing segments. */
  readonly error: string | null
  readonly isStuck: boolean
  readonly progress: Progress
  readonly waiting?: Waiting | undefined
}

export interface TenureOptions
  extends Pick<
    ChainWriterOptions,
    'runtime' | 'clock' | 'store' | 'envelope' | 'intervalMs' | 'retentionMs' | 'signal' | 'newTimeline' | 'onGap'
  > {
  readonly context: PinContext
  /** Present in a local store. */
  readonly opened: Observation | undefined
  readonly writeRecord: (record: ArchiveRecord) => Promise<void>
  readonly onError: (error: unknown) => void
  /** Called once the first point of this tenure is stored, or an attempt has failed. */
  readonly onAttempt: () => void
}

export const heartbeatMs = 1500
const maxPruneIntervalMs = 15 * 60_000
const maxRetryDelayMs = 2000

const tasks = ['write', 'sample', 'prune', 'heartbeat'] as const
type Task = (typeof tasks)[number]

export class Tenure {
  /** Whether the last point has been given up, because the destination refuses it for good. */
  isRefused = false
  readonly #options: TenureOptions
  readonly #ended: LinkedSignal
  readonly #sampler: Sampler
  readonly #writer: ChainWriter
  readonly #waiters = { write: new Waiters(), sample: new Waiters(), prune: new Waiters(), heartbeat: new Waiters() }
  readonly #errors = new Map<Task, string>()
  #hasFailed = false
  #record: ArchiveRecord
  #lastWrite: Promise<void> = Promise.resolve()

  /** The record must have been written already. */
  constructor(options: TenureOptions, record: ArchiveRecord) {
    this.#options = options
    this.#record = record
    this.#ended = linkSignals([options.signal])
    const { signal } = this.#ended
    const source = new StoreSource(options.context, signal)
    const start = startAfter(record.progress, record.waiting, options.opened)
    const sampler = new Sampler(source, options.runtime, options.clock, options.intervalMs, start)
    const save = (progress: Progress) => this.#update({ progress, to: options.store.location })
    const requestPoint = () => this.#requestPoint()
    this.#sampler = sampler
    this.#writer = new ChainWriter({ ...options, signal, source, sampler, save, requestPoint }, record)
    // A predecessor's failure stands until this member has done better.
    if (record.isStuck) this.#errors.set('write', record.error!)
    signal.addEventListener('abort', () => {
      for (const task of tasks) this.#waiters[task].wakeAll()
    })
  }

  /** Resolves when the tenure has ended, to whether it has stored the point that `finish` asked for. */
  async run(): Promise<boolean> {
    const pruneIntervalMs = Math.min(this.#options.retentionMs / 4, maxPruneIntervalMs)
    await Promise.all([
      this.#repeat('write', maxRetryDelayMs, () => this.#write()),
      this.#repeat('sample', maxRetryDelayMs, () => this.#sample()),
      this.#repeat('prune', Math.min(pruneIntervalMs, 60_000), () => this.#prune(pruneIntervalMs)),
      this.#repeat('heartbeat', 0, () => this.#update({}).then(() => heartbeatMs)),
    ])
    return this.#writer.isFinished
  }

  /** Whether the point that `finish` asked for has been taken, but not stored. */
  get hasWaitingLastPoint(): boolean {
    return this.#sampler.queue.some(({ serial }) => serial >= this.#writer.closingSerial)
  }

  /** Ends the tenure after one more point. */
  finish(): void {
    this.#record = { ...this.#record, isClosing: true }
    this.#writer.closingSerial = this.#requestPoint()
    this.#waiters.heartbeat.wakeAll()
    this.#waiters.write.wakeAll()
  }

  #requestPoint(): number {
    this.#waiters.sample.wakeAll()
    return this.#sampler.request()
  }

  async #sample(): Promise<number> {
    const last = this.#sampler.queue.at(-1)
    const delayMs = await this.#sampler.step()
    const isNew = this.#sampler.queue.at(-1)?.serial !== last?.serial
    if (isNew || !this.#errors.has('write')) this.#waiters.write.wakeAll()
    // The record keeps a point that may not be stored before this process ends.
    if (isNew && (this.#record.isStuck || this.#record.isClosing)) this.#waiters.heartbeat.wakeAll()
    return delayMs
  }

  async #write(): Promise<number | undefined> {
    const writer = this.#writer
    const hadOwnPoint = writer.hasOwnPoint
    try {
      // A step that only reads changes does not show that the destination works.
      for (let hasUsedDestination = false; !hasUsedDestination;) {
        if (!writer.hasWork) return undefined
        hasUsedDestination = await writer.step()
      }
    } catch (error) {
      if (!(error instanceof RefusedError && this.hasWaitingLastPoint)) throw error
      this.isRefused = true
      this.#report('write', error)
      return this.#resign()
    }
    // Pruning has probably failed for the same reason.
    if (this.#errors.delete('write')) for (const task of ['prune', 'heartbeat'] as const) this.#waiters[task].wakeAll()
    if (writer.hasOwnPoint !== hadOwnPoint) {
      this.#options.onAttempt()
      this.#waiters.prune.wakeAll()
    }
    return writer.isFinished ? this.#resign() : 0
  }

  /** It runs again after the first point, which may have made others expire. */
  async #prune(intervalMs: number): Promise<number> {
    const hadOwnPoint = this.#writer.hasOwnPoint
    await this.#writer.prune()
    return this.#writer.hasOwnPoint === hadOwnPoint ? intervalMs : 0
  }

  async #resign(): Promise<undefined> {
    await this.#update({ archiver: null })
    this.#ended.abort()
  }

  /** `step` resolves to the delay before the next one, or to undefined if it had nothing to do. */
  async #repeat(task: Task, maxDelayMs: number, step: () => Promise<number | undefined>): Promise<void> {
    const { signal } = this.#ended
    for (let failures = 0; !signal.aborted;) {
      let delayMs: number | undefined
      try {
        delayMs = await step()
        if (delayMs !== undefined) this.#errors.delete(task)
        failures = 0
      } catch (error) {
        this.#report(task, error)
        delayMs = backoff(failures++, 100, maxDelayMs)
      }
      if (delayMs !== 0 && !signal.aborted)
        await this.#waiters[task].wait(this.#options.runtime, delayMs ?? heartbeatMs)
    }
  }

  #report(task: Task, error: unknown): void {
    if (this.#ended.signal.aborted) return
    const isNew = !this.#hasFailed || this.#errors.size === 0 || (task === 'write' && !this.#errors.has(task))
    this.#hasFailed = true
    this.#errors.set(task, `${task === 'prune' ? 'old objects are not deleted: ' : ''}${messageOf(error)}`)
    if (task !== 'prune') this.#options.onAttempt()
    if (!isNew) return
    this.#options.onError(error)
    this.#waiters.heartbeat.wakeAll()
  }

  #update(change: Partial<ArchiveRecord>): Promise<void> {
    this.#lastWrite = this.#lastWrite.then(async () => {
      this.#ended.signal.throwIfAborted()
      const error = tasks.map((task) => this.#errors.get(task)).find(Boolean) ?? null
      const record = { ...this.#record, ...change, error, isStuck: this.#errors.has('write') }
      // A local store would write this time to its disk with each heartbeat, and finds it out when it is opened.
      const sinceMs = this.#options.opened === undefined ? this.#sampler.sinceMs : undefined
      this.#record = {
        ...record,
        waiting: { after: record.progress.sequence, samples: this.#sampler.waiting(), sinceMs },
      }
      await this.#options.writeRecord(this.#record).catch((cause: unknown) => {
        this.#ended.abort(cause)
        throw cause
      })
    })
    return this.#lastWrite
  }
}
