/** CorruptState is what a node knows about a corrupt state until it is rebuilt. It outlives reloads of the replica. */
import type { CorruptionError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { Corruption } from '../served-replica.js'
import { Damage } from './corruption-marks.js'

export class CorruptState implements Corruption {
  error: CorruptionError
  damage: Damage
  isLastCopy = false
  /** The nodes whose Raft snapshots are acceptable; undefined if those of any sound replica are. */
  sources: readonly NodeId[] | undefined
  /** The number of Raft snapshots that were requested, and the earliest time of the next request. */
  attempts = 0
  nextAttemptMs = 0
  /** The progress of the verification of the state's files, which precedes the first request. */
  verification: 'due' | 'running' | 'done' = 'due'
  /** Whether a sound member has responded. */
  hasHadSource = false
  #applyLimit = Number.POSITIVE_INFINITY

  constructor(damage: Damage, error: CorruptionError) {
    this.damage = damage
    this.error = error
  }

  /** The index of the last entry that may be applied. */
  get applyLimit(): number {
    return this.isLost ? 0 : this.#applyLimit
  }

  /**
   * Records that the state failed after `appliedIndex`. If it fails again on the way there, it stays as it is on disk,
   * so that the replica is not restarted forever.
   */
  stopAt(appliedIndex: number): void {
    this.#applyLimit = this.isStuck ? 0 : appliedIndex
  }

  get isStuck(): boolean {
    return this.applyLimit !== Number.POSITIVE_INFINITY
  }

  get isLost(): boolean {
    return this.damage === Damage.lost
  }

  /** Whether the state is current, and right apart from the records that fail their checksums. */
  get isReadable(): boolean {
    return !this.isStuck && this.damage !== Damage.divergent
  }
}

/**
 * A replica that was found corrupt. At the stage `catching-up`, it is fetching a Raft snapshot, or its replacement
 * exists but is not a voter yet.
 */
export interface ReplicaFailure {
  readonly group: number
  readonly error: CorruptionError
  readonly stage: 'corrupt' | 'catching-up'
  /** Present if no other replica has a sound state, so that this one serves what it can still read. */
  readonly isLastCopy?: true
  /** Present while the replica is held, because the data directory is an old copy. */
  readonly isOldCopy?: true
}
