/**
 * Owns how the leader advances the commit index, and the limit on uncommitted entries.
 *
 * 1. A leader commits by counting replicas only for entries of its own term, and earlier entries are committed along
 *    with them (Raft paper §5.4.2, figure 8; hazard D2.14). The leader counts itself through an acknowledgement that
 *    waits for its own disk, so followers may be ahead of it.
 * 2. The uncommitted bytes are exactly those of this leadership's entries beyond the commit index. They are 0 when
 *    everything is committed, and 0 on a non-leader (hazard D7.53). When nothing is uncommitted, a proposal of any size
 *    is admitted.
 * 3. A follower's commit index is advanced in `following.ts`.
 */
import type { MemberId } from '../../base/node-id.js'
import { entryBytes } from '../log.js'
import { quorumValue } from '../quorum.js'
import type { ReplicaState } from '../state.js'
import type { Entry } from '../types.js'

export class Commit {
  readonly #state: ReplicaState
  /** The index of the no-op that started this leadership. It is infinite on a non-leader. */
  #firstOwnIndex = Number.POSITIVE_INFINITY
  #uncommittedBytes = 0

  constructor(state: ReplicaState) {
    this.#state = state
  }

  get uncommittedBytes(): number {
    return this.#uncommittedBytes
  }

  /**
   * Whether an entry of this leader's own term is committed. Only then is the commit index known to include everything
   * that earlier leaders committed.
   */
  get ownTermCommitted(): boolean {
    return this.#state.commitIndex >= this.#firstOwnIndex
  }

  startLeading(firstOwnIndex: number): void {
    this.#firstOwnIndex = firstOwnIndex
    this.#uncommittedBytes = 0
  }

  stopLeading(): void {
    this.#firstOwnIndex = Number.POSITIVE_INFINITY
    this.#uncommittedBytes = 0
  }

  admits(bytes: number): boolean {
    return this.#uncommittedBytes === 0 || this.#uncommittedBytes + bytes <= this.#state.options.maxUncommittedBytes
  }

  appended(entry: Entry): void {
    this.#uncommittedBytes += entryBytes(entry)
  }

  /** Recomputes the commit index after a member's match index has increased. */
  advance(matchIndexOf: (voter: MemberId) => number): void {
    const state = this.#state
    const index = quorumValue(state.configuration, matchIndexOf)
    const before = state.commitIndex
    if (index <= before || index < this.#firstOwnIndex) return
    state.commitUpTo(index)
    // Entries beyond the commit index are never evicted, so all of these entries are still in memory.
    this.#uncommittedBytes -= state.log.bytesBetween(Math.max(before + 1, this.#firstOwnIndex), index)
  }
}
