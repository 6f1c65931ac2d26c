/**
 * QueueWorker: takes jobs of a queue, one after the other or several at a time, and sees each to its end.
 *
 * Invariants:
 * 1. It holds a job only while its lease lives; when that is lost the job's signal aborts, and what it still writes is
 *    refused.
 * 2. It looks for work when something in the queue changes, when the next delay is over, and now and then.
 * 3. Each claim that it has written is worked on or goes with the lease: else nobody would ever do that job.
 */
import { ClosedError, ConditionFailedError, LeaseLostError, OutcomeUnknownError, QuorateError } from '../base/errors.js'
import { punctualSignal } from '../base/held-time.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { pause } from '../base/pacer.js'
import { keepProcessAlive, queueMicrotask, systemRuntime } from '../base/runtime.js'
import { sharedController, whenAborted } from '../base/signals.js'
import type { BatchOperation, KeyValue, Lease, TxnRequest, WaitOptions } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import type { View } from '../engine/kv/view.js'
import type { Job, JobRecord, JobScope } from './queue.js'

export interface WorkerParts<Data> {
  readonly kv: Store
  readonly prefix: string
  readonly ready: View<JobRecord<Data>>
  readonly taken: View<string>
  readonly leaseMs: number
  readonly maxAttempts: number
  readonly run: (job: Job<Data>, scope: JobScope) => Promise<unknown> | unknown
  /** What takes the place of a job when an attempt has failed. */
  readonly after: (id: string, record: JobRecord<Data>, error: unknown) => BatchOperation
  readonly onError: (error: unknown) => void
}

/** Something may have changed that no event tells: a clock was set, a watch began too late. */
const lookEveryMs = 5000
const pauseMs = 200
const revokeMs = 2000
const whenDigits = 15
/** So many jobs are looked for at once. */
const searched = 200

interface Candidate {
  readonly id: string
  readonly key: string
  readonly revision: number
}

/** The lease that claims last with. Its signal aborts when it is lost, or given up. */
interface Tenure {
  readonly lease: Lease
  readonly over: AbortController
}

function tenureOf(lease: Lease): Tenure {
  const over = sharedController()
  whenAborted(lease.signal, () => over.abort(lease.signal.reason))
  punctualSignal(over, () => lease.signal.aborted)
  return { lease, over }
}

/** The store is away, and will be back. */
const isPassing = (error: unknown) =>
  error instanceof OutcomeUnknownError || (error instanceof QuorateError && error.retryable)

/** Made by `queue.work()`. It works until it is closed, or its store is. */
export class QueueWorker implements AsyncDisposable {
  readonly #parts: WorkerParts<unknown>
  readonly #concurrency: number
  readonly #closing = sharedController()
  readonly #running = new Map<string, Promise<void>>()
  readonly #ended: Promise<unknown>
  #tenure: Tenure | null = null
  #candidates: Candidate[] = []
  /** Something may be there to do. */
  #isWoken = false
  #wake = () => {}

  /** @internal */
  constructor(parts: WorkerParts<unknown>, concurrency: number) {
    this.#parts = parts
    this.#concurrency = concurrency
    this.#ended = Promise.all([this.#take(), this.#watch()])
  }

  /**
   * Takes no more jobs, and resolves when those are done that it has. When `timeoutMs` (default: no limit) or `signal`
   * comes first, their signals abort, other workers may take them, and it resolves without them. Idempotent.
   */
  async close(options: WaitOptions = noOptions): Promise<void> {
    const { timeoutMs = Number.POSITIVE_INFINITY, signal } = checkOptions(optionTable.wait, options)
    const letGo = keepProcessAlive()
    this.#stop()
    const finished = this.#ended.then(() => Promise.all(this.#running.values()))
    const done = new AbortController()
    const limit = pause(systemRuntime, timeoutMs, signal ? AbortSignal.any([signal, done.signal]) : done.signal)
    const isCutShort = (await Promise.race([finished, limit.catch(() => {})])) === undefined
    done.abort()
    if (isCutShort) this.#tenure?.over.abort(this.#closing.signal.reason)
    // Where the store cannot be reached the lease ends by itself.
    await this.#tenure?.lease.revoke({ timeoutMs: revokeMs }).catch(() => {})
    letGo()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #stop(): void {
    this.#closing.abort(new ClosedError('the worker is closed'))
    this.#wakeUp()
  }

