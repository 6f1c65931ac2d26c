/**
 * CommitQueues lets the contending calls of one client share a log write. A queue works in rounds: it reads the keys of
 * its calls, lets their functions run one after another on each other's writes, and has their commits sent together.
 *
 * Invariants:
 * 1. Nothing here affects the result of a call. Each call sends its own commit, and the state machine checks its reads.
 * 2. A round waits a limited time for a function, and holds back finished calls for no longer than `maxRoundMs`.
 * 3. A queue that has had a conflict reserves its keys with a new ticket for each round, so processes take turns.
 * 4. A call shares only a read that has not been sent yet, so the read is linearizable for it too.
 */
import { inBackground } from '../../../base/background.js'
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { UnavailableError } from '../../../base/errors.js'
import { createDeferred, yieldTick } from '../../../base/waiting.js'
import type { AwaitWithin } from '../../../kv/calls/kv-conveniences.js'
import { maxReservationMs } from '../../../kv/codec/transaction-protocol.js'
import { accessOf, type Footprint, type Ticket } from '../../../kv/footprint.js'
import type { KeyState, Remaining } from '../../../kv/transactions/backend.js'
import { Contender, type ContenderOptions } from './contender.js'

const maxRoundMs = 50
/** The limit for the footprints of a round, by `bytesOf`. */
export const maxRoundBytes = 1024 * 1024
const keyOverheadBytes = 512
/** A queue stops reserving after this many rounds without a conflict. */
const reservedRounds = 8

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

  /** Returns a key that is no longer as a run before this round has read it. */
  findChange({ reads }: Footprint): string | undefined {
    return reads.find(({ name, revision }) => {
      const state = this.states.get(name)
      return state !== undefined && (state.isPredicted || (state.entry?.revision ?? 0) !== revision)
    })?.name
  }

  /** Shows a call's writes to the later calls. A key that nobody has read is assumed to be new. */
  add({ writes }: Footprint): void {
    for (const { name, value } of writes) {
      const version = (this.states.get(name)?.entry?.version ?? 0) + 1
      const entry = value === null ? undefined : { key: fromLatin1(name), value, version, revision: 0 }
      this.states.set(name, { entry, group: 0, index: 0, isPredicted: true })
    }
  }
}

/** A call's entry in a queue, for one round. */
export class QueuedCall {
  /** The footprint and the duration of the function's last run. */
  readonly footprint: Footprint
  readonly runMs: number
  readonly turn = createDeferred<Round>()
  /** Resolves to true when the call has added its writes to the round, or to false if the round goes on without it. */
  readonly ran = createDeferred<boolean>()
  readonly ended = createDeferred()
  hasEnded = false

  constructor(footprint: Footprint, runMs: number) {
    this.footprint = footprint
    this.runMs = runMs
  }

  end(): void {
    this.hasEnded = true
    this.ran.resolve(false)
    this.ended.resolve()
  }
}

interface Queue {
  readonly id: number
  calls: QueuedCall[]
  /** The keys that led to this queue when they were last written. */
  names: Set<string>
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
    if (queue === undefined) {
      queue = { id: ++this.#lastId, calls: [], names: new Set(), recent: new Map() }
      inBackground(this.#serve(queue))
    }
    for (const { name } of writes) {
      this.#byWrittenKey.set(name, queue)
      queue.names.add(name)
    }
    queue.calls.push(call)
    queue.onJoin?.()
  }

  async #serve(queue: Queue): Promise<void> {
    const { runtime, awaitWithin } = this.#options
    let roundsToReserve = reservedRounds
    do {
      // The calls that one response has woken all join in the same tick.
      await yieldTick(runtime)
      const startMs = runtime.nowMs()
      const round = new Round()
      queue.calls = queue.calls.filter(({ hasEnded }) => !hasEnded)
      this.#dropUnusedKeys(queue)
      let bytes = 0
      const calls = queue.calls.filter(({ footprint }) => {
        bytes += bytesOf(footprint)
        return bytes <= maxRoundBytes
      })
      const contender = roundsToReserve-- > 0 ? new Contender(this.#options) : null
      if (contender === null) for (const [name, state] of queue.recent) round.states.set(name, state)
      // A call that needs what has failed here meets the same error itself.
      await this.#prepare(round, calls, contender).catch(() => {})
      queue.calls.splice(0, await this.#run(round, calls))
      queue.recent = new Map()
      contender?.release()
      if (round.hasConflict) roundsToReserve = reservedRounds
      if (queue.calls.length > 0 || calls.length < 2) continue
      // Callers in a loop come back after their next read, and would otherwise all have to lose a conflict first.
      const joined = createDeferred()
      queue.onJoin = joined.resolve
      const timeoutMs = maxRoundMs + Math.min(runtime.nowMs() - startMs, 10 * maxRoundMs)
      await awaitWithin(joined.promise, () => ({ timeoutMs }), 'a call joined').catch(() => {})
    } while (queue.calls.length > 0)
    this.#dropUnusedKeys(queue)
  }

  #dropUnusedKeys(queue: Queue): void {
    const names = namesOf(queue.calls, 'writes')
    for (const name of queue.names)
      if (!names.has(name) && this.#byWrittenKey.get(name) === queue) this.#byWrittenKey.delete(name)
    queue.names = names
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

  /** Gives the calls their turns until the round's time is up. Resolves to their number when their commits have ended. */
  async #run(round: Round, calls: readonly QueuedCall[]): Promise<number> {
    const { runtime } = this.#options
    const commits: Promise<void>[] = []
    let count = 0
    let limit = calls.length
    let cancelTimer = runtime.schedule(maxRoundMs, () => {
      const { runMs, ran } = calls[count]!
      limit = 0
      round.closed.resolve()
      cancelTimer = runtime.schedule(maxRoundMs + 2 * runMs, () => ran.resolve(false))
    })
    for (; count < limit; count++) {
      const { turn, ran, ended } = calls[count]!
      turn.resolve(round)
      if (await ran.promise) commits.push(ended.promise)
    }
    cancelTimer()
    round.closed.resolve()
    await Promise.all(commits)
    return count
  }
}

function namesOf(calls: readonly QueuedCall[], kind: 'reads' | 'writes'): Set<string> {
  const names = new Set<string>()
  for (const { footprint } of calls) for (const { name } of footprint[kind]) names.add(name)
  return names
}
