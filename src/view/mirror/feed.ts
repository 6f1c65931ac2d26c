/**
 * MirrorFeed keeps a mirror's entries equal to a range of the store. It loads a snapshot, applies the changes after it,
 * and loads again after a gap in the history, and after any refusal. Only closing ends it.
 *
 * Invariants:
 * 1. Each response, and each complete load, is applied in one synchronous step. No key goes back to an earlier value,
 *    unless the store does.
 * 2. Listeners run only between those steps, and only while the copy can be read.
 */

import { inBackground, notify } from '../../base/background.js'
import { ClosedError, CompactedError } from '../../base/errors.js'
import { backoff, isTransient, jitter } from '../../base/retry.js'
import { type Cancel, queueMicrotask } from '../../base/runtime.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../../base/signals.js'
import { ownWatch } from '../../base/store-work.js'
import { pause } from '../../base/waiting.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { DecodingWatch, WatchChange } from '../../kv/kv.js'
import type { StoreBounds } from '../format.js'
import { Reloads } from '../reloads.js'
import { type EntriesOptions, MirrorEntries, type MirrorEntry } from './entries.js'
import { clockOf, Freshness, momentOf, refreshEvery } from './freshness.js'

/** It keeps the age meaningful if `maxStaleMs` is large or infinite. */
const maxRefreshMs = 5000
const maxReloadDelayMs = { transient: 1000, refused: 30_000 }
/** However often callers ask for a load that fails, each pause is this many times as long as the load. */
const restPerLoad = 3

export interface FeedOptions<Value, Key> extends EntriesOptions<Value, Key> {
  readonly kv: ExtendedKV
  readonly range: StoreBounds
  readonly maxStaleMs: number
}

export class MirrorFeed<Value, Key> {
  readonly entries: MirrorEntries<Value, Key>
  readonly freshness: Freshness
  readonly listeners = new Set<(keys: readonly Key[]) => unknown>()
  /** Set while the entries must not be read, whatever their age. */
  failure: { readonly error: unknown } | null = null
  readonly #options: FeedOptions<Value, Key>
  readonly #stop = sharedController()
  readonly #stopRefreshing: Cancel
  readonly #leaveStore: Cancel | undefined
  /** The names that have changed since the listeners were last called, and whether each was present then. */
  readonly #changed = new Map<string, boolean>()
  /** Shortens the pause before the next load. */
  #hurry: LinkedSignal | null = null

