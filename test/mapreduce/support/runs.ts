/** Helpers that build and inspect sorted runs in tests. */

import type { AnyJob, JobKey } from '../../../src/mapreduce/api/job.js'
import { defineJob, type JobDefinition } from '../../../src/mapreduce/index.js'
import type { Segment } from '../../../src/mapreduce/shuffle/map-buffer.js'
import { GroupValues, MergedGroups } from '../../../src/mapreduce/shuffle/merge.js'
import type { RunSource } from '../../../src/mapreduce/shuffle/run-reader.js'

/** Defines a job with no-op defaults, for tests that need only some of its functions. */
export function makeJob(options: Partial<JobDefinition<string, unknown>> = {}): AnyJob {
  return defineJob<string, unknown>({ name: 'test', map: () => {}, reduce: () => undefined, ...options })
}

/** The runs of one partition across the segments, in order. */
export function runsOf(segments: readonly Segment[], part: number): RunSource[] {
  return segments.map(({ bytes, index }, map) => {
    const start = index.lengths.slice(0, part).reduce((sum, length) => sum + length, 0)
    const length = index.lengths[part] as number
    return { map, bytes: bytes.subarray(start, start + length), length, checksum: index.checksums[part] as number }
  })
}

/** Merges runs and returns each key with its values. */
export function groupsOf(runs: readonly RunSource[], keys: 'text' | 'bytes' = 'text'): [JobKey, unknown[]][] {
  const merged = new MergedGroups(runs)
  const groups: [JobKey, unknown[]][] = []
  while (merged.next())
    groups.push([keys === 'text' ? merged.keyAsText() : merged.keyAsBytes(), [...new GroupValues(merged.readers)]])
  return groups
}
