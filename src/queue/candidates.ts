/**
 * Candidates is a short list of jobs that a worker may claim, in the order in which they should start. A finder has one
 * for the jobs of groups, and one for the others.
 */
import { compareJobs, type JobKey } from './records.js'
import type { Rivals } from './rivals.js'
import type { Candidate } from './search.js'

export class Candidates {
  /** Whether the store has more due jobs of this kind than the last search has collected. */
  isCutOff = false
  readonly #rivals: Rivals
  #jobs: Candidate[] = []

  constructor(rivals: Rivals) {
    this.#rivals = rivals
  }

  get length(): number {
    return this.#jobs.length
  }

  insert(job: Candidate): void {
    this.#jobs.splice(this.#jobs.findLastIndex((other) => compareJobs(other, job) <= 0) + 1, 0, job)
  }

  remove(key: string): void {
    const index = this.#jobs.findIndex((job) => job.key === key)
    if (index >= 0) this.#jobs.splice(index, 1)
  }

  replace(isKept: (job: Candidate) => boolean, found: readonly Candidate[]): void {
    this.#jobs = this.#jobs.filter(isKept).concat(found).sort(compareJobs)
  }

  /** Returns the job to claim next, and drops the unwanted ones before it. */
  peek(isUnwanted: (job: Candidate) => boolean): Candidate | undefined {
    for (;;) {
      const index = this.#rivals.isContended ? this.#bestIndex() : 0
      const job = this.#jobs[index]
      if (job === undefined || !isUnwanted(job)) return job
      this.#jobs.splice(index, 1)
    }
  }

  /** Among the most urgent candidates, chooses the first of this worker's share, or else the one closest to it. */
  #bestIndex(): number {
    const jobs = this.#jobs
    let best = 0
    for (let index = 0; index < jobs.length && jobs[index]!.priority === jobs[0]!.priority; index++) {
      const affinity = this.#affinityOf(jobs[index]!)
      if (affinity > 0) return index
      if (affinity > jobs[best]!.affinity!) best = index
    }
    return best
  }

  readonly #affinityOf = (job: Candidate): number => (job.affinity ??= this.#rivals.affinityOf(job))

  /**
   * Drops the candidates behind the first job at which a search was cut off, and those that other workers will take
   * before the next search. More urgent jobs stay, and a worker with a share of fewer than `minKept` jobs keeps some of
   * the slower workers.
   */
  cutAt(cutoffs: JobKey[], minKept: number): void {
    const [cutoff] = cutoffs.sort(compareJobs)
    this.isCutOff = cutoff !== undefined
    if (cutoff === undefined) return
    this.#jobs = this.#jobs.filter((job) => compareJobs(job, cutoff) <= 0)
    if (!this.#rivals.isContended) return
    const affinities = this.#jobs.map(this.#affinityOf).sort((one, other) => other - one)
    const lowest = Math.min(0, affinities[minKept] ?? Number.NEGATIVE_INFINITY)
    this.#jobs = this.#jobs.filter((job) => job.priority < cutoff.priority || job.affinity! >= lowest)
  }
}
