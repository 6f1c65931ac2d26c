/**
 * WatchHistory retains the recent writes of a group's shards for watchers: one event per effective write, in revision
 * order, up to a size limit. It covers only shards that are watched, or recently were
 * (protocol/entries/history-entries.ts).
 *
 * Invariants:
 * 1. For each shard it holds either no events, or every event from its oldest revision to the shard's current one. A
 *    reader that has everything up to `oldest - 1` misses nothing.
 * 2. Events are stored in blocks (history-block.ts) in the same flush as their effects. After a restart or a Raft
 *    snapshot install, the stored blocks and the replayed log therefore join without a gap or an overlap.
 * 3. The size limit applies to all of the group's shards together. The oldest block of the largest history gives way
 *    first, so that a busy shard does not displace the history of quiet ones. It joins the shard's *backlog*, where it
 *    stays until the leader releases it (service/history-readers.ts), or the backlogs exceed a limit of their own.
 * 4. It neither tracks nor removes blocks of a shard that the group does not serve, or does not serve yet.
 * 5. The state store limits the unstored events: it flushes when they grow large, and applying waits for the flush.
 *
 * Replicas flush at different times, so they may retain different amounts. The history is not part of the state on
 * which they must agree.
 */
import { CorruptionError } from '../../../base/errors.js'
import { metaShard } from '../../../protocol/entries/command.js'
import type { MovedBlock } from '../../../protocol/entries/move-entry.js'
import type { StateStore } from '../../storage/state/state-store.js'
import { type EventVisitor, HistoryBlock } from '../records/history-block.js'
import { RecordType, shardPrefix } from '../records/records.js'
import type { ValueRecord } from '../records/value-record.js'

/** A block is closed at this size, so that encoding or reading one causes no noticeable delay. */
const blockBytes = 64 * 1024
/** The cost of a stored block beyond its contents. */
const blockOverheadBytes = 100

type StoredBlock = MovedBlock

/** The history of one shard. */
export class ShardHistory {
  /** The blocks in the store, oldest first. */
  readonly stored: StoredBlock[] = []
  /** The size of the stored blocks after the backlog. */
  storedBytes = 0
  /** The number of blocks at the start of `stored` that are kept only for readers that are behind. */
  backlogBlocks = 0
  backlogBytes = 0
  /** The last revision that has joined the backlog. */
  agedRevision = 0
  /** No reader needs the events up to this revision. */
  releasedRevision = 0
  /** The blocks created since the last flush started. The last one is still open. */
  recent: HistoryBlock[] = []
  /** The last stored block, while it is small enough to be extended. That spares each flush a read. */
  tail: HistoryBlock | undefined
  /** A poll is waiting for new events. */
  isWatched = false
  /** Events have been added since the last call of `takeWoken`. */
  isWoken = false
}

export interface HistoryOptions {
  readonly store: StateStore
  readonly revisionOf: (shard: number) => number
  /** Whether the group holds a shard, which may have moved to another group. */
  readonly isServed: (shard: number) => boolean
  /** The size limit for the blocks in the state database. */
  readonly maxBytes: number
  /** Returns the size limit for the backlogs, which depends on the free disk space. Default: there are none. */
  readonly maxBacklogBytes?: (() => number) | undefined
  /**
   * If the last stored block is smaller than this, it is merged with the next one, so that quiet shards do not
   * accumulate tiny blocks.
   */
  readonly joinBytes: number
  /** Whether events may have the kinds with an expiry, which a local store has only with an archive. Default: false. */
  readonly recordsExpiry?: (() => boolean) | undefined
}

export class WatchHistory {
  readonly #options: HistoryOptions
  readonly #shards = new Map<number, ShardHistory>()
  #woken: number[] = []
  /** The size of the events that have not been stored yet. */
  #recentBytes = 0
  #storedBytes = 0
  #backlogBytes = 0
  /** The keys of stored blocks that are unusable because a gap follows them. */
  #orphans: string[] = []
  /** Whether the blocks that the store held at startup have been indexed. */
  #isLoaded = false
  /** Whether `load` has been called for the current state. It may have failed. */
  hasBegunLoading = false
  #loading: Promise<void> | null = null
  /** Incremented when a Raft snapshot replaces the state, which invalidates a load in progress. */
  #generation = 0

  constructor(options: HistoryOptions) {
    this.#options = options
  }

  /** The approximate number of bytes that the next flush will store. */
  get recentBytes(): number {
    return this.#recentBytes
  }

  shard(shard: number): ShardHistory {
    let history = this.#shards.get(shard)
    if (history === undefined) {
      history = new ShardHistory()
      this.#shards.set(shard, history)
    }
    return history
  }

