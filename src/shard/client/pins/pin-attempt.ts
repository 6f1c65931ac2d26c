/**
 * PinAttempt tries once to establish a point in time: it begins pins in each group, decides which prepared transactions
 * belong to them, and confirms them (docs/internals/pins.md).
 *
 * Invariants:
 * 1. No group is asked to confirm before every group has its pin.
 * 2. An attempt succeeds only if it covers the home of every prepared part, because the commit record is there.
 * 3. A failed attempt releases its pins at once, because writers may be waiting for it.
 */

import type { AwaitWithin } from '../../../base/await-within.js'
import { toLatin1 } from '../../../base/bytes.js'
import { backoff } from '../../../base/retry.js'
import { sharedController } from '../../../base/signals.js'
import { pause } from '../../../base/waiting.js'
import type { WaitOptions } from '../../../kv/kv.js'
import type { TextRange } from '../../../protocol/keys/footprint.js'
import { Consistency } from '../../../protocol/messages/kv-protocol.js'
import {
  encodePinStep,
  PinAction,
  PinPurpose,
  type PinRefusal,
  type PinReport,
  type PinStep,
  pinIdBytes,
} from '../../../protocol/messages/pin-protocol.js'
import type { ClientContext } from '../client-context.js'
import type { OperationSender } from '../operation-sender.js'
import { PinOperation } from '../operations.js'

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

export interface TakenPins extends HeldPins {
  readonly reports: ReadonlyMap<number, PinReport>
}

/** What one call needs of its pins. */
export interface PinRequest {
  readonly ranges: readonly TextRange[]
  readonly purpose: PinPurpose
  readonly resolve: (taken: TakenPins) => void
}

interface AttemptOptions {
  readonly requests: readonly PinRequest[]
  /** The shards that will be read. */
  readonly shards: readonly number[]
  /** Further shards to pin for their commit records. An attempt that lacks some adds them here, for the next one. */
  readonly homes: Set<number>
  /** How long a leader may hold its responses while the other groups begin. */
  readonly holdMs: number
  /** Whether a caller is still waiting. */
  readonly isAwaited: () => boolean
  readonly onBegun: (elapsedMs: number) => void
}

/** The attempt must be repeated after `waitMs`. */
export class DeclinedError extends Error {
  readonly waitMs: number

  constructor(message: string, waitMs = 0) {
    super(message)
    this.waitMs = waitMs
  }
}

export class PinAttempt {
  readonly #context: PinContext
  readonly #options: AttemptOptions
  readonly #coveredShards: ReadonlySet<number>
  readonly #shardsByGroup: ReadonlyMap<number, readonly number[]>
  /** The groups that will be read. The others only report their commit records. */
  readonly #readGroups: ReadonlySet<number>
  /** One pin for each request. */
  readonly #pins: PinStep['pins']
  /** What every step carries. Its pins have no ranges. */
  readonly #identity: Pick<PinStep, 'holder' | 'pins'>
  readonly #holdMs: number
  readonly #failed = sharedController()
  readonly #awaitedGroups = new Set<number>()

  constructor(context: PinContext, options: AttemptOptions) {
    const { requests, shards, homes, holdMs } = options
    this.#context = context
    this.#options = options
    this.#coveredShards = new Set([...shards, ...homes])
    this.#shardsByGroup = context.router.groupShards([...this.#coveredShards])
    this.#readGroups = new Set(context.router.groupShards(shards).keys())
    this.#pins = requests.map(({ ranges }) => ({ id: newPinId(context), ranges }))
    this.#identity = { holder: newPinId(context), pins: this.#pins.map(({ id }) => ({ id, ranges: [] })) }
    // In a single group, the log entry is the point in time.
    this.#holdMs = this.#shardsByGroup.size > 1 ? holdMs : 0
  }

  /** Describes what the oldest step in flight is waiting for. */
  get waitReason(): string | undefined {
    const [group] = this.#awaitedGroups
    return group === undefined ? undefined : this.#context.sender.waitReason(group)
  }

