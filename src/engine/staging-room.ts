/**
 * StagingRoom ends the transfer of a Raft snapshot that does not fit on the disk, and says when to try again. Waiting
 * instead would keep the staged part, and the sender's checkpoint and log, on disk for no use.
 *
 * Invariant: the member counts as out of space from such a transfer until the replica has caught up or stopped.
 */
import type { RaftSnapshotTarget } from '../snapshot/receiver.js'
import { lastBytes, type SpaceKeeper } from './storage/directory/space-keeper.js'

/** Staged records are written in batches of this size (area-writer.ts). */
const batchBytes = 2 * 1024 * 1024
/** The state may have shrunk, so a transfer is also retried without new space: after this many times its duration. */
const retryFactor = 10
const minRetryMs = 10_000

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
    if (last !== undefined && runtime.nowMs() < last.retryAtMs && !space.hasRoom(last.neededBytes)) return undefined
    let bytes = 0
    let startMs: number | undefined
    return {
      ...target,
      get appliedIndex() {
        return target.appliedIndex
      },
      stage: async (records) => {
        startMs ??= runtime.nowMs()
        for (const [key, value] of records) bytes += 2 * key.length + value.length
        // A small Raft snapshot may go below the floor of the log, to replace the state that fills the disk.
        const neededBytes =
          lastBytes + space.openingBytes + 2 * Math.min(bytes, batchBytes) + Math.min(bytes, space.floorBytes)
        if (await space.makeRoom(neededBytes)) return target.stage(records)
        this.#shortages.set(group, {
          neededBytes: neededBytes + 1.5 * bytes,
          retryAtMs: runtime.nowMs() + Math.max(minRetryMs, retryFactor * (runtime.nowMs() - startMs)),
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
