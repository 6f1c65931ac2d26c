/**
 * Merges sorted runs. MergedGroups visits the groups of many runs in key order, and streams all values of a key as one
 * iterable that is never fully in memory.
 *
 * Invariants:
 * 1. Each key is visited once, in byte order.
 * 2. The values of a key are in input order: by their origins if they have any, and otherwise by the order of the runs.
 * 3. At most `maxFanIn` runs are open at a time. If there are more, they are first merged into longer runs. Only
 *    adjacent runs are merged, which preserves invariant 2.
 */

import { closeSync, openSync, writeSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import type { RawText } from '../../base/values/raw-text.js'
import { noOrigin, OriginMerge, writeOrigin } from './origins.js'
import { RunReader, type RunSource } from './run-reader.js'

export const maxFanIn = 128

export class MergedGroups {
  /** A binary min-heap by key. Equal keys are ordered by the order of their runs. */
  readonly #heap: RunReader[] = []
  /** The runs that contain the current key, in order. */
  #current: RunReader[] = []

  constructor(sources: readonly RunSource[]) {
    sources.forEach((source, order) => {
      if (source.length === 0) return
      const reader = new RunReader(source, order)
      if (reader.next()) this.#push(reader)
    })
  }

  #precedes(left: RunReader, right: RunReader): boolean {
    const order = left.compareKey(right)
    return order !== 0 ? order < 0 : left.order < right.order
  }

  /** Inserts a reader by sifting it up from the free heap index `free`. */
  #push(reader: RunReader, free = this.#heap.length): void {
    const heap = this.#heap
    let at = free
    while (at > 0) {
      const parent = (at - 1) >> 1
      if (!this.#precedes(reader, heap[parent] as RunReader)) break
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
        if (child + 1 < length && this.#precedes(heap[child + 1] as RunReader, heap[child] as RunReader)) child++
        heap[at] = heap[child] as RunReader
        at = child
      }
      // The last reader usually belongs near the bottom, so sifting it up from there halves the comparisons.
      this.#push(last, at)
    }
    return top
  }

  /** Moves to the next key, skipping any unread values. Returns false at the end. */
  next(): boolean {
    for (const reader of this.#current) if (reader.next()) this.#push(reader)
    if (this.#heap.length === 0) {
      this.#current = []
      return false
    }
    const first = this.#pop()
    this.#current = [first]
    while (this.#heap.length > 0 && (this.#heap[0] as RunReader).compareKey(first) === 0)
      this.#current.push(this.#pop())
    return true
  }

  /** The runs that contain the current key, each positioned at its first value. */
  get readers(): readonly RunReader[] {
    return this.#current
  }

  values(): GroupValues<unknown> {
    return new GroupValues(this.#current)
  }

  keyAsText(): string | RawText {
    return (this.#current[0] as RunReader).keyAsText()
  }

  keyAsBytes(): Uint8Array {
    return (this.#current[0] as RunReader).keyAsBytes()
  }
}

/** The values of one key from all runs that contain it. They can be read only until the merge moves on. */
export class GroupValues<Value> extends Iterator<Value, undefined> {
  #readers: readonly RunReader[]
  #at = 0
  #byOrigins: OriginMerge | undefined
  #more: (() => readonly RunReader[] | undefined) | undefined

  /** `more` supplies further runs when these are exhausted, and returns undefined when there are none. */
  constructor(readers: readonly RunReader[], more?: () => readonly RunReader[] | undefined) {
    super()
    this.#readers = readers
    this.#more = more
  }

  override next(): IteratorResult<Value, undefined> {
    for (;;) {
      const reader = this.nextReader()
      if (reader !== undefined) return { done: false, value: reader.readValue() as Value }
      const more = this.#more?.()
      if (more === undefined) break
      this.#readers = more
      this.#at = 0
      this.#byOrigins = undefined
    }
    this.#more = undefined
    return { done: true, value: undefined }
  }

  /** Returns the run that holds the next value of the current group. */
  nextReader(): RunReader | undefined {
    const readers = this.#readers
    if (readers[0]?.hasOrigins) {
      this.#byOrigins ??= new OriginMerge(readers)
      return this.#byOrigins.next()
    }
    for (; this.#at < readers.length; this.#at++) if (readers[this.#at]!.valuesLeft > 0) return readers[this.#at]
    return undefined
  }
}

/**
 * Merges adjacent runs into files, in as many passes as are needed to leave at most `fanIn` runs. `makePath` names each
 * file. The file descriptors are added to `opened`, and the caller closes them.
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
    let previousOrigin = noOrigin
    for (let reader = values.nextReader(); reader !== undefined; reader = values.nextReader()) {
      if (reader.hasOrigins) {
        const origin = reader.origin()
        writeOrigin(builder, origin, previousOrigin)
        previousOrigin = origin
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

/** Closes all of the files and ignores errors. */
export function closeFiles(files: readonly number[]): void {
  for (const file of files) {
    try {
      closeSync(file)
    } catch {
      // The file is already closed.
    }
  }
}