  /** Resolves every request with its pins, or rejects and resolves none. */
  async run(): Promise<void> {
    const { runtime } = this.#context
    const groups = [...this.#shardsByGroup.keys()]
    try {
      const startMs = runtime.nowMs()
      const begun = await Promise.all(groups.map((group) => this.#begin(group)))
      this.#options.onBegun(runtime.nowMs() - startMs)
      const committed = this.committedIn(begun)
      const confirmed = await Promise.all(groups.map((group, at) => this.#confirm(group, begun[at]!, committed)))
      this.#handOver(groups, confirmed)
    } catch (error) {
      this.#failed.abort()
      for (const group of groups) this.#release(group)
      throw error
    }
  }

  #begin(group: number): Promise<PinReport> {
    const shards = this.#shardsByGroup.get(group)!
    const step = { ...this.#identity, action: PinAction.begin, holdMs: this.#holdMs, shards }
    if (!this.#readGroups.has(group)) return this.#send(group, step)
    return this.#send(group, { ...step, pins: this.#pins, purpose: sharedPurpose(this.#options.requests) })
  }

  /** Returns the committed transactions. If the home of a part is not covered, it adds to `homes` and throws. */
  committedIn(reports: readonly PinReport[]): Set<string> {
    const { router } = this.#context
    const undecided = reports.flatMap(({ parts }) => parts).filter(({ home }) => !this.#coveredShards.has(home))
    if (undecided.length === 0) return new Set(reports.flatMap(({ commits }) => commits))
    // The next attempt will meet other transactions, so it takes the whole group.
    for (const { home } of undecided)
      for (const shard of router.shardsOf(router.groupOf(home))) this.#options.homes.add(shard)
    throw new DeclinedError('a transaction involves another group')
  }

  /** Ends a group's hold, and waits until its committed parts are resolved, which gives their writes a revision. */
  async #confirm(group: number, begun: PinReport, committed: ReadonlySet<string>): Promise<PinReport> {
    if (this.#holdMs === 0 && begun.parts.length === 0) return begun
    const committedParts = begun.parts.map(({ id }) => id).filter((id) => committed.has(id))
    const step = { ...this.#identity, action: PinAction.confirm, index: begun.index, committed: committedParts }
    let report = await this.#send(group, { ...step, holdMs: this.#holdMs })
    for (let polls = 0; report.parts.length > 0; polls++) {
      if (!this.#options.isAwaited()) throw new DeclinedError('a transaction is unfinished')
      await pause(this.#context.runtime, backoff(polls, 1, 100), this.#failed.signal)
      report = await this.#send(group, step)
    }
    return report
  }

  /** Gives the callers the pins in the groups that will be read, and releases the others. */
  #handOver(groups: readonly number[], confirmed: readonly PinReport[]): void {
    const reports = new Map<number, PinReport>()
    for (const [at, group] of groups.entries()) {
      if (this.#readGroups.has(group)) reports.set(group, confirmed[at]!)
      else this.#release(group)
    }
    const { holder } = this.#identity
    for (const [at, { resolve }] of this.#options.requests.entries())
      resolve({ id: this.#pins[at]!.id, holder, reports })
  }

  /** Pins that this does not reach expire by themselves. */
  #release(group: number): void {
    sendPinStep(this.#context, group, { ...this.#identity, action: PinAction.release }).catch(() => {})
  }

  #send(group: number, step: PinStep): Promise<PinReport> {
    const options = { signal: this.#failed.signal, timeoutMs: stepTimeoutMs }
    this.#awaitedGroups.add(group)
    return sendPinStep(this.#context, group, step, options).finally(() => this.#awaitedGroups.delete(group))
  }
}

/** Returns the purpose that serves all the requests. */
function sharedPurpose(requests: readonly PinRequest[]): PinPurpose {
  const has = (wanted: PinPurpose) => requests.some(({ purpose }) => purpose === wanted)
  return [PinPurpose.watch, PinPurpose.read].find(has) ?? PinPurpose.point
}

/** Returns a random id for a pin or a holder. */
export function newPinId({ runtime }: PinContext): string {
  return toLatin1(runtime.randomBytes(pinIdBytes))
}

/** Sends a step to a group's leader. Rejects with DeclinedError if the leader refuses it. */
export async function sendPinStep(
  { sender }: PinContext,
  group: number,
  step: PinStep,
  options: WaitOptions = { timeoutMs: stepTimeoutMs },
): Promise<PinReport> {
  const query = { group, consistency: Consistency.linearizable, onPosition: undefined }
  const request = { shards: step.shards ?? [], payload: encodePinStep(step) }
  const { body } = await sender.send(new PinOperation(query, request), options)
  const response = JSON.parse(toLatin1(body)) as PinReport | PinRefusal
  if ('reason' in response) throw new DeclinedError(`group ${group} ${response.reason}`, response.waitMs)
  return response
}
