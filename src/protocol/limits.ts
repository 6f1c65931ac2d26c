/**
 * Size limits for writes and for the pages of a scan.
 *
 * Invariant: the caller checks the limits, and the leader checks them again before it proposes a write. They must
 * therefore be the same on all nodes and clients of a cluster.
 */
import { InvalidArgumentError } from '../base/errors.js'
import type { PartialOptions } from '../base/options/option-kinds.js'

/** The size limits for writes. */
export interface WriteLimits {
  /** The maximum size of a key in bytes. Default: 4096; at most 65,536. */
  readonly maxKeyBytes: number
  /** The maximum size of a value in bytes. A value is sent and stored in one piece. Default: 1 MiB; at most 16 MiB. */
  readonly maxValueBytes: number
  /**
   * The maximum number of conditions and operations in one transaction or batch, counting both branches. Default:
   * 16,384; from 3 to 65,536.
   */
  readonly maxBatchOperations: number
  /**
   * The maximum total size in bytes of the keys and values in one transaction or batch, counting both branches.
   * Default: 4 MiB, or enough to update one value of `maxValueBytes` if that is more; at most 32 MiB.
   */
  readonly maxBatchBytes: number
}

/** The size limits for writes and scans. They must be the same on all nodes and clients of a cluster. */
export interface Limits extends WriteLimits {
  /** The maximum number of entries that a scan may request from a group at a time. Default: 10,000; at most 100,000. */
  readonly maxPageEntries: number
  /**
   * The target size in bytes of a page of a scan: a page ends with the entry that takes it over this size. A scan holds
   * one page per group in memory. Default: 512 KiB; at most 4 MiB.
   */
  readonly maxPageBytes: number
}

export const defaultLimits: Limits = {
  maxKeyBytes: 4096,
  maxValueBytes: 1024 * 1024,
  maxBatchOperations: 16_384,
  maxBatchBytes: 4 * 1024 * 1024,
  maxPageEntries: 10_000,
  maxPageBytes: 512 * 1024,
}

export const maxLimits: Limits = {
  maxKeyBytes: 65_536,
  maxValueBytes: 16 * 1024 * 1024,
  maxBatchOperations: 65_536,
  maxBatchBytes: 32 * 1024 * 1024,
  maxPageEntries: 100_000,
  maxPageBytes: 4 * 1024 * 1024,
}

/** The limits on the operations that wait in one node. A `getMany` is one operation for each key. */
export const pendingLimits = { maxWaitingOperations: 100_000, maxWaitingBytes: 64 * 1024 * 1024 } as const

/** An `update` of one value needs a condition, a write and a read. */
const minBatchOperations = 3

/** Validates the configured limits and fills in the defaults. Throws InvalidArgumentError. */
export function limitsOf(configured: PartialOptions<Limits> = {}): Limits {
  const limits: { -readonly [Name in keyof Limits]: number } = { ...defaultLimits }
  for (const [name, value] of Object.entries(configured) as [keyof Limits, unknown][]) {
    if (value === undefined) continue
    const max = maxLimits[name]
    if (max === undefined)
      throw new InvalidArgumentError(
        `Unknown limit \`${name}\`; the limits are ${Object.keys(defaultLimits).join(', ')}`,
      )
    const min = name === 'maxBatchOperations' ? minBatchOperations : 1
    if (!Number.isSafeInteger(value) || (value as number) < min || (value as number) > max)
      throw new InvalidArgumentError(
        `Expected the limit \`${name}\` to be an integer from ${min} to ${max}, got ${String(value)}`,
      )
    limits[name] = value as number
  }
  // An `update` of one value contains its key three times.
  if (configured.maxBatchBytes === undefined)
    limits.maxBatchBytes = Math.max(limits.maxBatchBytes, limits.maxValueBytes + 3 * limits.maxKeyBytes)
  return limits
}
