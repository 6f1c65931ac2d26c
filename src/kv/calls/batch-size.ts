/**
 * BatchSize applies the limits of a batch while its parts are being copied or encoded.
 *
 * Invariant: a batch that is too large is refused as soon as its parts so far exceed the limit, so it never takes more
 * memory than the limit and one part.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { workOf } from '../../base/store-work.js'
import { maxLimits, type WriteLimits } from '../../protocol/limits.js'
import { leastBytesOf } from './copies.js'

type BatchLimits = Pick<WriteLimits, 'maxBatchOperations' | 'maxBatchBytes'>

export class BatchSize {
  readonly #maxBytes: number
  #bytes = 0

  /** An application's wrapper of a store does not reveal its limits, so it gets the highest that a store can have. */
  static for(kv: object, operations: number): BatchSize {
    return new BatchSize(workOf(kv).batchLimits ?? maxLimits, operations)
  }

  /** Throws InvalidArgumentError `TOO_MANY_OPERATIONS`. */
  constructor({ maxBatchOperations, maxBatchBytes }: BatchLimits, operations: number) {
    if (operations > maxBatchOperations)
      throw new InvalidArgumentError(
        `There are ${operations} conditions and operations, the limit is ${maxBatchOperations}`,
        'TOO_MANY_OPERATIONS',
      )
    this.#maxBytes = maxBatchBytes
  }

  /** Counts a key or a value, and returns it. Throws InvalidArgumentError `BATCH_TOO_LARGE`. */
  add<Part>(part: Part): Part {
    this.#bytes += leastBytesOf(part)
    if (this.#bytes <= this.#maxBytes) return part
    throw new InvalidArgumentError(
      `The keys and values have at least ${this.#bytes} bytes, the limit is ${this.#maxBytes}`,
      'BATCH_TOO_LARGE',
    )
  }
}
