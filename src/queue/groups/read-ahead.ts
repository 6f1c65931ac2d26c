/**
 * ReadAhead remembers the first jobs of backlogs, because a scan for each successor costs as much as a job's writes.
 *
 * Invariants:
 * 1. What it returns is a hint. It was the first job from a number on, and still is if its key is unchanged and no job
 *    has returned to the backlog.
 * 2. Its size is limited. When it is full, further groups do without it until it is emptied.
 */

import { ownBytes } from '../../base/bytes.js'
import type { Runtime } from '../../base/runtime.js'
import type { JobKey } from '../records.js'

export interface Waiting {
  readonly job: JobKey
  readonly number: number
  readonly value: Uint8Array
  readonly revision: number
}

const jobsPerGroup = 16
const maxGroups = 500
const maxValueBytes = 2048
const maxAgeMs = 30_000

export class ReadAhead {
  readonly #runtime: Runtime
  readonly #groups = new Map<string, { readonly from: number; readonly jobs: readonly Waiting[] }>()
  #emptyAtMs = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  firstFrom(group: string, number: number): Waiting | undefined {
    const known = this.#groups.get(group)
    return known !== undefined && known.from <= number ? known.jobs.find((job) => job.number >= number) : undefined
  }

  /** How many jobs are worth reading. That is more than one only for a group whose last jobs were small. */
  countFor(group: string): number {
    return this.#groups.has(group) ? jobsPerGroup : 1
  }

  /** Takes the result of a read that began at a number. */
  keep(group: string, from: number, jobs: readonly Waiting[]): void {
    const nowMs = this.#runtime.nowMs()
    if (nowMs >= this.#emptyAtMs) {
      this.#groups.clear()
      this.#emptyAtMs = nowMs + maxAgeMs
    }
    this.#groups.delete(group)
    if (jobs.length === 0 || this.#groups.size >= maxGroups || jobs.some(({ value }) => value.length > maxValueBytes))
      return
    this.#groups.set(group, { from, jobs: jobs.map((job) => ({ ...job, value: ownBytes(job.value) })) })
  }
}
