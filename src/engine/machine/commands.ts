/**
 * Commands executes the commands of a batch, after their session has found that they are not duplicates.
 *
 * Invariants:
 * 1. A shard's revision increases by one for each command that changes the shard, however many keys it writes. It never
 *    decreases, even on deletes.
 * 2. A key's version is 1 on creation, and increases by one with each write.
 * 3. Commands are atomic. The total size of result bodies is limited per batch and per session. A command beyond that
 *    limit is not executed on any replica, and its client retries it.
 */

import { maxTextBytes, toLatin1 } from '../../base/bytes.js'
import {
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
  lockedVersion,
  readGuardChange,
  readLeaseAction,
} from '../../protocol/entries/command.js'
import { StepOutcome } from '../../protocol/entries/commit-step.js'
import { LeaseAction } from '../../protocol/entries/expiry.js'
import { addInteger, decodeInteger, formatInteger } from '../../protocol/entries/integer.js'
import {
  maxResultBytes,
  readTransaction,
  runTransaction,
  StepKind,
  type Transaction,
} from '../../protocol/entries/transaction.js'
import { keepExpiry } from '../../protocol/keys/footprint.js'
import { invariant } from '../../raft/invariant.js'
import type { Slot } from '../storage/state/record-table.js'
import type { ExpiryIndex } from './expiry-index.js'
import type { Guards } from './guards.js'
import type { KeyWriter } from './key-writer.js'
import type { SessionRecord } from './records/session-record.js'
import { ValueRecord } from './records/value-record.js'
import type { Restoration } from './restoration.js'
import { retryResult } from './sessions.js'
import { incrementRevision, type ShardState, type ShardStates } from './shard-states.js'
import type { KeyLocks } from './transactions/key-locks.js'
import type { Transactions } from './transactions/transactions.js'
import type { Values } from './values.js'

/**
 * The limit for the result bodies of one batch, and for those that a session's record retains. A single body of the
 * maximum size is always allowed.
 */
const maxBodyBytes = 2 * maxResultBytes
const lockedResult: CommandResult = { status: CommandStatus.again, version: lockedVersion, revision: 0 }
const absentKey = { version: 0, revision: 0 }

interface MachineParts {
  readonly expiries: ExpiryIndex
  readonly guards: Guards
  readonly locks: KeyLocks
  readonly restoration: Restoration
  readonly transactions: Transactions
}

export class Commands {
  readonly #shards: ShardStates
  readonly #values: Values
  readonly #writer: KeyWriter
  readonly #machine: MachineParts
  /** The total size of the result bodies in the batch that is being applied. */
  #bodyBytes = 0

  constructor(shards: ShardStates, values: Values, writer: KeyWriter, machine: MachineParts) {
    this.#shards = shards
    this.#values = values
    this.#writer = writer
    this.#machine = machine
  }

  beginBatch(): void {
    this.#bodyBytes = 0
  }

  readonly execute = (command: CommandInBatch, shard: ShardState, session: SessionRecord): CommandResult => {
    const { revision } = shard
    const result = this.#execute(command, shard, session)
    if (shard.revision !== revision) {
      const isStep = command.type === CommandType.step
      const isDone = result.status === CommandStatus.ok && (!isStep || result.version === StepOutcome.done)
      invariant(isDone, 'A command that is refused must have no effect')
      // A commit takes a revision for each of its parts, and may list a shard twice.
      invariant(isStep || shard.revision === revision + 1, 'A command must take only one revision')
    }
    if (result.body !== undefined) this.#bodyBytes += result.body.length
    return result
  }

  #execute(command: CommandInBatch, shard: ShardState, session: SessionRecord): CommandResult {
    const { type, fence } = command
    if (this.#machine.restoration.isOpen) return retryResult
    if (type === CommandType.step) return this.#machine.transactions.apply(shard.shard, command.value!)
    if (type === CommandType.guard) return this.#changeGuard(shard, command)
    const transaction = type === CommandType.transaction ? readTransaction(command.value!) : undefined
    const name = command.keyText
    const isChecked = command.respectsGuards && this.#machine.guards.size > 0
    const bypass = isChecked ? this.#guardRefusal(type, name, transaction) : null
    if (bypass !== null) return bypass
    if (this.#machine.locks.findForCommand(command) !== undefined) return lockedResult
    if (fence !== undefined) {
      const { version, revision } = this.#values.get(toLatin1(fence.key)) ?? absentKey
      if (revision !== fence.revision) return { status: CommandStatus.fenced, version, revision }
    }
    if (type === CommandType.transaction) return this.#transact(shard, transaction!, session)
    if (type === CommandType.lease) return this.#executeLeaseCommand(shard, command)
    const slot = this.#values.slot(name)
    const before = slot.record as ValueRecord | null
    if (!meetsConditions(command, before)) return refusalFor(before, CommandStatus.conditionFailed)
    switch (type) {
      case CommandType.put:
        return this.#put(shard, command, name, slot)
      case CommandType.delete:
        return this.#delete(shard, slot)
      case CommandType.increment:
        return this.#increment(shard, command, name, slot)
      default:
        return type satisfies never
    }
  }

  #changeGuard({ shard }: ShardState, command: CommandInBatch): CommandResult {
    const { isSet, revision } = readGuardChange(command.value!)
    const guard = { prefix: command.keyText, revision }
    if (isSet) this.#machine.guards.set(shard, guard)
    else this.#machine.guards.lift(guard)
    return { status: CommandStatus.ok, version: 0, revision: 0 }
  }

