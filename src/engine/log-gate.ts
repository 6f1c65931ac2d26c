/**
 * LogGate decides whether a member has the disk space for its next log write. The other members may accept writes
 * without end, so a member must stop taking entries while it can still flush and compact those that it has.
 *
 * Invariants:
 * 1. Below the floor, only a small allowance of entries is written. It lets a cluster whose disks are all full elect
 *    leaders and delete data.
 * 2. The entries that wait in memory stay a small share of the free space. The leader sends dropped ones again.
 */
import { inBackground } from '../base/background.js'
import type { Cancel } from '../base/runtime.js'
import { type SpaceKeeper, spacePollMs } from './storage/directory/space-keeper.js'

const allowanceBytes = 128 * 1024

export class LogGate {
  readonly #space: SpaceKeeper
  readonly #retry: () => void
  #bytesBelowFloor = 0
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

  /** Whether entries of this size may be written now, while the logs hold `unflushedBytes` for the states. */
  admits(bytes: number, unflushedBytes = 0): boolean {
    const space = this.#space
    // An entry goes into the log, and then into LevelDB's log file and a table, before any of that space returns.
    const neededBytes = space.floorBytes + 3 * bytes + 2 * unflushedBytes
    if (space.hasRoom(neededBytes)) this.#bytesBelowFloor = 0
    else if (this.#bytesBelowFloor + bytes <= allowanceBytes) this.#bytesBelowFloor += bytes
    else {
      if (!this.#isPolling) inBackground(this.#poll(neededBytes))
      return false
    }
    return true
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
