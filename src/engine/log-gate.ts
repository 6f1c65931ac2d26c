/**
 * LogGate decides whether a member has the disk space for its next log write. The other members may accept writes
 * without end, so a member must stop taking entries while it can still flush and compact those that it has.
 *
 * Invariants:
 * 1. Below the floor, only a small allowance of entries is written. It lets a cluster whose disks are all full elect
 *    leaders and delete data.
 * 2. The entries that wait in memory stay a small share of the free space. The leader sends dropped ones again.
 * 3. Each group also has a little allowance in each term, so that the waiting entries of other groups cannot keep it
 *    from electing a leader, which reads need.
 * 4. A leader gets no further ahead of its own disk than a share of the free space, although its followers could commit
 *    without it. What waits is written in one piece, and flushed in one piece, so too much of it would never fit.
 */
import { inBackground } from '../base/background.js'
import type { Cancel } from '../base/runtime.js'
import { type SpaceKeeper, spacePollMs } from './space/space-keeper.js'

const allowanceBytes = 128 * 1024
const termAllowanceBytes = 4096
/** A leader may be this far ahead of a full disk, so that its followers can use up their allowance. */
const minBacklogBytes = 2 * allowanceBytes

export class LogGate {
  /** Whether the last write that was offered did not fit. */
  isRefusing = false
  readonly #space: SpaceKeeper
  readonly #retry: () => void
  #bytesBelowFloor = 0
  /** By group, the bytes that have passed as the allowance of a term. */
  readonly #passed = new Map<number, { readonly term: number; readonly bytes: number }>()
  #isPolling = false
  /** Whether releasing the ballast has not made room for the refused write. */
  #isHolding = false
  #cancelPoll: Cancel = () => {}
  #isStopped = false

  /** `retry` is called when a refused write should be offered again. */
  constructor(space: SpaceKeeper, retry: () => void) {
    this.#space = space
    this.#retry = retry
    space.watch(() => this.#isHolding)
  }

  /** Whether to take further entries from a leader, while `waitingBytes` wait to be written. */
  accepts(waitingBytes: number): boolean {
    return !this.#isPolling && this.#space.hasRoom(16 * waitingBytes)
  }

  /** Whether this node's leaders must take no further proposals, while `waitingBytes` wait to be written. */
  isBacklogged(waitingBytes: number): boolean {
    if (waitingBytes < minBacklogBytes) return false
    return this.isRefusing || this.#space.hasWaitingWrites || !this.#space.hasRoom(8 * waitingBytes)
  }

  /** Whether entries of this size may be written now, while the logs hold `unflushedBytes` for the states. */
  admits(bytes: number, unflushedBytes = 0): boolean {
    const space = this.#space
    // An entry goes into the log, and then into LevelDB's log file and a table, before any of that space returns.
    const neededBytes = space.floorBytes + 3 * bytes + 2 * unflushedBytes
    this.isRefusing = false
    if (space.hasRoom(neededBytes)) this.#bytesBelowFloor = 0
    else if (this.#bytesBelowFloor + bytes <= allowanceBytes) this.#bytesBelowFloor += bytes
    else {
      this.isRefusing = true
      if (!this.#isPolling) inBackground(this.#poll(neededBytes))
    }
    return !this.isRefusing
  }

  /** Whether a group's entries of this size fit into the allowance of a term. */
  fitsTerm(group: number, term: number, bytes: number): boolean {
    return this.#passedBytes(group, term) + bytes <= termAllowanceBytes
  }

  /** Whether a group's entries of this size may be written now, although `admits` has refused those of all groups. */
  admitsAlone(group: number, term: number, bytes: number): boolean {
    if (!this.fitsTerm(group, term, bytes)) return false
    this.#passed.set(group, { term, bytes: this.#passedBytes(group, term) + bytes })
    return true
  }

  #passedBytes(group: number, term: number): number {
    const passed = this.#passed.get(group)
    return passed?.term === term ? passed.bytes : 0
  }

  async #poll(bytes: number): Promise<void> {
    this.#isPolling = true
    const hasRoom = await this.#space.makeRoom(bytes)
    if (this.#isStopped) return
    this.#isHolding = !hasRoom
    this.#cancelPoll = this.#space.volume.runtime.schedule(hasRoom ? 0 : spacePollMs, () => {
      this.#isPolling = false
      this.#retry()
      this.#isHolding &&= this.#isPolling
    })
  }

  stop(): void {
    this.#isStopped = true
    this.#cancelPoll()
  }
}
