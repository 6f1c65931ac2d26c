/**
 * MirrorFeed keeps a mirror's entries equal to a range of the store. It loads a snapshot, applies the changes after it,
 * and loads again after a gap in the history, or while the range is too large.
 *
 * Invariants:
 * 1. Each response, and each complete load, is applied in one synchronous step. No key goes back to an earlier value.
 * 2. Listeners run only between those steps, and only while the copy can be read.
 */
import { inBackground, notify } from '../../../base/background.js'
import { ClosedError, CompactedError, QuorateError } from '../../../base/errors.js'
import { backoff, isTransient, jitter } from '../../../base/retry.js'
import { type Cancel, queueMicrotask, runtimeOf } from '../../../base/runtime.js'
import { sharedController } from '../../../base/signals.js'
import { pause } from '../../../base/waiting.js'
import type { ExtendedKV } from '../../extended-kv.js'
import type { DecodingWatch, WatchChange } from '../../kv.js'
import type { StoreBounds } from '../format.js'
import { Reloads } from '../reloads.js'
import { type EntriesOptions, MirrorEntries, type MirrorEntry } from './entries.js'
import { Freshness, momentOf } from './freshness.js'
import { refreshEvery } from './refresher.js'

/** It keeps the age meaningful if `maxStaleMs` is large or infinite. */
const maxRefreshMs = 5000
const maxReloadDelayMs = { transient: 1000, tooLarge: 30_000 }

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
  /** The names that have changed since the listeners were last called, and whether each was present then. */
  readonly #changed = new Map<string, boolean>()

  constructor(options: FeedOptions<Value, Key>) {
    const { kv, maxStaleMs } = options
    this.#options = options
    this.entries = new MirrorEntries(options)
    this.freshness = new Freshness(runtimeOf(kv), maxStaleMs, this.#callListeners)
    this.#stopRefreshing = refreshEvery(kv, Math.min(maxStaleMs / 3, maxRefreshMs), this.freshness.renew)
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
    const runtime = runtimeOf(this.#options.kv)
    const reloads = new Reloads(runtime, 'mirror', this.#options.format.prefix)
    let failures = 0
    for (let following: Following | null = first; !this.signal.aborted; following = null) {
      try {
        following ??= await this.#load(undefined)
        failures = 0
        reloads.onLoaded()
        await following.ended
      } catch (error) {
        const isTooLarge = error instanceof QuorateError && error.code === 'MIRROR_TOO_LARGE'
        if (isTooLarge) this.#refuse(error)
        else if (!(error instanceof CompactedError || isTransient(error, { idempotent: true }))) return this.end(error)
        reloads.onFailure(error)
        if (failures++ === 0) continue
        const delayMs = backoff(failures, 50, maxReloadDelayMs[isTooLarge ? 'tooLarge' : 'transient'])
        await pause(runtime, jitter(runtime, delayMs, 0.5, 1), this.signal).catch(() => {})
      }
    }
  }

  async #load(timeoutMs: number | undefined): Promise<Following> {
    const { kv, range } = this.#options
    const { signal, entries } = this
    const since = momentOf(runtimeOf(kv))
    const snapshot = await kv.snapshot({ ...range, withCursor: true, signal, timeoutMs })
    const loaded = new MirrorEntries(this.#options)
    let watch: DecodingWatch | undefined
    try {
      watch = kv.watch({ ...range, cursor: snapshot.cursor, signal }) as DecodingWatch
      for await (const stored of snapshot.scan({ signal, timeoutMs })) {
        const name = entries.nameOf(stored.key)
        const known = entries.byName.get(name)
        loaded.set(name, known?.revision === stored.revision ? known : entries.decode(stored))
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
    this.entries.clear()
    this.#changed.clear()
    this.listeners.clear()
  }
}

/** A completed load, whose changes are being applied. */
interface Following {
  readonly ended: Promise<void>
}
