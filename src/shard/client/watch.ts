/**
 * WatchStream: a watch as its consumer sees it: what the groups of its range have told, as one sequence of events.
 *
 * Invariants:
 * 1. The groups take turns, a transaction each. `cursor` is never within a transaction, and moves on with the groups
 *    where nothing is held that the consumer has not seen.
 * 2. What it holds is bounded: a group that brings more than that tells it nothing until it is consumed.
 * 3. It ends once: by `close`, its signal, the client's end, or a gap (CompactedError), which is told after all events
 *    before it.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { ClosedError, CompactedError, InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import type { KeyRange } from '../../engine/kv/codec/range-index.js'
import type { HistoryEvent, OldestPosition } from '../../engine/kv/codec/watch-protocol.js'
import type { Watch, WatchEvent, WatchOptions } from '../../engine/kv/kv.js'
import { checkSignal, watchSignal } from './operations.js'
import { after } from './scan.js'
import { badCursor, decodeCursor, encodeCursor } from './watch-cursor.js'
import type { WatchHub } from './watch-hub.js'
import type { WatchSubscriber } from './watch-types.js'

/** A watch that holds so much is full. */
const maxHeldBytes = 4 * 1024 * 1024
const eventOverheadBytes = 100

/** The range of one key. */
export function keyRange(key: Uint8Array): KeyRange {
  return { gte: key, lt: after(key) }
}

interface Transaction {
  readonly shard: number
  readonly revision: number
  readonly events: HistoryEvent[]
}

/** In place of a group: what was told before shards were moved. */
const gathered = -1

/** What a group has told and the consumer has not seen. */
interface Held {
  readonly transactions: Transaction[]
  /** How many events of the first one were given out. */
  given: number
  /** By shard: everything up to this revision was given out. Others are where the group says. */
  readonly seen: Map<number, number>
  /** What comes after them is not kept any more. */
  gap: readonly OldestPosition[]
}

export interface WatchPlace {
  /** In hexadecimal digits. */
  readonly clusterId: () => string
  /** Resolves when the node is in its cluster; null: it is. */
  readonly entrance: Promise<void> | null
}

export class WatchStream implements Watch, WatchSubscriber {
  readonly ready: Promise<void>
  readonly #hub: WatchHub
  readonly #place: WatchPlace
  readonly #shards: number
  /** By group: the shards of the range. */
  #groups: ReadonlyMap<number, readonly number[]>
  readonly #leave: () => void
  readonly #detach: (() => void) | null
  /** By group; the first one's turn is next. */
  readonly #held = new Map<number, Held>()
  #heldBytes = 0
  /** How many groups have not said yet where the watch begins. */
  #unready: number
  #becomeReady!: () => void
  #failReady!: (error: unknown) => void
  /** A bookmark is due. */
  #isQuiet = false
  /** The last bookmark; `cursor` stays there until the next call. */
  #bookmark = ''
  #isAtBookmark = false
  #end: { readonly error: unknown } | 'closed' | null = null
  /** Where it stood when it ended. */
  #last: ReadonlyMap<number, number> | null = null
  /** Calls of `next` are served one after the other. */
  #lastNext: Promise<unknown> = Promise.resolve()
  #wake: (() => void) | null = null

