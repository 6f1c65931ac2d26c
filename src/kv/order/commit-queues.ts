/**
 * CommitQueues lets the contending transactions and updates of one client share a log write, where turns would cost a
 * round trip for each call. A queue works in rounds: it reads the keys of its calls, lets their functions run on each
 * other's writes, and has their commits sent together. This file decides which calls form a round, and commit-round.ts
 * runs it.
 *
 * Invariants:
 * 1. Nothing here affects the result of a call. Each call sends its own commit, and the state machine checks its reads.
 * 2. A queue that has had a conflict reserves its keys with a new ticket for each round, so processes take turns.
 *    A round that is overtaken passes its ticket on once, or its calls could lose all their rounds and stop sharing.
 * 3. A call shares only a read that has not been sent yet, so the read is linearizable for it too.
 * 4. A queue whose calls are no longer connected by conflicts is divided, so that unrelated keys do not wait for each
 *    other's rounds.
 * 5. The work for a round does not depend on the number of calls that wait behind it.
 */

import type { AwaitWithin } from '../../base/await-within.js'
import { inBackground } from '../../base/background.js'
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { detached } from '../../base/detached.js'
import { UnavailableError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { yieldTick } from '../../base/waiting.js'
import { type Access, accessOf, type Footprint, type Ticket } from '../../protocol/keys/footprint.js'
import { maxReservationMs } from '../../protocol/messages/transaction-protocol.js'
import type { WaitOptions } from '../kv.js'
import type { KeyState, Remaining } from '../transactions/backend.js'
import { maxRoundMs, type QueuedCall, Round, RoundTurns } from './commit-round.js'
import type { KeyAccess } from './key-order.js'

/** The limit for the footprints of a round, by `bytesOf`. */
export const maxRoundBytes = 1024 * 1024
const keyOverheadBytes = 512
/** A queue stops reserving after this many rounds without a conflict. */
const reservedRounds = 8
/** Keys stay in one queue while calls connect them this often. Queues that part too early conflict with each other. */
const divideIntervalMs = 250

/** A position in line for some keys, at their leaders. */
export interface Reservation {
  readonly ticket: Ticket
  /** Resolves when the keys are reserved, or after a pause if the client may not reserve. */
  awaitTurn(access: Access, attemptMs: number, remaining: Remaining): Promise<void>
  release(): void
}

export interface CommitQueuesOptions {
  readonly runtime: Runtime
  readonly awaitWithin: AwaitWithin
  /** Sends a linearizable read. */
  readonly read: (key: Uint8Array, options: WaitOptions) => Promise<KeyState>
  /** Takes a new ticket. Nothing is sent before `awaitTurn`. */
  readonly createReservation: () => Reservation
}

export function bytesOf({ reads, writes }: Footprint): number {
  let bytes = 0
  for (const { name } of reads) bytes += keyOverheadBytes + name.length
  for (const { name, value } of writes) bytes += keyOverheadBytes + name.length + (value?.length ?? 0)
  return bytes
}

interface Queue {
  /** An older queue has a lower id. */
  readonly id: number
  /** The waiting calls in their order, and those of the last round until the next begins. */
  readonly calls: Set<QueuedCall>
  /** The number of those calls that write each key. */
  readonly writers: Map<string, number>
  /** The footprints of the calls with several keys that were served since `dividedAtMs`. */
  servedFootprints: Footprint[]
  dividedAtMs: number
  /** The number of further rounds that reserve their keys at the leader. */
  roundsToReserve: number
  /** The reservation that the last round has passed on. */
  inherited: Reservation | null
  /** The most writers of one key in a round. Only a few slow functions fit, and the reads for the others are wasted. */
  maxWriters: number
  /** The results of the shared reads that began after the last round. */
  recentReads: Map<string, KeyState>
  onJoin?: () => void
}

export class CommitQueues {
  readonly #options: CommitQueuesOptions
  readonly #byWrittenKey = new Map<string, Queue>()
  readonly #unsentReads = new Map<string, Promise<KeyState>>()
  #lastId = 0

  constructor(options: CommitQueuesOptions) {
    this.#options = options
  }

  get isEmpty(): boolean {
    return this.#byWrittenKey.size === 0
  }

  has(name: string): boolean {
    return this.#byWrittenKey.has(name)
  }

  /** Reads a key for a call. If a queue has the key, one read serves the calls of this tick, and the next round. */
  read(key: Uint8Array, remaining: Remaining): Promise<KeyState> {
    const readAlone = () => this.#options.read(key, remaining())
    if (this.isEmpty) return readAlone()
    const name = toLatin1(key)
    const queue = this.#byWrittenKey.get(name)
    if (queue === undefined) return readAlone()
    const shared = this.#unsentReads.get(name)
    // The read has the deadline and the signal of the first call.
    if (shared !== undefined) return shared.catch(readAlone)
    const read = yieldTick(this.#options.runtime).then(async () => {
      this.#unsentReads.delete(name)
      // A round that ends during the read replaces this map, which discards a result that it may have outdated.
      const { recentReads } = queue
      const state = await readAlone()
      recentReads.set(name, state)
      return state
    })
    this.#unsentReads.set(name, read)
    return read
  }

  /** Adds a call to the oldest queue that writes one of its keys, so that overlapping queues merge, or to a new one. */
  join(call: QueuedCall): void {
    const { reads, writes } = call.footprint
    let queue: Queue | undefined
    for (const { name } of [...reads, ...writes]) {
      const other = this.#byWrittenKey.get(name)
      if (other !== undefined && (queue === undefined || other.id < queue.id)) queue = other
    }
    this.#add(queue ?? this.#open(reservedRounds), call)
  }

  #open(roundsToReserve: number): Queue {
    const queue: Queue = {
      id: ++this.#lastId,
      calls: new Set(),
      writers: new Map(),
      servedFootprints: [],
      dividedAtMs: this.#options.runtime.nowMs(),
      roundsToReserve,
      inherited: null,
      maxWriters: Number.POSITIVE_INFINITY,
      recentReads: new Map(),
    }
    inBackground(detached(() => this.#serve(queue)))
    return queue
  }

  #add(queue: Queue, call: QueuedCall): void {
    for (const { name } of call.footprint.writes) {
      this.#byWrittenKey.set(name, queue)
      addTo(queue.writers, name, 1)
    }
    queue.calls.add(call)
    queue.onJoin?.()
  }

  #remove(queue: Queue, call: QueuedCall): void {
    queue.calls.delete(call)
    for (const { name } of call.footprint.writes) {
      const writers = addTo(queue.writers, name, -1)
      if (writers === 0 && this.#byWrittenKey.get(name) === queue) this.#byWrittenKey.delete(name)
    }
  }

  /** Runs rounds until no call is waiting. Served calls leave only before the next, so their keys stay contended. */
  async #serve(queue: Queue): Promise<void> {
    const { runtime } = this.#options
    let served: QueuedCall[] = []
    do {
      // The calls that one response has woken all join in the same tick.
      await yieldTick(runtime)
      const startMs = runtime.nowMs()
      for (const call of served) this.#remove(queue, call)
      if (startMs >= queue.dividedAtMs + divideIntervalMs) this.#divide(queue)
      served = await this.#serveRound(queue)
      const isIdle = queue.calls.size <= served.length
      if (isIdle && served.length > 1) await this.#awaitNextCall(queue, runtime.nowMs() - startMs)
    } while (queue.calls.size > served.length)
    for (const call of served) this.#remove(queue, call)
  }

  /**
   * Keeps an idle queue open for a little longer than its last round took. Callers in a loop come back after their next
   * read, and would otherwise all have to lose a conflict first.
   */
  #awaitNextCall(queue: Queue, roundMs: number): Promise<void> {
    const joined = Promise.withResolvers<void>()
    queue.onJoin = joined.resolve
    const timeoutMs = maxRoundMs + Math.min(roundMs, 10 * maxRoundMs)
    return this.#options.awaitWithin(joined.promise, () => ({ timeoutMs }), 'a call joined').catch(() => {})
  }

  /** Moves each set of related calls, except the first, to a queue of its own. */
  #divide(queue: Queue): void {
    for (const call of queue.calls) if (call.hasEnded) this.#remove(queue, call)
    for (const calls of relatedCalls([...queue.calls], queue.servedFootprints).slice(1)) {
      const own = this.#open(queue.roundsToReserve)
      for (const call of calls) {
        this.#remove(queue, call)
        this.#add(own, call)
      }
    }
    queue.servedFootprints = []
    queue.dividedAtMs = this.#options.runtime.nowMs()
  }

  /** Resolves to the calls that have had their turn, when their commits have ended. */
  async #serveRound(queue: Queue): Promise<QueuedCall[]> {
    const calls = this.#nextCalls(queue)
    const { inherited } = queue
    queue.inherited = null
    if (calls.length === 0) {
      inherited?.release()
      return calls
    }
    const round = new Round()
    const reservation = inherited ?? (queue.roundsToReserve > 0 ? this.#options.createReservation() : null)
    // While a round waits for its reservation, other processes overwrite what was read before.
    const mayReuseReads = reservation === null && !calls.some(({ needsFreshRead }) => needsFreshRead)
    if (mayReuseReads) for (const [name, state] of queue.recentReads) round.states.set(name, state)
    // A call that needs what has failed here meets the same error itself.
    await this.#prepare(round, calls, reservation).catch(() => {})
    const served = await new RoundTurns(this.#options.runtime, round).run(calls)
    const hasNextRound = queue.calls.size > served.length
    if (round.hasConflict && hasNextRound && inherited === null) queue.inherited = reservation
    else reservation?.release()
    recordRound(queue, round, served, calls.length)
    return served
  }

  /** Returns the leading calls that fit in a round, and removes the ended calls among them. */
  #nextCalls(queue: Queue): QueuedCall[] {
    const calls: QueuedCall[] = []
    const writers = new Map<string, number>()
    let bytes = 0
    for (const call of queue.calls) {
      if (call.hasEnded) {
        this.#remove(queue, call)
        continue
      }
      bytes += bytesOf(call.footprint)
      const hasTooManyWriters = call.footprint.writes.some(({ name }) => addTo(writers, name, 1) > queue.maxWriters)
      if (bytes > maxRoundBytes || hasTooManyWriters) break
      calls.push(call)
    }
    return calls
  }

  /** Waits until other processes have had their turn, and reads the keys that the calls are expected to read. */
  async #prepare(round: Round, calls: readonly QueuedCall[], reservation: Reservation | null): Promise<void> {
    const reads = [...namesOf(calls, 'reads')].filter((name) => !round.states.has(name))
    const remaining = () => {
      if (calls.every(({ hasEnded }) => hasEnded)) throw new UnavailableError('No call is waiting', 'TIMEOUT')
      return { timeoutMs: maxReservationMs }
    }
    round.ticket = reservation?.ticket ?? null
    await reservation?.awaitTurn(accessOf(reads, [...namesOf(calls, 'writes')]), 0, remaining)
    const options = remaining()
    const states = await Promise.all(reads.map((name) => this.#options.read(fromLatin1(name), options)))
    for (const [at, name] of reads.entries()) round.states.set(name, states[at]!)
  }
}

