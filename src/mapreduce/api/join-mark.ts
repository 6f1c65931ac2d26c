/** Marks the jobs that `defineJoin` has built, in a way that other copies of the package recognize. */

const key = Symbol.for('quorate.mapreduce.join')

/** Spread into a job's definition, it declares that the job emits a pair for each record of either side. */
export const joinMark: object = { [key]: true }

export function isJoin(job: object): boolean {
  return key in job
}
