/**
 * Key ranges: how the keys of a job that is `sorted` are shared out, so that its parts, one after the other, are in
 * order. Some maps run first for a sample of what they emit; the keys that cut the sample into equal parts cut the
 * output.
 *
 * Invariants:
 * 1. The ranges depend on the job and its input alone, not on which map is done first.
 * 2. However bad the sample is, the output is in order: only its parts are of other sizes then.
 * 3. There is one cut less than there are parts. A key that is very frequent may make several cuts, and empty parts
 *    between them.
 */
import { asBuffer, toBytes } from '../../base/bytes.js'
import type { JobKey } from '../api/job.js'

/** More of a key is not needed to cut near it. */
export const maxCutBytes = 90
/** Of one map. */
export const maxSampledKeys = 1000
const maxSampledMaps = 16

/** Keys of all that a map emits, each pair with the same chance. */
export class KeySample {
  readonly keys: Uint8Array[] = []
  #seen = 0
  /** Always the same numbers: a map that runs again gives the same sample. */
  #random = 0x9e3779b9

  add(key: JobKey): void {
    const place = this.#seen < maxSampledKeys ? this.#seen : this.#next() % (this.#seen + 1)
    this.#seen++
    // A character is a byte at least.
    if (place < maxSampledKeys) this.keys[place] = toBytes(key.slice(0, maxCutBytes)).slice(0, maxCutBytes)
  }

  /** Xorshift, of 32 bits. */
  #next(): number {
    this.#random ^= this.#random << 13
    this.#random ^= this.#random >>> 17
    this.#random ^= this.#random << 5
    return this.#random >>> 0
  }
}

/** Which maps are asked for a sample: an eighth of them, but some at least, from all over the input. */
export function sampledMaps(maps: number): number[] {
  const count = Math.min(maps, maxSampledMaps, Math.max(4, Math.ceil(maps / 8)))
  return Array.from({ length: count }, (_, at) => Math.floor(((at + 0.5) * maps) / count))
}

/** The samples of a job, until all are there. */
export class Sampling {
  readonly #parts: number
  readonly #missing: Set<number>
  readonly #keys: Uint8Array[] = []

  /** `first`: the number of the first of the maps. */
  constructor(maps: number, parts: number, first = 0) {
    this.#parts = parts
    this.#missing = new Set(sampledMaps(maps).map((map) => first + map))
  }

  wants(map: number): boolean {
    return this.#missing.has(map)
  }

  /** Gives the cuts when this was the last sample. */
  add(map: number, keys: readonly Uint8Array[]): readonly Uint8Array[] | undefined {
    if (this.#missing.delete(map)) for (const key of keys) this.#keys.push(key)
    return this.#missing.size === 0 ? cutsOf(this.#keys, this.#parts) : undefined
  }
}

/** Where each part begins, but for the first. */
export function cutsOf(sample: readonly Uint8Array[], parts: number): readonly Uint8Array[] {
  const keys = [...sample].sort(Buffer.compare)
  return Array.from(
    { length: parts - 1 },
    (_, at) => keys[Math.floor(((at + 1) * keys.length) / parts)] ?? new Uint8Array(0),
  )
}

/** The part of a key that is given by its bytes. */
export function partOf(cuts: readonly Uint8Array[], bytes: Uint8Array, start: number, end: number): number {
  let from = 0
  let to = cuts.length
  while (from < to) {
    const middle = (from + to) >> 1
    if (asBuffer(cuts[middle]!).compare(bytes, start, end) <= 0) from = middle + 1
    else to = middle
  }
  return from
}