/** Adapts a queue to the outcome of a round that was planned for `plannedCalls`. */
function recordRound(queue: Queue, round: Round, served: readonly QueuedCall[], plannedCalls: number): void {
  queue.recentReads = new Map()
  for (const { footprint } of served) if (hasSeveralKeys(footprint)) queue.servedFootprints.push(footprint)
  const hasRunOutOfTime = served.length < plannedCalls
  queue.maxWriters = 2 * (hasRunOutOfTime ? served.length : queue.maxWriters)
  queue.roundsToReserve = round.hasConflict ? reservedRounds : Math.max(queue.roundsToReserve - 1, 0)
}

function hasSeveralKeys({ reads, writes }: Footprint): boolean {
  return [...reads, ...writes].some(({ name }, _, keys) => name !== keys[0]!.name)
}

/** Changes the count of a key, and returns it. A count of 0 is not stored. */
function addTo(counts: Map<string, number>, name: string, change: number): number {
  const count = (counts.get(name) ?? 0) + change
  if (count === 0) counts.delete(name)
  else counts.set(name, count)
  return count
}

function namesOf(calls: readonly QueuedCall[], kind: 'reads' | 'writes'): Set<string> {
  const names = new Set<string>()
  for (const { footprint } of calls) for (const { name } of footprint[kind]) names.add(name)
  return names
}

/**
 * Divides calls into sets that have no conflict with each other, not even through one of the `earlier` calls. Each set
 * keeps the order of `calls`. A key that is only read connects nothing.
 */
function relatedCalls<Call extends { readonly footprint: KeyAccess }>(
  calls: readonly Call[],
  earlier: readonly KeyAccess[],
): Call[][] {
  const accesses = [...calls.map(({ footprint }) => footprint), ...earlier]
  const writerOf = new Map<string, number>()
  for (const [at, { writes }] of accesses.entries()) for (const { name } of writes) writerOf.set(name, at)
  // A disjoint-set forest over the positions in `accesses`, with path halving.
  const parents = accesses.map((_, at) => at)
  const rootOf = (start: number) => {
    let at = start
    for (; parents[at] !== at; at = parents[at]!) parents[at] = parents[parents[at]!]!
    return at
  }
  for (const [at, { reads, writes }] of accesses.entries())
    for (const { name } of [...reads, ...writes]) parents[rootOf(at)] = rootOf(writerOf.get(name) ?? at)
  const sets = new Map<number, Call[]>()
  for (const [at, call] of calls.entries()) sets.getOrInsertComputed(rootOf(at), () => []).push(call)
  return [...sets.values()]
}
