/**
 * RaftSnapshots sends and receives the Raft snapshots of this node's replicas. It connects src/snapshot to the replicas
 * and the messenger.
 *
 * Invariants:
 * 1. An outgoing Raft snapshot is a group's state at one point in time, with the log's term and configuration at that
 *    index. It is read from a checkpoint of the state database.
 * 2. The log after that index is retained from before the checkpoint is started until the Raft snapshot has been sent.
 *    The limits of compaction apply only once the checkpoint exists, because one that the log has outrun is useless.
 * 3. A replica's Raft snapshot is read only from checkpoints that were started after the replica was. Older ones may
 *    contain the half-deleted data of an earlier incarnation.
 * 4. A corrupt state sends no Raft snapshot, and a Raft snapshot is completed only after the group's files and keys are
 *    verified. A peer that asks again at once shares the verification of its previous Raft snapshot. Otherwise the log
 *    could outrun every attempt during its verification (hazard D6.48).
 */

import { inBackground } from '../base/background.js'
import { CorruptionError, UnavailableError } from '../base/errors.js'
import { type NodeId, nodeOf } from '../base/node-id.js'
import type { InstallRequest } from '../raft/types.js'
import { RaftSnapshotErrorCode } from '../snapshot/messages.js'
import { RaftSnapshotReceiver, type RaftSnapshotTarget, type TransferStatus } from '../snapshot/receiver.js'
import { type RaftSnapshotCapture, RaftSnapshotSender } from '../snapshot/sender.js'
import { verifiedReads } from '../snapshot/verified-reads.js'
import type { NodeContext } from '../transport/rpc/node-context.js'
import type { Replica, ReplicaRaftSnapshots } from './replica.js'
import type { SpaceKeeper } from './space/space-keeper.js'
import { StagingRoom } from './space/staging-room.js'
import { captureState } from './storage/state/state-capture.js'
import type { CheckpointHandle, StateCheckpoints } from './storage/state/state-checkpoints.js'

export interface RaftSnapshotsOptions extends NodeContext {
  /** Returns this node's replica of a group, if it has a running one. */
  readonly replicaOf: (group: number) => Replica | undefined
  readonly checkpoints: StateCheckpoints
  readonly directory?: { readonly space?: SpaceKeeper | undefined }
  readonly chunkBytes: number
  readonly maxBytesPerSecond: number
  /** Returns how long to yield to callers after a chunk that took `workMs`. */
  readonly pauseMsAfter: (workMs: number) => number
  readonly onFailure: (group: number, error: unknown) => void
}

/** Retains a group's log after `index`, for a Raft snapshot that is being sent or is about to be. */
interface RetainedLog {
  readonly group: number
  index: number
  /** Whether the log is retained whatever its limits are: for a backup, or while a checkpoint is being made. */
  isHeld: boolean
}

/** A group's state at `index` in a database checkpoint, held for a backup together with the log after it. */
export interface HeldState {
  readonly replica: Replica
  readonly checkpoint: CheckpointHandle['reader']
  readonly index: number
  /** Allows the log after `index` to be compacted again. */
  releaseLog(): void
  close(): void
}

/**
 * A Raft snapshot that a peer requests this soon after its previous one counts as another attempt at the same transfer.
 */
const retryWindowMs = 10_000

export class RaftSnapshots implements ReplicaRaftSnapshots {
  readonly #options: RaftSnapshotsOptions
  readonly #retained = new Set<RetainedLog>()
  /** For each replica and peer, when the last verified Raft snapshot was closed. */
  readonly #verifiedTransfers = new WeakMap<Replica, Map<NodeId, number>>()
  readonly #sender: RaftSnapshotSender
  readonly #receiver: RaftSnapshotReceiver
  readonly #room: StagingRoom | undefined

  constructor(options: RaftSnapshotsOptions) {
    this.#options = options
    this.#sender = new RaftSnapshotSender({ ...options, capture: (...request) => this.#capture(...request) })
    this.#receiver = new RaftSnapshotReceiver(options)
    this.#room = options.directory?.space && new StagingRoom(options.directory.space)
  }

  /** The number of Raft snapshots that this node is sending. */
  get sending(): number {
    return this.#sender.sessions
  }

  /** Returns the status of the Raft snapshot that a group's replica is fetching; undefined if there is none. */
  receiving(group: number): TransferStatus | undefined {
    return this.#receiver.status(group)
  }

  neededAfter(group: number): number {
    return this.#lowestIndex((retained) => retained.group === group && !retained.isHeld)
  }

  heldAfter(group: number): number {
    return this.#lowestIndex((retained) => retained.group === group && retained.isHeld)
  }

  #lowestIndex(matches: (retained: RetainedLog) => boolean): number {
    let index = Number.POSITIVE_INFINITY
    for (const retained of this.#retained) if (matches(retained)) index = Math.min(index, retained.index)
    return index
  }

  sentBytes(group: number): number {
    return this.#sender.sentBytes(group)
  }

  offered(replica: Replica, { from, index }: InstallRequest): void {
    if (!replica.stopped && replica.corruption === null)
      this.#fetch(replica.group, nodeOf(from), index, targetOf(replica))
  }

