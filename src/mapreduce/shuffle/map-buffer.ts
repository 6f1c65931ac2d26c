/**
 * MapBuffer: what `emit` of a map task writes into. It holds pairs in memory, and when it is full or the task ends,
 * turns them into a segment: one sorted run for each part of the output.
 *
 * A run is a sequence of groups in byte order of their keys:
 *
 *     group := keyLength varint, key bytes, valueCount varint, (origin?, value)*
 *     value := length varint, MessagePack bytes
 *
 * Invariants:
 * 1. What is held stays under `memoryBytes` by more than one pair only where `combine` makes values larger than its
 *    inputs.
 * 2. The same emits always make the same bytes.
 */
import { Buffer } from 'node:buffer'
import { crc32 } from 'node:zlib'
import { fnv1a, isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { ByteBuilder } from '../util/byte-builder.js'
import { type HeldPairs, maxSortedKeyBytes, type RunChooser } from './buffered-pairs.js'
import { CombinedPairs } from './combined-pairs.js'
import { packRun } from './compressed-run.js'
import { partOf } from './key-ranges.js'
import { ListedPairs } from './listed-pairs.js'
import { OriginPairs } from './origin-pairs.js'
import { hasOrigins } from './origins.js'
import { keyIn, plainKeyEnd, requirePlace, toSortedKey } from './sorted-values.js'
import { warnOfLateEmit } from './stray-work.js'

/** Where the runs of a segment lie: run i is the `lengths[i]` bytes after those before it. */
export interface SegmentIndex {
  readonly lengths: readonly number[]
  /** CRC-32 of each run. */
  readonly checksums: readonly number[]
}

export interface Segment {
  readonly bytes: Uint8Array<ArrayBuffer>
  readonly index: SegmentIndex
}

export interface MapBufferOptions {
  readonly job: AnyJob
  readonly partitions: number
  /** Of a job that is sorted: where the ranges of its parts begin, but for the first. */
  readonly cuts?: readonly Uint8Array[] | undefined
  readonly memoryBytes: number
  /** Runs are packed (compressed-run.ts). */
  readonly compress?: boolean
  /** The task has the keys of one shard. */
  readonly byShards?: boolean | undefined
  /** Takes each segment as it is made. */
  readonly onSegment: (segment: Segment) => void
}

export class MapBuffer {
  readonly #options: MapBufferOptions
  readonly #bytesAsKeys: boolean
  readonly #held: HeldPairs
  readonly #runs: Runs
  #pairs = 0
  #ended = false
  #wasLate = false
  /** Bound, as it is handed to user code: `map(record, { emit })`. */
  readonly emit: (key: JobKey, value: unknown) => void

  constructor(options: MapBufferOptions) {
    const { job, byShards } = options
    this.#options = options
    this.#bytesAsKeys = job.keys === 'bytes'
    this.#held = holdPairs(job, byShards)
    this.#runs = new Runs(options)
    this.emit = (key, value) => this.#add(key, value)
  }

  /** Pairs emitted so far. */
  get pairs(): number {
    return this.#pairs
  }

  /** Whether `emit` was called after the end. It does not throw then: nobody could catch it. */
  get wasLate(): boolean {
    return this.#wasLate
  }

  /** Tells which record is mapped from now on, by its key (origins.ts). */
  enter(origin: Uint8Array): void {
    this.#held.enter?.(origin)
  }

  #add(key: JobKey, value: unknown): void {
    if (this.#ended) {
      if (!this.#wasLate) warnOfLateEmit()
      this.#wasLate = true
      return
    }
    requireKey(key, this.#bytesAsKeys)
    this.#pairs++
    const { job } = this.#options
    this.#held.add(
      job.sortValues === undefined ? key : toSortedKey(key, requirePlace(job.sortValues(value, key))),
      value,
    )
    if (this.#held.isFull(this.#options.memoryBytes)) this.flush()
  }

  /** Makes the last segment; nothing can be emitted any more. */
  end(): void {
    this.#ended = true
    this.flush()
  }

  /** Makes a segment of what is held, if anything. */
  flush(): void {
    if (this.#held.isEmpty) return
    this.#runs.reset()
    this.#held.write(this.#runs)
    this.#held.clear()
    this.#options.onSegment(this.#runs.assemble())
  }
}

function holdPairs(job: AnyJob, byShards: boolean | undefined): HeldPairs {
  const maxKeyBytes = job.sortValues && maxSortedKeyBytes
  const combine = combineOf(job)
  if (hasOrigins(job, byShards)) return new OriginPairs(combine, maxKeyBytes)
  return combine === undefined ? new ListedPairs(maxKeyBytes) : new CombinedPairs(combine, maxKeyBytes)
}

/** The job's `combine`, for keys as they are held. */
function combineOf({ combine, sortValues, keys }: AnyJob): AnyJob['combine'] {
  if (combine === undefined || sortValues === undefined) return combine
  return (left, right, sorted) => {
    const key = keyIn(sorted as Uint8Array)
    return combine(left, right, keys === 'bytes' ? key : key.toString())
  }
}

/** Refuses a key of the other kind. */
export function requireKey(key: JobKey, bytesAsKeys: boolean): void {
  if (bytesAsKeys ? isBytes(key) : typeof key === 'string') return
  throw new InvalidArgumentError(
    bytesAsKeys
      ? `emit: the key must be bytes, as the job says keys: 'bytes'`
      : `emit: the key must be text, as the job does not say keys: 'bytes'`,
    'INVALID_KEY',
  )
}

/** The runs of the segment that is being made. */
class Runs implements RunChooser {
  readonly #job: AnyJob
  readonly #runs: readonly ByteBuilder[]
  readonly #cuts: readonly Uint8Array[] | undefined
  readonly #compress: boolean

  constructor({ job, partitions, cuts, compress = false }: MapBufferOptions) {
    this.#job = job
    this.#cuts = cuts
    this.#compress = compress
    this.#runs = Array.from({ length: partitions }, () => new ByteBuilder())
  }

  runOf(bytes: Uint8Array, start: number, end: number): ByteBuilder {
    if (this.#job.sortValues === undefined) return this.#runOfKey(bytes, start, end)
    const keyEnd = plainKeyEnd(bytes, start, end)
    if (keyEnd >= 0) return this.#runOfKey(bytes, start, keyEnd)
    const key = keyIn(bytes.subarray(start, end))
    return this.#runOfKey(key, 0, key.length)
  }

  #runOfKey(bytes: Uint8Array, start: number, end: number): ByteBuilder {
    const runs = this.#runs
    if (this.#cuts !== undefined) return runs[partOf(this.#cuts, bytes, start, end)] as ByteBuilder
    if (this.#job.partition !== undefined) return runs[this.#choosePart(bytes, start, end)] as ByteBuilder
    // Only the last job of a chain gets ranges: an earlier one is in order by having all in one part.
    return runs[runs.length === 1 || this.#job.sorted ? 0 : fnv1a(bytes, start, end) % runs.length] as ByteBuilder
  }

  #choosePart(bytes: Uint8Array, start: number, end: number): number {
    const partitions = this.#runs.length
    const key = Buffer.from(bytes.subarray(start, end))
    const part = this.#job.partition?.(this.#job.keys === 'bytes' ? key : key.toString(), partitions)
    if (typeof part === 'number' && Number.isInteger(part) && part >= 0 && part < partitions) return part
    throw new InvalidArgumentError(
      `partition() gave ${String(part)}, which is not a whole number from 0 to ${partitions - 1}`,
      'INVALID_PARTITION',
    )
  }

  reset(): void {
    for (const run of this.#runs) run.reset()
  }

  assemble(): Segment {
    const runs = this.#runs.map((run) => (this.#compress ? packRun(run.view()) : run.view()))
    const lengths = runs.map(({ length }) => length)
    const bytes = new Uint8Array(new ArrayBuffer(lengths.reduce((sum, length) => sum + length, 0)))
    const checksums: number[] = []
    let at = 0
    for (const run of runs) {
      bytes.set(run, at)
      at += run.length
      checksums.push(crc32(run))
    }
    return { bytes, index: { lengths, checksums } }
  }
}
