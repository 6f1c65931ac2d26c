/**
 * CommitQueues lets the contending calls of one client share a log write. A queue works in rounds: it reads the keys of
 * its calls, lets their functions run on each other's writes, and has their commits sent together.
 *
 * Invariants:
 * 1. Nothing here affects the result of a call. Each call sends its own commit, and the state machine checks its reads.
 * 2. A round waits a limited time for a function, and holds back finished calls for no longer than `maxRoundMs`.
 * 3. A queue that has had a conflict reserves its keys with a new ticket for each round, so processes take turns.
 * 4. A call shares only a read that has not been sent yet, so the read is linearizable for it too.
 * 5. Within a round, a function waits only for those that it conflicts with. A queue whose calls are no longer
 *    connected by conflicts is divided, so that unrelated keys do not wait for each other's rounds.
 * 6. The work for a round does not depend on the number of calls that wait behind it.
 */
import { inBackground } from '../../../base/background.js'
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { detached } from '../../../base/detached.js'
import { UnavailableError } from '../../../base/errors.js'
import { KeyOrder } from '../../../base/key-order.js'
import { createDeferred, yieldTick } from '../../../base/waiting.js'
import type { AwaitWithin } from '../../../kv/calls/kv-conveniences.js'
import { maxReservationMs } from '../../../kv/codec/transaction-protocol.js'
import { accessOf, type Footprint, type Ticket } from '../../../kv/footprint.js'
import type { AttemptFootprint, KeyState, Remaining } from '../../../kv/transactions/backend.js'
import { Contender, type ContenderOptions } from './contender.js'
import { relatedCalls } from './related-calls.js'

const maxRoundMs = 50
/** The limit for the footprints of a round, by `bytesOf`. */
export const maxRoundBytes = 1024 * 1024
const keyOverheadBytes = 512
/** A queue stops reserving after this many rounds without a conflict. */
const reservedRounds = 8
/** Keys stay in one queue while calls connect them this often. Queues that part too early conflict with each other. */
const divideIntervalMs = 250

export interface CommitQueuesOptions extends ContenderOptions {
  readonly awaitWithin: AwaitWithin
}

export function bytesOf({ reads, writes }: Footprint): number {
  let bytes = 0
  for (const { name } of reads) bytes += keyOverheadBytes + name.length
  for (const { name, value } of writes) bytes += keyOverheadBytes + name.length + (value?.length ?? 0)
  return bytes
}

