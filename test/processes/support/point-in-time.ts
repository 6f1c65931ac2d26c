/**
 * The judge of backups: each must be what a client would have read, had it read all keys at once at some time while the
 * backup was taken.
 *
 * Invariant: nothing in a backup was asked for later than that time, and nothing that it lacks was answered before.
 */
import type { KV } from '../../../src/index.js'
import { History, type Operation, recordHistory } from '../../../src/testing/history.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'

/** What a backup holds, and when it was taken by the clock of the history. */
export interface Moment {
  readonly reads: readonly Operation[]
  readonly startMs: number
  readonly endMs: number
}

/** Reads what was restored. */
export async function readRestored(kv: KV, keys: readonly string[]): Promise<readonly Operation[]> {
  const history = new History()
  await recordHistory(kv, history, 'backup').getMany(keys)
  return history.operations
}

/**
 * Throws unless the history is linearizable, with each of the moments in it. The value of each write must be its own.
 */
export function assertMoments(operations: readonly Operation[], moments: readonly Moment[]): void {
  assertLinearizable([...operations, ...moments.flatMap((moment) => placedReads(operations, moment))])
}

function placedReads(operations: readonly Operation[], { reads, startMs, endMs }: Moment): Operation[] {
  const found = new Map(reads.map((read) => [read.key, read]))
  let call = startMs
  let ret = endMs
  for (const operation of operations) {
    const { key, op, value, revision, result } = operation
    const read = found.get(key)
    // Of a key that is absent nobody can say which deletion that was.
    if (read?.revision === undefined) continue
    const isWrite = op !== 'get' && (result === 'ok' || result === 'unknown')
    const isIn = revision === undefined ? op === 'put' && value === read.value : revision <= read.revision
    if (isWrite && isIn) call = Math.max(call, operation.call)
    if (result === 'ok' && revision !== undefined && !isIn) ret = Math.min(ret, operation.ret!)
  }
  if (call > ret) {
    const asked = operations.find((operation) => operation.call === call)
    const told = operations.find((operation) => operation.ret === ret)
    throw new Error(
      `a backup is no moment: it lacks ${JSON.stringify(told)}, answered before ${JSON.stringify(asked) ?? 'it began'}`,
    )
  }
  return reads.map((read) => ({ ...read, call, ret }))
}
