/**
 * WatchStream is the consumer's side of a watch. It merges the events from all groups of its range into one sequence.
 *
 * Invariants:
 * 1. Groups are served round-robin, one transaction at a time. `cursor` never points inside a transaction. For shards
 *    without buffered events, it advances with the group's position.
 * 2. The buffer is limited. A group that fills it delivers nothing more until its events have been consumed.
 * 3. A watch ends once: on `close`, when its signal aborts, when the client closes, at a gap (CompactedError), or at
 *    an event that cannot be decoded. The last two are reported after all events that precede them.
 * 4. A watch has no groups until the node has joined its cluster, because the node can only guess the cluster's shards
 *    and groups before that.
 */

import { copyOf, fromLatin1, ownBytes } from '../../base/bytes.js'
import { ClosedError, CompactedError, UnavailableError } from '../../base/errors.js'
import { publicMethods } from '../../base/public-calls.js'
import { checkSignal } from '../../kv/calls/kv-arguments.js'
import { checkRangeOptions } from '../../kv/calls/ranges.js'
import type { DecodingWatch, WatchChange, WatchDecoder, WatchEvent, WatchOptions } from '../../kv/kv.js'
import { noRun } from '../../protocol/entries/history-entries.js'
import { textRangeOf } from '../../protocol/keys/footprint.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { OldestPosition } from '../../protocol/messages/watch-protocol.js'
import { revertErrors } from '../../view/reloads.js'
import { listenForAbort } from './operations.js'
import { type Cursor, checkCovers, checkIssuer, decodeCursor, encodeCursor, positionsOf } from './watch-cursor.js'
import type { WatchHub } from './watch-hub.js'
import type { Position, Positions } from './watch-positions.js'
import type { BufferedEvent, WatchSubscriber } from './watch-types.js'

/** A watch is full when it has buffered more than this. */
const maxBufferedBytes = 4 * 1024 * 1024
/** The approximate memory of a buffered event besides its key and value. */
const eventOverheadBytes = 200

interface Transaction {
  readonly shard: number
  readonly revision: number
  readonly events: BufferedEvent[]
  /** Set if a decoder has taken the transaction as a whole. */
  decoded?: readonly unknown[]
}

/** Used in place of a group id for the events that were buffered before shards moved. */
const mergedGroup = -1

/** The events from one group that the consumer has not read yet. */
interface EventBuffer {
  readonly transactions: Transaction[]
  /** The number of events of the first transaction that have been consumed. */
  consumed: number
  /** For each shard, the revision up to which events have been consumed. Other shards are at the group's position. */
  readonly consumedRevisions: Map<number, number>
  /** The shards whose history after these events has been compacted or replaced. */
  gap: readonly OldestPosition[]
}

export interface WatchCluster {
  /** Returns the cluster id in hexadecimal. */
  readonly clusterId: () => string
  /** Resolves when the node has joined its cluster. Null if it already has. */
  readonly joined: Promise<void> | null
}

export class WatchStream implements DecodingWatch, WatchSubscriber {
  readonly ready: Promise<void>
  takesBatches = false
  isConsumerDone = false
  isOwn = false
  readonly #hub: WatchHub
  readonly #cluster: WatchCluster
  readonly #range: KeyRange
  /** The cursor from which the watch resumes, if any. */
  readonly #start: Cursor | null
  /** The shards of the watched range, by group. Empty until the node has joined its cluster. */
  #groups: ReadonlyMap<number, readonly number[]> = new Map()
  readonly #unregister: () => void
  readonly #detach: (() => void) | null
  /** The buffers by group. The first one is read next. */
  readonly #buffers = new Map<number, EventBuffer>()
  #bufferedBytes = 0
  /** The number of groups that have not reported the watch's starting revisions yet. */
  #unstartedGroups = 0
  #resolveReady!: () => void
  #rejectReady!: (error: unknown) => void
  /** Whether a bookmark is due. */
  #isBookmarkDue = false
  /** The last bookmark. After it is emitted, `cursor` stays there until the next call of `next`. */
  #bookmark = ''
  #isAtBookmark = false
  #end: { readonly error: unknown } | 'closed' | null = null
  /** The positions at the time when the watch ended. */
  #finalPositions: Positions | null = null
  /** Serializes concurrent calls of `next`. */
  #lastNext: Promise<unknown> = Promise.resolve()
  /** Ends the consumer's wait. It may be called again afterwards. */
  #wake: (() => void) | null = null

