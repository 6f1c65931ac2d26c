/**
 * What a store knows about the queue entries of locks (lock/queue-entries.ts). It may answer the put of a new entry with
 * the length of the queue, which saves an uncontended caller a read.
 *
 * Invariants:
 * 1. The length counts the keys with `rivalsPrefixOf` in one state, which contains the new entry.
 * 2. It is optional. Without it, the caller reads the queue.
 */

export const entryKeySuffix = /#(?:lock|door|permit)\/[0-9a-f]{32}[xs]$/

/** A reply has one byte for the length. */
export const maxQueueLength = 255

/** It is registered, because the locks may come from another copy of the package than the store. */
const queueLength = Symbol.for('quorate.queueLength')

/** Adds the length to the result of a put. */
export function withQueueLength<Result extends object>(result: Result, length: number): Result {
  return Object.assign(result, { [queueLength]: length })
}

/** Returns Infinity if the store has not reported a length. */
export function queueLengthOf(result: object): number {
  return (result as { readonly [queueLength]?: number })[queueLength] ?? Number.POSITIVE_INFINITY
}

/**
 * For the key with which a caller joins a queue, returns the prefix of all entries that can block it. For a semaphore,
 * that covers the waiters and the permits.
 */
export function rivalsPrefixOf(key: string): string | undefined {
  if (!entryKeySuffix.test(key)) return undefined
  const kindAt = key.lastIndexOf('#') + 1
  if (key.startsWith('lock/', kindAt)) return key.slice(0, kindAt + 'lock/'.length)
  return key.startsWith('door/', kindAt) ? key.slice(0, kindAt) : undefined
}
