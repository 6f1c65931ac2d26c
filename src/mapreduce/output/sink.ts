/**
 * Sink is the interface through which a coordinator writes the output of a job.
 *
 * Invariants of every sink:
 * 1. It receives each part as a complete, verified file, and accepts a part successfully at most once.
 * 2. Nothing is visible before `commit`, which makes the whole output visible atomically or not at all. Only a
 *    view is written gradually (view-sink.ts).
 * 3. After `abort`, nothing that the job wrote is left.
 */
import type { OutputFormat } from '../api/data-formats.js'
import type { OutputResult, PartInfo } from '../api/output.js'

export interface Sink {
  /** The format in which reduce tasks must write their parts. */
  readonly format: OutputFormat
  /**
   * Creates the directory into which the finished parts are collected, and returns its path.
   * @throws OutputExistsError if the output already exists.
   */
  prepare(signal: AbortSignal): Promise<string>
  /** Set by `prepare` if an earlier coordinator of the job has already committed the output. */
  readonly committed?: OutputResult | undefined
  /** Warnings for the job's result. They are complete once the output is committed. */
  readonly warnings?: readonly string[]
  /** Reuses a part that an earlier coordinator of the job stored. Returns false if the part is no longer there. */
  restore?(part: number, info: PartInfo): Promise<boolean>
  /** Takes over a complete, verified part from a file in the directory that `prepare` returned. */
  accept(part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void>
  commit(signal: AbortSignal): Promise<OutputResult>
  /** Releases the output so that another coordinator can continue the job. */
  leave?(): Promise<void>
  /** Removes everything that the job wrote. Returns a warning for anything that could not be removed. */
  abort(): Promise<string[]>
}
