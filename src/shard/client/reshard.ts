/**
 * Corrects the shard of an operation that was requested before the node knew how many shards its cluster has.
 *
 * Invariant: the operation has never been sent, so no group has seen its old shard.
 */
import { crossShard } from '../../kv/calls/kv-arguments.js'
import { CommandType, metaShard } from '../../protocol/entries/command.js'
import { readTransaction, type Transaction } from '../../protocol/entries/transaction.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import { JoinedError, type Operation, shardOfOperation } from './operations.js'

/**
 * Computes the shard of an operation from its keys again. Throws InvalidArgumentError if the keys are in several of the
 * cluster's shards, and JoinedError for an operation that names shards but no keys: a scan or a lease command.
 */
export function recomputeShard(operation: Operation, shards: number): void {
  if (shardOfOperation(operation) === metaShard) return
  if (operation.kind === 'read') operation.shard = shardOf(operation.key, shards)
  else if (operation.kind === 'ttl') {
    const { key } = operation.request
    operation.request = { shard: shardOf(key, shards), key }
  } else if (operation.kind === 'write' && operation.type !== CommandType.lease) {
    const { type, key, value, fence } = operation
    const keys = type === CommandType.transaction ? keysIn(readTransaction(value!)) : [key]
    operation.shard = commonShard(fence === undefined ? keys : [...keys, fence.key], shards)
  } else throw new JoinedError()
}

/** Returns the keys of a transaction's conditions and operations. */
export function keysIn({ compares, branches }: Transaction): Uint8Array[] {
  return [...compares, ...branches.flat()].map(({ key }) => key)
}

/** Returns the shard of keys that must share one. Throws InvalidArgumentError if they do not. */
export function commonShard(keys: readonly Uint8Array[], shards: number): number {
  const shard = shardOf(keys[0]!, shards)
  if (keys.every((key) => shardOf(key, shards) === shard)) return shard
  throw crossShard(`The keys of this write are in several of the cluster's ${shards} shards`)
}
