/**
 * Divides the operations that are queued for a group into requests.
 *
 * Invariants:
 * 1. A request is limited in operations and in bytes. A single larger operation is sent alone.
 * 2. All writes of a request have the same session start.
 * 3. Operations on the same shard keep their order, except that one that has met a lock may be overtaken.
 */
import { toLatin1 } from '../../base/bytes.js'
import { type Operation, shardOfOperation, sizeOf } from './operations.js'

const sessionStartOf = (operation: Operation): number => (operation.kind === 'write' ? operation.sessionStart : 0)

const isBlocked = (operation: Operation): boolean => operation.isBlocked

const maxOperationsPerRequest = 4096
/** A write request becomes one log entry, and a follower hears no heartbeat while an entry crosses a thin link. */
export const maxBytesPerRequest = 128 * 1024

/** Splits operations into requests of limited size, each with one session start. Settled operations are skipped. */
export function splitIntoRequests(
  operations: readonly Operation[],
): { operations: readonly Operation[]; bytes: number }[] {
  const result: { operations: readonly Operation[]; bytes: number }[] = []
  let current: Operation[] = []
  let bytes = 0
  for (const operation of operations) {
    if (operation.settled) continue
    const size = sizeOf(operation)
    const isFull = current.length >= maxOperationsPerRequest || bytes + size > maxBytesPerRequest
    if (current.length > 0 && (isFull || sessionStartOf(operation) !== sessionStartOf(current[0]!))) {
      result.push({ operations: current, bytes })
      current = []
      bytes = 0
    }
    current.push(operation)
    bytes += size
  }
  if (current.length > 0) result.push({ operations: current, bytes })
  return result
}

/**
 * Puts the operations of each moving shard, and those that wait for a lock on each key, into a list of their own, so
 * that they delay no other operation.
 */
export function separateWaiting(
  operations: readonly Operation[],
  movingShards: ReadonlySet<number>,
): readonly (readonly Operation[])[] {
  if (movingShards.size === 0 && !operations.some(isBlocked)) return [operations]
  const lists = new Map<string | number | null, Operation[]>()
  for (const operation of operations) {
    const shard = shardOfOperation(operation)
    let key: string | number | null = shard !== null && movingShards.has(shard) ? shard : null
    if (operation.isBlocked && 'key' in operation) key = `${shard} ${toLatin1(operation.key)}`
    const list = lists.get(key)
    if (list === undefined) lists.set(key, [operation])
    else list.push(operation)
  }
  return [...lists.values()]
}
