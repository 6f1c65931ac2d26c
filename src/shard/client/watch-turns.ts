/**
 * PollTurns chooses where a group's next poll starts. A page serves only the watches that it reaches, so after each one
 * it is the turn of the nearest watches beyond it, and then of the lowest again.
 */
import type { WatchPage, WatchPosition } from '../../protocol/messages/watch-protocol.js'
import type { Positions } from './watch-positions.js'

type PollPosition = WatchPosition & { readonly after: number }

export class PollTurns {
  /** How far the last page has reached in each shard. */
  readonly #reached = new Map<number, number>()

  /** `shared` lists the polled shards. `isDivided` means that the active watches are at different positions. */
  next(
    shared: Positions,
    newcomers: Iterable<Positions>,
    paused: ReadonlyMap<number, number>,
  ): { readonly positions: PollPosition[]; readonly isDivided: boolean } {
    const all = [shared, ...new Set(newcomers)]
    const spans = [...shared].map(([shard, { revision: first }]) => {
      const reached = this.#reached.get(shard) ?? Number.POSITIVE_INFINITY
      const span = { shard, lowest: first, highest: first, beyond: Number.POSITIVE_INFINITY }
      for (const positions of all) {
        const position = positions.get(shard)?.revision ?? first
        span.lowest = Math.min(span.lowest, position)
        span.highest = Math.max(span.highest, position)
        if (position > reached) span.beyond = Math.min(span.beyond, position)
      }
      return span
    })
    this.#reached.clear()
    const isAnyBeyond = spans.some(({ beyond }) => Number.isFinite(beyond))
    const positions = spans.map(({ shard, lowest, highest, beyond }) => {
      const after = isAnyBeyond ? Math.min(beyond, highest) : lowest
      const needed = Math.min(lowest, paused.get(shard) ?? lowest)
      return needed < after ? { shard, after, highest, needed } : { shard, after, highest }
    })
    return { positions, isDivided: spans.some(({ lowest, highest }) => lowest < highest) }
  }

  onPage(positions: readonly PollPosition[], { sections }: WatchPage): void {
    for (const { shard, after } of positions) this.#reached.set(shard, after)
    for (const { shard, position } of sections) this.#reached.set(shard, position)
  }
}