  /** Tells of an error that will not pass by itself. Returns how long to wait before the next try. */
  #note(error: unknown): number {
    if (error instanceof ClosedError) this.#stop()
    if (error instanceof ClosedError || error instanceof LeaseLostError || isPassing(error)) return pauseMs
    // What the application's function throws is its own, and does not stop the worker.
    queueMicrotask(() => this.#parts.onError(error))
    return lookEveryMs
  }

  #wakeUp(): void {
    this.#isWoken = true
    this.#wake()
  }

  async #sleep(ms: number): Promise<void> {
    if (!this.#isWoken)
      await new Promise<void>((resolve) => {
        const cancel = systemRuntime.schedule(ms, resolve)
        this.#wake = () => {
          cancel()
          resolve()
        }
      })
    this.#isWoken = false
  }

  /** Wakes the worker at each change of the queue: a job came, or another worker has let go of one. */
  async #watch(): Promise<void> {
    const { kv, prefix } = this.#parts
    const { signal } = this.#closing
    while (!signal.aborted) {
      try {
        const watch = kv.watch({ prefix, signal })
        await watch.ready
        this.#wakeUp()
        for await (const _ of watch) if (this.#running.size < this.#concurrency) this.#wakeUp()
        // A watch ends with its store.
        this.#wakeUp()
      } catch (error) {
        // Whatever else is wrong, the next look meets it too.
        if (error instanceof ClosedError) this.#stop()
      }
      await pause(systemRuntime, pauseMs, signal).catch(() => {})
    }
  }

  async #take(): Promise<void> {
    const { signal } = this.#closing
    while (!signal.aborted) {
      let waitMs = lookEveryMs
      if (this.#running.size < this.#concurrency)
        try {
          waitMs = Math.min(waitMs, await this.#look())
        } catch (error) {
          waitMs = this.#note(error)
        }
      if (!signal.aborted) await this.#sleep(waitMs)
    }
  }

  /** Takes what it can. Resolves to how long there will be nothing more, unless something changes. */
  async #look(): Promise<number> {
    let againMs: number | undefined
    for (;;) {
      const free = this.#concurrency - this.#running.size
      if (free <= 0 || this.#closing.signal.aborted) return lookEveryMs
      if (this.#candidates.length === 0) {
        // A job that cannot be taken holds up no other, and is not tried again at once.
        if (againMs !== undefined) return againMs
        const waitMs = await this.#search()
        if (this.#candidates.length === 0) return waitMs
      }
      const tries = this.#candidates.splice(0, free).map((candidate) => this.#tryTo(candidate))
      for (const tried of await Promise.allSettled(tries))
        if (tried.status === 'rejected') againMs = this.#note(tried.reason)
    }
  }

  /** Looks for jobs that may be done and that nobody has. Resolves to when there will be one if there is none. */
  async #search(): Promise<number> {
    const { kv, ready, taken } = this.#parts
    const { signal } = this.#closing
    const others = new Set<string>()
    for await (const id of taken.keys({ signal })) others.add(id)
    const found: Candidate[] = []
    let waitMs = lookEveryMs
    for await (const { key: bytes, revision } of kv.scan({ prefix: ready.prefix, keysOnly: true, signal })) {
      const key = Buffer.from(bytes).toString().slice(ready.prefix.length)
      const id = key.slice(whenDigits + 1)
      const leftMs = Number(key.slice(0, whenDigits)) - systemRuntime.wallClockMs()
      if (leftMs > 0) {
        waitMs = Math.min(leftMs, lookEveryMs)
        break
      }
      if (!others.has(id) && !this.#running.has(id) && found.push({ id, key, revision }) === searched) break
    }
    // Several workers that begin at the same job would get in each other's way.
    const first = others.size > this.#running.size ? systemRuntime.randomBytes(1)[0]! % (found.length + 1) : 0
    this.#candidates = [...found.slice(first), ...found.slice(0, first)]
    return waitMs
  }

  /** Takes a job, if it is still there and nobody has it. */
  async #tryTo({ id, key, revision }: Candidate): Promise<void> {
    const { kv, ready, taken, leaseMs, maxAttempts, after } = this.#parts
    const found = await ready.get(key, { signal: this.#closing.signal })
    // Whoever takes a job writes it.
    if (found?.revision !== revision) return
    const { value } = found
    if (this.#tenure === null || this.#tenure.over.signal.aborted) this.#tenure = tenureOf(kv.lease({ ttlMs: leaseMs }))
    const { lease, over } = this.#tenure
    const record = { ...value, attempts: value.attempts + 1 }
    const [jobKey, claimKey] = [ready.keyOf(key), taken.keyOf(id)]
    const isFree = [
      { key: jobKey, revision },
      { key: claimKey, absent: true },
    ]
    if (value.attempts >= maxAttempts) {
      const failed = after(id, value, new Error(value.error ?? 'its workers died'))
      await kv.txn({ if: isFree, then: [{ delete: jobKey }, failed] }, { signal: this.#closing.signal })
      return
    }
    const mark = systemRuntime.randomBytes(12)
    const then = [
      { put: jobKey, value: ready.encode(record) },
      { put: claimKey, value: mark, lease },
    ]
    const claimed = await this.#claim({ if: isFree, then, else: [{ get: claimKey }] }, mark)
    if (claimed === undefined || over.signal.aborted) return
    const scope = { guard: { key: claimKey, revision: claimed }, signal: over.signal }
    const done = this.#run({ id, data: value.data, attempt: record.attempts }, scope)
      .then(
        () => this.#finish([{ delete: jobKey }], scope),
        (error: unknown) => this.#finish([{ delete: jobKey }, after(id, record, error)], scope),
      )
      .finally(() => {
        this.#running.delete(id)
        this.#wakeUp()
      })
    this.#running.set(id, done)
  }

  /** Asks until it is known whether the claim with this mark stands (invariant 3). Resolves to its revision if so. */
  async #claim(request: TxnRequest, mark: Uint8Array): Promise<number | undefined> {
    for (;;) {
      try {
        // Not ended by `close`: a claim counts as an attempt, so its job is still done.
        const { succeeded, revision, results } = await this.#parts.kv.txn(request)
        if (succeeded) return revision
        const claim = results[0] as KeyValue | undefined
        return claim !== undefined && Buffer.compare(claim.value, mark) === 0 ? claim.revision : undefined
      } catch (error) {
        if (!isPassing(error)) throw error
        await pause(systemRuntime, pauseMs, this.#closing.signal)
      }
    }
  }

  async #run(job: Job<unknown>, scope: JobScope): Promise<void> {
    await this.#parts.run(job, scope)
  }

  /** Says how a job has ended, for as long as it is this worker's to say. */
  async #finish(operations: readonly BatchOperation[], { guard, signal }: JobScope): Promise<void> {
    for (let said = operations; !signal.aborted; ) {
      try {
        await this.#parts.kv.batch([...said, { delete: guard.key }], { fence: guard })
        return
      } catch (error) {
        // It was said before, by an attempt whose answer was lost; or the job is another worker's.
        if (error instanceof ConditionFailedError || error instanceof ClosedError) return
        // What the store will never take is left unsaid: the job is free then, as if its worker had died.
        if (!isPassing(error)) said = []
        this.#note(error)
        await pause(systemRuntime, pauseMs)
      }
    }
  }
}
