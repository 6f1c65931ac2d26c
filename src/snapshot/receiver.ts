/**
 * RaftSnapshotReceiver fetches the Raft snapshots that this node's replicas need, and installs them.
 *
 * Invariants:
 * 1. Each group has at most one transfer. It keeps pulling from the node that holds the snapshot, even if the leader
 *    changes.
 * 2. If that node or its snapshot is gone, the transfer ends. The current leader repeats its offer, which starts a new
 *    one.
 * 3. Rate and memory are limited: a transfer holds at most two chunks, at most `maxTransfers` run concurrently, and all
 *    share one rate limit.
 * 4. An installed snapshot is complete and verified: each chunk by its checksum, and the whole by the last chunk's
 *    totals.
 * 5. After `cancel` resolves, nothing more is staged or installed for the group.
 */

import PQueue from 'p-queue'
import { warnOfFailure } from '../base/background.js'
import { ClosedError, CorruptionError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { Pacer } from '../base/pacer.js'
import { backoff } from '../base/retry.js'
import { pause } from '../base/waiting.js'
import { InvariantError } from '../raft/invariant.js'
import type { NodeContext } from '../transport/rpc/node-context.js'
import { ChunkPuller, type PullPolicy } from './chunk-puller.js'
import {
  type RaftSnapshotChunk,
  type RaftSnapshotManifest,
  RaftSnapshotMethod,
  type TransferRecord,
} from './messages.js'

/** The destination of a group's snapshot. */
export interface RaftSnapshotTarget {
  /** The state's applied index. A snapshot is useful only if it is ahead of this. */
  readonly appliedIndex: number
  /** Prepares to stage a snapshot. */
  begin(): Promise<void>
  /** Stores part of the snapshot without making it visible. */
  stage(records: readonly TransferRecord[]): Promise<void>
  /**
   * Replaces the state with the staged snapshot. Resolves to false if the state has overtaken the snapshot. Throws
   * CorruptionError if the staged data is not a snapshot at the manifest's index.
   */
  install(manifest: RaftSnapshotManifest): Promise<boolean>
  /** Deletes the staged data. */
  discard(): void
}

export interface RaftSnapshotReceiverOptions extends NodeContext {
  /** The rate limit for all of this node's transfers together. */
  readonly maxBytesPerSecond: number
  /** Returns how long to yield to callers after storing a chunk took `workMs`. Default: as long as it took. */
  readonly pauseMsAfter?: (workMs: number) => number
  /** The maximum number of concurrent transfers. Default: 2. */
  readonly maxTransfers?: number
  /**
   * A request without a response is resent after this time, and then with exponential backoff. A response to an earlier
   * attempt is still accepted. Default: 500 ms.
   */
  readonly repeatMs?: number
  /** A transfer is abandoned when a request has had no valid response for this long. Default: 10,000 ms. */
  readonly giveUpMs?: number
  /** After a failed transfer, the group ignores offers for this long. Default: 500 ms. */
  readonly retryMs?: number
  /** Called, for monitoring only, when a transfer fails. The transfer is retried automatically. */
  readonly onRetry?: (group: number, error: unknown) => void
  /** Called when storing a snapshot fails, which means that the group's disk is faulty. */
  readonly onFailure: (group: number, error: unknown) => void
}

/** The progress of a snapshot that a replica is fetching. */
export interface TransferStatus {
  /** The node that sends the snapshot. */
  readonly from: NodeId
  /** The number of records received so far. */
  readonly records: number
  /** The number of bytes received so far. */
  readonly bytes: number
}

interface Transfer {
  readonly group: number
  readonly target: RaftSnapshotTarget
  readonly from: NodeId
  readonly minIndex: number
  readonly controller: AbortController
  readonly puller: ChunkPuller
  hasStoringFailed: boolean
  done: Promise<void>
}

const maxRepeatMs = 2000

export class RaftSnapshotReceiver {
  readonly #options: Required<Omit<RaftSnapshotReceiverOptions, 'onRetry'>> &
    Pick<RaftSnapshotReceiverOptions, 'onRetry'>
  readonly #transfers = new Map<number, Transfer>()
  readonly #notBeforeMs = new Map<number, number>()
  readonly #queue: PQueue
  readonly #pacer: Pacer
  readonly #policy: PullPolicy
  #isClosed = false

  constructor(options: RaftSnapshotReceiverOptions) {
    this.#options = {
      maxTransfers: 2,
      repeatMs: 500,
      giveUpMs: 10_000,
      retryMs: 500,
      pauseMsAfter: (workMs) => workMs,
      ...options,
    }
    const { maxTransfers, repeatMs, giveUpMs } = this.#options
    const resendMs = (resends: number) => backoff(resends, repeatMs, maxRepeatMs)
    this.#policy = { methods: RaftSnapshotMethod, resendMs, giveUpMs }
    this.#queue = new PQueue({ concurrency: maxTransfers })
    this.#pacer = new Pacer(options.runtime, options.maxBytesPerSecond)
  }

  /** Returns the progress of a group's running or queued transfer. */
  status(group: number): TransferStatus | undefined {
    const transfer = this.#transfers.get(group)
    if (transfer === undefined) return undefined
    const { records, bytes } = transfer.puller.totals
    return { from: transfer.from, records, bytes }
  }

  /**
   * Handles a member's offer of a snapshot at `minIndex` or later, by fetching it unless a transfer is in progress. The
   * offer must be repeated for as long as the snapshot is needed.
   */
  offer(group: number, from: NodeId, minIndex: number, target: RaftSnapshotTarget): void {
    const { runtime } = this.#options
    if (this.#isClosed || this.#transfers.has(group) || runtime.nowMs() < (this.#notBeforeMs.get(group) ?? 0)) return
    const controller = new AbortController()
    const transfer: Transfer = {
      group,
      target,
      from,
      minIndex,
      controller,
      puller: new ChunkPuller(this.#options, from, this.#policy),
      hasStoringFailed: false,
      done: Promise.resolve(),
    }
    this.#transfers.set(group, transfer)
    transfer.done = this.#queue.add(() => this.#run(transfer)).catch(warnOfFailure)
  }

  /** Cancels a group's transfer, and waits for it to stop. */
  async cancel(group: number): Promise<void> {
    const transfer = this.#transfers.get(group)
    transfer?.controller.abort(new ClosedError('The replica no longer accepts Raft snapshots'))
    await transfer?.done
  }

  /** Cancels all transfers, and waits for them to stop. */
  async close(): Promise<void> {
    this.#isClosed = true
    await Promise.all([...this.#transfers.keys()].map((group) => this.cancel(group)))
  }

  async #run(transfer: Transfer): Promise<void> {
    const { group, controller, target } = transfer
    const { runtime, retryMs, onRetry, onFailure } = this.#options
    try {
      const manifest = await this.#open(transfer)
      await this.#pull(transfer, manifest)
      controller.signal.throwIfAborted()
      await this.#store(transfer, () => target.install(manifest))
      this.#notBeforeMs.delete(group)
    } catch (error) {
      this.#notBeforeMs.set(group, runtime.nowMs() + retryMs)
      if (transfer.hasStoringFailed) {
        onFailure(group, error)
      } else {
        target.discard()
        if (!controller.signal.aborted) onRetry?.(group, error)
      }
    } finally {
      this.#transfers.delete(group)
      if (!this.#isClosed) transfer.puller.close()
    }
  }

  /**
   * Runs a storage step. A failure counts as a fatal disk error, unless the target reports an invalid snapshot. A
   * violated invariant is fatal even if the transfer was canceled.
   */
  async #store(transfer: Transfer, run: () => Promise<unknown>): Promise<void> {
    try {
      await run()
    } catch (error) {
      const isDiskError = !transfer.controller.signal.aborted && !(error instanceof CorruptionError)
      transfer.hasStoringFailed = isDiskError || error instanceof InvariantError
      throw error
    }
  }

  async #open({ group, from, minIndex, puller, controller }: Transfer): Promise<RaftSnapshotManifest> {
    const manifest = await puller.open(group, minIndex, controller.signal)
    if (manifest.group !== group || manifest.index < minIndex)
      throw new UnavailableError(
        `Node ${from} offered a Raft snapshot of another group, or an older one than requested`,
      )
    return manifest
  }

  /** Fetches all chunks in order. The next chunk is fetched while the previous one is stored. */
  async #pull(transfer: Transfer, manifest: RaftSnapshotManifest): Promise<void> {
    const { target, controller } = transfer
    const { runtime, pauseMsAfter } = this.#options
    await this.#store(transfer, () => target.begin())
    let next = this.#chunk(transfer)
    for (;;) {
      const chunk = await next
      transfer.puller.consume(chunk)
      // The replica has caught up in another way.
      if (target.appliedIndex >= manifest.index)
        throw new UnavailableError('The state has overtaken the Raft snapshot, which is no longer needed')
      if (!chunk.isLast) {
        next = this.#chunk(transfer)
        // The next iteration awaits this promise. If storing fails first, its rejection must not be unhandled.
        next.catch(() => {})
      }
      const startMs = runtime.nowMs()
      await this.#store(transfer, () => target.stage(chunk.records))
      const pauseMs = pauseMsAfter(runtime.nowMs() - startMs)
      if (pauseMs > 0) await pause(runtime, pauseMs, controller.signal)
      controller.signal.throwIfAborted()
      if (chunk.isLast) return
    }
  }

  /** The previous chunk counts against the rate limit while the next one is fetched. */
  async #chunk({ puller, controller: { signal } }: Transfer): Promise<RaftSnapshotChunk> {
    const [, chunk] = await Promise.all([this.#pacer.consume(puller.chunkBytes, signal), puller.fetch(signal)])
    if (chunk.isLast) await this.#pacer.consume(puller.chunkBytes, signal)
    return chunk
  }
}
