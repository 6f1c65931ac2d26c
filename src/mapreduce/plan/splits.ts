/**
 * Splits are the units of input that map tasks process. This file defines them as the coordinator sees them.
 *
 * Invariants:
 * 1. The splits of an input, in order, are the whole input. Each record is in exactly one split.
 * 2. Splits depend on the input, on `splitBytes` and on whether they are planned by shard, but never on which node
 *    holds which data. Those of keys in the store also depend on the number of workers.
 * 3. A split can be read any number of times.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { copyBytes } from '../../base/values/byte-builder.js'
import type { RecordKind } from '../api/data-formats.js'
import type { sourceReply } from '../protocol/task-messages.js'
import type { Shaped } from '../util/schema.js'

/** Describes a split by the file ranges that it consists of, so that a worker can read them itself. */
export type SplitFiles = NonNullable<Shaped<typeof sourceReply>['files']>

/** A range of keys from `from` (inclusive) to `to` (exclusive). If `to` is undefined, the range has no upper bound. */
export interface KeyRange {
  readonly from: Uint8Array
  readonly to: Uint8Array | undefined
}

/** A split whose entries the coordinator holds or can read. */
export interface HeldSplit {
  readonly kind: 'held'
  readonly length: number
  /** The result may be a view of `spare`. */
  read(offset: number, length: number, spare?: Uint8Array): Promise<Uint8Array>
  /** Returns the file ranges that make up the split, if its bytes are in files. */
  files?(): SplitFiles['pieces'] | undefined
  /** Whether all of those files are objects on S3. */
  readonly isInObjects?: boolean
  /** Counts the line endings in the first `offset` bytes of one of this split's files. */
  linesBefore?(path: string, offset: number): Promise<number>
}

/**
 * A range of keys that the task's own node scans. The task stops after `maxBytes` and reports where it stopped. If
 * `maxBytes` is undefined, it scans the whole range.
 */
export interface RangeSplit {
  readonly kind: 'range'
  readonly range: KeyRange
  readonly maxBytes: number | undefined
  /**
   * Set if the keys are the blocks of a job's output, whose pairs are the input. It is the length of their prefix.
   */
  readonly prefixBytes?: number | undefined
  /** Restricts the range to the keys in this shard. */
  readonly shard?: number | undefined
}

/** In a chain, one part of the previous job's output. The task reduces that part itself and then maps it. */
export interface PartSplit {
  readonly kind: 'part'
  /** The index in the chain of the job that maps the part. It is at least 1. */
  readonly stage: number
  readonly part: number
}

export type Split = HeldSplit | RangeSplit | PartSplit

/** Returns the index in the chain of the job that maps a split, starting at 0. */
export function stageOf(split: Split): number {
  return split.kind === 'part' ? split.stage : 0
}

export function shardOf(split: Split | undefined): number | undefined {
  return split?.kind === 'range' ? split.shard : undefined
}

/**
 * Fixes the range of a finished map task, so that a later attempt has the same input. `next` is the key at which the
 * task stopped early, if it did.
 */
export function fixedRange(split: Split, next: Uint8Array | undefined): Split {
  if (split.kind !== 'range') return split
  const { from, to } = split.range
  // The key is copied, because a view would keep the whole message in memory.
  const range = { from, to: next === undefined ? to : copyBytes(next) }
  return { ...split, range, maxBytes: undefined }
}

/** The planned state of a recently modified file. A log file may grow before another node plans the job again. */
export interface LatestFile {
  /** The file's index among all files of the input. */
  readonly index: number
  readonly size: number
  readonly modifiedMs: number
}

export interface InputPlan {
  readonly splits: readonly Split[]
  /**
   * For files: a digest of their state, by which another node can tell whether it has the same files, and whether they
   * can be read again (`isLasting`).
   */
  readonly source?: { readonly digest: Uint8Array; readonly isLasting: boolean; readonly latest: readonly LatestFile[] }
  /** The id of the snapshot that the tasks read. */
  readonly snapshot?: string
  /** Divides the remainder of a range after a task stopped early. */
  divide(range: KeyRange, shard?: number): Promise<readonly RangeSplit[]>
  /** Throws if the input may have changed while it was read. It is called before the output is committed. */
  check?(): Promise<void>
  /** Releases the plan's resources, except those that the next coordinator needs if the job has moved. */
  close(hasMoved?: boolean): Promise<void>
}

export interface PlanOptions {
  readonly splitBytes: number
  readonly maxTasks: number
  readonly records: RecordKind
  /** Whether keys in the store are divided by shard first. */
  readonly byShards?: boolean
  /** If it is above 0, a line that no split can hold is left to a task to skip, instead of failing the plan. */
  readonly skipBadRecords?: number | undefined
  readonly signal: AbortSignal
}

/** @throws InvalidArgumentError `TOO_MANY_TASKS` when the plan has more splits than a job may have map tasks. */
export function checkTaskCount(splits: number, { maxTasks }: PlanOptions): void {
  if (splits <= maxTasks) return
  throw new InvalidArgumentError(
    `The input needs more than ${maxTasks} tasks: increase \`splitBytes\``,
    'TOO_MANY_TASKS',
  )
}

/** The plan of an earlier coordinator of the job. */
export interface EarlierPlan {
  /** The digest of the input files, if the input is files. */
  readonly digest: Uint8Array | undefined
  readonly latest: readonly LatestFile[]
  /** The key ranges, if the input is keys in the store. */
  readonly ranges: readonly RangeSplit[]
  /** The total number of splits. */
  readonly splits: number
  readonly isLasting: boolean
  readonly snapshot?: string | undefined
}
