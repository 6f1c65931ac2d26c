/**
 * One round of a commit queue (commit-queues.ts). Each call gets a turn, in which its function sees the writes of the
 * calls before it, and adds its own. When the round closes, all calls send their commits in the same tick.
 *
 * Invariants:
 * 1. A round waits a limited time for a function, and holds back finished calls for no longer than `maxRoundMs`.
 * 2. A function waits only for those that it conflicts with.
 */
import { inBackground } from '../../base/background.js'
import { fromLatin1 } from '../../base/bytes.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { type Footprint, keepExpiry, type Ticket, withoutSums } from '../../protocol/keys/footprint.js'
import type { AttemptFootprint, KeyState } from '../transactions/backend.js'
import { KeyOrder } from './key-order.js'

export const maxRoundMs = 50

/** What the calls of a round share. */
export class Round {
  /** The keys as they will be when the calls so far have committed. */
  readonly states = new Map<string, KeyState>()
  /** Resolves when the calls may send their commits. */
  readonly closed = Promise.withResolvers<void>()
  /** The ticket of the round's reservation, if it has one. */
  ticket: Ticket | null = null
  /** Whether the store has refused one of the commits. */
  hasConflict = false
  /** Numbers the predictions, in their `index`. */
  #predictions = 0

  /** Returns a key that is no longer as a run has read it. */
  findChange({ reads }: AttemptFootprint): string | undefined {
    return reads.find(({ name, revision, index, isPredicted }) => {
      const state = this.states.get(name)
      if (state?.isPredicted) return !isPredicted || state.index !== index
      return state !== undefined && (state.entry?.revision ?? 0) !== revision
    })?.name
  }

  /** Shows a call's writes to the later calls. A key that nobody has read is assumed to be new. */
  add(footprint: AttemptFootprint): void {
    for (const { name, value, expiry } of withoutSums(footprint).writes) {
      const before = this.states.get(name)
      const version = (before?.entry?.version ?? 0) + 1
      const entry = value === null ? undefined : { key: fromLatin1(name), value, version, revision: 0 }
      const isPermanent = expiry === undefined || (expiry === keepExpiry && before?.isPermanent)
      this.states.set(name, { entry, group: 0, index: ++this.#predictions, isPredicted: true, isPermanent })
    }
  }
}

/** A call's entry in a queue, for one round. */
export class QueuedCall {
  /** The footprint and the duration of the function's last run. Its sums need no place in a queue. */
  readonly footprint: Footprint
  readonly runMs: number
  /** Whether the round must not start from a read that may be older than this call. */
  readonly needsFreshRead: boolean
  /** Resolves when the function may run. */
  readonly turn = Promise.withResolvers<Round>()
  /** Resolves to true when the call has added its writes to the round, or to false if the round goes on without it. */
  readonly ran = Promise.withResolvers<boolean>()
  /** Resolves when the call leaves the round: its commit has ended, or it will send none here. */
  readonly ended = Promise.withResolvers<void>()
  hasEnded = false

  constructor(footprint: Footprint, runMs: number, needsFreshRead: boolean) {
    this.footprint = withoutSums(footprint)
    this.runMs = runMs
    this.needsFreshRead = needsFreshRead
  }

  end(): void {
    this.hasEnded = true
    this.ran.resolve(false)
    this.ended.resolve()
  }
}

/** Gives the calls of one round their turns, until its time is up. */
export class RoundTurns {
  readonly #runtime: Runtime
  readonly #round: Round
  readonly #served: QueuedCall[] = []
  readonly #running = new Set<QueuedCall>()
  readonly #allRan = Promise.withResolvers<void>()
  readonly #commits: Promise<void>[] = []
  readonly #timers: Cancel[] = []
  #isTimeUp = false

  constructor(runtime: Runtime, round: Round) {
    this.#runtime = runtime
    this.#round = round
  }

  /** Resolves to the calls that have had their turn, when their commits have ended. `calls` must not be empty. */
  async run(calls: readonly QueuedCall[]): Promise<QueuedCall[]> {
    this.#timers.push(this.#runtime.schedule(maxRoundMs, () => this.#onTimeUp()))
    const order = new KeyOrder()
    for (const call of calls) {
      // A turn may begin before `enter` has returned `leave`.
      const leave = order.enter(call.footprint, () => inBackground(this.#giveTurn(call, () => leave())))
    }
    await this.#allRan.promise
    for (const cancel of this.#timers) cancel()
    this.#round.closed.resolve()
    await Promise.all(this.#commits)
    return this.#served
  }

  /** `passOn` synchronously starts the turns of the calls that wait only for this one. */
  async #giveTurn(call: QueuedCall, passOn: () => void): Promise<void> {
    this.#served.push(call)
    this.#running.add(call)
    call.turn.resolve(this.#round)
    const willCommit = await call.ran.promise
    if (willCommit) this.#commits.push(call.ended.promise)
    this.#running.delete(call)
    if (!this.#isTimeUp) passOn()
    if (this.#running.size === 0) this.#allRan.resolve()
  }

  /** Lets the finished calls commit, and limits the wait for the running functions, which may never return. */
  #onTimeUp(): void {
    this.#isTimeUp = true
    this.#round.closed.resolve()
    for (const { runMs, ran } of this.#running)
      this.#timers.push(this.#runtime.schedule(maxRoundMs + 2 * runMs, () => ran.resolve(false)))
  }
}
