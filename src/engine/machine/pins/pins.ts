/**
 * Pins keeps a replica's open pins, and the old versions of the keys that have changed since they began.
 *
 * Invariants:
 * 1. It is only in memory, and never affects the replicated state. A replica has a pin only if it has applied every
 *    entry since the pin began.
 * 2. An old version is kept once, by the newest pin that covers its key, and passes to the next older one when that pin
 *    ends. A pin's version of a key is therefore the first that it or a newer pin has, or else the current record.
 * 3. The pins, their holders and the bytes of old versions are limited. Pins end, and writes never wait.
 */

import { type CommandResult, CommandStatus } from '../../../protocol/entries/command.js'
import type { PreparedPart } from '../../../protocol/entries/unfinished-transactions.js'
import { PinAction, PinPurpose, type PinStep, pinGraceMs } from '../../../protocol/messages/pin-protocol.js'
import { LogClock } from '../log-clock.js'
import type { TransactionsRecord } from '../records/transactions-record.js'
import type { ValueRecord } from '../records/value-record.js'
import type { ShardStates } from '../shard-states.js'
import { type OldVersion, type OldVersions, Pin, PinPoint, shortIdOf } from './pin.js'

export const maxPins = 1024
/** Rebalancing waits this long before it deletes data that a pin needs. */
export const pinProtectionMs = 10 * 60_000
const maxHolders = 1024
const versionsPerSlice = 4096

export interface PinsOptions {
  readonly maxBytes: number
  readonly shards: ShardStates
  readonly runOf: (shard: number) => number
  /** Whether the group serves a shard, and has all its keys. */
  readonly isComplete: (shard: number) => boolean
  readonly transactionsOf: (shard: number) => TransactionsRecord | undefined
  readonly read: (name: string) => ValueRecord | undefined
}

export class Pins {
  /** Oldest first. */
  readonly open: Pin[] = []
  /** Why the most recent pins have ended, by id. */
  readonly ended = new Map<string, string>()
  readonly #options: PinsOptions
  /** No holder expires before this log time. */
  #dueMs = Number.POSITIVE_INFINITY
  /** Measures the time since the last step. */
  #idleClock = new LogClock()

  constructor(options: PinsOptions) {
    this.#options = options
  }

  get bytes(): number {
    return this.open.reduce((sum, { versions }) => sum + versions.bytes, 0)
  }

  /** Whether a snapshot may read from this replica. */
  get hasReaders(): boolean {
    return this.open.some(({ point }) => point.purpose !== PinPurpose.point)
  }

  /** A repeated request can begin a second pin with the same id, so only the index identifies one. */
  find(id: string, index: number): Pin | undefined {
    return this.open.find((pin) => pin.point.index === index && pin.id === id)
  }

  /** Whether an entry with this time may end a pin. */
  isDue(timeMs: number): boolean {
    return this.open.length > 0 && timeMs > this.#dueMs
  }

  /** Whether rebalancing must leave a shard's data in place, or that of any shard. */
  protects(timeMs: number, shard?: number): boolean {
    return this.open.some(
      ({ point }) => timeMs - point.timeMs < pinProtectionMs && (shard === undefined || point.shards.has(shard)),
    )
  }

  /** Returns the positions in a shard from which the cursors of open snapshots would resume. */
  cursorPositions(shard: number): number[] {
    const watched = this.open.filter(({ point }) => point.purpose === PinPurpose.watch)
    return watched.flatMap(({ point }) => point.shards.get(shard)?.revision ?? [])
  }

  /** Applies the step at log index `index`, which it returns as the result's `revision`. */
  apply(step: Required<PinStep>, index: number, timeMs: number): CommandResult {
    const { action, holder } = step
    this.#idleClock = new LogClock()
    this.enforceLimits(timeMs)
    if (action === PinAction.begin) this.#begin(step, new PinPoint(index, timeMs, step.purpose))
    const ids = new Set(step.pins.map(({ id }) => id))
    for (const { point, holders } of this.open.filter(({ id }) => ids.has(id))) {
      // Holders beyond the limit share one entry, which expires but is never released.
      const place = holders.has(holder) || holders.size < maxHolders ? holder : ''
      if (action === PinAction.release) holders.delete(holder)
      else holders.set(place, timeMs + pinGraceMs)
      if (action === PinAction.confirm && point.index === step.index) point.decide(new Set(step.committed))
    }
    this.#dueMs = Math.min(this.#dueMs, timeMs + pinGraceMs)
    this.#endWhere(({ holders }) => holders.size === 0, 'it was closed')
    return { status: CommandStatus.ok, version: 0, revision: index }
  }

