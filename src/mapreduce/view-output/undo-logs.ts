/**
 * UndoLogs owns the undo logs of one view. A log lists each key that one job has changed, with its earlier value.
 *
 *     quorate/undo/PREFIX\0job/JOB               the header of the job's log
 *     quorate/undo/PREFIX\0log/SEQUENCE/OFFSET   a piece of a log
 *
 * A log is a file of pairs (output/pair-file.ts). The key lacks the view's prefix, so no log can change another view.
 * The value is `[before, after]`: the earlier value and the digest of the job's value, or null for an absent key.
 *
 * Invariants:
 * 1. A header is written after all pieces of its log, under the view's lock, and before the job changes the view.
 * 2. The sequence is the revision of that lock. It orders the logs, and keeps the pieces of two coordinators apart.
 * 3. A coordinator removes nothing that has a greater sequence than its own.
 */
import { createHash } from 'node:crypto'
import { asBuffer } from '../../base/bytes.js'
import type { Runtime } from '../../base/runtime.js'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { bytesToValue, writeValue } from '../../base/values/value-codec.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence } from '../../kv/kv.js'
import { limits } from '../api/limits.js'
import { readPairs } from '../output/pair-file.js'
import { jobId, jobName } from '../protocol/task-messages.js'
import { fields, integer, Message, optional, type Shaped, text } from '../util/schema.js'
import { pieceBytes, StoredFile } from './stored-file.js'
import type { Change, Difference, Retry } from './view-writer.js'

const maxLogs = 100
/** The logs of a view may take this, plus twice the largest, so that a small log cannot displace a large one. */
const spareBytes = 64 * 1024 * 1024
const digestBytes = 16

const header = fields({
  format: integer(1, 1),
  jobId,
  id: optional(text(limits.maxNameLength)),
  job: jobName,
  timeMs: integer(),
  sequence: integer(),
  bytes: integer(),
  added: integer(),
  changed: integer(),
  deleted: integer(),
})
export type LogHeader = Shaped<typeof header>
const headerMessage = new Message('undo log', header)

type Counts = Record<'added' | 'changed' | 'deleted', number>

/** The change that gives a key its earlier value. */
export interface LogEntry extends Change {
  /** The result of `digestOf` for the value that the job wrote. */
  readonly after: Uint8Array | null
}

interface SaveOptions extends Pick<LogHeader, 'jobId' | 'id' | 'job'> {
  readonly runtime: Runtime
  /** The view's lock. */
  readonly fence: Fence
  readonly keepMs: number
  readonly maxValueBytes: number
}

/** A short value stands for itself, which is faster than a hash. */
export function digestOf(value: Uint8Array): Uint8Array {
  return value.length < digestBytes ? value : createHash('sha256').update(value).digest().subarray(0, digestBytes)
}

export class UndoLogs {
  readonly #kv: ExtendedKV
  readonly #viewPrefix: Uint8Array
  readonly #retry: Retry
  readonly #headers: string
  readonly #pieces: string

  constructor(kv: ExtendedKV, viewPrefix: Uint8Array, retry: Retry) {
    this.#kv = kv
    this.#viewPrefix = viewPrefix
    this.#retry = retry
    const root = `quorate/undo/${asBuffer(viewPrefix)}\0`
    this.#headers = `${root}job/`
    this.#pieces = `${root}log/`
  }

