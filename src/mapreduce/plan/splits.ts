/**
 * Splits: the pieces of input that map tasks work on, as the coordinator knows them.
 *
 * Invariants:
 * 1. The splits of an input, in their order, are the whole input, each record in exactly one.
 * 2. They depend on the input, on `splitBytes` and on whether they go by shards, never on which node has what.
 * 3. A split can be read again as often as needed.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import type { RecordKind } from '../api/data-formats.js'
import type { sourceReply } from '../protocol/task-messages.js'
import { copyBytes } from '../util/byte-builder.js'
import type { Shaped } from '../util/schema.js'

/** Describes a split by the file ranges that it consists of, so that a worker can read them itself. */
export type SplitFiles = NonNullable<Shaped<typeof sourceReply>['files']>

/** A range of keys: from `from` up to but without `to` (undefined: to the end). */
export interface KeyRange {
  readonly from: Uint8Array
  readonly to: Uint8Array | undefined
}

/** Bytes that the coordinator holds or can read, as entries. */
export interface HeldSplit {
  readonly kind: 'held'
  readonly length: number
  read(offset: number, length: number): Promise<Uint8Array>
  /** Where its bytes lie, when they are in files. */
  files?(): SplitFiles['pieces']
  /** The line ends in the first `offset` bytes of a file of this split. */
  linesBefore?(path: string, offset: number): Promise<number>
}

/**
 * Keys that the task's own node scans. `maxBytes` undefined: exactly this range, else stop after so much and say where.
 */
export interface RangeSplit {
  readonly kind: 'range'
  readonly range: KeyRange
  readonly maxBytes: number | undefined
  /** The keys are those of a job's output: its pairs are the input, without so many bytes before their keys. */
  readonly prefixBytes?: number | undefined
  /** Only the keys of the range that are in this shard. */
  readonly shard?: number | undefined
}

/** In a chain: a part of the output of the job before, which the task makes itself. */
export interface PartSplit {
  readonly kind: 'part'
  /** Of the job that maps it, from 1. */
  readonly stage: number
  readonly part: number
}

export type Split = HeldSplit | RangeSplit | PartSplit

/** Which job of its chain maps a split, from 0. */
export function stageOf(split: Split): number {
  return split.kind === 'part' ? split.stage : 0
}

export function shardOf(split: Split | undefined): number | undefined {
  return split?.kind === 'range' ? split.shard : undefined
}

/** The split of a map that is done: should it run again, it has the same input. `next`: where it stopped early. */
export function fixedRange(split: Split, next: Uint8Array | undefined): Split {
  if (split.kind !== 'range') return split
  const { from, to } = split.range
  // Copied: what came with a message lives as long as the message.
  const range = { from, to: next === undefined ? to : copyBytes(next) }
  return { ...split, range, maxBytes: undefined }
}

/** One of the files that were written to last, as it was planned: a log may grow until another node plans it again. */
export interface LatestFile {
  /** Among all files of the input. */
  readonly index: number
  readonly size: number
  readonly modifiedMs: number
}

export interface InputPlan {
  readonly splits: readonly Split[]
  /**
   * Of files: their state, so that another node can tell whether it has the same, and whether they can be read again.
   */
  readonly source?: { readonly digest: Uint8Array; readonly isLasting: boolean; readonly latest: readonly LatestFile[] }
  /** Divides what is left of a range, when a task stopped before its end. */
  divide(range: KeyRange, shard?: number): Promise<readonly RangeSplit[]>
  /** Throws when what was read may have changed meanwhile. Called before the output is committed. */
  check?(): Promise<void>
  /** Closes and removes what the plan keeps. */
  close(): Promise<void>
}

export interface PlanOptions {
  readonly splitBytes: number
  readonly maxTasks: number
  readonly records: RecordKind
  /** Keys of the store are divided by their shards first. */
  readonly byShards?: boolean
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

/** How an earlier coordinator has divided the input. */
export interface EarlierPlan {
  /** Of an input in files. */
  readonly digest: Uint8Array | undefined
  readonly latest: readonly LatestFile[]
  /** Of keys of the store. */
  readonly ranges: readonly RangeSplit[]
  /** How many there were in all. */
  readonly splits: number
  readonly isLasting: boolean
}