  /** Throws InvalidArgumentError, OverloadedError. */
  constructor(options: WatchOptions, range: KeyRange, hub: WatchHub, place: WatchPlace) {
    checkSignal(options.signal)
    checkBounds(options)
    this.#hub = hub
    this.#place = place
    this.#shards = hub.source.shards()
    this.#groups = hub.groupsOf(range)
    const start = options.cursor === undefined ? null : decodeCursor(options.cursor, place.clusterId(), this.#shards)
    if (start !== null && ![...this.#groups.values()].flat().every((shard) => start.has(shard)))
      throw badCursor('it is of a range that does not hold this one')
    this.#unready = start === null ? this.#groups.size : 0
    this.#leave = hub.open(this, range, options.bookmarks ?? false)
    this.ready = new Promise((resolve, reject) => {
      this.#becomeReady = resolve
      this.#failReady = reject
    })
    // Whoever does not wait for it learns by the iteration.
    this.ready.catch(() => {})
    if (this.#isReady) this.#becomeReady()
    for (const group of this.#groups.keys()) hub.group(group).add(this, start, place.entrance)
    this.#detach = watchSignal(options, ({ reason }) => this.fail(reason))
    if (options.signal?.aborted) this.fail(options.signal.reason)
  }

  get #isReady(): boolean {
    return this.#unready === 0
  }

  /** The shards of a group in which keys of the range may be. */
  shardsOf(group: number): readonly number[] {
    return this.#groups.get(group)!
  }

  get cursor(): string {
    if (!this.#isReady) throw new UnavailableError('the watch stands nowhere before it is ready', 'NOT_READY')
    if (this.#isAtBookmark) return this.#bookmark
    return this.#encode(this.#last ?? this.#positions())
  }

  #encode(positions: ReadonlyMap<number, number>): string {
    return encodeCursor(this.#place.clusterId(), this.#shards, positions)
  }

  #positions(): Map<number, number> {
    const positions = new Map<number, number>()
    const older = this.#held.get(gathered)?.seen
    for (const [group, shards] of this.#groups) {
      const seen = this.#held.get(group)?.seen
      const told = this.#hub.group(group)
      for (const shard of shards)
        positions.set(shard, older?.get(shard) ?? seen?.get(shard) ?? told.position(this, shard)!)
    }
    return positions
  }

  /** A group has said where the watch begins. */
  onBegun(): void {
    if (--this.#unready === 0) this.#becomeReady()
  }

  /** A group has told an event: each once, those of a transaction one after the other. */
  take(group: number, shard: number, event: HistoryEvent): void {
    const older = this.#held.get(gathered)
    const { transactions, seen } = older?.seen.has(shard) === true ? older : this.#hold(group)
    const last = transactions.at(-1)
    if (last?.shard === shard && last.revision === event.revision) last.events.push(event)
    else transactions.push({ shard, revision: event.revision, events: [event] })
    if (!seen.has(shard)) seen.set(shard, event.revision - 1)
    this.#heldBytes += sizeOf(event)
  }

  /**
   * Shards are in these groups now. What was told of them and is not consumed yet comes first; what follows is told by
   * the new ones.
   */
  follow(groups: ReadonlyMap<number, readonly number[]>): void {
    if (this.#end !== null || this.#hub.source.shards() !== this.#shards) return
    const before = this.#groups
    const isSame = (group: number) => before.get(group)?.join() === groups.get(group)?.join()
    const left = [...before.keys()].filter((group) => !isSame(group))
    const entered = [...groups.keys()].filter((group) => !isSame(group))
    if (left.length + entered.length === 0) return
    const positions = new Map<number, number>()
    for (const group of left) {
      for (const shard of before.get(group)!) {
        const position = this.#hub.group(group).position(this, shard)
        if (position !== undefined) positions.set(shard, position)
      }
      this.#hub.group(group).delete(this)
    }
    this.#gather()
    this.#groups = groups
    if (!this.#isReady) {
      const isKnown = (group: number, shard: number) =>
        entered.includes(group) ? positions.has(shard) : this.#hub.group(group).position(this, shard) !== undefined
      this.#unready = [...groups].filter(([group, shards]) => !shards.every((shard) => isKnown(group, shard))).length
      if (this.#isReady) this.#becomeReady()
    }
    for (const group of entered) this.#hub.group(group).add(this, positions, this.#place.entrance)
  }

  /** Puts all that is held into one queue, in which the events of each shard keep their order. */
  #gather(): void {
    const all: Held = { transactions: [], given: 0, seen: new Map(), gap: [] }
    for (const { transactions, given, seen, gap } of this.#held.values()) {
      if (all.transactions.length === 0) all.given = given
      all.transactions.push(...transactions)
      all.gap = [...all.gap, ...gap]
      for (const [shard, revision] of seen) all.seen.set(shard, revision)
    }
    this.#held.clear()
    if (all.transactions.length + all.gap.length > 0) this.#held.set(gathered, all)
  }

  #hold(group: number): Held {
    let held = this.#held.get(group)
    if (held === undefined) {
      held = { transactions: [], given: 0, seen: new Map(), gap: [] }
      this.#held.set(group, held)
    }
    return held
  }

  /** It holds too much to be told more. */
  get isFull(): boolean {
    return this.#heldBytes > maxHeldBytes
  }

  /** What follows in a group is not kept any more. */
  onGap(group: number, missed: readonly OldestPosition[]): void {
    this.#hold(group).gap = missed
    this.wake()
  }

  /** Time has passed without events, perhaps. */
  onQuiet(): void {
    this.#isQuiet = true
    this.wake()
  }

  wake(): void {
    this.#wake?.()
    this.#wake = null
  }

  fail(error: unknown): void {
    this.#finish({ error })
  }

  #finish(end: { readonly error: unknown } | 'closed'): void {
    if (this.#end !== null) return
    this.#end = end
    if (this.#isReady) this.#last = this.#positions()
    this.#leave()
    this.#detach?.()
    this.#failReady(end === 'closed' ? new ClosedError('the watch was closed') : end.error)
    for (const group of this.#groups.keys()) this.#hub.group(group).delete(this)
    this.#held.clear()
    this.wake()
  }

  [Symbol.asyncIterator](): AsyncIterator<WatchEvent, void, void> {
    return {
      next: () => {
        const result = this.#lastNext.then(() => this.#next())
        this.#lastNext = result.catch(() => {})
        return result
      },
      return: async () => {
        await this.close()
        return { done: true, value: undefined }
      },
    }
  }

  async #next(): Promise<IteratorResult<WatchEvent, void>> {
    for (;;) {
      if (this.#end !== null) {
        const end = this.#end
        // Told once; from then on the sequence is over.
        this.#end = 'closed'
        if (end !== 'closed') throw end.error
        return { done: true, value: undefined }
      }
      this.#isAtBookmark = false
      const value = this.#event() ?? this.#nextBookmark()
      if (value !== undefined) return { done: false, value }
      if (this.#end !== null) continue
      await new Promise<void>((resolve) => {
        this.#wake = resolve
      })
    }
  }

  /** The next event of the group whose turn it is. */
  #event(): WatchEvent | undefined {
    const [next] = this.#held
    if (next === undefined) return undefined
    const [group, held] = next
    const [transaction] = held.transactions
    if (transaction === undefined) {
      this.fail(this.#compacted(held.gap))
      return undefined
    }
    const event = transaction.events[held.given++]!
    this.#heldBytes -= sizeOf(event)
    const isLast = held.given === transaction.events.length
    if (isLast) this.#endTransaction(group, held)
    const { key, value, version, revision } = event
    const bytes = fromLatin1(key)
    if (value === null) return { type: 'delete', key: bytes, revision, isLast }
    // A copy of the value: other watches give it out too.
    return { type: 'put', key: bytes, value: Buffer.from(value), version, revision, isLast }
  }

  #endTransaction(group: number, held: Held): void {
    const { shard, revision } = held.transactions.shift()!
    held.given = 0
    held.seen.set(shard, revision)
    this.#held.delete(group)
    if (held.transactions.length > 0 || held.gap.length > 0) this.#held.set(group, held)
    else for (const each of group === gathered ? this.#groups.keys() : [group]) this.#hub.group(each).resume(this)
  }

  #nextBookmark(): WatchEvent | undefined {
    if (!this.#isQuiet || !this.#isReady || this.#end !== null) return undefined
    this.#isQuiet = false
    const { cursor } = this
    if (cursor === this.#bookmark) return undefined
    this.#bookmark = cursor
    this.#isAtBookmark = true
    return { type: 'bookmark', cursor }
  }

  #compacted(missed: readonly OldestPosition[]): CompactedError {
    const positions = this.#positions()
    for (const { shard, after: position } of missed) positions.set(shard, position)
    return new CompactedError('events that the watch has not seen are not kept any more', this.#encode(positions))
  }

  async close(): Promise<void> {
    this.#finish('closed')
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

const sizeOf = ({ key, valueBytes }: HistoryEvent): number => key.length + valueBytes + eventOverheadBytes

function checkBounds({ key, prefix, gt, gte, lt, lte }: WatchOptions): void {
  if (key !== undefined && [prefix, gt, gte, lt, lte].some((bound) => bound !== undefined))
    throw new InvalidArgumentError('Expected either `key` or bounds, got both')
}
