/**
 * PinTaker establishes the point in time of snapshots, with a pin in each of their groups (docs/internals/pins.md).
 *
 * Invariants:
 * 1. Calls for the same shards share an attempt, but only one that starts after they were made.
 * 2. No group is asked to confirm before every group has its pin.
 * 3. An attempt succeeds only if it covers the home of every prepared part, because the commit record is there.
 * 4. A failed attempt releases its pins at once, because writers may be waiting for it.
 */
import { inBackground } from '../../../base/background.js'
import { toLatin1 } from '../../../base/bytes.js'
import { UnavailableError } from '../../../base/errors.js'
import { backoff, isTransient, jitter } from '../../../base/retry.js'
import { sharedController } from '../../../base/signals.js'
import { pause, yieldTick } from '../../../base/waiting.js'
import type { AwaitWithin } from '../../../kv/calls/kv-conveniences.js'
import { Consistency } from '../../../kv/codec/kv-protocol.js'
import {
  encodePinStep,
  maxHoldMs,
  maxPinsPerStep,
  PinAction,
  type PinRefusal,
  type PinReport,
  type PinStep,
  pinIdBytes,
} from '../../../kv/codec/pin-protocol.js'
import type { TextRange } from '../../../kv/footprint.js'
import type { WaitOptions } from '../../../kv/kv.js'
import type { Remaining } from '../../../kv/transactions/backend.js'
import type { ClientContext } from '../client-context.js'
import type { OperationSender } from '../operation-sender.js'
import { PinOperation, ShardsMovedError, withReason } from '../operations.js'

const minHoldMs = 100
const stepTimeoutMs = 10_000

export interface PinContext extends ClientContext {
  readonly sender: OperationSender
  readonly awaitWithin: AwaitWithin
  readonly requestTimeoutMs: number
}

/** A reader's claim on the pins of a snapshot. */
export interface HeldPins {
  readonly id: string
  readonly holder: string
}

interface TakenPins extends HeldPins {
  readonly reports: ReadonlyMap<number, PinReport>
}

interface Caller {
  readonly ranges: readonly TextRange[]
  readonly withHistory: boolean
  readonly resolve: (taken: TakenPins) => void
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

/** The attempt must be repeated after `waitMs`. */
class DeclinedError extends Error {
  waitMs = 0
}

export class PinTaker {
  readonly #context: PinContext
  readonly #lanes = new Map<string, Lane>()
  /** How long the last attempt took to begin its pins, which shows how long the next one needs a hold. */
  #beginMs = 0

  constructor(context: PinContext) {
    this.#context = context
  }

