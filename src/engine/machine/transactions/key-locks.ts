/**
 * KeyLocks knows which keys and ranges the prepared parts of a group's shards have locked, and who waits for them. A
 * part locks the keys that it writes exclusively, and shares the lock on what it has read.
 *
 * Invariants:
 * 1. The locks are derived from the shards' records, on first use. They are the same on every replica.
 * 2. A shard that the group does not serve has no locks here.
 * 3. Waiters are called only by `wake`, never while an entry is being applied.
 */

import { toLatin1 } from '../../../base/bytes.js'
import { type CommandInBatch, CommandType, readLeaseAction } from '../../../protocol/entries/command.js'
import { LeaseAction } from '../../../protocol/entries/expiry.js'
import { readTransaction, StepKind } from '../../../protocol/entries/transaction.js'
import type { PreparedPart } from '../../../protocol/entries/unfinished-transactions.js'
import { type Access, AccessTable, accessOf, contains, type TextRange } from '../../../protocol/keys/footprint.js'
import { invariant } from '../../../raft/invariant.js'
import { recordPrefixLength } from '../../storage/state/state-layout.js'
import type { StateStore } from '../../storage/state/state-store.js'
import type { ExpiryIndex } from '../expiry-index.js'
import { RecordType, shardPrefix } from '../records/records.js'
import type { TransactionsRecord } from '../records/transactions-record.js'

export interface KeyLocksOptions {
  readonly store: StateStore
  readonly expiries: ExpiryIndex
  readonly serves: (shard: number) => boolean
}

/** A prepared part that is in the way of a call, and the key that they share. */
export interface Lock {
  readonly holder: PreparedPart
  readonly name: string
}

interface ShardLocks {
  readonly parts: Map<string, PreparedPart>
  readonly table: AccessTable<PreparedPart>
}

const always = () => true

export class KeyLocks {
  readonly #options: KeyLocksOptions
  readonly #shards = new Map<number, ShardLocks>()
  readonly #waiting = new Map<PreparedPart, Set<() => void>>()
  #unblocked: Set<() => void>[] = []

  constructor(options: KeyLocksOptions) {
    this.#options = options
  }

  /** Returns the shard's unfinished transactions, or undefined if it has none. */
  recordOf(shard: number): TransactionsRecord | undefined {
    return this.#options.store.get(shardPrefix(shard, RecordType.transactions)) as TransactionsRecord | undefined
  }

  #of(shard: number): ShardLocks {
    let locks = this.#shards.get(shard)
    if (locks === undefined) {
      const parts = new Map(this.#options.serves(shard) ? this.recordOf(shard)?.parts : undefined)
      locks = { parts, table: new AccessTable() }
      for (const part of parts.values()) locks.table.add(part)
      this.#shards.set(shard, locks)
    }
    return locks
  }

  hasAny(shard: number): boolean {
    return this.#of(shard).parts.size > 0
  }

  /** Call it before the part is added to the shard's record. */
  lock(shard: number, part: PreparedPart): void {
    const { parts, table } = this.#of(shard)
    parts.set(part.id, part)
    table.add(part)
  }

  /** Call it before the part is removed from the shard's record. */
  unlock(shard: number, id: string): void {
    const { parts, table } = this.#of(shard)
    const part = parts.get(id)
    invariant(part !== undefined, 'A prepared part must hold its locks until it is resolved')
    parts.delete(id)
    table.remove(part)
    this.#unblock(part)
  }

