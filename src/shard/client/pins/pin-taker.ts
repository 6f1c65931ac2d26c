/**
 * PinTaker batches the calls that need a snapshot of the same shards, and repeats attempts (pin-attempt.ts) until each
 * call has its pins or has ended.
 *
 * Invariant: calls share an attempt, but only one that starts after they were made.
 */
import { inBackground } from '../../../base/background.js'
import { UnavailableError } from '../../../base/errors.js'
import { isTransient, jitter } from '../../../base/retry.js'
import { pause, yieldTick } from '../../../base/waiting.js'
import type { WaitOptions } from '../../../kv/kv.js'
import type { Remaining } from '../../../kv/transactions/backend.js'
import { maxHoldMs, maxPinsPerStep, PinAction, type PinStep } from '../../../protocol/messages/pin-protocol.js'
import { ShardsMovedError, withReason } from '../operations.js'
import {
  DeclinedError,
  type HeldPins,
  PinAttempt,
  type PinContext,
  type PinRequest,
  sendPinStep,
  type TakenPins,
} from './pin-attempt.js'

const minHoldMs = 100

interface Caller extends PinRequest {
  readonly reject: (error: unknown) => void
}

/** The calls that wait for a snapshot of the same shards. */
interface Lane {
  readonly shards: readonly number[]
  readonly callers: Set<Caller>
  /** The shards that are pinned only for their commit records. */
  readonly homes: Set<number>
  /** Describes what the lane is waiting for. */
  obstacle: () => string | undefined
}

export class PinTaker {
  readonly #context: PinContext
  readonly #lanes = new Map<string, Lane>()
  /** How long the last attempt took to begin its pins, which shows how long the next one needs a hold. */
  #beginMs = 0

  constructor(context: PinContext) {
    this.#context = context
  }

  async take(
    shards: readonly number[],
    request: Omit<PinRequest, 'resolve'>,
    remaining: Remaining,
  ): Promise<TakenPins> {
    const lane = this.#laneOf(shards)
    const { promise: taken, resolve, reject } = Promise.withResolvers<TakenPins>()
    const caller = { ...request, resolve, reject }
    lane.callers.add(caller)
    try {
      return await this.#context.awaitWithin(taken, remaining, 'the snapshot was taken')
    } catch (error) {
      lane.callers.delete(caller)
      // An attempt that is in flight may still take pins for this call.
      taken.then((pins) => this.notify(PinAction.release, pins, pins.reports.keys())).catch(() => {})
      if (!(error instanceof UnavailableError && error.code === 'TIMEOUT')) throw error
      throw new UnavailableError(withReason(error.message, lane.obstacle()), 'TIMEOUT')
    }
  }

  /** Renews or releases the pins of a snapshot. */
  async notify(action: PinStep['action'], { id, holder }: HeldPins, groups: Iterable<number>, options?: WaitOptions) {
    const step = { action, holder, pins: [{ id, ranges: [] }] }
    await Promise.all([...groups].map((group) => sendPinStep(this.#context, group, step, options)))
  }

  #laneOf(shards: readonly number[]): Lane {
    const name = shards.join()
    const existing = this.#lanes.get(name)
    if (existing !== undefined) return existing
    const lane: Lane = { shards, callers: new Set(), homes: new Set(), obstacle: () => undefined }
    this.#lanes.set(name, lane)
    inBackground(this.#serve(name, lane))
    return lane
  }

  async #serve(name: string, lane: Lane): Promise<void> {
    // The calls of this tick share the first attempt.
    await yieldTick(this.#context.runtime)
    while (lane.callers.size > 0) {
      const callers = [...lane.callers].slice(0, maxPinsPerStep)
      try {
        await this.#attempt(lane, callers)
        lane.homes.clear()
      } catch (error) {
        if (isRetryable(error)) {
          await this.#backOff(lane, error)
          continue
        }
        for (const { reject } of callers) reject(error)
      }
      for (const caller of callers) lane.callers.delete(caller)
    }
    this.#lanes.delete(name)
  }

  #attempt(lane: Lane, callers: readonly Caller[]): Promise<void> {
    const attempt = new PinAttempt(this.#context, {
      requests: callers,
      shards: lane.shards,
      homes: lane.homes,
      holdMs: this.#holdMs,
      isAwaited: () => callers.some((caller) => lane.callers.has(caller)),
      onBegun: (elapsedMs) => {
        this.#beginMs = elapsedMs
      },
    })
    lane.obstacle = () => attempt.waitReason
    return attempt.run()
  }

  #backOff(lane: Lane, error: Error): Promise<void> {
    const { runtime } = this.#context
    lane.obstacle = () => error.message || 'shards are moving'
    const requestedMs = error instanceof DeclinedError ? error.waitMs : 0
    // The random part does not grow, so that a process that has lost a turn is as likely to get the next.
    return pause(runtime, requestedMs + jitter(runtime, this.#holdMs / 4, 0, 1))
  }

  get #holdMs(): number {
    return Math.min(Math.max(Math.ceil(3 * this.#beginMs), minHoldMs), maxHoldMs)
  }
}

function isRetryable(error: unknown): error is Error {
  return error instanceof DeclinedError || error instanceof ShardsMovedError || isTransient(error, { idempotent: true })
}