  newId(): string {
    return toLatin1(this.#context.runtime.randomBytes(pinIdBytes))
  }

  async take(shards: readonly number[], wanted: Pick<Caller, 'ranges' | 'withHistory'>, remaining: Remaining) {
    const name = shards.join()
    const lane: Lane = this.#lanes.get(name) ?? {
      shards,
      callers: new Set(),
      homes: new Set(),
      obstacle: () => undefined,
    }
    if (!this.#lanes.has(name)) inBackground(this.#serve(name, lane))
    let caller!: Caller
    const taken = new Promise<TakenPins>((resolve, reject) => {
      caller = { ...wanted, resolve, reject }
      lane.callers.add(caller)
    })
    try {
      return await this.#context.awaitWithin(taken, remaining, 'the snapshot was taken')
    } catch (error) {
      lane.callers.delete(caller)
      taken.then((pins) => this.notify(PinAction.release, pins, pins.reports.keys())).catch(() => {})
      if (!(error instanceof UnavailableError && error.code === 'TIMEOUT')) throw error
      throw new UnavailableError(withReason(error.message, lane.obstacle()), 'TIMEOUT')
    }
  }

  /** Renews or releases the pins of a snapshot. */
  async notify(action: PinStep['action'], { id, holder }: HeldPins, groups: Iterable<number>, options?: WaitOptions) {
    const step = { action, holder, pins: [{ id, ranges: [] }] }
    await Promise.all([...groups].map((group) => this.#send(group, step, options)))
  }

  async #serve(name: string, lane: Lane): Promise<void> {
    const { runtime } = this.#context
    this.#lanes.set(name, lane)
    await yieldTick(runtime)
    while (lane.callers.size > 0) {
      const callers = [...lane.callers].slice(0, maxPinsPerStep)
      try {
        await this.#attempt(lane, callers)
        lane.homes.clear()
      } catch (error) {
        const isDeclined = error instanceof DeclinedError
        if (isDeclined || error instanceof ShardsMovedError || isTransient(error, { idempotent: true })) {
          lane.obstacle = () => (error as Error).message || 'shards are moving'
          // The random part does not grow, so that a process that has lost a turn is as likely to get the next.
          await pause(runtime, (isDeclined ? error.waitMs : 0) + jitter(runtime, this.#holdMs / 4, 0, 1))
          continue
        }
        for (const { reject } of callers) reject(error)
      }
      for (const caller of callers) lane.callers.delete(caller)
    }
    this.#lanes.delete(name)
  }

  get #holdMs(): number {
    return Math.min(Math.max(Math.ceil(3 * this.#beginMs), minHoldMs), maxHoldMs)
  }

  async #attempt(lane: Lane, callers: readonly Caller[]): Promise<void> {
    const { runtime, router, sender } = this.#context
    const covered = new Set([...lane.shards, ...lane.homes])
    const groups = [...router.groupShards([...covered])]
    const needed = router.groupShards(lane.shards)
    const pins = callers.map(({ ranges }) => ({ id: this.newId(), ranges }))
    const base = { holder: this.newId(), pins: pins.map(({ id }) => ({ id, ranges: [] })) }
    const holdMs = groups.length > 1 ? this.#holdMs : 0
    const withHistory = callers.some((caller) => caller.withHistory)
    const attempt = sharedController()
    const awaited = new Set<number>()
    lane.obstacle = () => [...awaited].map((group) => sender.waitReason(group))[0]
    const send = (group: number, step: Omit<PinStep, keyof typeof base> & Partial<PinStep>) => {
      const options = { signal: attempt.signal, timeoutMs: stepTimeoutMs }
      awaited.add(group)
      return this.#send(group, { ...base, ...step }, options).finally(() => awaited.delete(group))
    }
    let reports = new Map<number, PinReport>()
    try {
      const startMs = runtime.nowMs()
      const begin = { action: PinAction.begin, holdMs }
      const begun = await Promise.all(
        groups.map(([group, shards]) =>
          send(group, { ...begin, shards, ...(needed.has(group) && { pins, withHistory }) }),
        ),
      )
      this.#beginMs = runtime.nowMs() - startMs
      const committed = this.committedIn(begun, covered, lane.homes)
      const confirm = async (group: number, first: PinReport) => {
        const own = first.parts.map(({ id }) => id).filter((id) => committed.has(id))
        const step = { action: PinAction.confirm, index: first.index, committed: own }
        let report = holdMs > 0 || first.parts.length > 0 ? await send(group, { ...step, holdMs }) : first
        for (let polls = 0; report.parts.length > 0; polls++) {
          if (!callers.some((caller) => lane.callers.has(caller)))
            throw new DeclinedError('a transaction is unfinished')
          await pause(runtime, backoff(polls, 1, 100), attempt.signal)
          report = await send(group, step)
        }
        return [group, report] as const
      }
      const confirmed = await Promise.all(groups.map(([group], at) => confirm(group, begun[at]!)))
      reports = new Map(confirmed.filter(([group]) => needed.has(group)))
      for (const [at, { resolve }] of callers.entries()) resolve({ id: pins[at]!.id, holder: base.holder, reports })
    } catch (error) {
      attempt.abort()
      throw error
    } finally {
      for (const [group] of groups)
        if (!reports.has(group)) this.#send(group, { ...base, action: PinAction.release }).catch(() => {})
    }
  }

  /** Returns the committed transactions. If the home of a part is not covered, it adds to `homes` and throws. */
  committedIn(reports: readonly PinReport[], covered: ReadonlySet<number>, homes: Set<number>): Set<string> {
    const { router } = this.#context
    const missing = reports.flatMap(({ parts }) => parts).filter(({ home }) => !covered.has(home))
    if (missing.length === 0) return new Set(reports.flatMap(({ commits }) => commits))
    // The next attempt will meet other transactions, so it takes the whole group.
    for (const { home } of missing) for (const shard of router.shardsOf(router.groupOf(home))) homes.add(shard)
    throw new DeclinedError('a transaction involves another group')
  }

  async #send(group: number, step: PinStep, options: WaitOptions = { timeoutMs: stepTimeoutMs }): Promise<PinReport> {
    const query = { group, consistency: Consistency.linearizable, onPosition: undefined }
    const request = { shards: step.shards ?? [], payload: encodePinStep(step) }
    const { body } = await this.#context.sender.send(new PinOperation(query, request), options)
    const response = JSON.parse(toLatin1(body)) as PinReport | PinRefusal
    if (!('reason' in response)) return response
    throw Object.assign(new DeclinedError(`group ${group} ${response.reason}`), { waitMs: response.waitMs })
  }
}
