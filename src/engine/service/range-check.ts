/**
 * RangeCheck lets a transaction that has scanned commit in one log entry. The state machine cannot iterate, so the
 * leader checks the ranges right before it proposes the commit. If that entry commits, exactly the entries that are
 * in the leader's log now precede it.
 *
 * Invariants:
 * 1. An instance serves one batch, and nothing is applied or proposed between its checks and the batch's proposal.
 * 2. A write that has not been applied yet counts as done. A resolve names no key, but its part is either locked
 *    already, or is itself among the unapplied entries.
 */
import { toLatin1 } from '../../base/bytes.js'
import { type CommandInBatch, CommandType, isBatchEntry, readBatch } from '../../protocol/entries/command.js'
import { partsOf, readStep, StepMark } from '../../protocol/entries/commit-step.js'
import { ExpiryKind, isExpiryEntry, readExpiryEntry } from '../../protocol/entries/expiry-entry.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../protocol/entries/move-entry.js'
import { isRestoreEntry } from '../../protocol/entries/restore-entry.js'
import { contains, type RangeRead } from '../../protocol/keys/footprint.js'
import { isRevocation } from '../machine/transactions/key-locks.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport } from '../served-replica.js'

/** A key, the keys that a lease has when it ends, or null for any key. */
type PendingWrite = string | { readonly shard: number; readonly lease: string } | null

/** Entries are decoded only if a range meets them, and then once. */
const decoded = new WeakMap<Uint8Array, readonly PendingWrite[]>()

export class RangeCheck {
  readonly #replica: ServedReplica
  readonly #commands: readonly CommandInBatch[]
  readonly #shards: number
  /** The writes of the unapplied entries, and of the batch's commands before `#next`. */
  #writes: PendingWrite[] | undefined
  #next = 0
  #lockedShards: number[] | undefined

  constructor(replica: ServedReplica, commands: readonly CommandInBatch[], shards: number) {
    this.#replica = replica
    this.#commands = commands
    this.#shards = shards
  }

  /**
   * Returns null if the ranges of a command will be unchanged when it is applied. Otherwise it returns the contended
   * key, which is empty if it is unknown. Commands must be checked in order, each after the earlier ones were marked.
   */
  findChange(command: CommandInBatch, ranges: readonly RangeRead[]): string | null {
    const { transactions, expiries, locks } = this.#replica.machine
    const isInRange = (name: string) => ranges.some((range) => contains(range, name))
    const find = () => {
      for (const write of this.writesBefore(command)) {
        if (write === null) return ''
        const names = typeof write === 'string' ? [write] : (expiries.lease(write.shard, write.lease)?.keys ?? [])
        for (const name of names) if (isInRange(name)) return name
      }
      this.#lockedShards ??= [...Array(this.#shards).keys()].filter((shard) => locks.hasAny(shard))
      return transactions.validate({ shards: this.#lockedShards, id: null, reads: [], ranges })
    }
    const [name] = readOrReport(this.#replica, () => [find()] as const) ?? ['']
    return name
  }

  writesBefore(command: CommandInBatch): readonly PendingWrite[] {
    this.#writes ??= this.#replica.unappliedEntries()?.flatMap((data) => {
      if (!decoded.has(data)) decoded.set(data, this.writesOfEntry(data))
      return decoded.get(data)!
    }) ?? [null]
    while (this.#commands[this.#next] !== command)
      for (const write of this.writesOfCommand(this.#commands[this.#next++]!)) this.#writes.push(write)
    return this.#writes
  }

  writesOfEntry(data: Uint8Array): readonly PendingWrite[] {
    if (isBatchEntry(data)) return readBatch(data).commands.flatMap((command) => this.writesOfCommand(command))
    if (isExpiryEntry(data))
      return readExpiryEntry(data)
        .items.filter(({ kind }) => kind !== ExpiryKind.session)
        .map(({ kind, shard, id }) => (kind === ExpiryKind.key ? toLatin1(id) : { shard, lease: toLatin1(id) }))
    // After a freeze, another group may write the shard.
    return isRestoreEntry(data) || (isMoveEntry(data) && readMoveEntry(data).action === MoveAction.freeze) ? [null] : []
  }

  writesOfCommand(command: CommandInBatch): readonly PendingWrite[] {
    const { type, shard } = command
    if (type === CommandType.lease) return isRevocation(command) ? [{ shard, lease: command.keyText }] : []
    if (type === CommandType.guard) return []
    if (type !== CommandType.step) return this.#replica.machine.locks.accessOf(command).writes.map(({ name }) => name)
    const parts = command.value![0] === StepMark.none ? partsOf(readStep(command.value!), shard) : []
    return parts.flatMap(({ footprint }) => footprint.writes.map(({ name }) => name))
  }
}
