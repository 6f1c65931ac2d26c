/**
 * WriteBatcher merges the writes that jobs with the same tag make in one tick into one `txn`, which costs the replicas
 * less than a command for each job.
 *
 * Invariants:
 * 1. A write has the result that it would have had alone. If a batch is refused, each of its writes is sent by itself.
 * 2. A batch has at most one write of each job, because all of its conditions are checked before its first operation.
 */
import { InvalidArgumentError, NoSpaceError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import type { BatchOperation, Compare, KV, TxnRequest, TxnResult } from '../kv/kv.js'
import { tagOfString } from '../protocol/keys/sharding.js'

/** A conditional write to the keys of one job. */
export interface JobWrite extends TxnRequest {
  readonly then: readonly BatchOperation[]
}

interface PendingWrite {
  readonly write: JobWrite
  readonly resolve: (result: TxnResult | Promise<TxnResult>) => void
  readonly reject: (error: unknown) => void
}

const maxBatchWrites = 64
/** A larger value gains nothing from a batch, and would be sent twice if the batch is refused. */
const maxValueBytes = 4096

export class WriteBatcher {
  readonly #kv: KV
  readonly #runtime: Runtime
  /** The batch that is being filled for each tag, with its writes by stored id. */
  readonly #batches = new Map<string | undefined, Map<string, PendingWrite>>()

  constructor(kv: KV, runtime: Runtime) {
    this.#kv = kv
    this.#runtime = runtime
  }

  /** Like `txn`, except that `results` is meaningful only if the conditions have failed. */
  write(id: string, write: JobWrite): Promise<TxnResult> {
    if (write.then.some(isLarge)) return this.#kv.txn(write)
    if (this.#batches.size === 0) this.#runtime.defer(this.#flush)
    const tag = tagOfString(id)
    let batch = this.#batches.get(tag)
    if (batch === undefined || batch.size === maxBatchWrites || batch.has(id)) {
      if (batch !== undefined) this.#send([...batch.values()])
      batch = new Map()
      this.#batches.set(tag, batch)
    }
    return new Promise((resolve, reject) => batch.set(id, { write, resolve, reject }))
  }

  readonly #flush = (): void => {
    for (const batch of this.#batches.values()) this.#send([...batch.values()])
    this.#batches.clear()
  }

  #send(batch: readonly PendingWrite[]): void {
    const sendEach = () => {
      for (const { write, resolve } of batch) resolve(this.#kv.txn(write))
    }
    if (batch.length === 1) return sendEach()
    const merged = { if: [] as Compare[], then: [] as BatchOperation[] }
    for (const { write } of batch) {
      merged.if.push(...(write.if ?? []))
      merged.then.push(...write.then)
    }
    this.#kv.txn(merged).then(
      (result) => {
        if (!result.succeeded) return sendEach()
        for (const { resolve } of batch) resolve(result)
      },
      (error: unknown) => {
        // One of the writes, or their sum, exceeds a limit of the store or its disk space.
        if (error instanceof InvalidArgumentError || error instanceof NoSpaceError) return sendEach()
        for (const { reject } of batch) reject(error)
      },
    )
  }
}

/** Returns the size of the values that the operations write. */
export const bytesOf = (operations: readonly BatchOperation[]): number =>
  operations.reduce((sum, operation) => sum + ('put' in operation ? operation.value.length : 0), 0)

const isLarge = (operation: BatchOperation): boolean => 'put' in operation && operation.value.length > maxValueBytes
