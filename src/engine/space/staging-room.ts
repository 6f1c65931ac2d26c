/**
 * StagingRoom ends the transfer of a Raft snapshot that does not fit on the disk, and says when to try again. Waiting
 * instead would keep the staged part, and the sender's checkpoint and log, on disk for no use.
 *
 * Invariants:
 * 1. The member counts as out of space from such a transfer until the replica has caught up or stopped.
 * 2. A retry without new space leaves out the watch history, which deleting keys does not shrink. Replicas need not
 *    agree on it, except for a shard that is arriving: the entry that installs the shard lists its blocks.
 */
import { toLatin1 } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import type { RaftSnapshotTarget } from '../../snapshot/receiver.js'
import { ownershipKey, RecordType } from '../machine/records/records.js'
import { OwnershipPhase, OwnershipRecord } from '../machine/records/shard-ownership.js'
import { lastBytes, type SpaceKeeper } from './space-keeper.js'

/** Staged records are written in batches of this size (area-writer.ts). */
const batchBytes = 2 * 1024 * 1024
/** The state may have shrunk, so a transfer is also retried without new space: after this many times its duration. */
const retryFactor = 10
const minRetryMs = 10_000
/** A slower transfer has mostly waited for a busy sender, perhaps for the very deletes that make the next one fit. */
const slowBytesPerMs = (1024 * 1024) / 1000

interface Shortage {
  readonly neededBytes: number
  readonly retryAtMs: number
  /** Whether the replica has caught up from the log of another leader. */
  readonly isOver: () => boolean
}

export class StagingRoom {
  readonly #space: SpaceKeeper
  readonly #shortages = new Map<number, Shortage>()

  constructor(space: SpaceKeeper) {
    this.#space = space
    space.watch(() => [...this.#shortages.values()].some(({ isOver }) => !isOver()))
  }

  /** Returns a target that calls `cancel` when the disk is full, or undefined if it is too early for another attempt. */
  fit(group: number, minIndex: number, target: RaftSnapshotTarget, cancel: () => void): RaftSnapshotTarget | undefined {
    const space = this.#space
    const { runtime } = space.volume
    const last = this.#shortages.get(group)
    const isStillShort = last !== undefined && !space.hasRoom(last.neededBytes)
    if (isStillShort && runtime.nowMs() < last.retryAtMs) return undefined
    let lacksHistory = false
    let bytes = 0
    let receivedBytes = 0
    let startMs: number | undefined
    return {
      ...target,
      get appliedIndex() {
        return target.appliedIndex
      },
      stage: async (received) => {
        startMs ??= runtime.nowMs()
        for (const [key, value] of received) receivedBytes += key.length + value.length
        const records = isStillShort ? received.filter((record) => !isHistoryBlock(record)) : received
        lacksHistory ||= records.length < received.length
        // The ownership record follows the records of all shards.
        const isUsable = !(lacksHistory && records.some(listsArrivingShard))
        for (const [key, value] of records) bytes += 2 * key.length + value.length
        // A small Raft snapshot may go below the floor of the log, to replace the state that fills the disk.
        const neededBytes =
          lastBytes + space.openingBytes + 2 * Math.min(bytes, batchBytes) + Math.min(bytes, space.floorBytes)
        if (isUsable && (await space.makeRoom(neededBytes))) return target.stage(records)
        const durationMs = Math.min(runtime.nowMs() - startMs, Math.round(receivedBytes / slowBytesPerMs))
        this.#shortages.set(group, {
          neededBytes: neededBytes + 1.5 * bytes,
          retryAtMs: runtime.nowMs() + Math.max(minRetryMs, retryFactor * durationMs),
          isOver: () => target.appliedIndex >= minIndex,
        })
        cancel()
      },
      install: (manifest) => target.install(manifest).finally(() => this.forget(group)),
    }
  }

  /** Call it when the group's replica has stopped. */
  forget(group: number): void {
    this.#shortages.delete(group)
  }
}

type TransferRecord = readonly [key: Uint8Array, value: Uint8Array]

const isHistoryBlock = ([key]: TransferRecord): boolean => key[2] === RecordType.history

function listsArrivingShard([key, value]: TransferRecord): boolean {
  if (toLatin1(key) !== ownershipKey) return false
  const { ownerships } = OwnershipRecord.decode(new Reader(value))
  return [...ownerships.values()].some(({ phase }) => phase === OwnershipPhase.arriving)
}