  /** It does not depend on conditions, so that a call which can bypass an index is refused every time. */
  #guardRefusal(type: CommandType, name: string, transaction: Transaction | undefined): CommandResult | null {
    const { guards } = this.#machine
    if (type === CommandType.put || type === CommandType.increment) return guards.refusal(name)
    for (const steps of transaction?.branches ?? [])
      for (const { kind, key } of steps) {
        const refusal = kind === StepKind.put ? guards.refusal(toLatin1(key)) : null
        if (refusal !== null) return refusal
      }
    return null
  }

  #put(shard: ShardState, command: CommandInBatch, name: string, slot: Slot): CommandResult {
    const before = slot.record as ValueRecord | null
    if (command.expiryRule === 'refuse' && before?.expiry !== undefined) return expiringResult(command.key)
    const isKept = command.expiryRule === 'keep' && before !== null
    const refusal = isKept ? null : this.#writer.attachRefusal(shard, command, before)
    if (refusal !== null) return refusal
    const version = (before?.version ?? 0) + 1
    const revision = incrementRevision(shard)
    const value = command.valueBytes <= maxTextBytes ? command.valueText : command.value!
    const expiry = isKept ? before.expiry : this.#writer.resolveExpiry(shard, name, command.lifetime)
    this.#writer.write(shard, slot, new ValueRecord(version, revision, value, expiry), revision)
    return { status: CommandStatus.ok, version, revision }
  }

  #delete(shard: ShardState, slot: Slot): CommandResult {
    if (slot.record === null) return { status: CommandStatus.absent, version: 0, revision: shard.revision }
    return this.#writer.delete(shard, slot)
  }

  /** The command's TTL or lease applies only if it creates the key. An existing counter keeps its own. */
  #increment(shard: ShardState, command: CommandInBatch, name: string, slot: Slot): CommandResult {
    const before = slot.record as ValueRecord | null
    const sum = addInteger(before?.value, decodeInteger(command.value!))
    if (typeof sum === 'string') return refusalFor(before, CommandStatus[sum])
    const refusal = before === null ? this.#writer.attachRefusal(shard, command, before) : null
    if (refusal !== null) return refusal
    const version = (before?.version ?? 0) + 1
    const revision = incrementRevision(shard)
    const body = formatInteger(sum)
    const expiry = before === null ? this.#writer.resolveExpiry(shard, name, command.lifetime) : before.expiry
    this.#writer.write(shard, slot, new ValueRecord(version, revision, body, expiry), revision)
    return { status: CommandStatus.ok, version, revision, body }
  }

  #transact(shard: ShardState, transaction: Transaction, session: SessionRecord): CommandResult {
    // Most keys are checked, read and written, and each lookup of a key that is not cached would read LevelDB.
    const slots = new Map<string, Slot>()
    const read = (key: string) => {
      let slot = slots.get(key)
      if (slot === undefined) {
        slot = this.#values.slot(key)
        slots.set(key, slot)
      }
      return (slot.record as ValueRecord | null) ?? undefined
    }
    const outcome = runTransaction(transaction, { revision: shard.revision, read })
    if (outcome === null) return { status: CommandStatus.tooLarge, version: 0, revision: 0 }
    const { writes, body, expiringKey } = outcome
    if (expiringKey !== undefined) return expiringResult(expiringKey)
    const bytes = body?.length ?? 0
    if (this.#bodyBytes > 0 && this.#bodyBytes + bytes > maxBodyBytes) return retryResult
    if (writes.size === 0) return { status: CommandStatus.ok, version: 0, revision: shard.revision, body }
    if (session.bodyBytes > 0 && session.bodyBytes + bytes > maxBodyBytes) return retryResult
    const refusal = this.#writer.transactionLeaseRefusal(shard, writes)
    if (refusal !== null) return refusal
    const revision = incrementRevision(shard)
    for (const [key, written] of writes) {
      const lifetime = written?.lifetime
      const expiry = lifetime === keepExpiry ? read(key)!.expiry : this.#writer.resolveExpiry(shard, key, lifetime)
      const record = written && new ValueRecord(written.version, revision, written.value, expiry)
      this.#writer.write(shard, slots.get(key)!, record, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision, body }
  }

  #executeLeaseCommand(shard: ShardState, command: CommandInBatch): CommandResult {
    const { action, ttlMs } = readLeaseAction(command.value!)
    const id = toLatin1(command.key)
    const done: CommandResult = { status: CommandStatus.ok, version: 0, revision: shard.revision }
    const lost: CommandResult = { ...done, status: CommandStatus.leaseLost }
    switch (action) {
      case LeaseAction.grant:
        this.#machine.expiries.grant(shard.shard, id, ttlMs, this.#shards.timeIn(shard))
        return done
      case LeaseAction.renew:
        return this.#machine.expiries.renew(shard.shard, id, this.#shards.timeIn(shard)) ? done : lost
      case LeaseAction.revoke: {
        const lease = this.#machine.expiries.lease(shard.shard, id)
        return lease === undefined ? lost : this.#writer.endLease(shard, id, lease)
      }
      default:
        return action satisfies never
    }
  }
}

export function meetsConditions({ ifVersion, ifRevision }: CommandInBatch, current: ValueRecord | null): boolean {
  if (ifVersion !== undefined && ifVersion !== (current?.version ?? 0)) return false
  return ifRevision === undefined || ifRevision === (current?.revision ?? 0)
}

/** The key is copied, because it is a view of the log entry. */
function expiringResult(key: Uint8Array): CommandResult {
  return { status: CommandStatus.expiring, version: 0, revision: 0, body: new Uint8Array(key) }
}

/** Returns the result of a command that was refused because of a key's current record. */
function refusalFor(current: ValueRecord | null, status: CommandStatus): CommandResult {
  const { version, revision } = current ?? absentKey
  return { status, version, revision }
}
