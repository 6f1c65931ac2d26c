/**
 * ModelNetwork is the simulated network between one client of the model and its ModelStore.
 *
 * Like the real client, it retries internally until the caller's deadline. Like the real store, it applies each write
 * exactly once:
 * 1. All requests of a write share one deduplication record, so the write takes effect at most once and a retry gets
 *    the original response.
 * 2. A request may arrive after its caller has given up, and still takes effect. This is the case that
 *    OutcomeUnknownError reports.
 * 3. A write that ends before its first request is sent has a known outcome. It fails with UnavailableError or the
 *    signal's reason.
 *
 * Time passes only through two Runtimes. The client's runs its timers, so a paused process receives no responses. The
 * network's delivers messages, which stay in flight during such a pause.
 */

import { OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import { checkTimeout } from '../base/options/options.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { whenAborted } from '../base/signals.js'
import { checkSignal } from '../kv/calls/kv-arguments.js'
import type { StoreContext } from '../kv/context.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Heartbeats } from './heartbeats.js'

/**
 * The faults of the network between one client and the store. Probabilities range from 0 to 1 and apply per request.
 */
export interface ModelFaults {
  /** The minimum delay in milliseconds of a message, in each direction. */
  readonly minimumDelayMs: number
  /** The maximum delay in milliseconds of a message that is not slow. */
  readonly maximumDelayMs: number
  /** The probability that the request never arrives. */
  readonly requestLost: number
  /** The probability that the request is executed but its reply never arrives. */
  readonly replyLost: number
  /**
   * The probability that a message is delayed by up to `slowMs` more, so that it may arrive after the caller's
   * deadline.
   */
  readonly slow: number
  /** The maximum additional delay in milliseconds of a slow message. */
  readonly slowMs: number
  /** The probability that the store rejects the request with UnavailableError, without executing it. */
  readonly refused: number
}

/** A network without delay or loss. */
export const reliableFaults: ModelFaults = {
  minimumDelayMs: 0,
  maximumDelayMs: 0,
  requestLost: 0,
  replyLost: 0,
  slow: 0,
  slowMs: 0,
  refused: 0,
}

/**
 * The unreliable network of the lab tests, with delays of 0 to 26 ms, which loses 10% of requests and 10% of replies.
 */
export const unreliableFaults: ModelFaults = { ...reliableFaults, maximumDelayMs: 26, requestLost: 0.1, replyLost: 0.1 }

/** The direction in which the network between a client and the store is partitioned. */
export type ModelCut = 'none' | 'requests' | 'replies' | 'both'

type Outcome<T> = { readonly value: T } | { readonly error: unknown }

export class ModelNetwork {
  /** Delivers the messages, and is the clock of the store. */
  readonly runtime: Runtime
  faults: ModelFaults
  requestsSent = 0
  pendingCalls = 0
  readonly #context: StoreContext
  readonly #retryAfterMs: number
  readonly #heartbeats: Heartbeats
  /** The retries that wait for the end of a cut. */
  readonly #parked = new Set<() => void>()
  #cut: ModelCut = 'none'

  constructor(
    context: StoreContext,
    runtime: Runtime,
    faults: ModelFaults,
    retryAfterMs: number,
    heartbeats: Heartbeats,
  ) {
    this.#context = context
    this.runtime = runtime
    this.faults = faults
    this.#retryAfterMs = retryAfterMs
    this.#heartbeats = heartbeats
  }

  get cut(): ModelCut {
    return this.#cut
  }

  set cut(cut: ModelCut) {
    this.#cut = cut
    this.#heartbeats.setConnected(cut === 'none' && !this.#context.closing.aborted)
    for (const resume of this.#parked) resume()
    this.#parked.clear()
  }

  /** Schedules a retry. With a manual clock, it leaves out those that a cut would swallow. */
  #retryLater(send: () => void): Cancel {
    const { runtime } = this.#context
    const periodMs = this.#retryAfterMs
    if (!runtime.isManual || this.cut !== 'both') return runtime.schedule(periodMs, send)
    const sentMs = runtime.nowMs()
    let cancel: Cancel = () => this.#parked.delete(resume)
    const resume = () => {
      cancel = runtime.schedule(periodMs - ((runtime.nowMs() - sentMs) % periodMs), send)
    }
    this.#parked.add(resume)
    return () => cancel()
  }

  /** Sends a message from the store to the client. It may be lost. */
  notify(receive: () => void): void {
    if (this.runtime.random() < this.faults.replyLost) return
    this.#deliverAfter(this.#delayMs(), () => {
      if (this.cut !== 'replies' && this.cut !== 'both') this.#context.runtime.defer(receive)
    })
  }

  #delayMs(): number {
    const network = this.runtime
    const { minimumDelayMs, maximumDelayMs, slow, slowMs } = this.faults
    const delayMs = minimumDelayMs + network.random() * (maximumDelayMs - minimumDelayMs)
    return network.random() < slow ? delayMs + network.random() * slowMs : delayMs
  }

  /** Delivers one message. Even without a delay, it arrives in a later event loop tick, never synchronously. */
  #deliverAfter(delayMs: number, deliver: () => void): void {
    const network = this.runtime
    if (delayMs === 0) network.defer(deliver)
    else network.schedule(delayMs, deliver)
  }

  /** Runs `execute` at the store. */
  call<T>(kind: 'read' | 'write', options: WaitOptions, execute: () => T): Promise<T> {
    const { runtime, requestTimeoutMs, closing: closed } = this.#context
    const network = this.runtime
    const { signal, timeoutMs = requestTimeoutMs } = options
    checkSignal(signal)
    checkTimeout('timeoutMs', timeoutMs)
    return new Promise<T>((resolve, reject) => {
      closed.throwIfAborted()
      if (signal?.aborted) {
        reject(signal.reason)
        return
      }
      this.pendingCalls++
      let sent = false
      let finished = false
      /** The write's deduplication record. The first request to arrive creates it, and later requests return it. */
      let completed: Outcome<T> | null = null
      let cancelRetry: Cancel = () => {}
      let cancelDeadline: Cancel = () => {}

      const finish = (outcome: Outcome<T>) => {
        if (finished) return
        finished = true
        this.pendingCalls--
        cancelRetry()
        cancelDeadline()
        stopWatchingClose()
        signal?.removeEventListener('abort', onAbort)
        if ('value' in outcome) resolve(outcome.value)
        else reject(outcome.error)
      }
      const onAbort = () => {
        const reason = closed.aborted ? closed.reason : signal?.reason
        const isOutcomeUnknown = kind === 'write' && sent
        finish({
          error: isOutcomeUnknown
            ? new OutcomeUnknownError('The call was aborted while the write was in flight', { cause: reason })
            : reason,
        })
      }
      const onDeadline = () => {
        const message = `No response within ${timeoutMs} ms`
        finish({
          error: kind === 'write' && sent ? new OutcomeUnknownError(message) : new UnavailableError(message, 'TIMEOUT'),
        })
      }
      const executeOnce = (): Outcome<T> => {
        try {
          return { value: execute() }
        } catch (error) {
          return { error }
        }
      }
      const arrive = (refused: boolean, replyLost: boolean) => {
        if (this.cut === 'requests' || this.cut === 'both') return
        if (kind === 'read' && finished) return
        let response = completed
        const refusal =
          response === null && refused
            ? { error: new UnavailableError('The model rejected this request (the `refused` fault)') }
            : null
        response ??= refusal
        if (response === null) {
          response = executeOnce()
          if (kind === 'write') completed = response
        }
        if (replyLost) return
        const reply = response
        this.#deliverAfter(this.#delayMs(), () => {
          if (this.cut === 'replies' || this.cut === 'both') return
          runtime.defer(() => {
            if (refusal !== null) {
              // A refusal promises that the write had no effect. Drop it if a retry has already been executed, and
              // otherwise record it so that retries in flight do nothing.
              if (completed !== null) return
              completed = reply
            }
            finish(reply)
          })
        })
      }
      const send = () => {
        if (finished) return
        const requestLost = network.random() < this.faults.requestLost
        const replyLost = network.random() < this.faults.replyLost
        const refused = network.random() < this.faults.refused && !sent
        sent = true
        this.requestsSent++
        if (!requestLost) this.#deliverAfter(this.#delayMs(), () => arrive(refused, replyLost))
        cancelRetry = this.#retryLater(send)
      }

      const stopWatchingClose = whenAborted(closed, onAbort)
      signal?.addEventListener('abort', onAbort, { once: true })
      if (timeoutMs !== Number.POSITIVE_INFINITY) cancelDeadline = runtime.schedule(timeoutMs, onDeadline)
      if (timeoutMs > 0) send()
    })
  }
}
