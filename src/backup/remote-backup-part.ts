/**
 * RemoteBackupPart fetches a group's state at its barrier, chunk by chunk, from the node that holds it.
 *
 * Invariants:
 * 1. Only one chunk at a time is in memory or in flight.
 * 2. A lost reply or connection costs one chunk. The backup fails if the node is permanently gone.
 */
import { CorruptionError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { ClusterContext } from '../shard/router.js'
import { ChunkPuller, type PullPolicy } from '../snapshot/chunk-puller.js'
import type { TransferRecord } from '../snapshot/messages.js'
import {
  BackupMethod,
  decodeUnfinished,
  encodeSettleRequest,
  settleMethod,
  type UnfinishedTransactions,
} from './messages.js'

export interface RemoteBackupPartOptions extends ClusterContext {
  readonly group: number
  readonly node: NodeId
  readonly index: number
}

/** The node reports corruption itself only if it has the last copy. */
const isLastCopyCorrupt = (error: unknown) => error instanceof CorruptionError && error.code === 'CORRUPTION'

/** Requests are resent late, because opening uses up the held checkpoint, and cannot succeed twice. */
const policy: PullPolicy = {
  methods: BackupMethod,
  resendMs: () => 5000,
  retryMs: 50,
  giveUpMs: 15_000,
  isFinal: isLastCopyCorrupt,
  closesLateSession: true,
}

export class RemoteBackupPart {
  readonly group: number
  /** The log index of the group's barrier. */
  readonly index: number
  readonly #node: NodeId
  readonly #puller: ChunkPuller

  constructor(options: RemoteBackupPartOptions) {
    this.group = options.group
    this.index = options.index
    this.#node = options.node
    this.#puller = new ChunkPuller(options, options.node, policy)
  }

  /** Settles the prepared transactions before `open`. With null, it only asks which transactions are unfinished. */
  settle(committed: readonly string[] | null, signal: AbortSignal): Promise<UnfinishedTransactions> {
    const { group, index } = this
    const request = encodeSettleRequest({ group, index, committed })
    return this.#explained(this.#puller.request(settleMethod, request, signal, decodeUnfinished), signal)
  }

  async open(signal: AbortSignal): Promise<void> {
    await this.#explained(this.#puller.open(this.group, this.index, signal), signal)
  }

  /**
   * Resolves when the node has verified its state, which it shows by sending a chunk that is not empty. That chunk is
   * requested again later, so that the chunks of all groups are not in memory at once.
   */
  async verified(signal: AbortSignal): Promise<void> {
    for (;;) {
      const chunk = await this.#explained(this.#puller.fetch(signal), signal)
      if (chunk.isLast || chunk.records.length > 0) return
      this.#puller.consume(chunk)
    }
  }

  /** Resolves to the next records, or to null after the last one. */
  async next(signal: AbortSignal): Promise<readonly TransferRecord[] | null> {
    if (!this.#puller.isOpen) return null
    const chunk = await this.#explained(this.#puller.fetch(signal), signal)
    this.#puller.consume(chunk)
    if (chunk.isLast) this.close()
    return chunk.records
  }

  /** Words a request's failure for the caller of the backup. */
  #explained<T>(request: Promise<T>, signal: AbortSignal): Promise<T> {
    return request.catch((cause: unknown) => {
      signal.throwIfAborted()
      if (isLastCopyCorrupt(cause)) throw cause
      const message = `Node ${this.#node} did not send the data of group ${this.group}; take the backup again`
      throw new UnavailableError(message, 'UNAVAILABLE', { cause })
    })
  }

  /** Lets the node release the backup part. */
  close(): void {
    this.#puller.close()
  }
}
