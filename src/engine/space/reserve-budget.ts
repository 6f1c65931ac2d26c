/**
 * ReserveBudget limits the disk space that the accepted writes of a full group take. A write takes space even if the
 * data does not grow: what it replaces stays until a compaction, which may be slower than the writer, or may not fit.
 *
 * Invariants:
 * 1. Each limit is relative to the space that is still free, so the writes stop before it is gone.
 * 2. A kind of write is charged no more than it may have taken, and no more than the volume has lost. Another program's
 *    files alone therefore stop no write, and writes resume when a compaction returns their space.
 * 3. A write that stores no value always fits.
 */
import type { Growth } from './write-growth.js'

type Kind = Growth['kind']

/**
 * The space that each kind may take, as a multiple of the free space. New work stops first, while compactions still have
 * room. The jobs in progress can then record their outcomes, and locks last longest.
 */
const limits: Record<Kind, number> = { addition: 0, overwrite: 1 / 3, claim: 1 / 3, removal: 1, hold: 2 }
/** The ballast covers this much on a volume that has no free space. */
const minLimitBytes = 512 * 1024
/** A value is in the Raft log, the state and the history of watches, and once more during a flush. */
const copies = 4

export class ReserveBudget {
  readonly #chargedBytes: Record<Kind, number> = { addition: 0, overwrite: 0, claim: 0, removal: 0, hold: 0 }
  #mostFreeBytes = 0
  #freeBytes = 0
  /** The charges since the last measurement. */
  #unmeasuredBytes = 0

  /** Call it before each batch. */
  observe(freeBytes: number): void {
    this.#mostFreeBytes = Math.max(this.#mostFreeBytes, freeBytes)
    this.#freeBytes = freeBytes
    this.#unmeasuredBytes = 0
  }

  /** Charges a write, or returns false if its kind has reached its limit. */
  take({ kind, writtenBytes }: Growth): boolean {
    if (writtenBytes === 0) return true
    const freeBytes = this.#freeBytes - this.#unmeasuredBytes
    const takenBytes = Math.min(this.#chargedBytes[kind], this.#mostFreeBytes - freeBytes)
    if (takenBytes > Math.max(limits[kind] * freeBytes, minLimitBytes)) return false
    this.#chargedBytes[kind] += copies * writtenBytes
    this.#unmeasuredBytes += copies * writtenBytes
    return true
  }
}
