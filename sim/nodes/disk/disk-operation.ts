/**
 * The current I/O operation on one simulated file, which has at most one at a time. An operation has a random latency,
 * takes longer while the disk is slow, and waits while the disk hangs.
 */
import type { SimulatedDisk } from './disk.js'

export class DiskOperation {
  readonly #disk: SimulatedDisk
  #current: { readonly meanUs: number; readonly done: () => void } | null = null
  /** Identifies the current attempt, so that a completion scheduled for an earlier attempt is ignored. */
  #attempt = 0

  constructor(disk: SimulatedDisk) {
    this.#disk = disk
  }

  get isInFlight(): boolean {
    return this.#current !== null
  }

  start(meanUs: number, done: () => void): void {
    this.#current = { meanUs, done }
    this.reschedule()
  }

  /** Picks a new latency for the operation in flight, for example after a slowdown has ended. */
  reschedule(): void {
    if (this.#current === null) return
    const { meanUs, done } = this.#current
    const disk = this.#disk
    const { world } = disk
    const attempt = ++this.#attempt
    world.schedule(Math.max(0, disk.hangUntilUs - world.nowUs) + disk.latency(meanUs), () => {
      if (this.#attempt !== attempt) return
      // The disk started to hang in the meantime.
      if (disk.hangUntilUs > world.nowUs) return this.reschedule()
      this.#current = null
      done()
    })
  }

  cancel(): void {
    this.#attempt++
    this.#current = null
  }
}
