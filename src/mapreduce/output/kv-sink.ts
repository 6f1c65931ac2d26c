/**
 * Output to the store: pairs are written under a generation that nobody reads, and made visible by one conditional
 * write (output-claim.ts).
 *
 * Invariants:
 * 1. Data is written only under a claim, and only of parts that are whole and checked.
 * 2. Writes under way are bounded; two writes of one key follow each other.
 * 3. What an earlier generation left is removed only after the new one is visible.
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
import { deleteGeneration, generationPrefix, sweepGenerations } from './generations.js'
import { readManifest } from './manifest.js'
import { type ClaimOptions, OutputClaim } from './output-claim.js'
import { readPairs } from './pair-file.js'
import type { Sink } from './sink.js'

const writesUnderWay = 64
const revokeMs = 10_000
const noteName = 'output-prefix'

/** Where a sink with this folder has written in an earlier life of the node, if there was one. */
export function notedPrefix(folder: string): Promise<Uint8Array | undefined> {
  return readFile(join(folder, noteName)).catch(() => undefined)
}

export class KvSink implements Sink {
  readonly format = 'pairs'
  readonly #output: KvOutput
  readonly #claimOptions: ClaimOptions
  readonly #folder: string
  readonly #keys: () => 'text' | 'bytes'
  readonly #jobId: string
  readonly #writes = new PQueue({ concurrency: writesUnderWay })
  readonly #isContinued: boolean
  #claim: OutputClaim | undefined
  committed: KvResult | undefined
  #pairs = 0
  #bytes = 0

  constructor(
    output: KvOutput,
    options: {
      claim: ClaimOptions
      folder: string
      jobId: string
      keys: () => 'text' | 'bytes'
      /** An earlier coordinator of the job has claimed the prefix. */
      isContinued?: boolean
    },
  ) {
    this.#output = output
    this.#claimOptions = options.claim
    this.#folder = options.folder
    this.#jobId = options.jobId
    this.#keys = options.keys
    this.#isContinued = options.isContinued ?? false
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { kv, prefix, generation, runtime } = this.#claimOptions
    if (this.#isContinued && (await this.#findCommitted(signal))) return ''
    // Noted first, so that the keys are found again should all nodes die.
    await mkdir(this.#folder, { recursive: true })
    await writeFile(join(this.#folder, noteName), toBytes(prefix))
    this.#claim = await OutputClaim.take(this.#claimOptions, this.#output.overwrite, signal)
    const keep = [this.#claim.previous?.generation, generation]
    await retry({ ...storeRetry, runtime, signal }, () => sweepGenerations(kv, prefix, keep, signal))
    return this.#folder
  }

  /** Whether an earlier coordinator has committed. */
  async #findCommitted(signal: AbortSignal): Promise<boolean> {
    const { kv, prefix, generation, runtime } = this.#claimOptions
    const { manifest } = await retry({ ...storeRetry, runtime, signal }, () => readManifest(kv, prefix, signal))
    const { current, claim } = manifest
    if (current?.generation === generation) {
      this.committed = { kind: 'kv', generation, fence: current.fence, pairs: current.pairs }
      // It may have died before it could remove the output that was there before.
      if (claim === undefined) await this.#sweep(signal)
      return true
    }
    // Somebody took the job for dead: its pairs are removed, or will be.
    if (claim?.generation !== generation)
      throw new JobFailedError('OUTPUT_FAILED', 'the output was given up while nobody ran the job', this.#jobId)
    return false
  }

  /** Removes all but what is visible, under a claim that never commits: no other job writes there meanwhile. */
  async #sweep(signal: AbortSignal): Promise<void> {
    const { kv, prefix, runtime } = this.#claimOptions
    const generation = Buffer.from(runtime.randomBytes(16)).toString('hex')
    const claim = await OutputClaim.take({ ...this.#claimOptions, generation }, true, signal)
    const keep = [claim.previous?.generation]
    await retry({ ...storeRetry, runtime, signal }, () => sweepGenerations(kv, prefix, keep, signal))
    await claim.revoke(revokeMs)
  }

  async restore(_part: number, info: PartInfo): Promise<boolean> {
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    return true
  }

  #requireClaim(): OutputClaim {
    if (this.#claim === undefined) throw new JobFailedError('OUTPUT_FAILED', 'the output was not claimed', this.#jobId)
    if (this.#claim.lost !== undefined) throw this.#claim.lost
    return this.#claim
  }

  async accept(_part: number, path: string, info: PartInfo, signal: AbortSignal): Promise<void> {
    const { prefix, generation } = this.#claimOptions
    const base = generationPrefix(prefix, generation)
    const underWay = new Map<string, Promise<void>>()
    let failure: unknown
    for await (const pair of readPairs(path)) {
      this.#requireClaim()
      signal.throwIfAborted()
      if (failure !== undefined) break
      const key = Buffer.concat([base, pair.key])
      const name = key.toString('latin1')
      // The later of two writes of a key must not overtake the earlier.
      await underWay.get(name)
      await this.#writes.onSizeLessThan(writesUnderWay)
      const write = this.#writes
        .add(() => this.#put(key, pair.value, signal))
        .catch((error) => {
          failure ??= error
        })
        .finally(() => underWay.delete(name)) as Promise<void>
      underWay.set(name, write)
    }
    await Promise.all(underWay.values())
    if (failure !== undefined) throw failure
    this.#pairs += info.pairs
    this.#bytes += info.bytes
    await rm(path)
  }

  /** Writing the same pair again changes nothing that anybody could see, so doubt is no problem here. */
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
      // The store was away for too long, and a try may have come through: whoever revokes the claim finds out.
      const revoked = await claim.revoke(revokeMs).catch(() => {
        throw new OutcomeUnknownError('the store cannot be reached: the output may or may not have become visible', {
          cause,
        })
      })
      if (revoked)
        throw new JobFailedError(
          'OUTPUT_FAILED',
          'the store could not be reached to commit the output',
          this.#jobId,
          {},
          { cause },
        )
    }
    // Readers of the earlier generation find out and turn to this one; what cannot be removed now is swept by the next
    // job.
    if (previous !== undefined) {
      const remove = () => deleteGeneration(kv, prefix, previous)
      // A job that was cancelled during its commit still makes one attempt.
      const removal = signal.aborted ? remove() : retry({ ...storeRetry, runtime, timeoutMs: revokeMs, signal }, remove)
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
      if (await this.#claim.revoke(revokeMs))
        await retry({ ...storeRetry, runtime, timeoutMs: revokeMs }, () => deleteGeneration(kv, prefix, generation))
      return []
    } catch (error) {
      return [
        `the keys of generation ${generation} could not be removed, the next job at this prefix will: ${messageOf(error)}`,
      ]
    }
  }
}
