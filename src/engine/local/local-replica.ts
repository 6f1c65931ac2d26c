/**
 * LocalReplica is the only replica of a store without replication. It has no log, only a state database, so a write is
 * acknowledged when the flush that contains it has finished.
 *
 * Invariants:
 * 1. It works in rounds: it applies the queued proposals, flushes them in one synced batch (group commit), and replies.
 *    Nothing is applied during a flush, so between rounds the state in memory equals the database.
 * 2. Reads run only between rounds, so they never see a write that a crash could undo.
 * 3. Every proposal and every read gets exactly one reply. A failed flush stops the replica, and the writes in that
 *    flush get the reply `lost`, because they may have reached the disk.
 * 4. A round that fails while it is being applied is never flushed, so its writes have no effect.
 * 5. A round for which the disk has no space is undone, so that reads go on. Its proposals are applied again when there
 *    is space, in the same order, so an index always stands for the same state.
 */
import type { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { CommandResult } from '../../protocol/entries/command.js'
import type { KvMachine } from '../machine/kv-machine.js'
import { LogClock } from '../machine/log-clock.js'
import type { Corruption, ReadReply, WriteReply } from '../served-replica.js'
import type { TimedReplica } from '../service/downtime.js'
import type { StateStore } from '../storage/state/state-store.js'

/**
 * A round applies proposals for at most this long and leaves the rest to the next round, because the event loop is
 * shared with the application.
 */
const applySliceMs = 8

/** The name under which a local store saves its clock. */
export const localMember = 'local'

export interface LocalReplicaOptions {
  readonly group: number
  readonly store: StateStore
  readonly machine: KvMachine
  readonly runtime: Runtime
  /** Called when applying fails. The store must stop. */
  readonly onFailure: (error: unknown) => void
  /** Adds the store's location and the remedy to an error. */
  readonly explain: (error: CorruptionError) => CorruptionError
}

interface Proposal {
  readonly data: Uint8Array
  readonly reply: WriteReply
}

interface Applied extends Proposal {
  results: readonly CommandResult[]
}

export class LocalReplica implements TimedReplica {
  readonly group: number
  readonly machine: KvMachine
  readonly isLeader = true
  readonly isCurrent = true
  readonly memberNodes = [localMember]
  readonly isSoleVoter = true
  /** No request waits for this, because the store opens only afterwards. */
  awaitsDowntime = true
  readonly leaderNode = ''
  readonly term = 0
  readonly assent = undefined
  readonly isOnlyCopy = true
  /** The most recent corruption that a read has met. */
  corruption: Corruption | null = null
  readonly #clock = new LogClock()
  readonly #options: LocalReplicaOptions
  #proposals: Proposal[] = []
  #proposalsAt = 0
  /** The proposals that were applied in the round whose flush is in flight. */
  #applied: Applied[] = []
  #reads: ReadReply[] = []
  /** In the phase `waiting`, a round is scheduled or waits for disk space, and the state in memory is still durable. */
  #phase: 'idle' | 'waiting' | 'flushing' = 'idle'
  #stopped = false

  constructor(options: LocalReplicaOptions) {
    this.group = options.group
    this.machine = options.machine
    this.#options = options
  }

  get appliedIndex(): number {
    return this.#options.store.appliedIndex
  }

  get stopped(): boolean {
    return this.#stopped
  }

  get isCaughtUp(): boolean {
    return !this.#stopped
  }

  quorumValue(numberOf: (node: string) => number): number {
    return numberOf(localMember)
  }

  resume(): void {
    this.awaitsDowntime = false
  }

  logTimeMs(): number {
    return this.#clock.read(this.term, this.machine.timeMs, this.#options.runtime.nowMs())
  }

  propose(data: Uint8Array, reply: WriteReply): void {
    if (this.#stopped) return reply(null, 'stopped')
    this.#proposals.push({ data, reply })
    this.#scheduleRound()
  }

  unappliedEntries(): readonly Uint8Array[] | null {
    return this.#stopped ? null : this.#proposals.slice(this.#proposalsAt).map(({ data }) => data)
  }

  /** Schedules a round after the current event loop tick, so that it includes the tick's remaining proposals. */
  #scheduleRound(): void {
    if (this.#phase !== 'idle') return
    this.#phase = 'waiting'
    this.#options.runtime.defer(() => this.#apply())
  }

  #apply(): void {
    if (this.#stopped) return
    const { runtime, store, onFailure } = this.#options
    const untilMs = runtime.nowMs() + applySliceMs
    this.#phase = 'flushing'
    try {
      store.assertFlushed(store.appliedIndex, 'Starting a round')
      do {
        const { data, reply } = this.#proposals[this.#proposalsAt++]!
        const applied = { data, reply, results: [] as readonly CommandResult[] }
        this.#applied.push(applied)
        applied.results = this.machine.apply(data)
      } while (this.#proposalsAt < this.#proposals.length && runtime.nowMs() < untilMs)
      store.advance(store.appliedIndex + this.#applied.length)
      store.flushSoon()
    } catch (error) {
      this.#refuseWrites()
      onFailure(error)
    }
    if (this.#proposalsAt < this.#proposals.length) return
    this.#proposals = []
    this.#proposalsAt = 0
  }

  /** Adds the machine's metadata to the round's flush. If this throws, the store fails without flushing. */
  beforeFlush(): void {
    try {
      this.machine.saveShards()
    } catch (error) {
      this.#refuseWrites()
      throw error
    }
  }

  /** Call it before a failed round is reported, so that the callers know that their writes had no effect. */
  #refuseWrites(): void {
    for (const { reply } of [...this.#applied.splice(0), ...this.#proposals.splice(this.#proposalsAt)])
      reply(null, 'stopped')
  }

  /** Called when the flush in flight has finished. */
  flushed(): void {
    if (this.#stopped) return
    this.#options.store.assertFlushed(this.appliedIndex, 'Acknowledging a write')
    const applied = this.#applied
    const reads = this.#reads
    this.#applied = []
    this.#reads = []
    this.#phase = 'idle'
    for (const { results, reply } of applied) reply(results, null)
    for (const reply of reads) reply(null)
    this.machine.watches.wake()
    this.machine.locks.wake()
    if (this.#proposals.length > 0) this.#scheduleRound()
  }

  /** Called when the store has undone the round in flight. The next round begins when `room` resolves. */
  reverted(room: Promise<void>): void {
    room.then(
      () => this.#apply(),
      () => this.stop(),
    )
    if (this.#stopped) return
    this.#proposals = [...this.#applied.splice(0), ...this.#proposals.slice(this.#proposalsAt)]
    this.#proposalsAt = 0
    this.#phase = 'waiting'
    this.machine.revert()
    // These reads may have looked ahead at the round's changes, so their clients must send them again.
    for (const reply of this.#reads.splice(0)) reply('overloaded')
    this.machine.locks.wake()
  }

  awaitReadable(reply: ReadReply): void {
    if (this.#stopped) reply('stopped')
    else if (this.#phase === 'flushing') this.#reads.push(reply)
    else reply(this.#checkDurable() ? null : 'stopped')
  }

  /** Stops the store and returns false if a read would see a write that a crash could undo. */
  #checkDurable(): boolean {
    const { store, onFailure } = this.#options
    try {
      store.assertFlushed(store.appliedIndex, 'A read')
      return true
    } catch (error) {
      onFailure(error)
      return false
    }
  }

  /** A stale read waits like any other, because there is only one state and its unflushed part may still be lost. */
  awaitAny(reply: ReadReply): void {
    this.awaitReadable(reply)
  }

  /** A read changes nothing, so the replica goes on serving. The service rejects the operation with this error. */
  reportCorruption(error: CorruptionError): void {
    this.corruption = { error: this.#options.explain(error), isLastCopy: true, isStuck: false }
  }

  /** Fails every pending request and refuses new ones. */
  stop(): void {
    if (this.#stopped) return
    this.#stopped = true
    this.machine.watches.end('stopped')
    const applied = this.#applied
    const waiting = this.#proposals.slice(this.#proposalsAt)
    const reads = this.#reads
    this.#applied = []
    this.#proposals = []
    this.#reads = []
    for (const { reply } of applied) reply(null, 'lost')
    for (const { reply } of waiting) reply(null, 'stopped')
    for (const reply of reads) reply('stopped')
  }
}
