/**
 * ArraySink collects the output into an array in the job's result.
 *
 * Invariant: output beyond `maxBytes` is rejected before it is read into memory.
 */
import { mkdir, rm } from 'node:fs/promises'
import { bytesToValue } from '../../base/values/value-codec.js'
import { JobFailedError } from '../api/errors.js'
import type { JobKey } from '../api/job.js'
import type { ArrayOutput, ArrayResult, PartInfo } from '../api/output.js'
import { readPairs } from './pair-file.js'
import type { Sink } from './sink.js'

export class ArraySink implements Sink {
  readonly format = 'pairs'
  readonly #maxBytes: number
  readonly #directory: string
  readonly #jobId: string
  readonly #keys: 'text' | 'bytes'
  readonly #parts: (readonly [JobKey, unknown])[][] = []
  #bytes = 0

  constructor(output: ArrayOutput, options: { directory: string; jobId: string; keys: 'text' | 'bytes' }) {
    this.#maxBytes = output.maxBytes
    this.#directory = options.directory
    this.#jobId = options.jobId
    this.#keys = options.keys
  }

  async prepare(): Promise<string> {
    await mkdir(this.#directory, { recursive: true })
    return this.#directory
  }

  async accept(part: number, path: string, info: PartInfo): Promise<void> {
    this.#bytes += info.bytes
    if (this.#bytes > this.#maxBytes) {
      throw new JobFailedError(
        'OUTPUT_FAILED',
        `The output exceeds toArray's maxBytes of ${this.#maxBytes}: increase it, or use toFolder or toKv`,
        this.#jobId,
      )
    }
    const pairs: [JobKey, unknown][] = []
    const asText = this.#keys === 'text'
    for await (const { key, value } of readPairs(path))
      pairs.push([asText ? key.toString('utf8') : new Uint8Array(key), bytesToValue(value)])
    this.#parts[part] = pairs
    await rm(path)
  }

  async commit(): Promise<ArrayResult> {
    return { kind: 'array', pairs: this.#parts.flat() }
  }

  async abort(): Promise<string[]> {
    return []
  }
}
