/**
 * ClientSession gives each write a session id and a sequence number, so that the write takes effect once, however often
 * it is sent.
 *
 * Each write also carries the session start. A shard that discards the deduplication records of idle sessions raises
 * its expiry watermark, and then rejects unknown sessions whose start is not above that watermark.
 *
 * Invariants:
 * 1. A sequence number is assigned to only one write.
 * 2. A group's low-water mark is the lowest sequence number that is still pending in that group. It never passes a
 *    pending write to one of the group's shards, even if that shard has moved from another group.
 * 3. The session start only increases, and a write keeps the session start with which it was first sent. A write that a
 *    shard rejects as expired is sent with a later start only if it is certain that no copy of it was applied. The
 *    rejected start is rejected forever, so no old copy can be applied afterwards.
 */
import type { Writer } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'
import { lowerBound } from '../../base/sorted-keys.js'
import { type CommandResult, sessionIdBytes, writeBatchHeader, writeCommand } from '../../protocol/entries/command.js'
import type { WriteOperation } from './operations.js'

/** The first session start is the wall-clock time, which may be wrong. This cap leaves room for many increases. */
const maxInitialSessionStart = 2 ** 47

/** The sequence numbers of a group's pending writes, with fast access to the lowest. It is not a Set: see id-map.ts. */
class PendingSequences {
  /** In ascending order of absolute value. A finished write's number is negated. */
  #sequences: number[] = []
  #finishedCount = 0
  /** All writes before this index have finished. */
  #first = 0

  add(sequence: number): void {
    this.#sequences.push(sequence)
  }

  /** Adds a sequence number out of order, for a write whose shard has moved from another group. */
  insert(sequence: number): void {
    const index = lowerBound(this.#sequences, sequence, Math.abs)
    this.#sequences.splice(index, 0, sequence)
    this.#first = Math.min(this.#first, index)
  }

  end(sequence: number): void {
    const index = lowerBound(this.#sequences, sequence, Math.abs, this.#first)
    if (this.#sequences[index] !== sequence) return
    this.#sequences[index] = -sequence
    if (++this.#finishedCount < 64 || this.#finishedCount * 2 < this.#sequences.length) return
    this.#sequences = this.#sequences.filter((each) => each > 0)
    this.#finishedCount = this.#first = 0
  }

  get lowest(): number | undefined {
    while (this.#sequences[this.#first]! < 0) this.#first++
    return this.#sequences[this.#first]
  }
}

export class ClientSession {
  readonly #runtime: Runtime
  readonly #sessionTtlMs: number
  readonly #id: Uint8Array
  #sessionStart: number
  #nextSequence = 1
  /** The pending sequence numbers, by group. */
  readonly #pending = new Map<number, PendingSequences>()

  constructor(runtime: Runtime, sessionTtlMs: number) {
    this.#runtime = runtime
    this.#sessionTtlMs = sessionTtlMs
    this.#id = runtime.randomBytes(sessionIdBytes)
    this.#sessionStart = Math.max(1, Math.min(Math.floor(runtime.wallClockMs()), maxInitialSessionStart))
  }

  #pendingIn(group: number): PendingSequences {
    let pending = this.#pending.get(group)
    if (pending === undefined) {
      pending = new PendingSequences()
      this.#pending.set(group, pending)
    }
    return pending
  }

  /** Registers a new write and returns its sequence number. */
  begin(group: number): number {
    const sequence = this.#nextSequence++
    this.#pendingIn(group).add(sequence)
    return sequence
  }

  /** Marks a write as no longer pending. */
  end(group: number, sequence: number): void {
    this.#pendingIn(group).end(sequence)
  }

  /** Transfers a pending write to the new owner of its shard, so that this group's low-water mark does not pass it. */
  reassign(write: WriteOperation, group: number): void {
    this.#pendingIn(write.group).end(write.sequence)
    this.#pendingIn(group).insert(write.sequence)
    write.group = group
    // The old group's log time says nothing about the new group's, whose clock may start after every discarded record.
    write.knownLogTimeMs = -1
  }

  /** Encodes writes with the same group and session start as a batch of commands. From now on they may be applied. */
  encode(writer: Writer, writes: readonly WriteOperation[]): void {
    const { group, sessionStart } = writes[0]!
    const lowWater = this.#pendingIn(group).lowest ?? this.#nextSequence
    writeBatchHeader(writer, { session: this.#id, sessionStart, lowWater }, writes.length)
    for (const write of writes) {
      write.uncertain = true
      write.copies++
      writeCommand(writer, write, lowWater)
    }
  }

  /** Stamps a write before it is first sent. `knownLogTimeMs` is the latest known log time of its group. */
  stamp(write: WriteOperation, knownLogTimeMs: number): void {
    write.sessionStart = this.#sessionStart
    write.knownLogTimeMs = knownLogTimeMs
  }

  /**
   * Handles a write that a shard rejected as expired, and advances the session start past the shard's watermark.
   * Returns true if the write was certainly not applied, because all discarded records are older than its first
   * transmission.
   */
  handleExpired(
    { knownLogTimeMs, copies, startedMs }: WriteOperation,
    { version: discardedUpToMs, revision: watermark }: CommandResult,
  ): boolean {
    this.#sessionStart = Math.max(this.#sessionStart, watermark + 1)
    if (knownLogTimeMs >= 0) return knownLogTimeMs >= discardedUpToMs
    // The shard has moved, so the log times cannot be compared. All earlier requests must have been refused. A
    // duplicate of one of them may still have been applied, but a shard keeps that record for a full session TTL.
    return copies === 1 && this.#runtime.nowMs() - startedMs < this.#sessionTtlMs / 2
  }
}
