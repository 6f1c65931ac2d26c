/**
 * Checks that a backup is consistent at a point in time: it must equal an atomic read of all keys at some instant while
 * the backup was being taken.
 *
 * Invariant: no write in the backup was invoked after that instant, and no write missing from it was acknowledged
 * before.
 */
import type { KV } from '../../../src/index.js'
import { History, type Operation, recordHistory } from '../../../src/testing/history.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'

/** The content of a backup, and the interval in which it was taken on the history's clock. */
export interface BackupContent {
  readonly reads: readonly Operation[]
  readonly startMs: number
  readonly endMs: number
}

/** Reads the keys from a restored store, as operations of a history. */
export async function readRestored(kv: KV, keys: readonly string[]): Promise<readonly Operation[]> {
  const history = new History()
  await recordHistory(kv, history, 'backup').getMany(keys)
  return history.operations
}

/**
 * Throws unless the history is linearizable with each backup included as an atomic read. Written values must be unique.
 */
export function assertPointInTime(operations: readonly Operation[], contents: readonly BackupContent[]): void {
  assertLinearizable([...operations, ...contents.flatMap((backup) => timedReads(operations, backup))])
}

function timedReads(operations: readonly Operation[], { reads, startMs, endMs }: BackupContent): Operation[] {
  const found = new Map(reads.map((read) => [read.key, read]))
  let call = startMs
  let ret = endMs
  for (const operation of operations) {
    const { key, op, value, revision, result } = operation
    const read = found.get(key)
    // An absent key has no revision, so it is unknown which delete removed it.
    if (read?.revision === undefined) continue
    const isWrite = op !== 'get' && (result === 'ok' || result === 'unknown')
    const isIn = revision === undefined ? op === 'put' && value === read.value : revision <= read.revision
    if (isWrite && isIn) call = Math.max(call, operation.call)
    if (result === 'ok' && revision !== undefined && !isIn) ret = Math.min(ret, operation.ret!)
  }
  if (call > ret) {
    const invoked = operations.find((operation) => operation.call === call)
    const acknowledged = operations.find((operation) => operation.ret === ret)
    throw new Error(
      `A backup is not a point in time: it lacks ${JSON.stringify(acknowledged)}, acknowledged before ${JSON.stringify(invoked) ?? 'it began'}`,
    )
  }
  return reads.map((read) => ({ ...read, call, ret }))
}
