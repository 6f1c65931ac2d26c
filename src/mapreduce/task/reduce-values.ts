/**
 * Presents the values of a key to `reduce`: as an array, or as an iterator if the job sets `streamValues`.
 *
 * Invariants:
 * 1. An array is refused while it is being built, before it can fill the heap.
 * 2. An iterator never looks empty because it has been used up. It throws instead.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { usableHeapBytes } from '../formats/record-size.js'
import { estimateBytes } from '../shuffle/combined-pairs.js'

/**
 * The rest of the heap is for the copy that V8 makes of a growing array, for errors of the estimate, and for `reduce`.
 * The upper bound keeps an array of numbers below the length at which V8 aborts the process.
 */
const maxArrayBytes = Math.min(usableHeapBytes / 4, 512 * 2 ** 20)

/** @throws InvalidArgumentError `TOO_MANY_VALUES` */
export function collectValues(values: Iterator<unknown>): unknown[] {
  const all: unknown[] = []
  let bytes = 0
  for (let next = values.next(); !next.done; next = values.next()) {
    bytes += estimateBytes(next.value)
    if (bytes > maxArrayBytes)
      throw new InvalidArgumentError(
        `the values of this key take more than ${Math.floor(maxArrayBytes / 2 ** 20)} MiB as an array: ` +
          'set `streamValues: true` in the job and iterate over them once, or add `combine`',
        'TOO_MANY_VALUES',
      )
    all.push(next.value)
  }
  return all
}

export class StreamedValues extends Iterator<unknown> {
  #values: Iterator<unknown> | undefined

  constructor(values: Iterator<unknown>) {
    super()
    this.#values = values
  }

  override next(): IteratorResult<unknown> {
    if (this.#values === undefined) throw notAnArray('can be read only once, and only while reduce runs')
    const next = this.#values.next()
    if (next.done) this.#values = undefined
    return next
  }

  /** Without this, a count would be undefined, which `reduce` may return. */
  get length(): never {
    throw notAnArray('have no length')
  }

  /** Cuts off any code that has kept the iterator, because its source is moving on to another key. */
  static end(values: StreamedValues): void {
    values.#values = undefined
  }
}

const notAnArray = (problem: string): InvalidArgumentError =>
  new InvalidArgumentError(`streamed values ${problem}: remove \`streamValues\` from the job to get an array`)
