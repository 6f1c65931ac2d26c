/**
 * Transactions applies the steps of two-phase commit in one group, and validates reads. The protocol is described in
 * docs/internals/transactions.md.
 *
 * Invariants:
 * 1. A step never waits. One that meets a lock or a changed key is refused, and has no effect.
 * 2. From its prepare until its resolve, nothing else changes what a part has read or will write, so a resolve cannot
 *    fail.
 * 3. Once an inquiry has found no commit record, the transaction never commits: its generation is over.
 * 4. A commit record is deleted only by a `forget`, which is sent when all parts have been resolved.
 * 5. A sum becomes an ordinary put when its step is applied, so no prepared part has one.
 */

import { fromLatin1 } from '../../../base/bytes.js'
import { Writer } from '../../../base/codec.js'
import { type CommandResult, CommandStatus } from '../../../protocol/entries/command.js'
import {
  type CommitStep,
  fingerprintOf,
  type PrepareStep,
  readStep,
  recoveryDelayMs,
  StepAction,
  StepMark,
  StepOutcome,
  writeNumbers,
} from '../../../protocol/entries/commit-step.js'
import { addInteger, formatInteger, parseInteger } from '../../../protocol/entries/integer.js'
import {
  contains,
  type Footprint,
  isSum,
  type KeyRead,
  type KeyWrite,
  keepExpiry,
} from '../../../protocol/keys/footprint.js'
import type { Validation } from '../../../protocol/messages/transaction-protocol.js'
import { invariant } from '../../../raft/invariant.js'
import type { StateStore } from '../../storage/state/state-store.js'
import type { Guards } from '../guards.js'
import type { Pins } from '../pins/pins.js'
import { RecordType, shardPrefix } from '../records/records.js'
import { bytesOf, TransactionsRecord } from '../records/transactions-record.js'
import type { Values } from '../values.js'
import type { KeyLocks } from './key-locks.js'
import type { RecentWrites } from './recent-writes.js'

/** The limits of one shard. A single part of any size is always allowed. */
const maxParts = 1024
const maxPartBytes = 4 * 1024 * 1024
const maxCommitRecords = 4096

export interface TransactionsOptions {
  readonly store: StateStore
  readonly values: Values
  readonly guards: Guards
  readonly locks: KeyLocks
  readonly pins: Pins
  readonly recentWrites: RecentWrites
  readonly serves: (shard: number) => boolean
  readonly timeIn: (shard: number) => number
  readonly revisionOf: (shard: number) => number
  /** Returns a failure if the writes cannot be attached to their leases, and otherwise null. */
  readonly leaseRefusal: (shard: number, writes: readonly KeyWrite[]) => CommandResult | null
  /** Applies writes under one new revision of the shard. Returns it, or 0 if nothing has changed. */
  readonly write: (shard: number, writes: readonly KeyWrite[]) => number
}

export class Transactions {
  readonly #options: TransactionsOptions

  constructor(options: TransactionsOptions) {
    this.#options = options
  }

