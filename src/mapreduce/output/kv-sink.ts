/**
 * KvSink writes the output to the store. The pairs are written under a generation that no reader uses yet, and one
 * conditional write makes them visible (output-claim.ts).
 *
 * Invariants:
 * 1. Data is written only while a claim is held, and only from complete, verified parts.
 * 2. The number of writes in flight is limited, and two writes of the same key are never concurrent.
 * 3. The previous generation is removed only after the new one is visible.
 */
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import PQueue from 'p-queue'
import { toBytes } from '../../base/bytes.js'
import { messageOf, OutcomeUnknownError } from '../../base/errors.js'
import { isTransient, retry } from '../../base/retry.js'
import { JobFailedError } from '../api/errors.js'
import type { KvOutput, KvResult, PartInfo } from '../api/output.js'
import { storeRetry } from '../util/store-retry.js'
import { deleteGeneration, generationPrefix, refuseForeignKeys, sweepGenerations } from './generations.js'
import { readManifest } from './manifest.js'
import { type ClaimOptions, OutputClaim } from './output-claim.js'
import { readPairs } from './pair-file.js'
import type { Sink } from './sink.js'

const maxWritesInFlight = 64
const revokeTimeoutMs = 10_000
const markerName = 'output-prefix'

/** Returns the prefix to which a sink with this directory wrote before the node restarted, if any. */
export function recordedPrefix(directory: string): Promise<Uint8Array | undefined> {
  return readFile(join(directory, markerName)).catch(() => undefined)
}

export class KvSink implements Sink {
  readonly format = 'pairs'
  readonly #output: KvOutput
  readonly #claimOptions: ClaimOptions
  readonly #directory: string
  readonly #keys: () => 'text' | 'bytes'
  readonly #jobId: string
  readonly #writes = new PQueue({ concurrency: maxWritesInFlight })
  readonly #isContinued: boolean
  #claim: OutputClaim | undefined
  committed: KvResult | undefined
  #pairs = 0
  #bytes = 0

  constructor(
    output: KvOutput,
    options: {
      claim: ClaimOptions
      directory: string
      jobId: string
      keys: () => 'text' | 'bytes'
      /** Whether an earlier coordinator of the job has already claimed the prefix. */
      isContinued?: boolean
    },
  ) {
    this.#output = output
    this.#claimOptions = options.claim
    this.#directory = options.directory
    this.#jobId = options.jobId
    this.#keys = options.keys
    this.#isContinued = options.isContinued ?? false
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { kv, prefix, runtime } = this.#claimOptions
    if (!this.#isContinued) await retry({ ...storeRetry, runtime, signal }, () => refuseForeignKeys(kv, prefix, signal))
    else if (await this.#findCommitted(signal)) return ''
    // The prefix is recorded first, so that the keys can be found even if all nodes crash.
    await mkdir(this.#directory, { recursive: true })
    await writeFile(join(this.#directory, markerName), toBytes(prefix))
    this.#claim = await OutputClaim.take(this.#claimOptions, this.#output.overwrite, signal)
    await this.#sweep(signal)
    return this.#directory
  }

  /** Returns whether an earlier coordinator has committed the output. */
  async #findCommitted(signal: AbortSignal): Promise<boolean> {
    const { kv, prefix, generation, runtime } = this.#claimOptions
    const { manifest } = await retry({ ...storeRetry, runtime, signal }, () => readManifest(kv, prefix, signal))
    const { current, claim } = manifest
    if (current?.generation === generation) {
      this.committed = { kind: 'kv', generation, fence: current.fence, pairs: current.pairs }
      // That coordinator may have died before it removed the previous generation.
      await this.#sweep(signal)
      return true
    }
    // Another node considered the job dead and ended its claim, so its pairs have been or will be removed.
    if (claim?.generation !== generation)
      throw new JobFailedError(
        'OUTPUT_FAILED',
        'The output was discarded while no node was coordinating the job: run the job again',
        this.#jobId,
      )
    return false
  }

  #sweep(signal: AbortSignal): Promise<void> {
    const { kv, prefix, runtime } = this.#claimOptions
    return retry({ ...storeRetry, runtime, signal }, () => sweepGenerations(kv, prefix, signal))
  }

  async restore(_part: number, info: PartInfo): Promise<boolean> {
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    return true
  }

  #requireClaim(): OutputClaim {
    if (this.#claim === undefined)
      throw new JobFailedError('OUTPUT_FAILED', 'The output prefix has not been claimed', this.#jobId)
    if (this.#claim.lost !== undefined) throw this.#claim.lost
    return this.#claim
  }

  async accept(_part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    const { prefix, generation } = this.#claimOptions
    const base = generationPrefix(prefix, generation)
    const inFlight = new Map<string, Promise<void>>()
    let failure: unknown
    for await (const pair of readPairs(path)) {
      this.#requireClaim()
      signal.throwIfAborted()
      if (failure !== undefined) break
      const key = Buffer.concat([base, pair.key])
      const name = key.toString('latin1')
      // A later write of a key must not overtake an earlier one.
      await inFlight.get(name)
      await this.#writes.onSizeLessThan(maxWritesInFlight)
      const write = this.#writes
        .add(() => this.#put(key, pair.value, signal))
        .catch((error) => {
          failure ??= error
        })
        .finally(() => inFlight.delete(name)) as Promise<void>
      inFlight.set(name, write)
    }
    await Promise.all(inFlight.values())
    if (failure !== undefined) throw failure
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    await rm(path)
  }

  /** Writing the same pair twice has no visible effect, so a write with an unknown outcome is retried. */
  async #put(key: Uint8Array, value: Uint8Array, signal: AbortSignal): Promise<void> {
    const { kv, runtime } = this.#claimOptions
    await retry({ ...storeRetry, runtime, signal }, () => kv.put(key, value, { signal }))
  }

  async commit(signal: AbortSignal): Promise<KvResult> {
    const claim = this.#requireClaim()
    const { kv, prefix, generation, runtime } = this.#claimOptions
    const previous = claim.previous?.generation
    try {
      await claim.commit({ pairs: this.#pairs, bytes: this.#bytes, keys: this.#keys() }, signal)
    } catch (cause) {
      if (!isTransient(cause, { idempotent: true })) throw cause
      // The store was unavailable for too long, but an attempt may have succeeded. Revoking the claim settles that.
      const revoked = await claim.revoke(revokeTimeoutMs).catch(() => {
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
      // A job that was cancelled during its commit still makes one attempt.
      const removal = signal.aborted
        ? remove()
        : retry({ ...storeRetry, runtime, timeoutMs: revokeTimeoutMs, signal }, remove)
      await removal.catch(() => {})
    }
    return { kind: 'kv', generation, fence: claim.fence, pairs: this.#pairs }
  }

  async leave(): Promise<void> {
    await this.#writes.onIdle()
    await this.#claim?.leave()
  }

  async abort(): Promise<string[]> {
    if (this.#claim === undefined) return []
    const { kv, prefix, generation, runtime } = this.#claimOptions
    await this.#writes.onIdle()
    try {
      if (await this.#claim.revoke(revokeTimeoutMs))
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
