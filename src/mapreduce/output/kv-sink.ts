/**
 * KvSink writes the output to the store. It sorts the pairs on disk, and writes them as blocks (blocks.ts) under a
 * generation that no reader uses yet. One conditional write then makes them visible (output-lock.ts).
 *
 * Invariants:
 * 1. Blocks are written only while a lock is held, and only when all parts are complete and no key occurs twice.
 * 2. The parts stay on the coordinator's disk until then, so a coordinator that takes over collects them again.
 * 3. The previous generation is removed only after the new one is visible.
 */
import { mkdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf, OutcomeUnknownError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import { isTransient, retry } from '../../base/retry.js'
import { chunksOf, forEachChunk } from '../../view/chunks.js'
import { JobFailedError } from '../api/errors.js'
import type { KvOutput, KvResult, PartInfo } from '../api/output.js'
import { storeRetry } from '../util/store-retry.js'
import { blockBytes, encodeBlock, maxPairBytes } from './blocks.js'
import {
  blockPrefix,
  checkForeignKeys,
  deleteAbandonedBlocks,
  deleteGeneration,
  sweepGenerations,
} from './generations.js'
import { readManifest } from './manifest.js'
import { OutputLock, type OutputLockOptions } from './output-lock.js'
import { readPairBatches } from './pair-file.js'
import { batchesOf, PairSorter, type SortedPair } from './pair-sorter.js'
import type { Sink } from './sink.js'

type Pair = SortedPair<Uint8Array>

/** Puts that start in one tick share their requests and log entries. */
const blocksPerRound = 8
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
  readonly #paths: string[] = []
  readonly #isContinued: boolean
  #lock: OutputLock | undefined
  committed: KvResult | undefined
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
    },
  ) {
    this.#output = output
    this.#lockOptions = options.lock
    this.#directory = options.directory
    this.#jobId = options.jobId
    this.#keys = options.keys
    this.#isContinued = options.isContinued ?? false
  }

  async prepare(signal: AbortSignal): Promise<string> {
    const { kv, prefix, runtime } = this.#lockOptions
    if (!this.#isContinued) await retry({ ...storeRetry, runtime, signal }, () => checkForeignKeys(kv, prefix, signal))
    else if (await this.#findCommitted(signal)) return ''
    // The prefix is recorded first, so that the keys can be found even if all nodes crash.
    await mkdir(this.#directory, { recursive: true })
    await writeFile(join(this.#directory, markerName), toBytes(prefix))
    this.#lock = await OutputLock.take(this.#lockOptions, this.#output.overwrite, signal)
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
    // Another node considered the job dead and ended its lock, so a later job may have written the prefix since.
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
    return retry({ ...storeRetry, runtime, signal }, async () => {
      await sweepGenerations(kv, prefix, signal)
      await deleteAbandonedBlocks(kv, prefix, signal)
    })
  }

  #requireLock(): OutputLock {
    if (this.#lock === undefined)
      throw new JobFailedError('OUTPUT_FAILED', 'The output prefix has not been locked', this.#jobId)
    if (this.#lock.lost !== undefined) throw this.#lock.lost
    return this.#lock
  }

  async accept(_part: number, path: string, info: PartInfo): Promise<void> {
    this.#requireLock()
    this.#paths.push(path)
    this.#pairs += info.pairs
    this.#bytes += info.bytes
  }

  #failure(message: string, cause?: unknown): JobFailedError {
    return new JobFailedError('OUTPUT_FAILED', message, this.#jobId, {}, cause === undefined ? {} : { cause })
  }

  /** Sorts the parts, checks their pairs, and stores them. */
  async #writeBlocks(signal: AbortSignal): Promise<void> {
    const sorter = new PairSorter<Uint8Array>(this.#directory)
    try {
      for (const path of this.#paths)
        for await (const pairs of readPairBatches(path)) {
          signal.throwIfAborted()
          for (const pair of pairs) {
            if (sizeOf(pair) > maxPairBytes) throw this.#tooLarge(pair)
            sorter.add(pair.key, pair.value)
          }
        }
      const duplicate = await sorter.findDuplicate()
      if (duplicate !== undefined)
        throw this.#failure(
          `The job has emitted the key ${printableKey(duplicate.key)} more than once, but an output in the store has one value for each key: emit distinct keys, as with a join's \`outputKey\`, or use toFolder or toArray`,
        )
      const rounds = chunksOf(batchesOf(sorter.entries(), blockBytes, sizeOf), blocksPerRound)
      await forEachChunk(rounds, async (blocks) => {
        const puts = blocks.map((pairs) => this.#putBlock(pairs, signal))
        // No put may still be in flight when the generation is removed after a failure.
        await Promise.allSettled(puts)
        await Promise.all(puts)
      })
    } finally {
      sorter.close()
    }
  }

  /** Stores the pairs as one block, or as several if the store's `maxValueBytes` is too small for that. */
  async #putBlock(pairs: readonly Pair[], signal: AbortSignal): Promise<void> {
    const { prefix, generation } = this.#lockOptions
    const base = blockPrefix(prefix, { generation, fence: this.#requireLock().fence, layout: 'blocks' })
    const last = pairs.at(-1)!
    try {
      await this.#put(Buffer.concat([base, last.key]), encodeBlock(pairs), signal)
    } catch (error) {
      if (!(error instanceof InvalidArgumentError && ['VALUE_TOO_LARGE', 'KEY_TOO_LARGE'].includes(error.code)))
        throw error
      if (pairs.length === 1) throw this.#tooLarge(last, error)
      await this.#putBlock(pairs.slice(0, pairs.length >> 1), signal)
      await this.#putBlock(pairs.slice(pairs.length >> 1), signal)
    }
  }

  #tooLarge({ key, value }: Pair, cause?: unknown): JobFailedError {
    return this.#failure(
      `The key ${printableKey(key)} has ${key.length} bytes and its value ${value.length}, which exceeds the store's \`maxKeyBytes\` or \`maxValueBytes\`: emit smaller pairs, or use toFolder`,
      cause,
    )
  }

  /** Writing the same entry twice has no visible effect, so a write with an unknown outcome is retried. */
  async #put(key: Uint8Array, value: Uint8Array, signal: AbortSignal): Promise<void> {
    const { kv, runtime } = this.#lockOptions
    await retry({ ...storeRetry, runtime, signal }, () => {
      this.#requireLock()
      return kv.put(key, value, { signal })
    })
  }

  async commit(signal: AbortSignal): Promise<KvResult> {
    const lock = this.#requireLock()
    const { kv, prefix, generation, runtime } = this.#lockOptions
    const previous = lock.previous?.generation
    if (this.#pairs === 0 && lock.previous?.pairs && !this.#output.allowEmpty)
      throw this.#failure(
        'The job has no output, and would replace an output that has pairs: check that its input has records, that map emits and that reduce returns. If the result can be empty, pass `allowEmpty: true` to toKv. The output is unchanged',
      )
    await this.#writeBlocks(signal)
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
      if (revoked) throw this.#failure('The output was not committed because the store was unreachable', cause)
    }
    // Readers of the previous generation notice the change and switch to this one. Whatever cannot be removed now is
    // swept by the next job.
    const remove = async () => {
      if (previous !== undefined) await deleteGeneration(kv, prefix, previous)
      if (this.#isContinued) await deleteAbandonedBlocks(kv, prefix)
    }
    // A job that was cancelled during its commit still tries once.
    const removal = signal.aborted
      ? remove()
      : retry({ ...storeRetry, runtime, timeoutMs: revokeTimeoutMs, signal }, remove)
    await removal.catch(() => {})
    return { kind: 'kv', generation, fence: lock.fence, pairs: this.#pairs }
  }

  async leave(): Promise<void> {
    await this.#lock?.leave()
  }

  async abort(): Promise<string[]> {
    if (this.#lock === undefined) return []
    const { kv, prefix, generation, runtime } = this.#lockOptions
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

const sizeOf = ({ key, value }: Pair): number => key.length + value.length