  /**
   * Records a write, or a delete if `record` is null. `key` is the store key. Call it once per write; the writes of one
   * transaction share a revision.
   */
  record(shard: number, key: string, record: ValueRecord | null, revision: number): void {
    const history = this.shard(shard)
    let block = history.recent.at(-1)
    let before = block?.sizeBytes ?? 0
    if (block === undefined || (block.sizeBytes > blockBytes && block.last !== revision)) {
      block = new HistoryBlock(revision)
      history.recent.push(block)
      before = 0
    }
    block.add(key, record, revision, this.#options.recordsExpiry?.())
    this.#recentBytes += block.sizeBytes - before
    if (history.isWatched && !history.isWoken) {
      history.isWoken = true
      this.#woken.push(shard)
    }
  }

  /** Discards a shard's history, because the shard was written without recording an event. */
  drop(shard: number): void {
    for (const { first } of this.#forget(this.shard(shard))) this.#orphans.push(blockKey(shard, first))
    // Loading finds the blocks from before startup, so that they are deleted too.
    if (!this.#isLoaded) this.load().catch(() => {})
  }

  /** Empties a shard's index, and returns its stored blocks. */
  #forget(history: ShardHistory): StoredBlock[] {
    for (const block of history.recent.splice(0)) this.#recentBytes -= block.sizeBytes
    this.#addStoredBytes(history, -history.storedBytes)
    this.#addBacklog(history, -history.backlogBlocks, -history.backlogBytes)
    history.agedRevision = history.releasedRevision = 0
    history.tail = undefined
    return history.stored.splice(0)
  }

  get hasWoken(): boolean {
    return this.#woken.length > 0
  }

  /** Returns the watched shards that have had new events since the previous call. */
  takeWoken(): readonly number[] {
    const woken = this.#woken
    this.#woken = []
    for (const shard of woken) this.shard(shard).isWoken = false
    return woken
  }

  /**
   * Returns a shard's oldest readable revision, or its current revision plus one if there is none. The result is final
   * only once `load` has completed.
   */
  oldest(shard: number): number {
    const history = this.#shards.get(shard)
    return history?.stored[0]?.first ?? history?.recent[0]?.first ?? this.#options.revisionOf(shard) + 1
  }

  /** Whether all stored blocks have been indexed. */
  get isLoaded(): boolean {
    return this.#isLoaded
  }

  /** Indexes the blocks that were stored before startup. Later calls resolve immediately. */
  async load(): Promise<void> {
    this.hasBegunLoading = true
    while (!this.#isLoaded) {
      this.#loading ??= this.#load(this.#generation).finally(() => {
        this.#loading = null
      })
      await this.#loading
    }
  }

  async #load(generation: number): Promise<void> {
    const found = new Map<number, StoredBlock[]>()
    let shard = await this.#nextShard(0)
    while (shard !== null && generation === this.#generation) {
      found.set(shard, await this.#loadShard(shard))
      shard = await this.#nextShard(shard + 1)
    }
    // A Raft snapshot has replaced the state in the meantime.
    if (generation !== this.#generation) return
    this.#isLoaded = true
    for (const [shard, blocks] of found) {
      if (shard >= metaShard || !this.#options.isServed(shard)) continue
      const history = this.shard(shard)
      // Blocks stored since startup are already indexed.
      const oldestIndexed = this.oldest(shard)
      const older = blocks.filter(({ first }) => first < oldestIndexed)
      const usable = longestChain(older, oldestIndexed)
      for (const block of older) if (!usable.has(block)) this.#orphans.push(blockKey(shard, block.first))
      for (const block of [...usable, ...history.stored.splice(0)]) history.stored.push(block)
      for (const { bytes } of usable) this.#addStoredBytes(history, bytes)
    }
  }

  /** Returns the first shard at or after `from` that has any record in the state. */
  async #nextShard(from: number): Promise<number | null> {
    if (from > 0xffff) return null
    for await (const { key } of this.#options.store.records(shardPrefix(from, 0), '\xff\xff'))
      return key.charCodeAt(0) * 256 + key.charCodeAt(1)
    return null
  }

  async #loadShard(shard: number): Promise<StoredBlock[]> {
    const blocks: StoredBlock[] = []
    for await (const { key, record } of this.#options.store.records(
      shardPrefix(shard, RecordType.history),
      shardPrefix(shard, RecordType.history + 1),
    )) {
      const { first, last, sizeBytes } = record as HistoryBlock
      if (blockKey(shard, first) !== key)
        throw new CorruptionError(`A history block of shard ${shard} is stored under the key of another block`)
      blocks.push({ first, last, bytes: sizeBytes + blockOverheadBytes })
    }
    return blocks
  }