  /** Applies an encoded step to a shard that the group serves. */
  apply(shard: number, encoded: Uint8Array): CommandResult {
    const step = readStep(encoded)
    if (encoded[0] === StepMark.foreign) return resultOf(StepOutcome.moved)
    if (encoded[0] === StepMark.conflict) return resultOf(StepOutcome.conflict)
    switch (step.action) {
      case StepAction.prepare:
        return this.prepare(shard, step)
      case StepAction.commit:
        return this.commit(shard, step)
      case StepAction.inquire:
        return this.#answerInquiry(shard, step.id, step.generation)
      case StepAction.resolve:
        this.resolve(shard, step.id, step.isCommitted)
        return resultOf(StepOutcome.done)
      default:
        this.#modify(
          shard,
          ({ commits }) => {
            for (const id of step.ids) commits.delete(id)
          },
          step.ids.length,
        )
        return resultOf(StepOutcome.done)
    }
  }

  prepare(shard: number, step: PrepareStep): CommandResult {
    const { id, home, generation, recoveryDelayMs: delayMs } = step
    const { locks, timeIn } = this.#options
    const record = locks.recordOf(shard)
    if (record?.parts.has(id)) return resultOf(StepOutcome.conflict)
    const footprint = this.#withResults(step.footprint)
    const refusal = this.#refusal(shard, footprint, id)
    if (refusal !== null) return refusal
    const count = record?.parts.size ?? 0
    if (count >= maxParts || (count > 0 && record!.partBytes + bytesOf(footprint) > maxPartBytes))
      return resultOf(StepOutcome.full)
    const { reads, writes, ranges } = footprint
    const part = { id, dueMs: timeIn(shard) + delayMs, home, generation, reads, writes, ranges }
    locks.lock(shard, part)
    this.#modify(shard, (mutable) => mutable.addPart(part))
    return resultOf(StepOutcome.done)
  }

  commit(home: number, { prepared, parts }: CommitStep): CommandResult {
    const { locks, values, serves, write, timeIn, revisionOf } = this.#options
    if (!parts.every(({ shard }) => serves(shard))) return resultOf(StepOutcome.moved)
    if (prepared !== null) {
      const { generation = 0, commits } = locks.recordOf(home) ?? {}
      if (generation !== prepared.generation) return resultOf(StepOutcome.aborted, generation)
      if (commits !== undefined && commits.size >= maxCommitRecords) return resultOf(StepOutcome.full)
    }
    const revisions: number[] = []
    const footprints = parts.map(({ footprint }) => this.#withResults(footprint))
    for (const [at, footprint] of footprints.entries()) {
      const { shard } = parts[at]!
      const refusal = this.#refusal(shard, footprint, prepared?.id ?? null)
      if (refusal !== null) return refusal
      for (const { name, fingerprint } of footprint.reads) if (fingerprint) revisions.push(values.get(name)!.revision)
    }
    for (const [at, { shard }] of parts.entries()) write(shard, footprints[at]!.writes)
    // A part without writes needs no record: releasing its locks is the same for a commit and an abort.
    if (prepared !== null && prepared.shards.length > 0) {
      const { id, shards } = prepared
      this.#modify(home, ({ commits }) => commits.set(id, { id, dueMs: timeIn(home) + recoveryDelayMs, shards }))
    }
    if (revisions.length === 0) return resultOf(StepOutcome.done, revisionOf(home))
    const body = writeNumbers(new Writer(16), revisions).view()
    return { status: CommandStatus.ok, version: StepOutcome.done, revision: revisionOf(home), body }
  }

  /** Applies or discards a prepared part. Does nothing if the part has been resolved already, or was never prepared. */
  resolve(shard: number, id: string, isCommitted: boolean): void {
    const { locks, pins, write } = this.#options
    const part = locks.recordOf(shard)?.parts.get(id)
    if (part === undefined) return
    locks.unlock(shard, id)
    this.#modify(shard, (record) => record.removePart(part))
    if (isCommitted) pins.onCommitted(shard, part, write(shard, part.writes))
  }

  inquire(home: number, id: string, generation: number): CommandResult {
    const record = this.#options.locks.recordOf(home)
    if (record?.commits.has(id)) return resultOf(StepOutcome.done)
    if ((record?.generation ?? 0) === generation) this.#modify(home, (mutable) => mutable.generation++)
    return resultOf(StepOutcome.aborted)
  }

  #answerInquiry(home: number, id: string, generation: number): CommandResult {
    const result = this.inquire(home, id, generation)
    if (result.version === StepOutcome.aborted) this.assertAborted(home, id, generation)
    return result
  }

  /** Throws InvariantError if the stored record says that a transaction has committed, or would let it commit now. */
  assertAborted(home: number, id: string, generation: number): void {
    const record = this.#options.locks.recordOf(home)
    invariant(
      !record?.commits.has(id) && (record?.generation ?? 0) !== generation,
      'A transaction that is reported as aborted must be unable to commit',
    )
  }

  /**
   * Checks that what a transaction has read is unchanged, and that no other is about to write it. Returns null if so,
   * and otherwise the contended key, which is empty if it is unknown. It changes nothing.
   */
  validate({ shards, id, reads, ranges }: Validation): string | null {
    const { locks, recentWrites } = this.#options
    const name = this.#changedKey(reads) ?? locks.find(shards, { reads, writes: [], ranges }, id)?.name
    if (name !== undefined) return name
    // An absent key has no revision that would show that it was created and deleted in between.
    const absent = new Map(reads.filter(({ revision }) => revision === 0).map((read) => [read.name, read.index]))
    if (absent.size === 0 && ranges.length === 0) return null
    let firstIndex = Math.min(...ranges.map(({ index }) => index))
    for (const index of absent.values()) firstIndex = Math.min(firstIndex, index)
    return recentWrites.find(
      firstIndex,
      (written, index) =>
        index > (absent.get(written) ?? index) ||
        ranges.some((range) => index > range.index && contains(range, written)),
    )
  }

  #changedKey(reads: readonly KeyRead[]): string | undefined {
    const { values } = this.#options
    return reads.find(({ name, revision, fingerprint }) => {
      const record = values.get(name)
      return fingerprint ? !record || fingerprintOf(record) !== fingerprint : (record?.revision ?? 0) !== revision
    })?.name
  }

  /** Replaces each sum with a put of its result. A sum that has no result remains. */
  #withResults(footprint: Footprint): Footprint {
    if (!footprint.writes.some(isSum)) return footprint
    const writes = footprint.writes.map((write): KeyWrite => {
      if (!write.isSum) return write
      const before = this.#options.values.get(write.name)
      const result = addInteger(before?.value, parseInteger(write.value!)!)
      if (typeof result === 'string') return write
      return { ...write, value: formatInteger(result), expiry: before ? keepExpiry : write.expiry, isSum: false }
    })
    return { ...footprint, writes }
  }

  /** Returns the result for a footprint that cannot be prepared or committed now, or null if it can. */
  #refusal(shard: number, footprint: Footprint, ownId: string | null): CommandResult | null {
    const { guards, locks, leaseRefusal } = this.#options
    const name = this.#changedKey(footprint.reads) ?? locks.find([shard], footprint, ownId)?.name
    if (name !== undefined) return resultFor(StepOutcome.conflict, name)
    for (const write of footprint.writes) {
      const bypass = write.viewLength === undefined ? null : guards.refusal(write.name, write.viewLength)
      if (bypass !== null) return bypass
      if (write.isSum) return resultFor(StepOutcome.sumRefused, write.name)
    }
    const refusal = leaseRefusal(shard, footprint.writes)
    if (refusal === null) return null
    return resultOf(refusal.status === CommandStatus.leaseLost ? StepOutcome.leaseLost : StepOutcome.leaseFull)
  }

  /** Modifies a shard's record, in place unless a flush shares it. Only `forgotten` commit records may go. */
  #modify(shard: number, change: (record: TransactionsRecord) => void, forgotten = 0): void {
    const { store, locks } = this.#options
    const slot = store.slot(shardPrefix(shard, RecordType.transactions))
    const before = slot.record as TransactionsRecord | null
    const record = before === null ? new TransactionsRecord() : store.isMutable(slot) ? before : before.copy()
    const generation = before?.generation ?? 0
    const commits = before?.commits.size ?? 0
    change(record)
    invariant(record.generation >= generation, "A shard's generation of transactions must not fall")
    invariant(record.commits.size >= commits - forgotten, 'A commit record must stay until it is forgotten')
    locks.assertDerivedFrom(shard, record)
    store.put(slot, record.isEmpty ? null : record)
  }
}

function resultFor(outcome: StepOutcome, name: string): CommandResult {
  return { status: CommandStatus.ok, version: outcome, revision: 0, body: fromLatin1(name) }
}

function resultOf(outcome: StepOutcome, revision = 0): CommandResult {
  return { status: CommandStatus.ok, version: outcome, revision }
}
