/**
 * ClientWrites turns a client's writes into operations for the groups that own their shards.
 *
 * Invariant: a write is sent only after its leases have been registered with its shard.
 */

import { fromLatin1 } from '../../base/bytes.js'
import type { CallLimit } from '../../base/store-work.js'
import { expiryOf, type ShardTransaction } from '../../kv/calls/kv-arguments.js'
import { stepOptions, withCopiedFence } from '../../kv/calls/kv-conveniences.js'
import type { LeaseHandle } from '../../kv/calls/lease-handle.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { CheckedTransaction, StoreArguments } from '../../kv/calls/store-arguments.js'
import type { GuardBackend } from '../../kv/guard-backend.js'
import type { FenceOptions, PutOptions, WaitOptions, WriteOptions } from '../../kv/kv.js'
import { CommandType, encodeGuardChange } from '../../protocol/entries/command.js'
import type { WantedLifetime } from '../../protocol/entries/expiry.js'
import { encodeTransaction } from '../../protocol/entries/transaction.js'
import { textRangeOf } from '../../protocol/keys/footprint.js'
import { shardOf, shardsOfRange } from '../../protocol/keys/sharding.js'
import type { OperationSender, SenderOptions } from './operation-sender.js'
import { commonShard, JoinedError, keysIn, WriteOperation, type WriteOutcome, type WriteSpec } from './operations.js'

const noKey = new Uint8Array(0)

export class ClientWrites {
  readonly #options: SenderOptions
  readonly #sender: OperationSender
  readonly #arguments: StoreArguments
  readonly #closed: AbortSignal
  /** Counts the values that wait for the registration of a lease. */
  readonly #waiting: CallLimit

  constructor(
    options: SenderOptions,
    sender: OperationSender,
    storeArguments: StoreArguments,
    closed: AbortSignal,
    waiting: CallLimit,
  ) {
    this.#options = options
    this.#sender = sender
    this.#arguments = storeArguments
    this.#closed = closed
    this.#waiting = waiting
  }

  write(spec: WriteSpec, options: WaitOptions): Promise<WriteOutcome> {
    const group = this.#options.router.groupOf(spec.shard)
    return this.#sender.send(new WriteOperation(group, spec), options)
  }

  /** Each shard gets a command of its own, so that none is missed while it moves to another group. */
  readonly changeGuard: GuardBackend = ({ prefix, revision }, isSet, wait) => {
    const key = fromLatin1(prefix)
    const value = encodeGuardChange(isSet, revision)
    const shards = shardsOfRange(textRangeOf(rangeOf({ prefix: key })), this.#options.router.shards)
    return Promise.all(shards.map((shard) => this.write({ type: CommandType.guard, shard, key, value }, wait)))
  }

  writeKey(
    type: CommandType,
    key: Uint8Array,
    value: Uint8Array | null,
    options: WriteOptions,
    expiry?: WantedLifetime,
  ): Promise<WriteOutcome> {
    this.#arguments.checkConditions(options)
    const { ifVersion, ifRevision } = options
    const shard = shardOf(key, this.#options.router.shards)
    const fence = this.#arguments.fence(options, shard)
    return this.write({ type, shard, key, value, ifVersion, ifRevision, fence, lifetime: expiry }, options)
  }

  /** Writes a key that may have a TTL or a lease. It is not `async`, which would cost each put another promise. */
  writeExpiring(type: CommandType, key: Uint8Array, value: Uint8Array, options: PutOptions): Promise<WriteOutcome> {
    const expiry = expiryOf(options)
    if (options.lease !== undefined) {
      const leases = this.#arguments.leases(options)
      const shard = shardOf(key, this.#options.router.shards)
      if (!areLeasesRegistered(leases, shard))
        return this.#waiting
          .during(0, value.length, () => this.#attach(leases, [key], options))
          .then((rest) => this.writeKey(type, key, value, rest, expiry))
    }
    return this.writeKey(type, key, value, options, expiry)
  }

  transact(checked: CheckedTransaction, options: FenceOptions): Promise<WriteOutcome> {
    return areLeasesRegistered(checked.leases, checked.shard)
      ? this.#sendTransaction(checked, options)
      : this.#attachAndTransact(checked, options)
  }

  #sendTransaction({ shard, transaction }: ShardTransaction, options: FenceOptions): Promise<WriteOutcome> {
    const fence = this.#arguments.fence(options, shard)
    const value = encodeTransaction(transaction)
    return this.write({ type: CommandType.transaction, shard, key: noKey, value, fence }, options)
  }

  async #attachAndTransact({ leases, transaction }: CheckedTransaction, options: FenceOptions): Promise<WriteOutcome> {
    const keys = keysIn(transaction)
    const bytes = transaction.branches.flat().reduce((sum, { value }) => sum + (value?.length ?? 0), 0)
    const remaining = await this.#waiting.during(0, bytes, () => this.#attach(leases, keys, options))
    // The node may have joined its cluster in the meantime, and learned another number of shards.
    return this.#sendTransaction({ shard: commonShard(keys, this.#options.router.shards), transaction }, remaining)
  }

  /**
   * Registers leases with the shard of these keys, so that the keys can be attached to them. Resolves to the options
   * for the next step, whose timeout is the time that remains.
   */
  async #attach<Options extends WaitOptions>(
    leases: readonly LeaseHandle[],
    keys: readonly Uint8Array[],
    options: Options,
  ): Promise<Options> {
    const next = stepOptions(this.#options, withCopiedFence(options))
    try {
      for (const lease of leases) await lease.attach(commonShard(keys, this.#options.router.shards), next())
    } catch (error) {
      if (error instanceof JoinedError) return this.#attach(leases, keys, next())
      // If the node was closed, report that: the lease's own error does not say why it could not be registered.
      this.#closed.throwIfAborted()
      throw error
    }
    return next()
  }
}

/** Whether all leases are registered with the shard. The write is then queued in the same tick, like any other. */
function areLeasesRegistered(leases: readonly LeaseHandle[], shard: number): boolean {
  return leases.every((lease) => lease.isRegisteredIn(shard))
}
