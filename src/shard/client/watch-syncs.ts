/**
 * WatchSyncs tells the watches of one group when they have caught up with the revisions that a majority has confirmed.
 * An empty page would prove nothing, because a deposed leader sends those too.
 *
 * Invariant: a sync uses only a confirmation that was requested after it began. The syncs of one tick share one.
 */
import { inBackground } from '../../base/background.js'
import { detached } from '../../base/detached.js'
import { noRun } from '../../protocol/entries/history-entries.js'
import type { Position, Positions } from './watch-positions.js'
import type { WatchSubscriber } from './watch-types.js'

export interface SyncedGroup {
  shardsOf(watch: WatchSubscriber): readonly number[]
  position(watch: WatchSubscriber, shard: number): Position | undefined
  /** Resolves to the confirmed revisions of the watches' shards, or to null if the request has become obsolete. */
  confirm(watches: readonly WatchSubscriber[]): Promise<Positions | null>
  /** Called when a watch turns out to be behind the confirmed revisions. */
  onBehind(): void
}

interface Sync {
  readonly watch: WatchSubscriber
  readonly resolve: (hasCaughtUp: boolean) => void
  /** Null until the confirmation has arrived. */
  target: Positions | null
}

export class WatchSyncs {
  readonly #group: SyncedGroup
  readonly #pending = new Set<Sync>()
  /** The syncs whose confirmation has not been requested yet. */
  readonly #unsent: Sync[] = []

  constructor(group: SyncedGroup) {
    this.#group = group
  }

  get isEmpty(): boolean {
    return this.#pending.size === 0
  }

  add(watch: WatchSubscriber): Promise<boolean> {
    return new Promise((resolve) => {
      const sync = { watch, resolve, target: null }
      this.#pending.add(sync)
      if (this.#unsent.push(sync) === 1) inBackground(detached(() => this.#confirm()))
    })
  }

  async #confirm(): Promise<void> {
    await null
    const syncs = this.#unsent.splice(0).filter((sync) => this.#pending.has(sync))
    if (syncs.length === 0) return
    const target = await this.#group.confirm(syncs.map(({ watch }) => watch))
    for (const sync of syncs) {
      if (target === null) this.#end(sync, false)
      sync.target = target
    }
    this.check()
    if (syncs.some((sync) => this.#pending.has(sync))) this.#group.onBehind()
  }

  /** Call it when positions have advanced. */
  check(): void {
    for (const sync of this.#pending) {
      const { watch, target } = sync
      if (target === null) continue
      const position = (shard: number) => this.#group.position(watch, shard)
      const hasReached = (shard: number) => (position(shard)?.revision ?? -1) >= target.get(shard)!.revision
      // Another run is probably a later one. Only the next request's claim can show that it is of the same history.
      const isSameRun = (shard: number) => [noRun, target.get(shard)!.run].includes(position(shard)!.run)
      const shards = this.#group.shardsOf(watch)
      if (shards.every(hasReached)) this.#end(sync, shards.every(isSameRun))
    }
  }

  /** Whether a sync waits for a revision after these positions, which may have no event that would end a long poll. */
  isAwaitedAfter(positions: readonly { readonly shard: number; readonly after: number }[]): boolean {
    return [...this.#pending].some(({ target }) =>
      positions.some(({ shard, after }) => after < (target?.get(shard)?.revision ?? 0)),
    )
  }

  cancel(watch: WatchSubscriber): void {
    for (const sync of this.#pending) if (sync.watch === watch) this.#end(sync, false)
  }

  #end(sync: Sync, hasCaughtUp: boolean): void {
    this.#pending.delete(sync)
    sync.resolve(hasCaughtUp)
  }
}
