/**
 * Bookmarks tells a maintainer when to save its cursor although the view has not changed. Writes to other keys push the
 * saved cursor out of the history, and a successor would then have to build again.
 *
 * Invariant: bookmarks advance the shards too, but cause fewer further ones, so an idle store comes to rest.
 */
import { decodeCursor } from '../shard/client/watch-cursor.js'
import type { TotalsRecord } from '../view/stored-totals.js'
import type { Definition } from './definition.js'
import { lagOf } from './status.js'

export class Bookmarks {
  readonly #definition: Definition
  readonly #signal: AbortSignal
  readonly #onDue: () => void
  #checkedMs: number
  /** The position of the watch at the last check. */
  #checked: string | undefined
  /** A saved cursor that the history no longer reaches. */
  #lost: string | undefined

  constructor(definition: Definition, signal: AbortSignal, onDue: () => void) {
    this.#definition = definition
    this.#signal = signal
    this.#onDue = onDue
    this.#checkedMs = definition.runtime.nowMs()
  }

  /** How often `isDue` must be called. A test that moves a manual clock by days must not pay for a timer. */
  get intervalMs(): number {
    const { runtime, countDeclared } = this.#definition
    return runtime.isManual ? Number.POSITIVE_INFINITY : Math.max(1000, 200 * countDeclared())
  }

  isDue(record: TotalsRecord, watch: { readonly cursor: string }): boolean {
    const { kv, runtime, countDeclared } = this.#definition
    const saved = record.cursor!
    const isLost = saved === this.#lost
    this.#lost = undefined
    if (isLost) return true
    if (runtime.nowMs() < this.#checkedMs + this.intervalMs) return false
    this.#checkedMs = runtime.nowMs()
    const { cursor } = watch
    if (cursor === this.#checked) return false
    this.#checked = cursor
    const revisions = revisionsOf(cursor) - revisionsOf(saved)
    if (revisions >= Math.max(100, 30 * countDeclared())) return true
    // The history is limited in bytes, so a few large writes can fill it. The first revision is the cursor's own.
    if (revisions > 1) lagOf(kv, record, { signal: this.#signal }).then(this.#onLag(saved), () => {})
    return false
  }

  #onLag(saved: string): (lag: number | null) => void {
    return (lag) => {
      if (lag !== null) return
      this.#lost = saved
      this.#onDue()
    }
  }
}

const revisionsOf = (cursor: string): number =>
  decodeCursor(cursor)
    .positions.values()
    .reduce((sum, revision) => sum + revision, 0)
