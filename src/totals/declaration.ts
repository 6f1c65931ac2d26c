/**
 * Declaration is one function of one view's totals in this process. All objects that `store.totals()` returns for it
 * share its reader, and its campaign for the election of the maintainer.
 *
 * Invariant: it ends for good when the totals are dropped, or its function is found to differ. Every call then rejects
 * with that error.
 */
import { inBackground } from '../base/background.js'
import { fromLatin1 } from '../base/bytes.js'
import { detached } from '../base/detached.js'
import { ClosedError, messageOf, QuorateError, UnavailableError } from '../base/errors.js'
import { checkTimeout } from '../base/options/options.js'
import { backoff, isTransient } from '../base/retry.js'
import { type LinkedSignal, linkSignals, sharedController } from '../base/signals.js'
import { overdue, pause, waitAtMost } from '../base/waiting.js'
import { warnOnce } from '../base/warn-once.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Locks } from '../lock/index.js'
import { totalsPrefix } from '../protocol/keys/reserved-keys.js'
import type { TotalsRecord } from '../view/stored-totals.js'
import { type Definition, subjectOf } from './definition.js'
import { maintain } from './maintainer.js'
import { type Read, TotalsReader } from './reader.js'

/** A maintainer that has died delays the reads for this long, which must be well below their default timeout. */
export const electionTtlMs = 5000

const hasCode = (error: unknown, ...codes: string[]) => error instanceof QuorateError && codes.includes(error.code)
const isFinal = (error: unknown) => hasCode(error, 'TOTALS_DROPPED', 'TOTALS_MISMATCH')

export class Declaration {
  /** The number of open objects that use it. */
  users = 0
  readonly definition: Definition
  readonly reader: TotalsReader
  readonly #locks: Locks
  readonly #ended = sharedController()
  #campaign: LinkedSignal | undefined
  /** Why this process has last failed to maintain the totals. */
  #problem: string | undefined

  constructor(definition: Definition, record: TotalsRecord, locks: Locks) {
    this.definition = definition
    this.#locks = locks
    this.reader = new TotalsReader(definition, record, this.signal)
  }

  get signal(): AbortSignal {
    return this.#ended.signal
  }

  /** Runs a call within its timeout. It also ends when `closed` aborts. */
  async call<Result>(
    { signal: own, timeoutMs = this.definition.kv.context.requestTimeoutMs }: WaitOptions,
    { isStale = false, closed }: { readonly isStale?: boolean; readonly closed?: AbortSignal },
    work: (read: Read) => Promise<Result>,
  ): Promise<Result> {
    checkTimeout('timeoutMs', timeoutMs)
    const timeout = { runtime: this.definition.runtime, timeoutMs, reason: () => this.#timeout(read, timeoutMs) }
    using linked = linkSignals([closed, this.signal, own], timeout)
    const { signal } = linked
    const read: Read = { signal, isStale, awaited: undefined }
    try {
      signal.throwIfAborted()
      return await work(read)
    } catch (error) {
      if (isFinal(error)) this.end(error)
      throw error
    }
  }

  /** Runs a long call, whose timeout starts again whenever a build or a check advances. */
  step({ signal, timeoutMs }: WaitOptions, work: (read: Read) => Promise<void>): Promise<void> {
    const { kv, runtime } = this.definition
    const limitMs = timeoutMs ?? kv.context.requestTimeoutMs
    const stop = linkSignals([signal])
    const supervise = async (read: Read) => {
      const done = work(read)
      for (let progress = this.reader.progress; (await waitAtMost(runtime, limitMs, done)) === overdue;) {
        if (this.reader.progress === progress) stop.abort(this.#timeout(read, limitMs))
        progress = this.reader.progress
      }
    }
    const call = { signal: stop.signal, timeoutMs: Number.POSITIVE_INFINITY }
    return this.call(call, {}, Number.isFinite(limitMs) ? supervise : work).finally(stop.release)
  }

  #timeout({ awaited }: Read, timeoutMs: number): UnavailableError {
    const reasons = [awaited ?? 'the store has not responded', this.#problem, this.definition.kv.whyWaiting?.()]
    return new UnavailableError(
      `The ${subjectOf(this.definition)} could not be read within ${timeoutMs} ms: ${reasons.filter(Boolean).join('; ')}`,
      'TIMEOUT',
    )
  }

  /** Starts or ends this declaration's part in the election. */
  setCandidate(isCandidate: boolean): void {
    if (isCandidate === (this.#campaign !== undefined)) return
    this.#campaign?.abort()
    const campaign = isCandidate ? linkSignals([this.signal]) : undefined
    this.#campaign = campaign
    if (campaign !== undefined) inBackground(detached(() => this.#keepCampaigning(campaign.signal)))
  }

  async #keepCampaigning(signal: AbortSignal): Promise<void> {
    const { runtime } = this.definition
    for (let failures = 0; !signal.aborted; failures++) {
      const startMs = runtime.nowMs()
      try {
        await this.#serveTerm(signal)
      } catch (error) {
        if (isFinal(error)) return this.end(error)
        if (signal.aborted || error instanceof ClosedError) return
        if (runtime.nowMs() - startMs > electionTtlMs) failures = 0
        const isPassing = isTransient(error, { idempotent: true }) || hasCode(error, 'LOCK_LOST')
        const problem = isPassing ? undefined : `this process cannot maintain them: ${messageOf(error)}`
        if (problem !== undefined && !hasCode(error, 'NOT_ALLOWED'))
          warnOnce('QUORATE_TOTALS', `this process cannot maintain the ${subjectOf(this.definition)}`, messageOf(error))
        this.#problem = problem
        await pause(runtime, backoff(failures, 50, electionTtlMs), signal).catch(() => {})
      }
    }
  }

  async #serveTerm(campaign: AbortSignal): Promise<void> {
    // The lock's keys then start with the root, so every client that may write the totals can take part.
    const name = fromLatin1(this.definition.root).toString().slice(totalsPrefix.length)
    const lock = await this.#locks.acquire(name, { signal: campaign })
    const { signal, release } = linkSignals([campaign, lock.signal])
    try {
      await maintain(this.definition, (record, own) => this.reader.confirm(record, own), signal)
    } finally {
      release()
      // A lock that cannot be released expires.
      lock.release().catch(() => {})
    }
  }

  end(error: unknown): void {
    this.#ended.abort(error)
    this.reader.close()
  }
}
