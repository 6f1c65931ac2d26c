/**
 * OperationMetrics counts the operations of one KV client as its callers see them: their durations, including retries,
 * and their errors.
 *
 * Invariants:
 * 1. Every error belongs to an operation that is counted too.
 * 2. Reads and writes of the meta group are not counted, so an idle node counts nothing, in either thread mode.
 * 3. The numbers of kinds and of error codes are limited.
 */
import { QuorateError } from '../../base/errors.js'
import { Histogram } from '../../base/histogram.js'
import { CommandType, metaShard } from '../../protocol/entries/command.js'
import { JoinedError, type Operation, ShardsMovedError } from './operations.js'

/** An application can abort a call with an error whose code it has invented. */
const maxErrorCodes = 32

/** The operations of one kind. */
export class OperationCounter {
  readonly durations = new Histogram()
  /** By code. The two codes that alerts depend on start at 0, because Prometheus sees no increase in a new series. */
  readonly errors = new Map([
    ['TIMEOUT', 0],
    ['OUTCOME_UNKNOWN', 0],
  ])

  countError(error: unknown): void {
    // The client repeats these operations by itself.
    if (error instanceof ShardsMovedError || error instanceof JoinedError) return
    const { errors } = this
    const hasOwnSeries = error instanceof QuorateError && (errors.has(error.code) || errors.size < maxErrorCodes)
    const code = hasOwnSeries ? error.code : 'other'
    errors.set(code, (errors.get(code) ?? 0) + 1)
  }
}

export class OperationMetrics {
  readonly kinds = {
    get: new OperationCounter(),
    put: new OperationCounter(),
    delete: new OperationCounter(),
    increment: new OperationCounter(),
    batch: new OperationCounter(),
    scan: new OperationCounter(),
    ttl: new OperationCounter(),
    lease: new OperationCounter(),
    transaction: new OperationCounter(),
  }
  /** The attempts of transactions that had a conflict. */
  transactionConflicts = 0

  /** Returns undefined for a long poll, and for a step of a transaction, which is counted as a whole. */
  counterOf(operation: Operation): OperationCounter | undefined {
    const { kinds } = this
    if (operation.kind === 'read') return operation.shard === metaShard ? undefined : kinds.get
    if (operation.kind === 'scan' || operation.kind === 'ttl') return kinds[operation.kind]
    if (operation.kind !== 'write' || operation.shard === metaShard) return undefined
    switch (operation.type) {
      case CommandType.put:
        return kinds.put
      case CommandType.delete:
        return kinds.delete
      case CommandType.increment:
        return kinds.increment
      case CommandType.transaction:
        return kinds.batch
      case CommandType.lease:
        return kinds.lease
      case CommandType.step:
      case CommandType.guard:
        return undefined
    }
  }
}