  /**
   * Starts fetching a Raft snapshot in place of a replica's corrupt state. The replica stops when it has been
   * installed.
   */
  fetchReplacement(replica: Replica, from: NodeId, onInstalled: () => void): void {
    this.#fetch(replica.group, from, Math.max(replica.core.firstIndex - 1, 1), {
      ...targetOf(replica),
      appliedIndex: 0,
      install: async (manifest) => {
        const isInstalled = await replica.replaceState(manifest)
        if (isInstalled) onInstalled()
        return isInstalled
      },
    })
  }

  /** Starts a transfer, which is canceled if it does not fit on the disk. */
  #fetch(group: number, from: NodeId, minIndex: number, target: RaftSnapshotTarget): void {
    const fitted =
      this.#room === undefined
        ? target
        : this.#room.fit(group, minIndex, target, () => inBackground(this.#receiver.cancel(group)))
    if (fitted !== undefined) this.#receiver.offer(group, from, minIndex, fitted)
  }

  /**
   * Holds a checkpoint of a group's state and the log after it until `close`. Together they can reproduce the state at
   * any later index. With `isFresh`, the checkpoint is made after this call.
   */
  async hold(group: number, { isFresh = false } = {}): Promise<HeldState> {
    const replica = this.#options.replicaOf(group)
    if (replica === undefined || replica.stopped)
      throw new UnavailableError(`Group ${group} is not served by this node`)
    const retained: RetainedLog = { group, index: replica.flushedIndex, isHeld: true }
    this.#retained.add(retained)
    let use: CheckpointHandle | null = null
    const releaseLog = () => void this.#retained.delete(retained)
    const close = () => {
      releaseLog()
      use?.release()
    }
    try {
      use = await this.#options.checkpoints.acquire(
        (checkpoint) => !isFresh && captureState(checkpoint, group).index >= replica.core.firstIndex - 1,
      )
      const { reader: checkpoint } = use
      retained.index = captureState(checkpoint, group).index
      return { replica, checkpoint, index: retained.index, releaseLog, close }
    } catch (error) {
      close()
      if (error instanceof CorruptionError) replica.reportCorruption(error)
      throw error
    }
  }

  async #capture(group: number, minIndex: number, peer: NodeId): Promise<RaftSnapshotCapture> {
    const replica = this.#options.replicaOf(group)
    if (replica === undefined || replica.stopped || replica.corruption !== null)
      throw new UnavailableError(`Group ${group} is not served by this node`, RaftSnapshotErrorCode.none)
    // A checkpoint contains only what has been flushed.
    const missing = (index: number) =>
      new UnavailableError(
        `The state of group ${group} on this node reaches index ${index}, but index ${minIndex} was requested`,
        RaftSnapshotErrorCode.none,
      )
    if (replica.flushedIndex < minIndex) throw missing(replica.flushedIndex)
    const retained: RetainedLog = { group, index: replica.flushedIndex, isHeld: true }
    this.#retained.add(retained)
    let use: CheckpointHandle | null = null
    const close = () => {
      this.#retained.delete(retained)
      use?.release()
    }
    try {
      use = await this.#options.checkpoints.acquire(
        (checkpoint) => (replica.capture(checkpoint)?.index ?? -1) >= minIndex,
      )
      const capture = replica.capture(use.reader)
      if (capture === undefined || replica.stopped)
        throw new UnavailableError(`Group ${group} has no Raft snapshot to send yet`, RaftSnapshotErrorCode.none)
      if (capture.index < minIndex) throw missing(capture.index)
      retained.index = capture.index
      retained.isHeld = false
      const { runtime } = this.#options
      const isAllowed = () => replica.corruption === null
      const transfers = this.#verifiedTransfers.getOrInsertComputed(replica, () => new Map())
      let isVerified = runtime.nowMs() - (transfers.get(peer) ?? Number.NEGATIVE_INFINITY) < retryWindowMs
      const verify = async () => {
        if (!isVerified) await replica.verify('keys')
        isVerified = true
      }
      const { read } = verifiedReads({ replica, runtime, isAllowed, verified: verify(), read: capture.read })
      const closeTransfer = () => {
        if (isVerified) transfers.set(peer, runtime.nowMs())
        close()
      }
      return { ...capture, read, close: closeTransfer }
    } catch (error) {
      close()
      if (!(error instanceof CorruptionError)) throw error
      replica.reportCorruption(error)
      throw new UnavailableError(error.message, RaftSnapshotErrorCode.none, { cause: error })
    }
  }

  /** Called when a replica starts. Existing checkpoints are not reused afterwards (invariant 3). */
  started(): void {
    this.#options.checkpoints.retire()
  }

  /** Called when a group's replica stops. Cancels the sending, staging and installing of its Raft snapshots. */
  async stop(group: number): Promise<void> {
    this.#sender.drop(group)
    await this.#receiver.cancel(group)
    this.#room?.forget(group)
  }

  async close(): Promise<void> {
    await Promise.all([this.#sender.close(), this.#receiver.close()])
    await this.#options.checkpoints.close()
  }
}

function targetOf(replica: Replica): RaftSnapshotTarget {
  return {
    get appliedIndex() {
      return replica.appliedIndex
    },
    begin: () => replica.beginInstall(),
    stage: (records) => replica.stage(records),
    install: (manifest) => replica.install(manifest),
    discard: () => replica.abandonInstall(),
  }
}
