/**
 * ExternalSort sorts pairs by key with the shuffle of a job, outside a job.
 *
 * Invariant: memory use is bounded however many pairs there are, because they pass through sorted runs in a file.
 */
import { appendFileSync, openSync } from 'node:fs'
import { join } from 'node:path'
import type { AnyJob, JobKey } from '../api/job.js'
import { MapBuffer, type Segment } from './map-buffer.js'
import { closeFiles, MergedGroups, reduceFanIn } from './merge.js'
import type { RunSource } from './run-reader.js'

export class ExternalSort {
  readonly #directory: string
  readonly #opened: number[]
  readonly #buffer: MapBuffer
  readonly #runs: RunSource[] = []
  #merged: readonly RunSource[] | undefined

  /** `job` determines the type of the keys, and how the values of a key are combined and ordered. */
  constructor(job: AnyJob, directory: string, memoryBytes = 32 * 1024 * 1024) {
    const file = openSync(join(directory, 'runs'), 'wx+')
    let offset = 0
    const onSegment = ({ bytes, index }: Segment): void => {
      appendFileSync(file, bytes)
      this.#runs.push({ file, offset, length: bytes.length, checksum: index.checksums[0]! })
      offset += bytes.length
    }
    this.#directory = directory
    this.#opened = [file]
    // With no split points, everything goes into one partition, whatever the job's `partition` says.
    this.#buffer = new MapBuffer({ job, partitions: 1, splitPoints: [], memoryBytes, onSegment })
  }

  add(key: JobKey, value: unknown): void {
    this.#buffer.emit(key, value)
  }

  /** Ends the input, and starts a pass over the keys in byte order. It may be called again for another pass. */
  groups(): MergedGroups {
    this.#buffer.end()
    this.#merged ??= reduceFanIn(this.#runs, () => join(this.#directory, `merged-${this.#opened.length}`), this.#opened)
    return new MergedGroups(this.#merged)
  }

  close(): void {
    closeFiles(this.#opened)
  }
}
