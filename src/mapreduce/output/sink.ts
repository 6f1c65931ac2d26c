/**
 * Sink is the interface through which a coordinator writes the output of a job.
 *
 * Invariants of every sink:
 * 1. It receives each part as a complete, verified file, and accepts a part successfully at most once.
 * 2. Nothing is visible before `commit`, which makes the whole output visible atomically or not at all.
 * 3. After `abort`, nothing that the job wrote is left.
 */
import type { OutputFormat } from '../api/data-formats.js'
import type { OutputResult, PartInfo } from '../api/output.js'

export interface Sink {
  /** What reduce tasks have to make for it. */
  readonly format: OutputFormat
  /**
   * Where the collected parts are put: a folder that the sink has made. Throws OutputExistsError when there is an
   * output already.
   */
  prepare(signal: AbortSignal): Promise<string>
  /** Set by `prepare` when an earlier coordinator of the job has committed the output. */
  readonly committed?: OutputResult | undefined
  /** Whether a part that an earlier coordinator of the job has put there is there still: then it is taken as it is. */
  restore?(part: number, info: PartInfo): Promise<boolean>
  /** Takes a part that lies, whole and checked, in a file of that folder. */
  accept(part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void>
  commit(signal: AbortSignal): Promise<OutputResult>
  /** Another coordinator goes on with what is there. */
  leave?(): Promise<void>
  /** Takes everything back; gives what could not be, as warnings. */
  abort(): Promise<string[]>
}
