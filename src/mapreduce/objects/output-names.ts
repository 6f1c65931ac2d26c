/**
 * The names of the objects in an output on S3. A writer is one coordinator of one job, written as `JOB-EPOCH`.
 *
 *     part-00000-WRITER   a part, which counts only if `_SUCCESS` lists it
 *     _RUNNING-WRITER     the marker of a writer that may still commit
 */
import { partName } from '../output/output-directory.js'

export const partObject = (part: number, writer: string): string => `${partName(part)}-${writer}`
export const markerObject = (writer: string): string => `_RUNNING-${writer}`

export interface WrittenObject {
  readonly name: string
  readonly isPart: boolean
  readonly writer: string
  readonly jobId: string
  readonly epoch: number
}

/** Returns undefined for any other name. */
export function parseObjectName(name: string): WrittenObject | undefined {
  const [, part, writer, jobId, epoch] = /^(?:(part-\d+)|_RUNNING)-(([\da-f]{32})-(\d+))$/.exec(name) ?? []
  return writer === undefined
    ? undefined
    : { name, isPart: part !== undefined, writer, jobId: jobId!, epoch: Number(epoch) }
}
