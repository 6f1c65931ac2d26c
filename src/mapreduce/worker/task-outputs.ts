/**
 * TaskOutputs stores the outputs of one job's attempts on a node until they have been fetched: the runs of maps, and
 * parts of the job's output. They are kept in memory up to a limit over all jobs, and beyond it in files in the job's
 * temporary directory.
 *
 * Invariants:
 * 1. An output is written once and never changed.
 * 2. A read returns what was stored, or throws.
 * 3. After `drop`, nothing of the attempt is left in memory or on disk once the reads in flight have ended.
 */
import { link, mkdir, open, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf, QuorateError } from '../../base/errors.js'
import type { ReadItem } from '../protocol/task-messages.js'
import type { SegmentIndex } from '../shuffle/map-buffer.js'
import type { TaskBytes } from '../task/task-output.js'

/** Limits the bytes of task outputs that a node keeps in memory over all its jobs. */
export class MemoryBudget {
  readonly maxBytes: number
  usedBytes = 0

  constructor(maxBytes: number) {
    this.maxBytes = maxBytes
  }

  take(bytes: number): boolean {
    if (this.usedBytes + bytes > this.maxBytes) return false
    this.usedBytes += bytes
    return true
  }
}

interface Blob {
  data: TaskBytes
  /** The offset of each partition, followed by the end of the last one. For a reduce, this is [0, length]. */
  readonly starts: readonly number[]
}

/** Identifies an attempt within a job. */
export interface AttemptName {
  readonly kind: 'map' | 'reduce'
  readonly taskId: number
  readonly attempt: number
}

export function attemptKey({ kind, taskId, attempt }: AttemptName): string {
  return `${kind}-${taskId}-${attempt}`
}

export class TaskOutputs {
  /** The job's temporary directory on this node. */
  readonly directory: string
  readonly #budget: MemoryBudget
  readonly #blobs = new Map<string, Blob[]>()
  #directoryCreated: Promise<unknown> | undefined
  #spilled = 0

  constructor(directory: string, budget: MemoryBudget) {
    this.directory = directory
    this.#budget = budget
  }

  /** Creates the directory on first use. */
  async ensureDirectory(): Promise<void> {
    this.#directoryCreated ??= mkdir(this.directory, { recursive: true })
    await this.#directoryCreated
  }

  async storeMap(name: AttemptName, segments: readonly { data: TaskBytes; index: SegmentIndex }[]): Promise<void> {
    await this.#store(
      name,
      segments.map(({ data, index }) => {
        const starts = [0]
        for (const length of index.lengths) starts.push((starts[starts.length - 1] as number) + length)
        return { data, starts }
      }),
    )
  }

  async storeReduce(name: AttemptName, data: TaskBytes, length: number): Promise<void> {
    await this.#store(name, [{ data, starts: [0, length] }])
  }

  async #store(name: AttemptName, blobs: Blob[]): Promise<void> {
    for (const blob of blobs) {
      if (!('bytes' in blob.data) || this.#budget.take(blob.data.bytes.length)) continue
      await this.ensureDirectory()
      const path = join(this.directory, `kept-${this.#spilled++}`)
      const { bytes } = blob.data
      await writeFile(path, bytes, { flag: 'wx' })
      blob.data = { path, length: bytes.length }
    }
    this.#blobs.set(attemptKey(name), blobs)
  }

  has(name: AttemptName): boolean {
    return this.#blobs.has(attemptKey(name))
  }

  #range(item: ReadItem): { blob: Blob; start: number; length: number } {
    const blob = this.#blobs.get(attemptKey(item))?.[item.segment]
    const start = blob?.starts[item.part ?? 0]
    const end = blob?.starts.at(item.part === undefined ? -1 : item.part + 1)
    if (blob === undefined || start === undefined || end === undefined) {
      throw new QuorateError('NO_OUTPUT', `This node has no output of ${attemptKey(item)}`, false)
    }
    if (item.offset + item.length > end - start)
      throw new QuorateError(
        'NO_OUTPUT',
        `The output of ${attemptKey(item)} does not have ${item.length} bytes at offset ${item.offset}`,
        false,
      )
    return { blob, start: start + item.offset, length: item.length }
  }

  /**
   * The file position of a run, so that a reduce on the same node can read it in place. Undefined if it is in memory.
   */
  locate(item: ReadItem): { readonly path: string; readonly offset: number } | undefined {
    const { blob, start } = this.#range(item)
    return 'path' in blob.data ? { path: blob.data.path, offset: start } : undefined
  }

  /** Hard-links an output to `path`. Resolves to false if that is not possible. */
  async link(name: AttemptName, path: string): Promise<boolean> {
    const [blob] = this.#blobs.get(attemptKey(name)) ?? []
    if (blob === undefined || !('path' in blob.data)) return false
    return link(blob.data.path, path).then(
      () => true,
      () => false,
    )
  }

  /**
   * Returns the concatenated bytes of the items.
   * @throws QuorateError `NO_OUTPUT` if an item is not on this node or cannot be read
   */
  async read(items: readonly ReadItem[]): Promise<Uint8Array> {
    const ranges = items.map((item) => this.#range(item))
    const result = new Uint8Array(ranges.reduce((sum, { length }) => sum + length, 0))
    let at = 0
    for (const { blob, start, length } of ranges) {
      if ('bytes' in blob.data) result.set(blob.data.bytes.subarray(start, start + length), at)
      else await readRange(blob.data.path, result.subarray(at, at + length), start)
      at += length
    }
    return result
  }

  /** Deletes the output of an attempt. */
  async drop(name: AttemptName): Promise<void> {
    const blobs = this.#blobs.get(attemptKey(name)) ?? []
    this.#blobs.delete(attemptKey(name))
    for (const { data } of blobs) {
      if ('bytes' in data) this.#budget.usedBytes -= data.bytes.length
      else await rm(data.path, { force: true })
    }
  }

  /** Deletes all outputs and removes the directory. */
  async clear(): Promise<void> {
    for (const blobs of this.#blobs.values())
      for (const { data } of blobs) if ('bytes' in data) this.#budget.usedBytes -= data.bytes.length
    this.#blobs.clear()
    // A program that a task has started may still write one more file, so the removal is retried.
    await rm(this.directory, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 })
    this.#directoryCreated = undefined
  }
}

/**
 * Reads a range of a file. Any error means that the output is unavailable on this node, so that its task runs again.
 */
async function readRange(path: string, into: Uint8Array, position: number): Promise<void> {
  try {
    await using file = await open(path, 'r')
    for (let done = 0; done < into.length;) {
      const { bytesRead } = await file.read(into, done, into.length - done, position + done)
      if (bytesRead === 0) throw new Error('the file has been truncated')
      done += bytesRead
    }
  } catch (cause) {
    throw new QuorateError('NO_OUTPUT', `A stored task output cannot be read: ${messageOf(cause)}`, false, { cause })
  }
}
