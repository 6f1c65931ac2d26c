/**
 * What the command and the executors of a job on Spark tell each other. Spark carries these values as bytes.
 *
 * Invariant: both sides are the same build, because the command ships the executors' code. So there are no versions.
 */
import { InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import type { OutputFormat, RecordKind } from '../mapreduce/api/data-formats.js'
import type { TaskTotals } from '../mapreduce/api/job-result.js'
import type { PartInfo } from '../mapreduce/api/output.js'
import type { FilePiece } from '../mapreduce/formats/preamble.js'
import type { FileState } from '../mapreduce/plan/file-sources.js'
import type { ReadingOptions } from '../mapreduce/plan/plan-files.js'
import type { PlanOptions } from '../mapreduce/plan/splits.js'
import type { JobReference } from '../mapreduce/task/run-task.js'

/** `plan` divides the files, and `sample` finds the key ranges of a sorted job. */
export type Phase = 'plan' | 'sample' | 'map' | 'reduce'

/** What all tasks of a job have in common. */
export interface Settings {
  readonly job: JobReference
  readonly records: RecordKind
  readonly reading: ReadingOptions
  readonly fileCount: number
  readonly splitBytes: number
  readonly reducers: number
  readonly skipBadRecords: number
  readonly taskHeapBytes: number
  readonly format: OutputFormat
  /** The path or URL of the directory in which reduce tasks leave their parts. */
  readonly partsDirectory: string
  readonly splitPoints?: readonly Uint8Array[] | undefined
}

export interface StageSettings extends Settings {
  readonly phase: Phase
}

export function planOptionsOf(settings: Pick<PlanOptions, 'records' | 'splitBytes' | 'skipBadRecords'>): PlanOptions {
  const { records, splitBytes, skipBadRecords } = settings
  const { signal } = new AbortController()
  return { records, splitBytes, skipBadRecords, maxTasks: Number.POSITIVE_INFINITY, signal }
}

/** `isSpooled` marks a whole file that its map task has to decompress or convert, and divide itself. */
export type PlannedPiece = FilePiece & { readonly isSpooled?: boolean }

/** The input of a task of the phases `sample` and `map` is a list of these. */
export interface PlannedSplit {
  readonly index: number
  readonly pieces: readonly (PlannedPiece & { readonly file: FileState })[]
}

export interface MapReport extends TaskTotals {
  /** The index of the planned split, which becomes several maps if it has a spooled file. */
  readonly split: number
  readonly records: number
  readonly sample: readonly Uint8Array[]
}

export interface ReduceReport extends TaskTotals, PartInfo {
  /** The path or URL of the part. */
  readonly path: string
}

const failureMark = 'quorate task failed: '

/** The message of the exception that fails a Spark task. Its stack is for Spark's log. */
export function encodeFailure(error: unknown): string {
  const code = error instanceof QuorateError ? error.code : 'TASK_FAILED'
  const failure = { code, message: messageOf(error), isInvalidArgument: error instanceof InvalidArgumentError }
  const { stack, cause } = error as { stack?: string; cause?: { stack?: string } }
  return `${failureMark}${JSON.stringify(failure)}\n${cause?.stack ?? stack}`
}

/** Finds a task's own error in the message with which Spark has failed a job. */
export function decodeFailure(text: string): QuorateError | undefined {
  const json = new RegExp(`${failureMark}([^\n]*)\n`).exec(text)?.[1]
  if (json === undefined) return undefined
  const { code, message, isInvalidArgument } = JSON.parse(json)
  return isInvalidArgument ? new InvalidArgumentError(message, code) : new QuorateError(code, message, false)
}
