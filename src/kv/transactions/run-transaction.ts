/**
 * Implements `Store.transaction`: runs the function, commits or validates its attempt, and repeats after a conflict.
 *
 * Invariants:
 * 1. Writes are committed only together with the reads of the same run of the function.
 * 2. Neither a result nor an exception of the function reaches the caller unless its reads were consistent.
 * 3. The function runs again only if the last attempt certainly had no effect.
 * 4. A read-only transaction with ranges reserves them, which delays their writers, only if snapshots have failed it.
 * 5. A conflict over the key of a sum repeats only the commit, which checks the reads again.
 */

import { inBackground } from '../../base/background.js'
import { fromLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { work as workKind } from '../../base/options/option-kinds.js'
import { checkArgument, checkFinished, checkOptions } from '../../base/options/options.js'
import { printableKey } from '../../base/printable.js'
import { tracing } from '../../base/tracing.js'
import type { CommandFence } from '../../protocol/entries/command.js'
import { fenceOf } from '../calls/kv-arguments.js'
import { resultOf } from '../calls/kv-conveniences.js'
import { kvShapes } from '../option-shapes.js'
import type { TransactionFunction, TransactionOptions } from '../transaction.js'
import {
  type AttemptFootprint,
  type Committed,
  type Conflict,
  type Coordinator,
  notShared,
  type Remaining,
  type TransactionBackend,
} from './backend.js'
import { BufferedTransaction } from './buffered-transaction.js'
import { SnapshotReads } from './snapshot-reads.js'

type Outcome<Result> = { readonly result: Result } | { readonly error: unknown }
type Verdict = Conflict | Committed | null

/** A run of the function that has ended. */
interface Run<Result> {
  readonly attempt: BufferedTransaction
  readonly outcome: Outcome<Result>
  readonly footprint: AttemptFootprint
  readonly startMs: number
  readonly runMs: number
}

/** A timer may fire a little before the clock reaches its time. */
const timerSlackMs = 2
/** A read notices its deadline up to 20 ms late. Its error names the group that did not respond, so it is awaited. */
const readSlackMs = 50
/** The first snapshot has the groups that the function has read so far, and the second has all. */
const maxSnapshots = 2

/** Runs a transaction that the application knows of, so that the metrics show it and a shutdown waits for it. */
export async function runCountedTransaction<Result>(
  backend: TransactionBackend,
  run: TransactionFunction<Result>,
  options: TransactionOptions | undefined,
  sharedKey?: string,
): Promise<Result> {
  const { runtime, closing, work } = backend.context
  closing.throwIfAborted()
  const counter = backend.metrics.kinds.transaction
  const startedMs = runtime.nowMs()
  let isRepeated = false
  work.transactions++
  try {
    return await runTransaction(backend, run, options, sharedKey)
  } catch (error) {
    isRepeated = error === notShared
    if (!isRepeated) counter.countError(error)
    throw error
  } finally {
    work.transactions--
    if (!isRepeated) counter.durations.record(runtime.nowMs() - startedMs)
  }
}

export async function runTransaction<Result>(
  backend: TransactionBackend,
  run: TransactionFunction<Result>,
  rawOptions: TransactionOptions | undefined,
  sharedKey?: string,
): Promise<Result> {
  const options = checkOptions(kvShapes.runTransaction, rawOptions)
  checkArgument('run', run, workKind)
  const limit = backend.context.work.limits.transactions
  limit.add(1, 0)
  try {
    return await new TransactionCall(backend, run, options, sharedKey).settle()
  } finally {
    limit.remove(1, 0)
  }
}

/** One call, across all its attempts. */
class TransactionCall<Result> {
  readonly #backend: TransactionBackend
  readonly #function: TransactionFunction<Result>
  readonly #signal: AbortSignal | undefined
  readonly #deadlineMs: number
  readonly #fence: CommandFence | undefined
  readonly #isReadOnly: boolean
  readonly #isUpdate: boolean
  readonly #coordinator: Coordinator
  readonly #conflicts = { count: 0, name: undefined as string | undefined }
  /** The snapshot that serves the current attempt, if any. */
  #pinned: SnapshotReads | null = null
  #snapshots = 0
  #hasRefusedSum = false
  /** The latest run of the function, whose writes count against the store's limit. */
  #attempt: BufferedTransaction | undefined

  constructor(
    backend: TransactionBackend,
    run: TransactionFunction<Result>,
    { readOnly = false, signal, timeoutMs = backend.context.requestTimeoutMs, fence }: TransactionOptions,
    sharedKey: string | undefined,
  ) {
    if (!(timeoutMs >= 0))
      throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${describe(timeoutMs)}`)
    this.#backend = backend
    this.#function = run
    this.#signal = signal
    this.#deadlineMs = backend.context.runtime.nowMs() + timeoutMs
    // With a single shard, the fence may be any key.
    this.#fence = fenceOf(fence, 0, 1, backend.context.limits)
    this.#isReadOnly = readOnly
    this.#isUpdate = sharedKey !== undefined
    this.#coordinator = backend.begin(this.#remaining, { timeoutMs, readOnly, sharedKey })
  }

  readonly #remaining: Remaining = () => {
    const signal = this.#signal
    if (signal?.aborted) throw signal.reason
    const timeoutMs = this.#deadlineMs - this.#backend.context.runtime.nowMs()
    if (timeoutMs <= 0) throw new UnavailableError('The deadline passed before the transaction committed', 'TIMEOUT')
    return { signal, timeoutMs }
  }

  /** Settles with the outcome of the first run without a conflict. */
  async settle(): Promise<Result> {
    let run: Run<Result>
    try {
      const started = this.#coordinator.start()
      if (started !== null) await started
      for (;;) {
        run = await this.#runOnce()
        let verdict = await this.#verdictOf(run)
        while (isOverSum(run, verdict)) verdict = await this.#commitAgain(run, verdict)
        if (verdict === null) break
        if ('revision' in verdict) {
          run.attempt.onCommitted(verdict)
          break
        }
        this.#recordConflict(run, verdict)
        await this.#prepareRetry(run, verdict)
      }
    } catch (error) {
      throw this.#explain(error)
    } finally {
      this.#attempt?.releaseBytes()
      this.#unpin()
      this.#coordinator.end()
    }
    if ('error' in run.outcome) throw run.outcome.error
    return run.outcome.result
  }

  /** Runs the function. Rejects only if the call has timed out or was aborted. */
  async #runOnce(): Promise<Run<Result>> {
    const backend = this.#backend
    const remaining = this.#remaining
    const withSlack = () => ({ signal: this.#signal, timeoutMs: remaining().timeoutMs! + readSlackMs })
    remaining()
    const startMs = backend.context.runtime.nowMs()
    const attempt = new BufferedTransaction(backend, this.#pinned ?? this.#coordinator, remaining, this.#isReadOnly)
    this.#attempt?.releaseBytes()
    this.#attempt = attempt
    let outcome: Outcome<Result>
    try {
      outcome = { result: await resultOf(backend.context, this.#runAttempt(attempt), withSlack) }
    } catch (error) {
      outcome = { error }
    }
    const footprint = attempt.end()
    const endMs = backend.context.runtime.nowMs()
    // If the call has ended, the function's error says best what it was waiting for.
    if ('error' in outcome && isTimeout(outcome.error) && endMs >= this.#deadlineMs - timerSlackMs) throw outcome.error
    remaining()
    return { attempt, outcome, footprint, startMs, runMs: endMs - startMs }
  }

  async #runAttempt(attempt: BufferedTransaction): Promise<Result> {
    const run = this.#function
    if (this.#fence !== undefined) await attempt.checkFence(this.#fence)
    const result = checkFinished(await run(attempt), 'The function of the transaction')
    await attempt.finish(!this.#hasRefusedSum)
    return result
  }

  /** Commits or validates a run. Null means that its reads were consistent, and that there was nothing to commit. */
  #verdictOf({ attempt, outcome, footprint, runMs }: Run<Result>): Verdict | Promise<Verdict> {
    const conflict = attempt.conflict ?? this.#pinned?.conflict
    if (conflict) return conflict
    const effect = 'result' in outcome ? footprint : { ...footprint, writes: [] }
    // A sharing call may have read writes that are not stored yet, and that the next call overwrites in the same log
    // entry. Only a commit at its position between the two can check such reads, so it needs one even without writes.
    const mustCommit = effect.writes.length > 0 || this.#coordinator.needsCommit?.(effect)
    return mustCommit ? this.#coordinator.commit(effect, runMs) : attempt.validate(footprint)
  }

  /** Waits alone until a counter is neither locked nor reserved: a round would need another run of the function. */
  async #commitAgain({ footprint, runMs }: Run<Result>, { name }: Conflict): Promise<Verdict> {
    this.#conflicts.count++
    this.#conflicts.name = name
    await this.#coordinator.awaitTurn(footprint, runMs, Number.POSITIVE_INFINITY)
    return this.#coordinator.commit(footprint, runMs)
  }

  #recordConflict({ attempt }: Run<Result>, { name, isSumRefused }: Conflict): void {
    if (isSumRefused) this.#hasRefusedSum = true
    tracing.tracer?.onConflict(attempt, name === undefined ? undefined : fromLatin1(name))
    this.#conflicts.count++
    this.#conflicts.name = name ?? this.#conflicts.name
    if (!this.#isUpdate) this.#backend.metrics.transactionConflicts++
  }

  /** Protects the next run from another conflict: with a snapshot if the call may use one, and otherwise with a turn. */
  async #prepareRetry({ footprint, startMs, runMs }: Run<Result>, { mustRunAlone }: Conflict): Promise<void> {
    const attemptMs = this.#backend.context.runtime.nowMs() - startMs
    const isFirst = this.#snapshots === 0
    const wantsSnapshot = this.#isReadOnly && (isFirst ? footprint.ranges.length > 0 : this.#pinned !== null)
    this.#unpin()
    if (wantsSnapshot && this.#snapshots++ < maxSnapshots)
      this.#pinned = await SnapshotReads.take(this.#backend, isFirst ? footprint : null, this.#remaining)
    if (this.#pinned === null)
      await this.#coordinator.awaitTurn(footprint, attemptMs, mustRunAlone ? Number.POSITIVE_INFINITY : runMs)
  }

  #unpin(): void {
    inBackground(this.#pinned?.snapshot.close())
    this.#pinned = null
  }

  /** Reports the timeout of a transaction that has had conflicts as `CONFLICT`. */
  #explain(error: unknown): unknown {
    const isStarved = this.#conflicts.count > 0 && !this.#isUpdate && !this.#signal?.aborted
    return isStarved && isTimeout(error) ? conflictError(this.#conflicts, error) : error
  }
}

/** Whether a commit has failed only over a key that the run adds to, and has therefore not read. */
function isOverSum({ attempt, outcome }: Run<unknown>, verdict: Verdict): verdict is Conflict & { name: string } {
  if (verdict === null || 'revision' in verdict || verdict.name === undefined || verdict.isSumRefused) return false
  return 'result' in outcome && attempt.conflict === null && attempt.written(verdict.name)?.isSum === true
}

function isTimeout(error: unknown): error is UnavailableError {
  return error instanceof UnavailableError && error.code === 'TIMEOUT'
}

function conflictError({ count, name }: Conflict & { count: number }, cause: UnavailableError): UnavailableError {
  const key = name === undefined ? '' : ` over the key ${printableKey(fromLatin1(name))}`
  return new UnavailableError(
    `The transaction had ${count === 1 ? 'a conflict' : `${count} conflicts`}${key}, and nothing was written. Its time ran out before an attempt could commit`,
    'CONFLICT',
    { cause },
  )
}
