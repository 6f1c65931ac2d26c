/**
 * Sorts the values of each key by the job's `sortValues`, for `quorate reduce`. External engines sort only by key.
 *
 * Invariant: memory use is bounded however many values a key has, because they pass through sorted runs in a file.
 */
import { appendFileSync, openSync } from 'node:fs'
import { join } from 'node:path'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { MapBuffer, type Segment } from '../../mapreduce/shuffle/map-buffer.js'
import { closeFiles, MergedGroups, reduceFanIn } from '../../mapreduce/shuffle/merge.js'
import type { RunSource } from '../../mapreduce/shuffle/run-reader.js'
import { SortedGroups } from '../../mapreduce/shuffle/sorted-values.js'

export type Group = readonly [key: JobKey, values: Iterable<unknown>]

export function* sortValues(
  job: AnyJob,
  groups: Iterable<Group>,
  directory: string,
  memoryBytes = 32 * 1024 * 1024,
): Generator<Group> {
  const file = openSync(join(directory, 'runs'), 'wx+')
  const opened = [file]
  try {
    const runs: RunSource[] = []
    let offset = 0
    const onSegment = ({ bytes, index }: Segment): void => {
      appendFileSync(file, bytes)
      runs.push({ file, offset, length: bytes.length, checksum: index.checksums[0]! })
      offset += bytes.length
    }
    // With no split points, everything goes into one partition, whatever the job's `partition` says.
    const buffer = new MapBuffer({ job, partitions: 1, splitPoints: [], memoryBytes, onSegment })
    for (const [key, values] of groups) for (const value of values) buffer.emit(key, value)
    buffer.end()
    const merged = new MergedGroups(reduceFanIn(runs, () => join(directory, `merged-${opened.length}`), opened))
    const sorted = new SortedGroups(merged)
    while (sorted.next()) yield [job.keys === 'bytes' ? sorted.keyAsBytes() : sorted.keyAsText(), sorted.values()]
  } finally {
    closeFiles(opened)
  }
}
