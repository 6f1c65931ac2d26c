/**
 * DiskOperation: what a simulated disk does for one file, one thing at a time: it takes its time, more while the disk
 * is slow, and waits while it hangs.
 */
import type { SimulatedDisk } from './disk.js'

export class DiskOperation {
  readonly #disk: SimulatedDisk
  #current: { readonly meanUs: number; readonly done: () => void } | null = null
  /** What was scheduled for an earlier one must not end this. */
  #attempt = 0

  constructor(disk: SimulatedDisk) {
    this.#disk = disk
  }

  get isUnderWay(): boolean {
    return this.#current !== null
  }

  start(meanUs: number, done: () => void): void {
    this.#current = { meanUs, done }
    this.hurry()
  }

  /** Draws anew how long the one under way takes: what made the disk slow is over. */
  hurry(): void {
    if (this.#current === null) return
    const { meanUs, done } = this.#current
    const disk = this.#disk
    const { world } = disk
    const attempt = ++this.#attempt
    world.schedule(Math.max(0, disk.hangUntilUs - world.nowUs) + disk.latency(meanUs), () => {
      if (this.#attempt !== attempt) return
      // It began to hang meanwhile.
      if (disk.hangUntilUs > world.nowUs) return this.hurry()
      this.#current = null
      done()
    })
  }

  cancel(): void {
    this.#attempt++
    this.#current = null
  }
}