  constructor(options: FeedOptions<Value, Key>) {
    const { kv, maxStaleMs } = options
    this.#options = options
    this.entries = new MirrorEntries(options)
    this.freshness = new Freshness(clockOf(kv), maxStaleMs, this.#callListeners)
    this.#stopRefreshing = refreshEvery(kv, Math.min(maxStaleMs / 3, maxRefreshMs), this.freshness.renew)
    const closing = kv.context.closing
    this.#leaveStore = closing && whenAborted(closing, () => this.end(closing.reason))
  }

  /** Aborts when the mirror has ended for good. */
  get signal(): AbortSignal {
    return this.#stop.signal
  }

  /** Resolves after the first load, and goes on in the background. `timeoutMs` applies to each request. */
  async start(timeoutMs: number | undefined): Promise<void> {
    inBackground(this.#keepFollowing(await this.#load(timeoutMs)))
  }

  async #keepFollowing(first: Following): Promise<void> {
    const runtime = this.#options.kv.context.runtime
    const reloads = new Reloads(runtime, 'mirror', this.#options.format.prefix)
    let failures = 0
    for (let following: Following | null = first; !this.signal.aborted; following = null) {
      const startMs = runtime.nowMs()
      try {
        following ??= await this.#load(undefined)
        failures = 0
        reloads.onLoaded()
        await following.ended
      } catch (error) {
        if (error instanceof ClosedError) return this.end(error)
        const isRefused = !(error instanceof CompactedError || isTransient(error, { idempotent: true }))
        if (isRefused) this.#refuse(error)
        reloads.onFailure(error)
        if (failures++ === 0) continue
        const delayMs = backoff(failures, 50, maxReloadDelayMs[isRefused ? 'refused' : 'transient'])
        await this.#rest(jitter(runtime, delayMs, 0.5, 1), runtime.nowMs() - startMs)
      }
    }
  }

  async #rest(delayMs: number, loadMs: number): Promise<void> {
    const runtime = this.#options.kv.context.runtime
    this.#hurry = linkSignals([this.signal])
    await Promise.allSettled([
      pause(runtime, delayMs, this.#hurry.signal),
      pause(runtime, Math.min(delayMs, restPerLoad * loadMs), this.signal),
    ])
    this.#hurry.release()
    this.#hurry = null
  }

  /** Repeats a failed load early, because a caller waits for it. */
  hurry(): void {
    this.#hurry?.abort()
  }

  async #load(timeoutMs: number | undefined): Promise<Following> {
    const { kv, range } = this.#options
    const { signal, entries } = this
    const since = momentOf(clockOf(kv))
    const snapshot = await kv.snapshot({ ...range, withCursor: true, signal, timeoutMs })
    const loaded = new MirrorEntries(this.#options)
    let watch: DecodingWatch | undefined
    try {
      watch = ownWatch(kv.watch({ ...range, cursor: snapshot.cursor, signal })) as DecodingWatch
      for await (const stored of snapshot.scan({ signal, timeoutMs })) {
        const name = entries.nameOf(stored.key)
        loaded.set(name, entries.reuseOrDecode(name, stored))
        loaded.checkSize()
      }
      signal.throwIfAborted()
    } catch (error) {
      await watch?.close()
      throw error
    } finally {
      inBackground(snapshot.close())
    }
    // The map is updated and not replaced, so that open iterators do not stay on an old copy.
    for (const name of entries.byName.keys()) if (!loaded.byName.has(name)) this.#set(name, undefined)
    for (const [name, entry] of loaded.byName) this.#set(name, entry)
    this.failure = null
    const ended = watch.consume(this.#apply)
    this.freshness.follow(watch, since)
    return { ended }
  }

  readonly #apply = (changes: readonly WatchChange[]): void => {
    const { entries } = this
    for (const change of changes)
      this.#set(entries.nameOf(change.key), change.type === 'put' ? entries.decode(change) : undefined)
    entries.checkSize()
    if (this.#changed.size > 0) queueMicrotask(this.#callListeners)
  }

  #set(name: string, entry: MirrorEntry<Value> | undefined): void {
    const previous = this.entries.set(name, entry)
    if (previous === entry || this.listeners.size === 0) return
    const wasPresent = this.#changed.get(name) ?? previous !== undefined
    // Leaving out the keys that came and went limits the list while the copy is stale.
    if (wasPresent || entry !== undefined) this.#changed.set(name, wasPresent)
    else this.#changed.delete(name)
  }

  readonly #callListeners = (): void => {
    if (this.#changed.size === 0 || this.failure !== null || this.freshness.isStale) return
    const keys: Key[] = []
    for (const name of this.#changed.keys()) {
      try {
        keys.push(this.entries.keyOf(name))
      } catch {
        // Something else was stored under the prefix of a view with key parts. An iteration reports it.
      }
    }
    this.#changed.clear()
    if (keys.length === 0) return
    for (const listener of [...this.listeners]) if (this.listeners.has(listener)) notify(() => listener([...keys]))
  }

  #refuse(error: unknown): void {
    if (this.signal.aborted) return
    this.failure = { error }
    this.freshness.rejectCallers(error)
  }

  /** Ends the mirror. All later calls throw this error. */
  end(error: unknown = new ClosedError('The mirror is closed')): void {
    this.#refuse(error)
    this.#stop.abort(error)
    this.#stopRefreshing()
    this.#leaveStore?.()
    this.entries.clear()
    this.#changed.clear()
    this.listeners.clear()
  }
}

/** A completed load, whose changes are being applied. */
interface Following {
  readonly ended: Promise<void>
}