  /** Stores the log of a job. A job that changes nothing gets none, so that it does not displace the others. */
  async save(differences: AsyncIterable<Difference>, options: SaveOptions): Promise<void> {
    const { runtime, fence, keepMs, maxValueBytes, ...job } = options
    const [startMs, timeMs, sequence] = [runtime.nowMs(), Math.floor(runtime.wallClockMs()), fence.revision]
    const counts = { added: 0, changed: 0, deleted: 0 }
    const bytes = await this.#fileOf(sequence).upload(this.#encode(differences, counts), maxValueBytes, keepMs)
    if (bytes === 0) return
    const value = headerMessage.encode({ format: 1, ...job, timeMs, sequence, bytes, ...counts })
    await this.#retry((signal) => {
      // The header expires with the first piece.
      const ttlMs = Math.max(1, Math.floor(keepMs - (runtime.nowMs() - startMs)))
      return this.#kv.transaction((tx) => tx.put(this.#headers + job.jobId, value, { ttlMs }), { fence, signal })
    })
  }

  async *#encode(differences: AsyncIterable<Difference>, counts: Counts): AsyncGenerator<Uint8Array> {
    const builder = new ByteBuilder()
    for await (const { key, before, after } of differences) {
      counts[before === undefined ? 'added' : after === undefined ? 'deleted' : 'changed']++
      builder.varint(key.length - this.#viewPrefix.length)
      builder.raw(key.subarray(this.#viewPrefix.length))
      writeValue(builder, [before, after && digestOf(after)])
      if (builder.length >= pieceBytes) yield builder.take()
    }
    yield builder.take()
  }

  /** Returns the headers, with the latest first. */
  list(): Promise<LogHeader[]> {
    return this.#retry(async (signal) => {
      const headers: LogHeader[] = []
      for await (const { value } of this.#kv.scan({ prefix: this.#headers, signal })) {
        try {
          headers.push(headerMessage.decode(value))
        } catch {
          // A key that is not a header must not stop every job of the view.
        }
      }
      return headers.sort((a, b) => b.sequence - a.sequence)
    })
  }

  /** Copies a log to the file `path`, and returns its entries. Resolves to undefined if the log is incomplete. */
  async read({ sequence, bytes }: LogHeader, path: string): Promise<AsyncIterable<LogEntry> | undefined> {
    return (await this.#fileOf(sequence).download(bytes, path)) ? this.#decode(path) : undefined
  }

  async *#decode(path: string): AsyncGenerator<LogEntry> {
    for await (const { key, value } of readPairs(path)) {
      const [before, after] = bytesToValue(value) as [Uint8Array | null, Uint8Array | null]
      yield { key: Buffer.concat([this.#viewPrefix, key]), value: before, after }
    }
  }

  /** Removes the oldest logs that exceed the limits. */
  async prune(fence: Fence): Promise<void> {
    const headers = await this.list()
    let freeBytes = spareBytes + 2 * Math.max(0, ...headers.map(({ bytes }) => bytes))
    const kept = headers.slice(0, maxLogs).filter(({ bytes }) => {
      freeBytes -= bytes
      return freeBytes >= 0
    })
    await this.#keepOnly(kept, headers, fence)
  }

  /** Removes the log of a job that has ended without changing the view. */
  async discard(jobId: string, fence: Fence): Promise<void> {
    const headers = await this.list()
    const kept = headers.filter((header) => header.jobId !== jobId)
    await this.#keepOnly(kept, headers, fence)
  }

  /** This also removes the pieces of coordinators that died before they had written a header. */
  async #keepOnly(kept: readonly LogHeader[], headers: readonly LogHeader[], fence: Fence): Promise<void> {
    const sequences = new Set(kept.map(({ sequence }) => sequence))
    const isObsolete = (sequence: number) => sequence <= fence.revision && !sequences.has(sequence)
    for (const { jobId } of headers.filter(({ sequence }) => isObsolete(sequence)))
      await this.#retry((signal) => this.#kv.transaction((tx) => tx.delete(this.#headers + jobId), { fence, signal }))
    await this.#retry(async (signal) => {
      const stored = new Set<number>()
      for await (const key of this.#kv.keys({ prefix: this.#pieces, signal }))
        stored.add(Number.parseInt(asBuffer(key).toString().slice(this.#pieces.length), 10))
      for (const sequence of [...stored].filter(isObsolete))
        await this.#kv.clear({ prefix: `${this.#pieces}${sequence}/`, signal })
    })
  }

  #fileOf(sequence: number): StoredFile {
    return new StoredFile(this.#kv, `${this.#pieces}${sequence}/`, this.#retry)
  }
}
