/**
 * KnownKeys caches which keys may exist in a few spans of the key space of some shards. A short range in such a span,
 * or the first page of a long one, is then read with point lookups. Typical cases are a lock's queue and a list that
 * many clients poll. A database iterator costs about twenty times as much as a get and must wait for the read lock, and
 * a range without a tag needs one iterator per shard.
 *
 * Invariants:
 * 1. Every key that exists in a span is either cached or was created since (created-keys.ts). A cached key may have
 *    been deleted.
 * 2. Both the cache and the work to fill it are limited, so a client that reads a different range each time pays almost
 *    nothing.
 */
import { lowerBound } from '../../base/sorted-keys.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { StateView } from '../storage/state/state-view.js'
import { RecordType, shardPrefix } from './records/records.js'
import type { ShardState } from './shard-states.js'

const maxSpans = 4
/** The maximum number of keys in one span. */
export const maxKnownKeys = 256
const maxKeyLength = 256
/** An exploration reads this many keys on each side of a position. */
const exploredKeys = 32
/** An exploration examines at most this many in-memory changes on each side, including deletions. */
const exploredChanges = 512
/** After a cache hit, this many misses are ignored before the next exploration. */
const missesAfterHit = 16
/** The number of ignored misses doubles up to this limit while explorations produce no hits. */
const maxBackoff = 64
/** The offset of the user's key within a store key. */
const prefixLength = shardPrefix(0, RecordType.value).length

/** A range of keys, or the part of it that remains to be read. */
export interface KeySpan {
  readonly gte: string
  readonly lt: string
}

export interface KnownKey {
  readonly name: string
  /** The store key: `name` with its shard prefix. */
  readonly key: string
}

interface CachedSpan extends KeySpan {
  /** Sorted by name. */
  keys: KnownKey[]
  /** For each shard, the value of `CreatedKeys.count` up to which `keys` is complete. */
  readonly creations: number[]
}

/** Pairs a store key with the user's key that it contains. */
export const knownKey = (key: string): KnownKey => ({ name: key.slice(prefixLength), key })
const nameOf = ({ name }: KnownKey): string => name

export class KnownKeys {
  readonly states: readonly ShardState[]
  readonly #store: StateStore
  /** Most recently used first. */
  #spans: CachedSpan[] = []
  #isExploring = false
  /** The misses to ignore before the next exploration. `#nextBackoff` applies to the one after that. */
  #missesToSkip = 0
  #nextBackoff = 1

  constructor(store: StateStore, states: readonly ShardState[]) {
    this.#store = store
    this.states = states
  }

  /**
   * Returns the keys that may exist in a range, in order. The result covers either the whole range or only its start
   * (its end with `reverse`). Returns null on a cache miss.
   */
  lookUp(
    { gte, lt }: KeySpan,
    reverse: boolean,
  ): { readonly keys: readonly KnownKey[]; readonly isComplete: boolean } | null {
    const span = this.#spans.find((each) =>
      reverse ? each.gte < lt && lt <= each.lt : each.gte <= gte && gte < each.lt,
    )
    if (span === undefined) return null
    this.#spans = this.#spans.filter((each) => each !== span)
    if (!this.#update(span)) return null
    this.#spans.unshift(span)
    this.#missesToSkip = missesAfterHit
    this.#nextBackoff = 1
    const { keys } = span
    const first = lowerBound(keys, gte, nameOf)
    const found = keys.slice(first, lowerBound(keys, lt, nameOf, first))
    return { keys: reverse ? found.reverse() : found, isComplete: gte >= span.gte && lt <= span.lt }
  }

  /** Adds the keys created since the span was last updated. Returns false if there are too many. */
  #update(span: CachedSpan): boolean {
    const { gte, lt, keys, creations } = span
    for (const [at, { shard, created }] of this.states.entries()) {
      if (created.count === creations[at]) continue
      const createdKeys = created.since(creations[at]!)
      if (createdKeys === null) return false
      creations[at] = created.count
      for (const name of createdKeys) {
        if (name < gte || name >= lt) continue
        const index = lowerBound(keys, name, nameOf)
        if (keys[index]?.name !== name)
          keys.splice(index, 0, { name, key: shardPrefix(shard, RecordType.value) + name })
      }
    }
    if (keys.length > maxKnownKeys) span.keys = keys.filter(({ key }) => this.#store.get(key) !== undefined)
    return span.keys.length <= maxKnownKeys
  }

  /** Caches a span with all its keys. `creations` holds each shard's count of created keys when the span was read. */
  cache(span: KeySpan, keys: KnownKey[], creations: number[]): void {
    if (keys.some(({ name }) => name.length > maxKeyLength)) return
    this.#spans = [{ ...span, keys, creations }, ...this.#spans.slice(0, maxSpans - 1)]
  }

  /** Called after a miss on a short range in a single shard. Caches the surrounding keys, unless it is backing off. */
  explore(position: string): void {
    if (this.#isExploring || this.#missesToSkip-- > 0) return
    this.#missesToSkip = this.#nextBackoff
    this.#nextBackoff = Math.min(2 * this.#nextBackoff, maxBackoff)
    this.#isExploring = true
    this.#readAround(position)
      // Ignore database errors here. A regular read of this range will hit and report them too.
      .catch(() => {})
      .finally(() => {
        this.#isExploring = false
      })
  }

  async #readAround(position: string): Promise<void> {
    const { shard, created } = this.states[0]!
    const creations = [created.count]
    const storeKey = storedPosition(shard, position)
    const view = this.#store.view()
    try {
      const [before, after] = await Promise.all([
        readKeys(view, storedPosition(shard, ''), storeKey, true),
        readKeys(view, storeKey, storedPosition(shard, endOfKeys), false),
      ])
      const span = {
        gte: before.last === null ? '' : before.last.name,
        lt: after.last === null ? endOfKeys : `${after.last.name}\0`,
      }
      this.cache(span, [...before.keys.reverse(), ...after.keys], creations)
    } finally {
      await view.close()
    }
  }
}

/** A position after every key. */
export const endOfKeys = '\u0100'

/** Converts a position in a shard to a store key. `endOfKeys` is not a byte, and must not reach the store. */
export function storedPosition(shard: number, position: string): string {
  if (position === endOfKeys) return shardPrefix(shard, RecordType.value + 1)
  return shardPrefix(shard, RecordType.value) + position
}

/** Reads the next keys in one direction. The result is complete up to `last`, which is null if no more keys follow. */
async function readKeys(
  view: StateView,
  gte: string,
  lt: string,
  reverse: boolean,
): Promise<{ readonly keys: KnownKey[]; readonly last: KnownKey | null }> {
  const changes = view.changes(gte, lt, { reverse, limit: exploredChanges, countsDeletions: true })
  const isTruncated = changes.length === exploredChanges
  const cursor = view.read(gte, lt, changes, {
    reverse,
    firstEntries: exploredKeys,
    isTruncated: isTruncated,
    keysOnly: true,
  })
  const keys: KnownKey[] = []
  while (keys.length < exploredKeys) {
    const found = await cursor.next()
    if (found === undefined) return { keys, last: cursor.isTruncated ? knownKey(changes.at(-1)![0]) : null }
    keys.push(knownKey(found.key))
  }
  return { keys, last: keys.at(-1)! }
}
