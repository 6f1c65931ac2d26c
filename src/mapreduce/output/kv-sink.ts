/**
 * KvSink writes the output to the store. The pairs are written under a generation that no reader uses yet, and one
 * conditional write makes them visible (output-lock.ts).
 *
 * Invariants:
 * 1. Data is written only while a lock is held, and only from complete, verified parts.
 * 2. The number of writes in flight is limited, and two writes of the same key are never concurrent.
 * 3. The previous generation is removed only after the new one is visible.
 */
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import PQueue from 'p-queue'
import { toBytes, toLatin1 } from '../../base/bytes.js'
import { messageOf, OutcomeUnknownError } from '../../base/errors.js'
import { isTransient, retry } from '../../base/retry.js'
import { JobFailedError } from '../api/errors.js'
import type { KvOutput, KvResult, PartInfo } from '../api/output.js'
import { storeRetry } from '../util/store-retry.js'
import { checkForeignKeys, deleteGeneration, deletePairs, generationPrefix, sweepGenerations } from './generations.js'
import { readManifest } from './manifest.js'
import { OutputLock, type OutputLockOptions } from './output-lock.js'
import { type Pair, readPairBatches } from './pair-file.js'
import type { Sink } from './sink.js'

const pairsPerRound = 1024
const maxRoundsInFlight = 2
const revokeTimeoutMs = 10_000
const markerName = 'output-prefix'

/** Returns the prefix to which a sink with this directory wrote before the node restarted, if any. */
export function recordedPrefix(directory: string): Promise<Uint8Array | undefined> {
  return readFile(join(directory, markerName)).catch(() => undefined)
}

export class KvSink implements Sink {
  readonly format = 'pairs'
  readonly #output: KvOutput
  readonly #lockOptions: OutputLockOptions
  readonly #directory: string
  readonly #keys: 'text' | 'bytes'
  readonly #jobId: string
  readonly #writes = new PQueue({ concurrency: maxRoundsInFlight })
  readonly #isContinued: boolean
  readonly #hasStartedOver: boolean
  #lock: OutputLock | undefined
  committed: KvResult | undefined
  warnings: readonly string[] = []
  #pairs = 0
  #bytes = 0

