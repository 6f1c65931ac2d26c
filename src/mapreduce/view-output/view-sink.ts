/**
 * ViewSink writes the output as ordinary keys of a view. That takes many transactions, so the parts are first staged in
 * the store, from which any later coordinator can write them again.
 *
 *     quorate/job/view/HASH                            the lock of the view, with the id of its job
 *     quorate/job/view/HASH/JOB/PART.CHECKSUM/OFFSET   a piece of a staged part
 *
 * Invariants:
 * 1. The view is unchanged until the whole output is staged and checked, and the job's record says `writing`.
 * 2. From then on the job only moves forward: it ignores cancellation and time limits, and waits through outages.
 * 3. Every write to the view is fenced by the lock, which belongs to the latest coordinator of one job.
 */
import { createHash } from 'node:crypto'
import { createReadStream } from 'node:fs'
import { appendFile, mkdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { asBuffer } from '../../base/bytes.js'
import { messageOf } from '../../base/errors.js'
import { retry } from '../../base/retry.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import { jobRecordPrefix } from '../../kv/reserved-keys.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { PartInfo, ViewOutput, ViewResult } from '../api/output.js'
import type { StoreContext } from '../api/runner-context.js'
import type { Sink } from '../output/sink.js'
import { detachedKeepMs, type JobRecord, readRecord } from '../record/job-record.js'
import { storeRetry } from '../util/store-retry.js'
import { ViewWriter } from './view-writer.js'

const pieceBytes = 256 * 1024
const cleanupTimeoutMs = 10_000

interface ViewSinkOptions extends StoreContext {
  readonly jobId: string
  readonly directory: string
  /** Undefined for the inline engine. */
  readonly record: JobRecord | undefined
  /** Aborts when another node must continue the job. */
  readonly moved: AbortSignal | undefined
  /** Returns the view's functions, which only its indexes need. */
  readonly loadView: () => Promise<ViewDeclaration | undefined>
}

export class ViewSink implements Sink {
  readonly format = 'pairs'
  readonly #output: ViewOutput
  readonly #options: ViewSinkOptions
  readonly #kv: ExtendedKV
  readonly #lockKey: string
  /** A part that an earlier coordinator has staged has no file yet. */
  readonly #parts = new Map<number, PartInfo & { readonly path?: string }>()
  #lockRevision: number | undefined
  #writer!: ViewWriter

  constructor(output: ViewOutput, options: ViewSinkOptions) {
    this.#output = output
    this.#options = options
    this.#kv = options.kv as ExtendedKV
    this.#lockKey = `${jobRecordPrefix}view/${createHash('sha256').update(output.prefix).digest('hex').slice(0, 32)}`
  }

  /** Repeats a step while the store is unavailable, and without a limit once the view is being written. */
  #retry<Result>(jobSignal: AbortSignal, step: (signal: AbortSignal) => Promise<Result>): Promise<Result> {
    const { runtime, record, moved } = this.#options
    const limits = record?.commit && moved ? { signal: moved, timeoutMs: undefined } : { signal: jobSignal }
    return retry({ ...storeRetry, runtime, ...limits }, () => step(limits.signal))
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { record, directory } = this.#options
    await mkdir(directory, { recursive: true })
    // After a takeover, `commit` does this, and reports in which state a failure leaves the view.
    if (record?.commit === undefined) await this.#open(signal)
    return directory
  }

  async #open(signal: AbortSignal): Promise<void> {
    const { loadView } = this.#options
    await this.#retry(signal, (signal) => this.#lock(signal))
    this.#writer = new ViewWriter(this.#kv, this.#output, await loadView(), (step) => this.#retry(signal, step))
    await this.#writer.checkIndexes()
  }

  /** The lock counts while its job has a coordinator or can get one, so the record is written first. */
  async #lock(signal: AbortSignal): Promise<void> {
    const { jobId, record } = this.#options
    const kv = this.#kv
    let previous: string | undefined
    const take = async (lock: { readonly value: Uint8Array } | undefined) => {
      await record?.flush()
      previous = lock && asBuffer(lock.value).toString()
      if (previous === undefined || previous === jobId) return jobId
      const { owner, orphan } = await readRecord(kv, previous, signal)
      if (orphan === undefined || (owner === undefined && orphan.spec.input.kind === 'process')) return jobId
      throw new OutputExistsError(
        `Job ${orphan.spec.id ?? previous} (${orphan.spec.job}) is writing this view: wait for it, or cancel it`,
      )
    }
    this.#lockRevision = (await kv.update(this.#lockKey, take, { signal }))!.revision
    if (previous !== undefined && previous !== jobId)
      await kv.clear({ prefix: `${this.#lockKey}/${previous}/`, signal })
  }

  /** The checksum keeps the pieces of different attempts apart. */
  #pieceKey(part: number, { checksum }: PartInfo, offset: number): string {
    return `${this.#lockKey}/${this.#options.jobId}/${part}.${checksum}/${offset}`
  }

  async restore(part: number, info: PartInfo): Promise<boolean> {
    this.#parts.set(part, info)
    return true
  }

  async accept(part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    let offset = 0
    const highWaterMark = Math.min(pieceBytes, (await this.#writer.limits()).maxValueBytes)
    for await (const piece of createReadStream(path, { highWaterMark })) {
      const key = this.#pieceKey(part, info, offset)
      // The expiry removes what a job leaves that no node ever continues.
      await this.#retry(signal, (signal) => this.#kv.put(key, piece, { ttlMs: 2 * detachedKeepMs, signal }))
      offset += piece.length
    }
    this.#parts.set(part, { ...info, path })
  }

  async #download(part: number, info: PartInfo, signal: AbortSignal): Promise<string> {
    const path = join(this.#options.directory, `staged-${part}`)
    await writeFile(path, '')
    for (let offset = 0; offset < info.bytes; ) {
      const piece = await this.#retry(signal, (signal) => this.#kv.get(this.#pieceKey(part, info, offset), { signal }))
      if (piece === undefined) throw new Error(`The staged output under ${jobRecordPrefix} was deleted`)
      await appendFile(path, piece.value)
      offset += piece.value.length
    }
    return path
  }

  async commit(signal: AbortSignal): Promise<ViewResult> {
    if (this.#options.record?.commit !== 'written') await this.#write(signal)
    await this.abort()
    return { kind: 'view', pairs: [...this.#parts.values()].reduce((sum, { pairs }) => sum + pairs, 0) }
  }

  async #write(signal: AbortSignal): Promise<void> {
    const { record, jobId, directory, moved } = this.#options
    let isChanged = record?.commit !== undefined
    const setCommitState = async (commit: 'writing' | 'written') => {
      record?.setCommitState(commit)
      await this.#retry(signal, async () => record?.flush())
    }
    try {
      if (isChanged) await this.#open(signal)
      const paths: string[] = []
      for (const [part, info] of this.#parts) paths.push(info.path ?? (await this.#download(part, info, signal)))
      await this.#writer.load(paths, directory)
      if (!isChanged) signal.throwIfAborted()
      isChanged = true
      await setCommitState('writing')
      await this.#writer.write({ key: this.#lockKey, revision: this.#lockRevision! })
      await setCommitState('written')
    } catch (cause) {
      moved?.throwIfAborted()
      if (!isChanged) signal.throwIfAborted()
      const state = isChanged ? 'may hold a part of the output, so run the job again' : 'is unchanged'
      throw new JobFailedError('OUTPUT_FAILED', `${messageOf(cause)}. The view ${state}`, jobId, {}, { cause })
    } finally {
      this.#writer?.close()
    }
  }

  /** Removes the staged parts and the lock, unless a later coordinator needs them. */
  async abort(): Promise<string[]> {
    const { jobId, directory, runtime, record } = this.#options
    const key = this.#lockKey
    await rm(directory, { recursive: true, force: true })
    const remove = async () => {
      const lock = await this.#kv.get(key)
      if (lock === undefined || asBuffer(lock.value).toString() !== jobId) return
      if (lock.revision !== this.#lockRevision && record?.commit !== 'written') return
      const fence = { key, revision: lock.revision }
      for await (const staged of this.#kv.keys({ prefix: `${key}/${jobId}/` }))
        await this.#kv.transaction((tx) => tx.delete(staged), { fence })
      await this.#kv.delete(key, { fence })
    }
    return retry({ ...storeRetry, runtime, timeoutMs: cleanupTimeoutMs }, remove).then(
      () => [],
      (error) => [
        `The staged output could not be removed (the next job for this view will do it): ${messageOf(error)}`,
      ],
    )
  }
}
