/**
 * ViewMirror implements the calls of `view.mirror()`, on the entries that a MirrorFeed maintains.
 *
 * Invariant: every read, and every step of an iteration, checks the age. No timer is involved, so a read is refused
 * even if it is the first code that runs after a pause of the process.
 */

import { inspect } from 'node:util'
import { type AwaitWithin, createAwaitWithin } from '../../base/await-within.js'
import { detached } from '../../base/detached.js'
import { InvalidArgumentError, messageOf, UnavailableError } from '../../base/errors.js'
import { callback, waitShape } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkTimeout } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { StoreBounds, ViewFormat } from '../format.js'
import type { MirrorEntries } from './entries.js'
import { type FeedOptions, MirrorFeed } from './feed.js'
import type { Frozen, Mirror, MirrorOptions } from './types.js'

const defaultMaxStaleMs = 5000
/** A smaller value is probably meant as seconds, and would keep the leaders busy with confirmations. */
const minStaleMs = 10
const defaultMaxBytes = 64 * 1024 * 1024

export async function openMirror<Value, Key>(
  kv: ExtendedKV,
  format: ViewFormat<Value, Key>,
  range: StoreBounds,
  options: MirrorOptions<Key>,
): Promise<Mirror<Value, Key>> {
  const { maxStaleMs = defaultMaxStaleMs, maxBytes = defaultMaxBytes, onUnreadable, signal, timeoutMs } = options
  checkTimeout('timeoutMs', options.timeoutMs ?? 0)
  if (!(maxStaleMs >= minStaleMs))
    throw new InvalidArgumentError(
      `Expected \`maxStaleMs\` to be at least ${minStaleMs} milliseconds, got ${maxStaleMs}: for a current value, call sync() before the read`,
    )
  if (!(maxBytes >= 1)) throw new InvalidArgumentError(`Expected \`maxBytes\` to be at least 1, got ${maxBytes}`)
  signal?.throwIfAborted()
  const settings = { kv, format, range, maxStaleMs, maxBytes, onUnreadable }
  const feed = new MirrorFeed(settings)
  const mirror = new ViewMirror(feed, settings)
  // A long load leaves the copy too old to be read.
  const opening = detached(() => feed.start(timeoutMs).then(() => mirror.sync({ timeoutMs })))
  const awaitWithin = createAwaitWithin(kv.context.runtime, Number.POSITIVE_INFINITY, feed.signal)
  try {
    await awaitWithin(opening, () => options, 'the mirror was loaded')
  } catch (error) {
    feed.end()
    throw error
  }
  return mirror
}

/** The reads have a class of their own, because the wrappers of public methods would cost more than a read. */
class MirrorReads<Value, Key> implements ReadonlyMap<Key, Frozen<Value>> {
  readonly #feed: MirrorFeed<Value, Key>
  readonly #options: FeedOptions<Value, Key>

  constructor(feed: MirrorFeed<Value, Key>, options: FeedOptions<Value, Key>) {
    this.#feed = feed
    this.#options = options
  }

  #readable(): MirrorEntries<Value, Key> {
    const { failure, freshness, entries } = this.#feed
    if (failure !== null) throw failure.error
    if (!freshness.isStale) return entries
    // After a suspension of the machine, the next background sync may not be due yet.
    freshness.renew()
    const { format, maxStaleMs } = this.#options
    throw new UnavailableError(
      `The mirror of ${JSON.stringify(format.prefix)} was last confirmed ${Math.ceil(freshness.ageMs)} ms ago, and \`maxStaleMs\` is ${maxStaleMs}. The store is unreachable, or this process was paused or is overloaded: await sync(), and read again`,
      'MIRROR_STALE',
    )
  }

  get size(): number {
    return this.#readable().byName.size
  }

  has(key: Key): boolean {
    return this.#readable().find(key) !== undefined
  }

  get(key: Key): Frozen<Value> | undefined {
    const entries = this.#readable()
    const entry = entries.find(key)
    return entry && (entries.read(key, entry) as Frozen<Value>)
  }

  *keys(): MapIterator<Key> {
    for (const name of this.#readable().byName.keys()) {
      yield this.#feed.entries.keyOf(name)
      this.#readable()
    }
  }

  *entries(): MapIterator<[Key, Frozen<Value>]> {
    const entries = this.#readable()
    for (const [name, entry] of entries.byName) {
      const key = entries.keyOf(name)
      yield [key, entries.read(key, entry) as Frozen<Value>]
      this.#readable()
    }
  }

  *values(): MapIterator<Frozen<Value>> {
    for (const [, value] of this.entries()) yield value
  }

  [Symbol.iterator](): MapIterator<[Key, Frozen<Value>]> {
    return this.entries()
  }

  forEach(visit: (value: Frozen<Value>, key: Key, map: this) => void, thisArg?: unknown): void {
    checkArgument('visit', visit, callback)
    for (const [key, value] of this.entries()) visit.call(thisArg, value, key, this)
  }

  /** `console.log` would otherwise show every mirror as empty. */
  [inspect.custom](): unknown {
    try {
      return new Map(this)
    } catch (error) {
      return { unreadable: messageOf(error) }
    }
  }
}

class ViewMirror<Value, Key> extends MirrorReads<Value, Key> implements Mirror<Value, Key> {
  readonly #feed: MirrorFeed<Value, Key>
  readonly #awaitWithin: AwaitWithin

  constructor(feed: MirrorFeed<Value, Key>, options: FeedOptions<Value, Key>) {
    super(feed, options)
    this.#feed = feed
    const { requestTimeoutMs } = options.kv.context
    this.#awaitWithin = createAwaitWithin(options.kv.context.runtime, requestTimeoutMs, feed.signal)
  }

  get ageMs(): number {
    return this.#feed.freshness.ageMs
  }

  get bytes(): number {
    return this.#feed.entries.bytes
  }

  async sync(rawOptions?: WaitOptions): Promise<void> {
    const options = checkOptions(waitShape, rawOptions)
    checkTimeout('timeoutMs', options.timeoutMs ?? 0)
    const { signal, freshness } = this.#feed
    signal.throwIfAborted()
    this.#feed.hurry()
    await freshness.awaitRenewal((renewed) =>
      this.#awaitWithin(renewed, () => options, 'the mirror had caught up: a group is unreachable, or slow'),
    )
  }

  onChange(listener: (keys: readonly Key[]) => unknown): () => void {
    checkArgument('listener', listener, callback)
    const { listeners, signal } = this.#feed
    signal.throwIfAborted()
    // Each registration is removed on its own, even if the function is the same.
    const registration = (keys: readonly Key[]) => listener(keys)
    listeners.add(registration)
    return () => void listeners.delete(registration)
  }

  async close(): Promise<void> {
    this.#feed.end()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(ViewMirror.prototype)
