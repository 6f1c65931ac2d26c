/** The interfaces between the parts of a client's watches: the stream of each watch, the hub, and the group pollers. */
import type { KeptBytes } from '../../base/bytes.js'
import type { Runtime } from '../../base/runtime.js'
import type { RangeIndex } from '../../protocol/keys/range-index.js'
import type { HistoryEvent, OldestPosition, WatchPage, WatchRequest } from '../../protocol/messages/watch-protocol.js'

/** An event in a watch's buffer. */
export interface BufferedEvent extends Omit<HistoryEvent, 'value'> {
  readonly value: KeptBytes | null
}

/** A watch, as the hub and the group pollers see it. WatchStream implements it. */
export interface WatchSubscriber {
  /** Whether the watch has buffered so much that it must not be sent more events. */
  readonly isFull: boolean
  /** Whether it applies each page on arrival. Its pages may be delayed briefly, because it syncs when it needs them. */
  readonly takesBatches: boolean
  /** Returns the shards of a group that may contain keys of the watched range. */
  shardsOf(group: number): readonly number[]
  /** Buffers an event. Each event is delivered once, and the events of a transaction are delivered consecutively. */
  push(group: number, shard: number, event: BufferedEvent): void
  /** Wakes the consumer if it is waiting for an event. */
  wake(): void
  /** Called when a group has reported the revisions at which the watch starts. */
  onStarted(): void
  /** Called when a group has compacted events that the watch has not received, or has another history. */
  onGap(group: number, missed: readonly OldestPosition[]): void
  /** Called periodically, so that an idle watch can emit a bookmark. */
  onBookmarkDue(): void
  /** Called with the new owners of the watched shards after a shard has moved. */
  reassign(groups: ReadonlyMap<number, readonly number[]>): void
  /** Ends the watch with an error. */
  fail(error: unknown): void
  /** Ends the watch without an error. */
  end(): void
  /** Whether the consumer has seen the end, or has left its loop. */
  readonly isConsumerDone: boolean
  /** Set by `ownWatch`. */
  readonly isOwn: boolean
}

/** The part of a watch request that a group poller supplies. The hub adds the range list. */
export type PollRequest = Pick<WatchRequest, 'positions' | 'maxBytes' | 'waitMs' | 'isSync' | 'claims'>

/** The hub, as a group poller sees it. WatchHub implements it. */
export interface WatchGroupHost {
  readonly runtime: Runtime
  /** Finds the watches whose range contains a key. */
  readonly index: RangeIndex<WatchSubscriber>
  /** The number of groups that are being polled. */
  readonly groupCount: number
  /** Polls a group. `node` is the node that is expected to respond, or null if that is unknown. */
  poll(group: number, node: number | null, request: PollRequest, signal: AbortSignal): Promise<WatchPage>
  /** Ends the watches whose range this client has no permission to read, and no others. */
  failForbiddenWatches(): Promise<void>
  /** Called for an event that matches no watch. */
  onUnmatchedEvent(): void
  /** Called after each poll. Offers a bookmark to the watches that want one, at most once per second. */
  offerBookmarks(): void
}