  #addStoredBytes(history: ShardHistory, bytes: number): void {
    history.storedBytes += bytes
    this.#storedBytes += bytes
  }

  #addBacklog(history: ShardHistory, blocks: number, bytes: number): void {
    history.backlogBlocks += blocks
    history.backlogBytes += bytes
    this.#backlogBytes += bytes
  }

  /**
   * Stores the pending events of a shard that is about to move, and returns all its blocks. The list is complete only
   * once `load` has completed.
   */
  storePending(shard: number): readonly MovedBlock[] {
    const history = this.shard(shard)
    for (const block of history.recent.splice(0)) {
      this.#recentBytes -= block.sizeBytes
      this.#store(shard, history, block)
    }
    return [...history.stored]
  }

  /** Indexes the blocks of a shard that has moved to this group. The store already holds them. */
  adopt(shard: number, blocks: readonly MovedBlock[]): void {
    const history = this.shard(shard)
    for (const block of blocks) {
      history.stored.push(block)
      this.#addStoredBytes(history, block.bytes)
    }
  }

  /**
   * Deletes the blocks of a shard that has moved to another group. A purge is not enough, because it lists the leader's
   * blocks, and each replica has its own.
   */
  leave(shard: number): void {
    for (const { first } of this.#forget(this.shard(shard))) this.#options.store.set(blockKey(shard, first), null)
  }

  /** Writes new blocks to the store, and evicts old ones beyond the limit. Call it right before a flush. */
  save(): void {
    if (this.#recentBytes === 0 && this.#orphans.length === 0) return
    this.#recentBytes = 0
    for (const [shard, history] of this.#shards) {
      if (history.recent.length === 0) continue
      for (const block of history.recent) this.#store(shard, history, block)
      history.recent = []
    }
    if (this.#isLoaded) this.#trim()
    // Enforcing the limit requires the total size. If loading fails, readers of the history get the error.
    else this.load().catch(() => {})
  }

  #store(shard: number, history: ShardHistory, block: HistoryBlock): void {
    const { store, joinBytes } = this.#options
    const before = history.stored.at(-1)
    let merged = block
    if (before !== undefined && before.bytes < joinBytes && history.stored.length > history.backlogBlocks) {
      merged = (history.tail?.last === before.last ? history.tail : this.#block(shard, before.first)).followedBy(block)
      history.stored.pop()
      this.#addStoredBytes(history, -before.bytes)
    }
    const bytes = merged.sizeBytes + blockOverheadBytes
    history.stored.push({ first: merged.first, last: merged.last, bytes })
    this.#addStoredBytes(history, bytes)
    history.tail = bytes < joinBytes ? merged : undefined
    store.set(blockKey(shard, merged.first), merged.seal())
  }

  #trim(): void {
    const { store, maxBacklogBytes } = this.#options
    for (const key of this.#orphans.splice(0)) store.set(key, null)
    this.#age()
    if (this.#backlogBytes === 0) return
    for (const [shard, { stored, backlogBlocks, releasedRevision }] of this.#shards)
      if (backlogBlocks > 0) this.#evict(shard, Math.min(backlogBlocks, blocksUpTo(stored, releasedRevision)))
    const limit = maxBacklogBytes?.() ?? 0
    while (this.#backlogBytes > limit) this.#evict(this.#largest('backlogBytes'), 1)
  }

  /** Adds the blocks beyond the size limit to the backlogs. The history must be loaded. */
  #age(): void {
    while (this.#storedBytes > this.#options.maxBytes) {
      const history = this.shard(this.#largest('storedBytes'))
      const { last, bytes } = history.stored[history.backlogBlocks]!
      this.#addStoredBytes(history, -bytes)
      this.#addBacklog(history, 1, bytes)
      history.agedRevision = last
    }
  }

  #largest(size: 'storedBytes' | 'backlogBytes'): number {
    let largest: [number, ShardHistory] | undefined
    for (const each of this.#shards) if (each[1][size] > (largest?.[1][size] ?? 0)) largest = each
    return largest![0]
  }

  /** Deletes the first blocks of a shard's backlog. */
  #evict(shard: number, blocks: number): void {
    const history = this.shard(shard)
    for (const { first, bytes } of history.stored.splice(0, blocks)) {
      this.#addBacklog(history, -1, -bytes)
      this.#options.store.set(blockKey(shard, first), null)
    }
  }

  /** The size of the blocks that are kept only for readers that are behind. */
  get backlogBytes(): number {
    return this.#backlogBytes
  }

  /**
   * Returns the new revisions up to which shards can be released. `neededAfter` gives the position of a shard's slowest
   * reader. Blocks that this replica has evicted count too, because others may have more space.
   */
  releasable(neededAfter: (shard: number) => number | null): Map<number, number> {
    const revisions = new Map<number, number>()
    if (this.#isLoaded) this.#age()
    for (const [shard, { agedRevision, releasedRevision }] of this.#shards) {
      if (agedRevision <= releasedRevision) continue
      const revision = Math.min(agedRevision, neededAfter(shard) ?? agedRevision)
      if (revision > releasedRevision) revisions.set(shard, revision)
    }
    return revisions
  }

  /** Deletes the backlogs up to these revisions, and whatever exceeds their limit. */
  release(revisions: ReadonlyMap<number, number>): void {
    for (const [shard, revision] of revisions) this.shard(shard).releasedRevision = revision
    if (this.#isLoaded) this.#trim()
  }

  /** Whether the limit has fallen below the backlogs, or blocks were released before they had been indexed. */
  mustShrink(): boolean {
    if (this.#backlogBytes === 0) return false
    const isReleased = (history: ShardHistory) =>
      history.backlogBlocks > 0 && history.stored[0]!.last <= history.releasedRevision
    return this.#backlogBytes > (this.#options.maxBacklogBytes?.() ?? 0) || [...this.#shards.values()].some(isReleased)
  }

  /** Shrinks the backlog between two log entries. It requests a flush, because the group may be idle. */
  shrinkLocally(): void {
    if (this.#options.store.isInstalling) return
    this.release(new Map())
    this.#options.store.flushEventually()
  }

  /** Drops the index after a Raft snapshot has been installed. */
  invalidate(): void {
    this.#generation++
    for (const history of this.#shards.values()) this.#forget(history)
    this.#orphans = []
    this.#isLoaded = this.hasBegunLoading = false
  }

  /**
   * Visits a shard's events after revision `after` in order, until the visitor returns false. Events before `oldest`
   * are not available.
   */
  read(shard: number, after: number, visitor: EventVisitor): void {
    this.visitBlocks(shard, after, (block) => block.visit(after, visitor))
  }

  /** Visits the blocks that have events after revision `after`, until the visitor returns false. */
  visitBlocks(shard: number, after: number, visitor: (block: HistoryBlock) => boolean): void {
    const history = this.#shards.get(shard)
    if (history === undefined) return
    const { stored, recent } = history
    for (let at = blocksUpTo(stored, after); at < stored.length; at++)
      if (!visitor(this.#block(shard, stored[at]!.first))) return
    for (const block of recent) if (block.last > after && !visitor(block)) return
  }

  #block(shard: number, first: number): HistoryBlock {
    const block = this.#options.store.get(blockKey(shard, first))
    if (block === undefined)
      throw new CorruptionError(`The history block of shard ${shard} from revision ${first} is missing`)
    return block as HistoryBlock
  }
}

/** Returns the number of blocks that have no event after a revision. */
function blocksUpTo(blocks: readonly StoredBlock[], revision: number): number {
  let [low, high] = [0, blocks.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (blocks[middle]!.last <= revision) low = middle + 1
    else high = middle
  }
  return low
}

function blockKey(shard: number, first: number): string {
  return shardPrefix(shard, RecordType.history) + u32Text(Math.floor(first / 2 ** 32)) + u32Text(first >>> 0)
}

const u32Text = (value: number) =>
  String.fromCharCode(value >>> 24, (value >>> 16) & 0xff, (value >>> 8) & 0xff, value & 0xff)

/**
 * Returns the longest gapless sequence of blocks that ends just before revision `next`, in order. Other blocks can
 * exist because a version without history wrote in between, or because the shard was in this group before.
 */
function longestChain(blocks: readonly StoredBlock[], next: number): ReadonlySet<StoredBlock> {
  /** The last block and first revision of each chain, keyed by the revision that follows the chain. */
  const ends = new Map<number, { readonly block: StoredBlock; readonly from: number }>()
  for (const block of blocks) {
    const from = ends.get(block.first)?.from ?? block.first
    if (from < (ends.get(block.last + 1)?.from ?? Number.POSITIVE_INFINITY)) ends.set(block.last + 1, { block, from })
  }
  const chain: StoredBlock[] = []
  for (let end = ends.get(next); end !== undefined; end = ends.get(end.block.first)) chain.push(end.block)
  return new Set(chain.reverse())
}
