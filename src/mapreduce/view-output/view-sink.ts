/**
 * ViewSink writes the output as ordinary keys of a view. That takes many transactions, so the parts are first staged in
 * the store (staging-area.ts), from which any later coordinator can write them again.
 *
 * Invariants:
 * 1. The view is unchanged until the whole output is staged and checked, and the job's record says `writing`.
 * 2. From then on the job only moves forward: it ignores cancellation and time limits, and waits through outages.
 * 3. Every write to the view is fenced by the view's lock, which belongs to the latest coordinator of one job.
 */
import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { messageOf } from '../../base/errors.js'
import { retry } from '../../base/retry.js'
import { bytesToValue } from '../../base/values/value-codec.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { ViewDeclaration } from '../../view/declaration.js'
import { JobFailedError } from '../api/errors.js'
import type { PartInfo, ViewOutput, ViewResult } from '../api/output.js'
import type { JobStoreContext } from '../api/runner-context.js'
import { readPairBatches } from '../output/pair-file.js'
import type { Sink } from '../output/sink.js'
import type { JobRecord } from '../record/job-record.js'
import { storeRetry } from '../util/store-retry.js'
import { StagingArea } from './staging-area.js'
import { type OutputPair, ViewWriter } from './view-writer.js'

const cleanupTimeoutMs = 10_000

interface ViewSinkOptions extends JobStoreContext {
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
  readonly #staging: StagingArea
  /** A part that an earlier coordinator has staged has no file yet. */
  readonly #parts = new Map<number, PartInfo & { readonly path?: string }>()
  /** It exists once `#open` has run. */
  #writer!: ViewWriter

  constructor(output: ViewOutput, options: ViewSinkOptions) {
    this.#output = output
    this.#options = options
    this.#kv = options.kv as ExtendedKV
    this.#staging = new StagingArea(this.#kv, output, options.jobId, options.record)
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
    await this.#retry(signal, (signal) => this.#staging.lock(signal))
    this.#writer = new ViewWriter(this.#kv, this.#output, await loadView(), (step) => this.#retry(signal, step))
    await this.#writer.checkIndexes()
  }

  async restore(part: number, info: PartInfo): Promise<boolean> {
    this.#parts.set(part, info)
    return true
  }

  async accept(part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    const { maxValueBytes } = await this.#writer.limits()
    await this.#staging.upload(part, info, path, maxValueBytes, (step) => this.#retry(signal, step))
    this.#parts.set(part, { ...info, path })
  }

  async commit(signal: AbortSignal): Promise<ViewResult> {
    if (this.#options.record?.commit !== 'written') await this.#write(signal)
    await this.#cleanUp()
    return { kind: 'view', pairs: [...this.#parts.values()].reduce((sum, { pairs }) => sum + pairs, 0) }
  }

  async #write(signal: AbortSignal): Promise<void> {
    const { record, jobId, directory, moved } = this.#options
    const isResumed = record?.commit !== undefined
    let mayBeChanged = isResumed
    try {
      if (isResumed) await this.#open(signal)
      await this.#writer.load(readOutput(await this.#partFiles(signal)), directory)
      if (!isResumed) {
        await this.#writer.checkEmptyOutput()
        // This is the last moment at which the job can be cancelled (invariant 2).
        signal.throwIfAborted()
      }
      mayBeChanged = true
      await this.#recordCommitState('writing', signal)
      await this.#writer.write(this.#staging.fence)
      await this.#recordCommitState('written', signal)
    } catch (cause) {
      moved?.throwIfAborted()
      if (!mayBeChanged) signal.throwIfAborted()
      const state = mayBeChanged ? 'may hold a part of the output, so run the job again' : 'is unchanged'
      throw new JobFailedError('OUTPUT_FAILED', `${messageOf(cause)}. The view ${state}`, jobId, {}, { cause })
    } finally {
      this.#writer?.close()
    }
  }

  /** Returns the file of each part, and downloads the parts that an earlier coordinator has staged. */
  async #partFiles(signal: AbortSignal): Promise<string[]> {
    const paths: string[] = []
    for (const [part, info] of this.#parts) {
      const path = info.path ?? join(this.#options.directory, `staged-${part}`)
      if (info.path === undefined) await this.#staging.download(part, info, path, (step) => this.#retry(signal, step))
      paths.push(path)
    }
    return paths
  }

  async #recordCommitState(commit: 'writing' | 'written', signal: AbortSignal): Promise<void> {
    const { record } = this.#options
    record?.setCommitState(commit)
    await this.#retry(signal, async () => record?.flush())
  }

  abort(): Promise<string[]> {
    return this.#cleanUp()
  }

  /** Removes the job's files and its staging area. Resolves to a warning if the staging area remains. */
  async #cleanUp(): Promise<string[]> {
    const { directory, runtime } = this.#options
    await rm(directory, { recursive: true, force: true })
    try {
      await retry({ ...storeRetry, runtime, timeoutMs: cleanupTimeoutMs }, () => this.#staging.remove())
      return []
    } catch (error) {
      return [`The staged output could not be removed (the next job for this view will do it): ${messageOf(error)}`]
    }
  }
}

async function* readOutput(paths: readonly string[]): AsyncGenerator<OutputPair[]> {
  for (const path of paths)
    for await (const pairs of readPairBatches(path))
      yield pairs.map(({ key, value }) => ({ key, value: bytesToValue(value) as Uint8Array }))
}