  constructor(
    output: KvOutput,
    options: {
      lock: OutputLockOptions
      directory: string
      jobId: string
      keys: 'text' | 'bytes'
      /** Whether an earlier coordinator of the job has already locked the prefix. */
      isContinued?: boolean
      hasStartedOver?: boolean
    },
  ) {
    this.#output = output
    this.#lockOptions = options.lock
    this.#directory = options.directory
    this.#jobId = options.jobId
    this.#keys = options.keys
    this.#isContinued = options.isContinued ?? false
    this.#hasStartedOver = options.hasStartedOver ?? false
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { kv, prefix, runtime } = this.#lockOptions
    if (!this.#isContinued)
      this.warnings = await retry({ ...storeRetry, runtime, signal }, () => checkForeignKeys(kv, prefix, signal))
    else if (await this.#findCommitted(signal)) return ''
    // The prefix is recorded first, so that the keys can be found even if all nodes crash.
    await mkdir(this.#directory, { recursive: true })
    await writeFile(join(this.#directory, markerName), toBytes(prefix))
    this.#lock = await OutputLock.take(this.#lockOptions, this.#output.overwrite, signal)
    // A coordinator may have died while it discarded these pairs in order to start over.
    if (this.#hasStartedOver && !this.#isContinued)
      await retry({ ...storeRetry, runtime, signal }, () => deletePairs(kv, prefix, this.#jobId, signal))
    await this.#sweep(signal)
    return this.#directory
  }

  /** Returns whether an earlier coordinator has committed the output. */
  async #findCommitted(signal: AbortSignal): Promise<boolean> {
    const { kv, prefix, generation, runtime } = this.#lockOptions
    const { manifest } = await retry({ ...storeRetry, runtime, signal }, () => readManifest(kv, prefix, signal))
    const { current, claim: lock } = manifest
    if (current?.generation === generation) {
      this.committed = { kind: 'kv', generation, fence: current.fence, pairs: current.pairs }
      // That coordinator may have died before it removed the previous generation.
      await this.#sweep(signal)
      return true
    }
    // Another node considered the job dead and ended its lock, so its pairs have been or will be removed.
    if (lock?.generation !== generation)
      throw new JobFailedError(
        'OUTPUT_FAILED',
        'The output was discarded while no node was coordinating the job: run the job again',
        this.#jobId,
      )
    return false
  }

  #sweep(signal: AbortSignal): Promise<void> {
    const { kv, prefix, runtime } = this.#lockOptions
    return retry({ ...storeRetry, runtime, signal }, () => sweepGenerations(kv, prefix, signal))
  }

  async restore(_part: number, info: PartInfo): Promise<boolean> {
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    return true
  }

  #requireLock(): OutputLock {
    if (this.#lock === undefined)
      throw new JobFailedError('OUTPUT_FAILED', 'The output prefix has not been locked', this.#jobId)
    if (this.#lock.lost !== undefined) throw this.#lock.lost
    return this.#lock
  }

  async accept(_part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    const { prefix, generation } = this.#lockOptions
    const base = generationPrefix(prefix, generation)
    for await (const pairs of readPairBatches(path))
      for (let at = 0; at < pairs.length; at += pairsPerRound) {
        // Of two values of a key, the later one counts.
        const latest = new Map(pairs.slice(at, at + pairsPerRound).map((pair) => [toLatin1(pair.key), pair]))
        await this.#writes.add(() => this.#putAll(base, [...latest.values()], signal))
      }
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    await rm(path)
  }

  /**
   * Puts that start in one tick share their requests and log entries. Writing the same pair twice has no visible effect,
   * so a write with an unknown outcome is retried.
   */
  async #putAll(base: Uint8Array, pairs: readonly Pair[], signal: AbortSignal): Promise<void> {
    const { kv, runtime } = this.#lockOptions
    let pending = pairs
    await retry({ ...storeRetry, runtime, signal }, async () => {
      this.#requireLock()
      signal.throwIfAborted()
      const results = await Promise.allSettled(
        pending.map(({ key, value }) => kv.put(Buffer.concat([base, key]), value, { signal })),
      )
      pending = pending.filter((_, at) => results[at]!.status === 'rejected')
      for (const result of results) if (result.status === 'rejected') throw result.reason
    })
  }

  async commit(signal: AbortSignal): Promise<KvResult> {
    const lock = this.#requireLock()
    const { kv, prefix, generation, runtime } = this.#lockOptions
    const previous = lock.previous?.generation
    if (this.#pairs === 0 && lock.previous?.pairs && !this.#output.allowEmpty)
      throw new JobFailedError(
        'OUTPUT_FAILED',
        `The job has no output, and would replace an output that has pairs: check its input, or pass \`allowEmpty: true\` to toKv. The output is unchanged`,
        this.#jobId,
      )
    try {
      await lock.commit({ pairs: this.#pairs, bytes: this.#bytes, keys: this.#keys }, signal)
    } catch (cause) {
      if (!isTransient(cause, { idempotent: true })) throw cause
      // The store was unavailable for too long, but a write may have succeeded. Revoking the lock settles that.
      const revoked = await lock.revoke(revokeTimeoutMs).catch(() => {
        throw new OutcomeUnknownError(
          'The store is unreachable, so the output may or may not be committed: check with openOutput',
          {
            cause,
          },
        )
      })
      if (revoked)
        throw new JobFailedError(
          'OUTPUT_FAILED',
          'The output was not committed because the store was unreachable',
          this.#jobId,
          {},
          { cause },
        )
    }
    // Readers of the previous generation notice the change and switch to this one. Whatever cannot be removed now is
    // swept by the next job.
    if (previous !== undefined) {
      const remove = () => deleteGeneration(kv, prefix, previous)
      // A job that was cancelled during its commit still tries once.
      const removal = signal.aborted
        ? remove()
        : retry({ ...storeRetry, runtime, timeoutMs: revokeTimeoutMs, signal }, remove)
      await removal.catch(() => {})
    }
    return { kind: 'kv', generation, fence: lock.fence, pairs: this.#pairs }
  }

  async leave(): Promise<void> {
    await this.#writes.onIdle()
    await this.#lock?.leave()
  }

  async abort(): Promise<string[]> {
    if (this.#lock === undefined) return []
    const { kv, prefix, generation, runtime } = this.#lockOptions
    await this.#writes.onIdle()
    try {
      if (await this.#lock.revoke(revokeTimeoutMs))
        await retry({ ...storeRetry, runtime, timeoutMs: revokeTimeoutMs }, () =>
          deleteGeneration(kv, prefix, generation),
        )
      return []
    } catch (error) {
      return [
        `Generation ${generation} could not be removed (the next job at this prefix will do it): ${messageOf(error)}`,
      ]
    }
  }
}