export class Round {
  /** The keys as they will be when the calls so far have committed. */
  readonly states = new Map<string, KeyState>()
  /** Resolves when the calls may send their commits. */
  readonly closed = createDeferred()
  ticket: Ticket | null = null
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
  add({ writes }: Footprint): void {
    for (const { name, value } of writes) {
      const version = (this.states.get(name)?.entry?.version ?? 0) + 1
      const entry = value === null ? undefined : { key: fromLatin1(name), value, version, revision: 0 }
      this.states.set(name, { entry, group: 0, index: ++this.#predictions, isPredicted: true })
    }
  }
}

/** A call's entry in a queue, for one round. */
export class QueuedCall {
  /** The footprint and the duration of the function's last run. */
  readonly footprint: Footprint
  readonly runMs: number
  /** Whether the round must not start from a read that may be older than this call. */
  readonly needsFreshRead: boolean
  readonly turn = createDeferred<Round>()
  /** Resolves to true when the call has added its writes to the round, or to false if the round goes on without it. */
  readonly ran = createDeferred<boolean>()
  readonly ended = createDeferred()
  hasEnded = false

  constructor(footprint: Footprint, runMs: number, needsFreshRead: boolean) {
    this.footprint = footprint
    this.runMs = runMs
    this.needsFreshRead = needsFreshRead
  }

  end(): void {
    this.hasEnded = true
    this.ran.resolve(false)
    this.ended.resolve()
  }
}

interface Queue {
  readonly id: number
  /** The waiting calls in their order, and those of the last round until the next begins. */
  readonly calls: Set<QueuedCall>
  /** The number of those calls that write each key. */
  readonly writers: Map<string, number>
  /** The footprints of the calls with several keys that were served since `dividedAtMs`. */
  served: Footprint[]
  dividedAtMs: number
  roundsToReserve: number
  /** The most writers of one key in a round. Only a few slow functions fit, and the reads for the others are wasted. */
  maxWriters: number
  /** The results of the reads of those keys that began after the last round. */
  recent: Map<string, KeyState>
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
    const readAlone = () => this.#options.requests.read(key, remaining())
    if (this.isEmpty) return readAlone()
    const name = toLatin1(key)
    const queue = this.#byWrittenKey.get(name)
    if (queue === undefined) return readAlone()
    const shared = this.#unsentReads.get(name)
    // The read has the deadline and the signal of the first call.
    if (shared !== undefined) return shared.catch(readAlone)
    const read = yieldTick(this.#options.runtime).then(async () => {
      this.#unsentReads.delete(name)
      const { recent } = queue
      const state = await readAlone()
      recent.set(name, state)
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
      served: [],
      dividedAtMs: this.#options.runtime.nowMs(),
      roundsToReserve,
      maxWriters: Number.POSITIVE_INFINITY,
      recent: new Map(),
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

  async #serve(queue: Queue): Promise<void> {
    const { runtime, awaitWithin } = this.#options
    let served: QueuedCall[] = []
    do {
      // The calls that one response has woken all join in the same tick.
      await yieldTick(runtime)
      const startMs = runtime.nowMs()
      for (const call of served) this.#remove(queue, call)
      if (startMs >= queue.dividedAtMs + divideIntervalMs) this.#divide(queue)
      served = await this.#serveRound(queue)
      if (queue.calls.size > served.length || served.length < 2) continue
      // Callers in a loop come back after their next read, and would otherwise all have to lose a conflict first.
      const joined = createDeferred()
      queue.onJoin = joined.resolve
      const timeoutMs = maxRoundMs + Math.min(runtime.nowMs() - startMs, 10 * maxRoundMs)
      await awaitWithin(joined.promise, () => ({ timeoutMs }), 'a call joined').catch(() => {})
    } while (queue.calls.size > served.length)
    for (const call of served) this.#remove(queue, call)
  }

  /** Moves each set of related calls, except the first, to a queue of its own. */
  #divide(queue: Queue): void {
    for (const call of queue.calls) if (call.hasEnded) this.#remove(queue, call)
    for (const calls of relatedCalls([...queue.calls], queue.served).slice(1)) {
      const own = this.#open(queue.roundsToReserve)
      for (const call of calls) {
        this.#remove(queue, call)
        this.#add(own, call)
      }
    }
    queue.served = []
    queue.dividedAtMs = this.#options.runtime.nowMs()
  }

  /** Resolves to the calls that have had their turn, when their commits have ended. */
  async #serveRound(queue: Queue): Promise<QueuedCall[]> {
    const round = new Round()
    const calls = this.#nextCalls(queue)
    if (calls.length === 0) return calls
    const contender = queue.roundsToReserve-- > 0 ? new Contender(this.#options) : null
    if (contender === null && !calls.some(({ needsFreshRead }) => needsFreshRead))
      for (const [name, state] of queue.recent) round.states.set(name, state)
    // A call that needs what has failed here meets the same error itself.
    await this.#prepare(round, calls, contender).catch(() => {})
    const served = await this.#run(round, calls)
    contender?.release()
    queue.recent = new Map()
    for (const { footprint } of served) if (hasSeveralKeys(footprint)) queue.served.push(footprint)
    queue.maxWriters = 2 * (served.length < calls.length ? served.length : queue.maxWriters)
    if (round.hasConflict) queue.roundsToReserve = reservedRounds
    return served
  }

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
  async #prepare(round: Round, calls: readonly QueuedCall[], contender: Contender | null): Promise<void> {
    const reads = [...namesOf(calls, 'reads')].filter((name) => !round.states.has(name))
    const remaining = () => {
      if (calls.every(({ hasEnded }) => hasEnded)) throw new UnavailableError('No call is waiting', 'TIMEOUT')
      return { timeoutMs: maxReservationMs }
    }
    round.ticket = contender?.ticket ?? null
    await contender?.awaitTurn(accessOf(reads, [...namesOf(calls, 'writes')]), 0, remaining)
    const options = remaining()
    const states = await Promise.all(reads.map((name) => this.#options.requests.read(fromLatin1(name), options)))
    for (const [at, name] of reads.entries()) round.states.set(name, states[at]!)
  }

  /** Gives the calls their turns until the round's time is up, and waits for their commits. */
  async #run(round: Round, calls: readonly QueuedCall[]): Promise<QueuedCall[]> {
    const { runtime } = this.#options
    const order = new KeyOrder()
    const served: QueuedCall[] = []
    const running = new Set<QueuedCall>()
    const commits: Promise<void>[] = []
    const allRan = createDeferred()
    let isOpen = true
    const close = () => {
      isOpen = false
      round.closed.resolve()
      for (const { runMs, ran } of running)
        timers.push(runtime.schedule(maxRoundMs + 2 * runMs, () => ran.resolve(false)))
    }
    const timers = [runtime.schedule(maxRoundMs, close)]
    const giveTurn = async (call: QueuedCall, leave: () => void) => {
      served.push(call)
      running.add(call)
      call.turn.resolve(round)
      if (await call.ran.promise) commits.push(call.ended.promise)
      running.delete(call)
      if (isOpen) leave()
      if (running.size === 0) allRan.resolve()
    }
    for (const call of calls) {
      const leave = order.enter(call.footprint, () => inBackground(giveTurn(call, () => leave())))
    }
    await allRan.promise
    for (const cancel of timers) cancel()
    close()
    await Promise.all(commits)
    return served
  }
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
