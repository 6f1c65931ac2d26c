/**
 * Snapshots: sends and receives the snapshots of this node's replicas: puts src/snapshot, the replicas and the
 * messenger together.
 *
 * Invariants:
 * 1. A snapshot that is sent is the state that its group's database held at one moment, with the term and the
 *    configuration of the log at that index. It is read from a copy of the database.
 * 2. The log after it is kept from before the copy begins until the snapshot is sent, within the bounds of compaction.
 * 3. A replica is sent only from copies that were begun while it was here: what an earlier one of its group left may be
 *    half deleted.
 */

import { UnavailableError } from '../base/errors.js'
import { type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { InstallRequest } from '../raft/types.js'
import { SnapshotErrorCode } from '../snapshot/messages.js'
import { SnapshotReceiver, type SnapshotTarget, type TransferStatus } from '../snapshot/receiver.js'
import { type SnapshotCapture, SnapshotSender } from '../snapshot/sender.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import type { Replica, ReplicaSnapshots } from './replica.js'
import type { DatabaseReader } from './storage/leveldb/database.js'
import { captureState } from './storage/state/state-capture.js'
import type { CopyUse, StateCopies } from './storage/state/state-checkpoints.js'

export interface SnapshotsOptions {
  readonly messenger: MessengerFace
  readonly runtime: Runtime
  readonly addressOf: (nodeId: NodeId) => Address | undefined
  /** The replica of a group here, if it takes part. */
  readonly replicaOf: (group: number) => Replica | undefined
  readonly copies: StateCopies
  readonly chunkBytes: number
  readonly maxBytesPerSecond: number
  readonly onFailure: (group: number, error: unknown) => void
}

/** A snapshot that is sent, or is about to be: the log after this index is needed. */
interface Sent {
  readonly group: number
  index: number
  /** Somebody is about to go through the log from there on. */
  readonly isHeld: boolean
}

/** A group's state as a copy of the database holds it, at `index`. */
export interface HeldState {
  readonly replica: Replica
  readonly copy: DatabaseReader
  readonly index: number
  /** The log after it is needed no more. */
  releaseLog(): void
  close(): void
}

export class Snapshots implements ReplicaSnapshots {
  readonly #options: SnapshotsOptions
  readonly #sent = new Set<Sent>()
  readonly #sender: SnapshotSender
  readonly #receiver: SnapshotReceiver

  constructor(options: SnapshotsOptions) {
    this.#options = options
    const { messenger, runtime, addressOf, chunkBytes, maxBytesPerSecond, onFailure } = options
    this.#sender = new SnapshotSender({
      messenger,
      runtime,
      chunkBytes,
      capture: (group, minIndex) => this.#capture(group, minIndex),
    })
    this.#receiver = new SnapshotReceiver({ messenger, runtime, addressOf, maxBytesPerSecond, onFailure })
  }

  /** Snapshots that are being sent from here. */
  get sending(): number {
    return this.#sender.sessions
  }

  /** The snapshot that a group's replica here is fetching; undefined for none. */
  receiving(group: number): TransferStatus | undefined {
    return this.#receiver.status(group)
  }

  /** The log after this index is needed by those who receive a snapshot of the group from here. */
  neededAfter(group: number): number {
    return this.#firstOf((sent) => sent.group === group && !sent.isHeld)
  }

  /** The log after this index is about to be read, for a backup. */
  heldAfter(group: number): number {
    return this.#firstOf((sent) => sent.group === group && sent.isHeld)
  }

  #firstOf(isMeant: (sent: Sent) => boolean): number {
    let index = Number.POSITIVE_INFINITY
    for (const sent of this.#sent) if (isMeant(sent)) index = Math.min(index, sent.index)
    return index
  }

  /** Bytes of the largest snapshot of a group that is being sent from here, or was a short while ago. */
  sentBytes(group: number): number {
    return this.#sender.sentBytes(group)
  }

  /** A replica was offered a snapshot that it needs. */
  offered(replica: Replica, { from, index }: InstallRequest): void {
    if (!replica.stopped) this.#receiver.offer(replica.group, nodeOf(from), index, targetOf(replica))
  }

  /**
   * A frozen copy of a group's state, and the log after it, both kept until `close`: who has them can tell the state at
   * any later index.
   */
  async hold(group: number): Promise<HeldState> {
    const replica = this.#options.replicaOf(group)
    if (replica === undefined || replica.stopped) throw new UnavailableError(`group ${group} is not served here`)
    const sent: Sent = { group, index: replica.flushedIndex, isHeld: true }
    this.#sent.add(sent)
    let use: CopyUse | null = null
    const releaseLog = () => void this.#sent.delete(sent)
    const close = () => {
      releaseLog()
      use?.release()
    }
    try {
      use = await this.#options.copies.use((copy) => captureState(copy, group).index >= replica.core.firstIndex - 1)
      const { copy } = use
      sent.index = captureState(copy, group).index
      return { replica, copy, index: sent.index, releaseLog, close }
    } catch (error) {
      close()
      throw error
    }
  }

  async #capture(group: number, minIndex: number): Promise<SnapshotCapture> {
    const replica = this.#options.replicaOf(group)
    if (replica === undefined || replica.stopped)
      throw new UnavailableError(`group ${group} is not served here`, SnapshotErrorCode.none)
    // No copy can have more than what was flushed.
    const missing = (index: number) =>
      new UnavailableError(
        `the state of group ${group} reaches ${index} here, ${minIndex} is wanted`,
        SnapshotErrorCode.none,
      )
    if (replica.flushedIndex < minIndex) throw missing(replica.flushedIndex)
    const sent: Sent = { group, index: replica.flushedIndex, isHeld: false }
    this.#sent.add(sent)
    let use: CopyUse | null = null
    const close = () => {
      this.#sent.delete(sent)
      use?.release()
    }
    try {
      use = await this.#options.copies.use((copy) => (replica.capture(copy)?.index ?? -1) >= minIndex)
      const capture = replica.capture(use.copy)
      if (capture === undefined || replica.stopped)
        throw new UnavailableError(`group ${group} has nothing to send yet`, SnapshotErrorCode.none)
      if (capture.index < minIndex) throw missing(capture.index)
      sent.index = capture.index
      return { ...capture, close }
    } catch (error) {
      close()
      throw error
    }
  }

  /** A replica begins. */
  started(): void {
    this.#options.copies.retire()
  }

  /** A group's replica stops: nothing of it is sent, staged or installed any more. */
  async stop(group: number): Promise<void> {
    this.#sender.drop(group)
    await this.#receiver.cancel(group)
  }

  async close(): Promise<void> {
    await Promise.all([this.#sender.close(), this.#receiver.close()])
    await this.#options.copies.close()
  }
}

function targetOf(replica: Replica): SnapshotTarget {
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