  #begin(step: Required<PinStep>, point: PinPoint): void {
    const { shards, isComplete, transactionsOf, runOf } = this.#options
    if (!step.shards.every(isComplete) || this.open.length + step.pins.length > maxPins) return
    const pins = step.pins.map(({ id, ranges }) => new Pin(id, point, ranges))
    for (const shard of new Set(step.shards)) {
      const state = shards.get(shard)
      point.shards.set(shard, { revision: state.revision, timeMs: shards.timeIn(state), downtimeMs: state.downtimeMs })
      if (step.purpose === PinPurpose.watch) point.runs.set(shard, runOf(shard))
      const record = transactionsOf(shard)
      for (const id of record?.commits.keys() ?? []) point.commits.push(shortIdOf(id))
      for (const { id, home, writes } of record?.parts.values() ?? [])
        if (writes.some(({ name }) => pins.some((pin) => pin.covers(shard, name))))
          point.parts.push({ id: shortIdOf(id), home, shard })
    }
    this.open.push(...pins)
  }

  /** False if no pin is open, or the record is newer than all of them. This spares most writes a look at their key. */
  mayNeed(shard: number, record: ValueRecord | null): boolean {
    return this.open.length > 0 && !this.open.at(-1)!.point.precedes(shard, record)
  }

  /** Call it before a key changes. `below` limits the search to the pins before that position. */
  preserve(version: OldVersion, below = this.open.length): void {
    for (let at = below - 1; at >= 0; at--) {
      const pin = this.open[at]!
      if (!pin.covers(version.shard, version.name)) continue
      if (!pin.point.precedes(version.shard, version.record)) pin.versions.add(version)
      return
    }
  }

  /** Call it before a lease is renewed or ends. */
  preserveLease(shard: number, id: string, untilMs: number): void {
    this.open.at(-1)?.versions.addLease(`${shard} ${id}`, untilMs)
  }

  /** Call it after a prepared part has been written. `revision` is 0 if it changed nothing. */
  onCommitted(shard: number, { id, writes }: PreparedPart, revision: number): void {
    for (const { point } of this.open) {
      const part = point.parts.find((each) => each.shard === shard && !each.outcome && each.id === shortIdOf(id))
      if (part === undefined) continue
      const versions = writes.map(({ name }) => ({ shard, name, record: this.#options.read(name) ?? null }))
      if (point.runs.has(shard)) point.runs.set(shard, this.#options.runOf(shard))
      part.outcome = { revision, versions }
      point.includeResolved()
    }
  }

  /**
   * Returns the lists that hold an open pin's versions, in the order in which to search them. Returns null if it has
   * indexed a slice of them, and must be called again in a later tick.
   */
  versionsOf(pin: Pin): OldVersions[] | null {
    const kept = this.open.slice(this.open.indexOf(pin)).map(({ versions }) => versions)
    const lists = [pin.point.committed, ...kept].filter(({ bytes }) => bytes > 0)
    let budget = versionsPerSlice
    for (const list of lists) budget -= list.index(budget)
    return budget > 0 ? lists : null
  }

  /** A shard that has left stays readable until it is purged, but its transactions are resolved elsewhere. */
  onShardLeft(shard: number, isPurged: boolean): void {
    this.#endWhere(
      ({ point }) => (isPurged ? point.shards.has(shard) : point.parts.some((part) => part.shard === shard)),
      `shard ${shard} has moved to another group`,
    )
  }

  /** Ends the pins whose holders are gone, and those that keep too much. */
  enforceLimits(timeMs: number): void {
    if (this.isDue(timeMs)) this.#expireHolders(timeMs)
    const { maxBytes } = this.#options
    while (this.bytes > maxBytes) {
      // Ending a snapshot of a quiet range would free too little.
      const oldest = this.open.find(({ versions }) => 2 * versions.bytes * this.open.length > maxBytes)
      this.#endWhere((pin) => pin === oldest, `the keys that have changed since take more than ${maxBytes} bytes`)
    }
  }

  #expireHolders(timeMs: number): void {
    this.#dueMs = Number.POSITIVE_INFINITY
    for (const { holders } of this.open) {
      for (const [holder, untilMs] of holders) {
        if (untilMs < timeMs) holders.delete(holder)
        else this.#dueMs = Math.min(this.#dueMs, untilMs)
      }
    }
    this.#endWhere(({ holders }) => holders.size === 0, `no process has kept it open for ${pinGraceMs / 1000} s`)
  }

  #endWhere(matches: (pin: Pin) => boolean, reason: string): void {
    for (const pin of this.open.filter(matches)) {
      const at = this.open.indexOf(pin)
      this.open.splice(at, 1)
      this.ended.set(pin.id, reason)
      if (this.ended.size > maxPins) this.ended.delete(this.ended.keys().next().value!)
      if (at === 0) continue
      // Older pins read through this pin's versions, so they inherit them (invariant 2).
      for (const version of pin.versions.all) this.preserve(version, at)
      for (const [name, untilMs] of pin.versions.leases) this.open[at - 1]!.versions.addLease(name, untilMs)
    }
  }

  /** A follower calls this regularly, because a leader that lacks the pins writes no entry that would end them. */
  dropIfIdle(nowMs: number): void {
    if (this.open.length > 0 && this.#idleClock.read(0, 0, nowMs) > 2 * pinGraceMs) this.invalidate()
  }

  /** Ends the pins that began after a log index, because their entries were undone. */
  endAfter(index: number): void {
    this.#endWhere(({ point }) => point.index > index, 'the disk was full')
  }

  /** Drops all pins, as when a Raft snapshot has replaced the state. Other replicas may still have them. */
  invalidate(): void {
    this.open.length = 0
  }
}
