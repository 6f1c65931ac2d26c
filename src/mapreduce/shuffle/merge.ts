/**
 * Merging sorted runs: MergedGroups goes through the groups of many runs in order of their keys, with all values of a
 * key as one iterable that is never in memory as a whole.
 *
 * Invariants:
 * 1. Keys come in byte order, each once.
 * 2. Values of a key come in the order of the input: that of their origins if they have any, else that of the runs.
 * 3. At most `maxFanIn` runs are open at a time: more are first merged into longer ones, neighbours with neighbours, so
 *    that 2 holds.
 */
import { closeSync, openSync, writeSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { InvalidArgumentError } from '../../base/errors.js'
import { ByteBuilder } from '../util/byte-builder.js'
import { noOrigin, OriginMerge, writeOrigin } from './origins.js'
import { RunReader, type RunSource } from './run-reader.js'

export const maxFanIn = 128

export class MergedGroups {
  /** A binary heap, the least key at the top; equal keys by order of the runs. */
  readonly #heap: RunReader[] = []
  /** The runs that have the current key, in order. */
  #current: RunReader[] = []

  constructor(sources: readonly RunSource[]) {
    sources.forEach((source, order) => {
      if (source.length === 0) return
      const reader = new RunReader(source, order)
      if (reader.next()) this.#push(reader)
    })
  }

  #before(left: RunReader, right: RunReader): boolean {
    const order = left.compareKey(right)
    return order !== 0 ? order < 0 : left.order < right.order
  }

  /** `free`: the place in the heap from which it rises. */
  #push(reader: RunReader, free = this.#heap.length): void {
    const heap = this.#heap
    let at = free
    while (at > 0) {
      const parent = (at - 1) >> 1
      if (!this.#before(reader, heap[parent] as RunReader)) break
      heap[at] = heap[parent] as RunReader
      at = parent
    }
    heap[at] = reader
  }

  #pop(): RunReader {
    const heap = this.#heap
    const top = heap[0] as RunReader
    const last = heap.pop() as RunReader
    const length = heap.length
    if (length > 0) {
      let at = 0
      for (;;) {
        let child = 2 * at + 1
        if (child >= length) break
        if (child + 1 < length && this.#before(heap[child + 1] as RunReader, heap[child] as RunReader)) child++
        heap[at] = heap[child] as RunReader
        at = child
      }
      // It mostly belongs near the bottom: from there it takes half the comparisons.
      this.#push(last, at)
    }
    return top
  }

  /** Moves to the next key; false at the end. Values of the last key that were not read are passed over. */
  next(): boolean {
    for (const reader of this.#current) if (reader.next()) this.#push(reader)
    this.#current = []
    if (this.#heap.length === 0) return false
    const first = this.#pop()
    this.#current.push(first)
    while (this.#heap.length > 0 && (this.#heap[0] as RunReader).compareKey(first) === 0)
      this.#current.push(this.#pop())
    return true
  }

  /** The runs that have the current key, each at its first value. */
  get readers(): readonly RunReader[] {
    return this.#current
  }

  values(): GroupValues<unknown> {
    return new GroupValues(this.#current)
  }

  keyAsText(): string {
    return (this.#current[0] as RunReader).keyAsText()
  }

  keyAsBytes(): Uint8Array {
    return (this.#current[0] as RunReader).keyAsBytes()
  }
}

function readTwice(): InvalidArgumentError {
  return new InvalidArgumentError('the values of a key can be read once: `const all = [...values]` keeps them')
}

/**
 * The values of one key, over all runs that have it. Can be gone through once, and not after its `reduce` has ended.
 */
export class GroupValues<Value> implements Iterable<Value>, Iterator<Value> {
  #readers: readonly RunReader[]
  #at = 0
  #byOrigins: OriginMerge | undefined
  #isRead = false
  #more: (() => readonly RunReader[] | undefined) | undefined

  /** `more`: gives other runs behind these, until there are none. */
  constructor(readers: readonly RunReader[], more?: () => readonly RunReader[] | undefined) {
    this.#readers = readers
    this.#more = more
  }

  /** By this they are refused as a value, and not written as {}. */
  get [Symbol.toStringTag](): string {
    return 'Values'
  }

  [Symbol.iterator](): this {
    // Once more from the start is what is meant, and would give nothing. Going on after a `break` is fine.
    if (this.#isRead) throw readTwice()
    return this
  }

  next(): IteratorResult<Value, undefined> {
    for (;;) {
      const reader = this.nextReader()
      if (reader !== undefined) return { done: false, value: reader.readValue() as Value }
      const more = this.#more?.()
      if (more === undefined) break
      this.#readers = more
      this.#at = 0
      this.#byOrigins = undefined
    }
    this.end()
    this.#isRead = true
    return { done: true, value: undefined }
  }

  /** The run from which the next value of the current group has to be read. */
  nextReader(): RunReader | undefined {
    const readers = this.#readers
    if (readers[0]?.hasOrigins) {
      this.#byOrigins ??= new OriginMerge(readers)
      return this.#byOrigins.next()
    }
    for (; this.#at < readers.length; this.#at++) if (readers[this.#at]!.valuesLeft > 0) return readers[this.#at]
    return undefined
  }

  /** Whoever kept the iterable gets nothing more from it: the runs now stand at another key. */
  end(): void {
    this.#readers = []
    this.#more = undefined
  }
}

/** Other values for `reduce`, by the same rules. */
export class ValuesOnce implements IterableIterator<unknown> {
  readonly #values: Iterator<unknown>
  #isRead = false

  constructor(values: Iterator<unknown>) {
    this.#values = values
  }

  get [Symbol.toStringTag](): string {
    return 'Values'
  }

  [Symbol.iterator](): this {
    if (this.#isRead) throw readTwice()
    return this
  }

  next(): IteratorResult<unknown> {
    const next = this.#values.next()
    this.#isRead = next.done === true
    return next
  }
}

/**
 * Merges neighbouring runs into files, round by round, until at most `maxFanIn` are left. `makePath` names the files;
 * their descriptors go to `opened`.
 */
export function reduceFanIn(
  sources: readonly RunSource[],
  makePath: () => string,
  opened: number[],
  fanIn = maxFanIn,
): readonly RunSource[] {
  let runs = sources.filter((source) => source.length > 0)
  while (runs.length > fanIn) {
    const next: RunSource[] = []
    for (let at = 0; at < runs.length; at += fanIn) {
      const batch = runs.slice(at, at + fanIn)
      next.push(batch.length === 1 ? (batch[0] as RunSource) : mergeToFile(batch, makePath(), opened))
    }
    runs = next
  }
  return runs
}

const flushBytes = 1024 * 1024

function mergeToFile(batch: readonly RunSource[], path: string, opened: number[]): RunSource {
  const file = openSync(path, 'wx+')
  opened.push(file)
  const builder = new ByteBuilder(flushBytes)
  let length = 0
  let checksum = 0
  const flush = (): void => {
    const view = builder.view()
    let done = 0
    while (done < view.length) done += writeSync(file, view, done, view.length - done, length + done)
    checksum = crc32(view, checksum)
    length += view.length
    builder.reset()
  }
  const groups = new MergedGroups(batch)
  while (groups.next()) {
    const key = groups.keyAsBytes()
    builder.varint(key.length)
    builder.raw(key)
    let count = 0
    for (const reader of groups.readers) count += reader.valuesLeft
    builder.varint(count)
    const values = groups.values()
    let before = noOrigin
    for (let reader = values.nextReader(); reader !== undefined; reader = values.nextReader()) {
      if (reader.hasOrigins) {
        const origin = reader.origin()
        writeOrigin(builder, origin, before)
        before = origin
      }
      const value = reader.readValueBytes()
      builder.varint(value.length)
      builder.raw(value)
      if (builder.length >= flushBytes) flush()
    }
  }
  flush()
  return { file, offset: 0, length, checksum, hasOrigins: batch[0]?.hasOrigins }
}

/** Closes files, whatever happens to any of them. */
export function closeFiles(files: readonly number[]): void {
  for (const file of files) {
    try {
      closeSync(file)
    } catch {
      // It was closed already: that is all we want.
    }
  }
}
