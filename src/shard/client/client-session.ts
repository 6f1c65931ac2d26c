/**
 * ClientSession: under whose name a client writes: so that each write takes effect once, however often it is sent.
 *
 * Invariants:
 * 1. A sequence is given to one write and never again.
 * 2. The low-water mark of a group is the lowest sequence whose caller still waits there; it is above none that waits
 *    for one of the group's shards, wherever that was before.
 * 3. The session's birth only rises, and a write keeps the one under which it was sent first. What a shard refuses,
 *    because it has forgotten sessions of so late a birth, is sent under a later one only when it is certain that no
 *    copy of it was done; the birth that was refused is refused for ever, so no copy of it can be done any more.
 */
import type { Writer } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'
import { lowerBound } from '../../base/sorted-keys.js'
import { type CommandResult, sessionIdBytes, writeBatchHeader, writeCommand } from '../../engine/kv/codec/command.js'
import type { WriteOperation } from './operations.js'

/** The first birth of a session is the time of day, which may be wrong: there must be room for many later ones. */
const latestFirstBirth = 2 ** 47

/** The sequences of a group's writes, of which the lowest that still waits is asked for. No Set: see id-map.ts. */
class WaitingSequences {
  /** Ascending; negative when it is over. */
  #sequences: number[] = []
  #overCount = 0
  /** Before it, all are over. */
  #first = 0

  add(sequence: number): void {
    this.#sequences.push(sequence)
  }

  /** One that began to wait in another group. */
  insert(sequence: number): void {
    const place = lowerBound(this.#sequences, sequence, Math.abs)
    this.#sequences.splice(place, 0, sequence)
    this.#first = Math.min(this.#first, place)
  }

  end(sequence: number): void {
    const place = lowerBound(this.#sequences, sequence, Math.abs, this.#first)
    if (this.#sequences[place] !== sequence) return
    this.#sequences[place] = -sequence
    if (++this.#overCount < 64 || this.#overCount * 2 < this.#sequences.length) return
    this.#sequences = this.#sequences.filter((each) => each > 0)
    this.#overCount = this.#first = 0
  }

  get lowest(): number | undefined {
    while (this.#sequences[this.#first]! < 0) this.#first++
    return this.#sequences[this.#first]
  }
}

export class ClientSession {
  readonly #id: Uint8Array
  #birth: number
  #nextSequence = 1
  /** By group. */
  readonly #waiting = new Map<number, WaitingSequences>()

  constructor(runtime: Runtime) {
    this.#id = runtime.randomBytes(sessionIdBytes)
    this.#birth = Math.max(1, Math.min(Math.floor(runtime.wallClockMs()), latestFirstBirth))
  }

  #of(group: number): WaitingSequences {
    let waiting = this.#waiting.get(group)
    if (waiting === undefined) {
      waiting = new WaitingSequences()
      this.#waiting.set(group, waiting)
    }
    return waiting
  }

  /** A write begins; returns its sequence. */
  begin(group: number): number {
    const sequence = this.#nextSequence++
    this.#of(group).add(sequence)
    return sequence
  }

  /** Nobody waits for this write any more. */
  end(group: number, sequence: number): void {
    this.#of(group).end(sequence)
  }

  /** Another group has the shard of a write that waits: its low-water mark must not pass it. */
  follow(write: WriteOperation, group: number): void {
    this.#of(write.group).end(write.sequence)
    this.#of(group).insert(write.sequence)
    write.group = group
    // What was known of a group's time says nothing of another's, which may begin after all that was forgotten.
    write.seenMs = -1
  }

  /** Writes of one group and one birth, as a batch of commands. From now on they may be done. */
  encode(writer: Writer, writes: readonly WriteOperation[]): void {
    const { group, birth } = writes[0]!
    const lowWater = this.#of(group).lowest ?? this.#nextSequence
    writeBatchHeader(writer, { session: this.#id, birth, lowWater }, writes.length)
    for (const write of writes) {
      write.uncertain = true
      write.copies++
      writeCommand(writer, write, lowWater)
    }
  }

  /** A write is about to be sent for the first time, when the group was last known to be at `seenMs`. */
  stamp(write: WriteOperation, seenMs: number): void {
    write.birth = this.#birth
    write.seenMs = seenMs
  }

  /**
   * A shard refused a write because of its birth. Whether it is certain that it was not done: what the shard forgot was
   * all done before a time that had passed when the write was sent first. What is sent from now on is of a later birth.
   */
  isUndone({ seenMs }: WriteOperation, { version: forgottenMs, revision: horizon }: CommandResult): boolean {
    this.#birth = Math.max(this.#birth, horizon + 1)
    return seenMs >= forgottenMs
  }
}