  /** Throws InvalidArgumentError or OverloadedError. */
  constructor(options: WatchOptions, { gte, lt }: KeyRange, hub: WatchHub, cluster: WatchCluster) {
    checkSignal(options.signal)
    checkRangeOptions(options)
    this.#hub = hub
    this.#cluster = cluster
    const range = { gte: ownBytes(gte), lt: lt && ownBytes(lt) }
    this.#range = range
    this.#start = options.cursor === undefined ? null : decodeCursor(options.cursor)
    if (cluster.joined === null) this.#checkIssuer()
    if (this.#start !== null) checkCovers(this.#start, textRangeOf(range))
    this.#unregister = hub.open(this, range, options.bookmarks ?? false)
    this.ready = new Promise((resolve, reject) => {
      this.#resolveReady = resolve
      this.#rejectReady = reject
    })
    // A caller that does not await `ready` gets the error from the iteration.
    this.ready.catch(() => {})
    if (this.#isReady) this.#resolveReady()
    if (cluster.joined === null) this.#subscribe(range)
    else void this.#subscribeAfter(cluster.joined, range)
    this.#detach = listenForAbort(options, ({ reason }) => this.fail(reason))
    if (options.signal?.aborted) this.fail(options.signal.reason)
  }

  #checkIssuer(): void {
    if (this.#start !== null) checkIssuer(this.#start, this.#cluster.clusterId(), this.#hub.source.shards())
  }

  async #subscribeAfter(joined: Promise<void>, range: KeyRange): Promise<void> {
    try {
      await joined
      this.#checkIssuer()
    } catch (error) {
      return this.fail(error)
    }
    if (this.#end === null) this.#subscribe(range)
  }

  #subscribe(range: KeyRange): void {
    this.#groups = this.#hub.groupsOf(range)
    if (this.#start === null) this.#unstartedGroups = this.#groups.size
    const positions = this.#start && positionsOf(this.#start)
    for (const group of this.#groups.keys()) this.#hub.group(group).add(this, positions)
  }

  get #isSubscribed(): boolean {
    return this.#groups.size > 0
  }

  get #isReady(): boolean {
    return this.#start !== null || (this.#isSubscribed && this.#unstartedGroups === 0)
  }

  shardsOf(group: number): readonly number[] {
    return this.#groups.get(group)!
  }

  get cursor(): string {
    if (!this.#isReady)
      throw new UnavailableError('The watch has no cursor before it is ready: await `watch.ready` first', 'NOT_READY')
    if (this.#isAtBookmark) return this.#bookmark
    return this.#encode(this.#finalPositions ?? this.#positions())
  }

  #encode(positions: Positions, skipped = this.#start?.skipped ?? []): string {
    const { clusterId = this.#cluster.clusterId(), shards = this.#hub.source.shards() } = this.#start ?? {}
    return encodeCursor({
      clusterId,
      shards,
      range: textRangeOf(this.#range),
      positions: new Map(positions.entries().map(([shard, { revision }]) => [shard, revision])),
      runs: new Map(positions.entries().map(([shard, { run }]) => [shard, run])),
      skipped,
    })
  }

  #positions(): Map<number, Position> {
    if (!this.#isSubscribed) return new Map(this.#start && positionsOf(this.#start))
    const positions = new Map<number, Position>()
    const merged = this.#buffers.get(mergedGroup)?.consumedRevisions
    for (const [group, shards] of this.#groups) {
      const consumedRevisions = this.#buffers.get(group)?.consumedRevisions
      const poller = this.#hub.group(group)
      for (const shard of shards) {
        // The run of the last page also vouches for the events in the buffer.
        const { revision, run } = poller.position(this, shard)!
        positions.set(shard, { revision: merged?.get(shard) ?? consumedRevisions?.get(shard) ?? revision, run })
      }
    }
    return positions
  }

  onStarted(): void {
    if (--this.#unstartedGroups === 0) this.#resolveReady()
  }

  push(group: number, shard: number, event: BufferedEvent): void {
    if (this.#start?.skipped.some(([own, revision]) => revision === event.revision && own === shard)) return
    const merged = this.#buffers.get(mergedGroup)
    const { transactions, consumedRevisions } =
      merged?.consumedRevisions.has(shard) === true ? merged : this.#bufferOf(group)
    const last = transactions.at(-1)
    if (last?.shard === shard && last.revision === event.revision) last.events.push(event)
    else transactions.push({ shard, revision: event.revision, events: [event] })
    if (!consumedRevisions.has(shard)) consumedRevisions.set(shard, event.revision - 1)
    this.#bufferedBytes += sizeOf(event)
  }

  /** Switches to the new owners of the shards. Buffered events are consumed before any events from the new owners. */
  reassign(groups: ReadonlyMap<number, readonly number[]>): void {
    if (this.#end !== null || !this.#isSubscribed) return
    const previous = this.#groups
    const isSame = (group: number) => previous.get(group)?.join() === groups.get(group)?.join()
    const removed = [...previous.keys()].filter((group) => !isSame(group))
    const added = [...groups.keys()].filter((group) => !isSame(group))
    if (removed.length + added.length === 0) return
    const positions = new Map<number, Position>()
    for (const group of removed) {
      for (const shard of previous.get(group)!) {
        const position = this.#hub.group(group).position(this, shard)
        if (position !== undefined) positions.set(shard, position)
      }
      this.#hub.group(group).delete(this)
    }
    this.#mergeBuffers()
    this.#groups = groups
    if (!this.#isReady) {
      const isKnown = (group: number, shard: number) =>
        added.includes(group) ? positions.has(shard) : this.#hub.group(group).position(this, shard) !== undefined
      this.#unstartedGroups = [...groups].filter(
        ([group, shards]) => !shards.every((shard) => isKnown(group, shard)),
      ).length
      if (this.#isReady) this.#resolveReady()
    }
    for (const group of added) this.#hub.group(group).add(this, positions)
  }

  /** Merges all buffers into one, preserving the order of each shard's events. */
  #mergeBuffers(): void {
    const all: EventBuffer = { transactions: [], consumed: 0, consumedRevisions: new Map(), gap: [] }
    for (const { transactions, consumed, consumedRevisions, gap } of this.#buffers.values()) {
      if (all.transactions.length === 0) all.consumed = consumed
      all.transactions.push(...transactions)
      all.gap = [...all.gap, ...gap]
      for (const [shard, revision] of consumedRevisions) all.consumedRevisions.set(shard, revision)
    }
    this.#buffers.clear()
    if (all.transactions.length + all.gap.length > 0) this.#buffers.set(mergedGroup, all)
  }

  #bufferOf(group: number): EventBuffer {
    let buffer = this.#buffers.get(group)
    if (buffer === undefined) {
      buffer = { transactions: [], consumed: 0, consumedRevisions: new Map(), gap: [] }
      this.#buffers.set(group, buffer)
    }
    return buffer
  }

  get isFull(): boolean {
    return this.#bufferedBytes > maxBufferedBytes
  }

  onGap(group: number, missed: readonly OldestPosition[]): void {
    const report = () => {
      this.#bufferOf(group).gap = missed
      this.wake()
    }
    // The error's cursor needs the positions in all groups.
    if (this.#isReady) report()
    else this.ready.then(report, () => {})
  }

  onBookmarkDue(): void {
    this.#isBookmarkDue = true
    this.wake()
  }

  wake(): void {
    this.#wake?.()
  }

  fail(error: unknown): void {
    this.#finish({ error })
  }

  #finish(end: { readonly error: unknown } | 'closed'): void {
    if (this.#end !== null) return
    this.#end = end
    if (this.#isReady) this.#finalPositions = this.#positions()
    this.#unregister()
    this.#detach?.()
    this.#rejectReady(end === 'closed' ? new ClosedError('The watch was closed') : end.error)
    for (const group of this.#groups.keys()) this.#hub.group(group).delete(this)
    this.#buffers.clear()
    this.wake()
  }

  [Symbol.asyncIterator](): AsyncIterator<WatchEvent, void, void> {
    return this.#iterate({ event: (event) => event })
  }

  decoded<Event>(decoder: WatchDecoder<Event>): AsyncIterableIterator<Event, void, void> {
    return this.#iterate(decoder)
  }

  #iterate<Event>(decoder: WatchDecoder<Event>): AsyncIterableIterator<Event, void, void> {
    return {
      [Symbol.asyncIterator]() {
        return this
      },
      next: () => {
        const result = this.#lastNext.then(() => this.#next(decoder))
        this.#lastNext = result.catch(() => {})
        return result
      },
      return: async () => {
        await this.close()
        return { done: true, value: undefined }
      },
    }
  }

  async #next<Event>(decoder: WatchDecoder<Event>): Promise<IteratorResult<Event, void>> {
    for (;;) {
      if (this.#end !== null) {
        const end = this.#end
        // The error is thrown once. After that, the iterator is done.
        this.#end = 'closed'
        this.isConsumerDone = true
        if (end !== 'closed') throw end.error
        return { done: true, value: undefined }
      }
      this.#isAtBookmark = false
      try {
        const [buffer] = this.#buffers.values()
        const transaction = buffer?.transactions[0]
        if (decoder.transaction !== undefined && transaction !== undefined && transaction.decoded === undefined) {
          transaction.decoded = await decoder.transaction(changesOf(transaction))
          continue
        }
        const value = buffer === undefined ? this.#nextBookmark(decoder.event) : this.#nextEvent(decoder.event)
        if (value !== undefined) return { done: false, value }
        if (buffer !== undefined) continue
      } catch (error) {
        this.fail(error)
        continue
      }
      await new Promise<void>((resolve) => {
        this.#wake = resolve
      })
    }
  }

  /**
   * Returns the next buffered event, taking the groups round-robin, or undefined for a transaction whose events were all
   * left out. If it throws, nothing is consumed.
   */
  #nextEvent<Event>(decode: (event: WatchEvent) => Event): Event | undefined {
    const [group, buffer] = this.#buffers.entries().next().value!
    const [transaction] = buffer.transactions
    if (transaction === undefined) throw this.#compacted(buffer.gap)
    const { events, decoded } = transaction
    const at = buffer.consumed
    const isLast = at >= (decoded ?? events).length - 1
    // A suspended loop still refers to its last event, and the next one may be days away.
    const isKept = isLast && buffer.transactions.length === 1 && this.#buffers.size === 1
    const event =
      decoded === undefined ? decode(publicEventOf(events[at]!, isLast, isKept)) : (decoded[at] as Event | undefined)
    buffer.consumed++
    if (isLast) this.#endTransaction(group, buffer)
    return event
  }

  consume(apply: (changes: readonly WatchChange[]) => void): Promise<void> {
    this.takesBatches = true
    return new Promise((resolve, reject) => {
      this.#wake = () => {
        if (this.#end !== null) return this.#end === 'closed' ? resolve() : reject(this.#end.error)
        try {
          apply(this.#takeAll())
        } catch (error) {
          this.fail(error)
        }
      }
      this.#wake()
    })
  }

  #takeAll(): WatchChange[] {
    const changes: WatchChange[] = []
    for (const { transactions, gap } of this.#buffers.values()) {
      if (gap.length > 0) throw this.#compacted(gap)
      for (const transaction of transactions) for (const change of changesOf(transaction)) changes.push(change)
    }
    this.#buffers.clear()
    this.#bufferedBytes = 0
    for (const group of this.#groups.keys()) this.#hub.group(group).resume(this)
    return changes
  }

  take(count: number, onMore: () => void): WatchChange[] {
    this.#wake = onMore
    if (this.#end !== null) throw this.#end === 'closed' ? new ClosedError('The watch was closed') : this.#end.error
    const changes: WatchChange[] = []
    while (changes.length < count && this.#buffers.size > 0) {
      const [group, buffer] = this.#buffers.entries().next().value!
      const [transaction] = buffer.transactions
      if (transaction === undefined) throw this.#compacted(buffer.gap)
      for (const change of changesOf(transaction)) changes.push(change)
      this.#endTransaction(group, buffer)
    }
    return changes
  }

  async sync(): Promise<boolean> {
    if (!this.#isSubscribed) await this.#cluster.joined
    while (this.#end === null) {
      const results = await Promise.all([...this.#groups.keys()].map((group) => this.#hub.group(group).sync(this)))
      if (results.every(Boolean)) break
    }
    return this.#end === null
  }

  #endTransaction(group: number, buffer: EventBuffer): void {
    const { shard, revision, events } = buffer.transactions.shift()!
    for (const event of events) this.#bufferedBytes -= sizeOf(event)
    buffer.consumed = 0
    buffer.consumedRevisions.set(shard, revision)
    this.#buffers.delete(group)
    if (buffer.transactions.length > 0 || buffer.gap.length > 0) this.#buffers.set(group, buffer)
    else for (const each of group === mergedGroup ? this.#groups.keys() : [group]) this.#hub.group(each).resume(this)
  }

  #nextBookmark<Event>(decode: (event: WatchEvent) => Event): Event | undefined {
    if (!this.#isBookmarkDue || !this.#isReady) return undefined
    this.#isBookmarkDue = false
    const { cursor } = this
    if (cursor === this.#bookmark) return undefined
    this.#bookmark = cursor
    this.#isAtBookmark = true
    return decode({ type: 'bookmark', cursor })
  }

  #compacted(missed: readonly OldestPosition[]): CompactedError {
    const positions = this.#positions()
    const isReplaced = missed.some(({ shard, after }) => positions.get(shard)!.revision >= after)
    const cause = isReplaced
      ? 'The store does not have the history that the watch has followed, probably because it was reverted to an older copy'
      : 'Events that the watch has not seen have been compacted'
    for (const { shard, after, run = noRun } of missed) positions.set(shard, { revision: after, run })
    // In another history, the skipped revisions are other writes.
    const skipped = this.#start?.skipped.filter(([shard]) => !missed.some((each) => each.shard === shard))
    const error = new CompactedError(
      `${cause}: read the current values, then start a new watch`,
      this.#encode(positions, skipped),
    )
    if (isReplaced) revertErrors.add(error)
    return error
  }

  end(): void {
    this.#finish('closed')
  }

  async close(): Promise<void> {
    this.isConsumerDone = true
    this.end()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(WatchStream.prototype, { except: ['consume', 'take', 'sync'] })

function publicEventOf(event: BufferedEvent, isLast: boolean, isKept = false): WatchChange {
  const { version, revision } = event
  const key = isKept ? ownBytes(fromLatin1(event.key)) : fromLatin1(event.key)
  if (event.value === null) return { type: 'delete', key, revision, isLast }
  // Copy the value, which other watches share.
  const value = typeof event.value === 'string' ? fromLatin1(event.value) : copyOf(event.value)
  return { type: 'put', key, value: isKept ? ownBytes(value) : value, version, revision, isLast }
}

const changesOf = ({ events }: Transaction): WatchChange[] =>
  events.map((event, at) => publicEventOf(event, at === events.length - 1))

const sizeOf = ({ key, valueBytes }: BufferedEvent): number => key.length + valueBytes + eventOverheadBytes
