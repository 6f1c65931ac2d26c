/**
 * Sorts the values of each key by the job's `sortValues`, for `quorate reduce`. External engines sort only by key.
 *
 * Invariant: memory use is bounded however many values a key has.
 */
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { SortedGroups } from '../../mapreduce/shuffle/sorted-values.js'
import { ExternalSort } from './external-sort.js'

export type Group = readonly [key: JobKey, values: Iterable<unknown>]

export function* sortValues(
  job: AnyJob,
  groups: Iterable<Group>,
  directory: string,
  memoryBytes?: number,
): Generator<Group> {
  const sort = new ExternalSort(job, directory, memoryBytes)
  try {
    for (const [key, values] of groups) for (const value of values) sort.add(key, value)
    const sorted = new SortedGroups(sort.groups())
    while (sorted.next()) yield [job.keys === 'bytes' ? sorted.keyAsBytes() : sorted.keyAsText(), sorted.values()]
  } finally {
    sort.close()
  }
}