  /** Throws InvariantError unless a served shard has locks for as many parts as its record lists. */
  assertDerivedFrom(shard: number, { parts }: TransactionsRecord): void {
    invariant(this.#of(shard).parts.size === parts.size, "A shard's locks must be those of its prepared parts")
  }

  /** Throws InvariantError if a part has read, scanned or will write the value with this store key. */
  assertUnlocked(shard: number, valueKey: string): void {
    const { parts, table } = this.#of(shard)
    if (parts.size === 0) return
    const lock = table.findConflict(accessOf([], [valueKey.slice(recordPrefixLength)]), always)
    invariant(lock === undefined, 'A command or an expiry must not change a locked key')
  }

  /** Returns a lock that conflicts with `access` in one of the shards, apart from those of the attempt `ownId`. */
  find(shards: readonly number[], access: Access, ownId: string | null = null): Lock | undefined {
    for (const shard of shards) {
      const { parts, table } = this.#of(shard)
      const lock = parts.size === 0 ? undefined : table.findConflict(access, ({ id }) => id !== ownId)
      if (lock !== undefined) return lock
    }
    return undefined
  }

  /** Returns the lock that a read of a key must wait for: the transaction may have committed already. */
  findForRead(shard: number, key: Uint8Array): Lock | undefined {
    const { parts, table } = this.#of(shard)
    if (parts.size === 0) return undefined
    const name = toLatin1(key)
    const holder = table.findWriter(name, always)
    return holder && { holder, name }
  }

  /** Returns the first exclusive lock in a range, in the direction of a scan. */
  findForScan(shards: readonly number[], range: TextRange, reverse: boolean): Lock | undefined {
    let first: Lock | undefined
    for (const shard of shards) {
      const { table } = this.#of(shard)
      for (const name of table.writtenKeys)
        if (contains(range, name) && (first === undefined || name < first.name !== reverse))
          first = { holder: table.findWriter(name, always)!, name }
    }
    return first
  }

  /** Returns one exclusive lock of each part in a shard that writes a matching key. */
  findWriters(shard: number, matches: (name: string) => boolean): Lock[] {
    return [...this.#of(shard).parts.values()].flatMap((holder) => {
      const write = holder.writes.find(({ name }) => matches(name))
      return write === undefined ? [] : [{ holder, name: write.name }]
    })
  }

  /** Returns the lock that a command must wait for. A commit step or the change of a guard never waits. */
  findForCommand(command: CommandInBatch): Lock | undefined {
    const { shard, type } = command
    if (!this.hasAny(shard) || type === CommandType.step || type === CommandType.guard) return undefined
    if (type !== CommandType.lease) return this.find([shard], this.accessOf(command))
    return isRevocation(command) ? this.findForLease(shard, command.keyText) : undefined
  }

  /** Returns a lock that keeps a lease from ending: one on a key of the lease, or on a key that is to be attached. */
  findForLease(shard: number, id: string): Lock | undefined {
    if (!this.hasAny(shard)) return undefined
    for (const holder of this.#of(shard).parts.values()) {
      const write = holder.writes.find(({ expiry }) => typeof expiry === 'object' && toLatin1(expiry) === id)
      if (write !== undefined) return { holder, name: write.name }
    }
    return this.find([shard], this.accessOfLease(shard, id))
  }

  /** Returns the keys that a command other than a commit step may read and write. */
  accessOf(command: CommandInBatch): Access {
    const { type, fence } = command
    if (type === CommandType.lease) return this.accessOfLease(command.shard, command.keyText)
    const reads = fence === undefined ? [] : [toLatin1(fence.key)]
    if (type !== CommandType.transaction) return accessOf(reads, [command.keyText])
    const { compares, branches } = readTransaction(command.value!)
    const writes: string[] = []
    for (const { key } of compares) reads.push(toLatin1(key))
    for (const { kind, key } of branches.flat()) (kind === StepKind.get ? reads : writes).push(toLatin1(key))
    return accessOf(reads, writes)
  }

  /** Returns the keys that the end of a lease deletes. */
  accessOfLease(shard: number, id: string): Access {
    return accessOf([], [...(this.#options.expiries.lease(shard, id)?.keys ?? [])])
  }

  /** Registers a callback for when a lock is gone. Returns a function that cancels it. */
  whenUnlocked({ holder }: Lock, callback: () => void): () => void {
    const callbacks = this.#waiting.getOrInsertComputed(holder, () => new Set()).add(callback)
    return () => callbacks.delete(callback)
  }

  #unblock(part: PreparedPart): void {
    const callbacks = this.#waiting.get(part)
    if (callbacks === undefined) return
    this.#waiting.delete(part)
    this.#unblocked.push(callbacks)
  }

  /** Calls the callbacks whose locks were removed by the entries applied so far. */
  wake(): void {
    if (this.#unblocked.length === 0) return
    for (const callbacks of this.#unblocked.splice(0)) for (const callback of callbacks) callback()
  }

  /** Drops the locks of a shard whose ownership has changed. */
  invalidateShard(shard: number): void {
    for (const part of this.#shards.get(shard)?.parts.values() ?? []) this.#unblock(part)
    this.#shards.delete(shard)
  }

  /** Drops all locks after a Raft snapshot has replaced the state. */
  invalidate(): void {
    for (const shard of [...this.#shards.keys()]) this.invalidateShard(shard)
  }
}

export function isRevocation({ value }: CommandInBatch): boolean {
  return readLeaseAction(value!).action === LeaseAction.revoke
}
