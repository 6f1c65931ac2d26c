/**
 * Follower implements `view.follow()`: it loads a range from a snapshot, and watches it from the snapshot's cursor.
 *
 * Invariants:
 * 1. Every load begins with `reset` and ends with `loaded`. A load that fails, and a gap in the history, start a new one.
 * 2. There is no cursor during a load, because a consumer that resumed from it would miss entries.
 */

import { inBackground } from '../base/background.js'
import { ClosedError, CompactedError } from '../base/errors.js'
import { checkedMethods, closable } from '../base/public-calls.js'
import { backoff, isTransient } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { type LinkedSignal, linkSignals, whenAborted } from '../base/signals.js'
import { withUntracedSteps } from '../base/tracing.js'
import { pause } from '../base/waiting.js'
import type { Snapshot } from '../kv/snapshot.js'
import type { ViewFormat } from './format.js'
import { Reloads } from './reloads.js'
import type { FollowEvent, UnreadableOptions, ViewEntry, ViewFollower, ViewWatch } from './types.js'

export interface FollowSource<Value, Key> extends UnreadableOptions<Key> {
  readonly format: ViewFormat<Value, Key>
  readonly runtime: Runtime
  /** Aborts when the store is shutting down. A load then throws its reason, because the consumer's copy is partial. */
  readonly shutdown: AbortSignal
  snapshot(signal: AbortSignal): Promise<Snapshot>
  watch(cursor: string, signal: AbortSignal): ViewWatch<Value, Key>
}

const closed = Symbol('closed')

export class Follower<Value, Key> implements ViewFollower<Value, Key> {
  readonly #source: FollowSource<Value, Key>
  readonly #stop: LinkedSignal
  readonly #events = closable(withUntracedSteps(this.#follow()), () => this.#stop.abort(closed))
  /** Null until a load is complete. */
  #watch: ViewWatch<Value, Key> | null = null

  constructor(source: FollowSource<Value, Key>, cursor: string | null | undefined, signal: AbortSignal | undefined) {
    this.#source = source
    this.#stop = linkSignals([signal])
    try {
      if (cursor != null) this.#watch = source.watch(cursor, this.#stop.signal)
    } catch (error) {
      this.#stop.release()
      throw error
    }
  }

  get cursor(): string | undefined {
    return this.#watch?.cursor
  }

  async *#follow(): AsyncGenerator<FollowEvent<Value, Key>, void, void> {
    const { signal } = this.#stop
    const reloads = new Reloads(this.#source.runtime, 'follow', this.#source.format.prefix)
    try {
      for (let failures = 0; ;) {
        try {
          if (this.#watch === null) yield* this.#load(signal)
          failures = 0
          reloads.onLoaded()
          return yield* this.#watch!
        } catch (error) {
          signal.throwIfAborted()
          reloads.onFailure(error)
          if (error instanceof CompactedError) this.#watch = null
          else if (this.#watch !== null || !isTransient(error, { idempotent: true })) throw error
          else if (failures++ > 0) await pause(this.#source.runtime, backoff(failures, 25, 5000), signal)
        }
      }
    } catch (error) {
      const isShutDown = this.#watch !== null && error instanceof ClosedError && this.#source.shutdown.aborted
      if (error !== closed && !isShutDown) throw error
    } finally {
      await this.close()
    }
  }

  async *#load(signal: AbortSignal): AsyncGenerator<FollowEvent<Value, Key>, void, void> {
    const snapshot = await this.#source.snapshot(signal)
    let watch: ViewWatch<Value, Key> | undefined
    let stopListening: (() => void) | undefined
    try {
      signal.throwIfAborted()
      // The consumer may never resume this generator.
      stopListening = whenAborted(signal, () => inBackground(snapshot.close()))
      // It starts now, so that the cluster keeps the changes that are made during a long load.
      watch = this.#source.watch(snapshot.cursor, signal)
      yield { type: 'reset' }
      const { format } = this.#source
      for await (const entry of snapshot.scan({ signal })) {
        this.#source.shutdown.throwIfAborted()
        let decoded: ViewEntry<Value, Key>
        try {
          decoded = format.decode(entry)
        } catch (error) {
          if (!format.skipsKey(entry.key, this.#source)) await format.reportUnreadable(error, entry, this.#source)
          continue
        }
        yield { type: 'put', ...decoded, isLast: false }
      }
    } catch (error) {
      await watch?.close()
      throw error
    } finally {
      stopListening?.()
      await snapshot.close()
    }
    signal.throwIfAborted()
    this.#watch = watch
    yield { type: 'loaded', cursor: watch.cursor }
  }

  [Symbol.asyncIterator](): AsyncIterator<FollowEvent<Value, Key>, void, void> {
    return this.#events
  }

  async close(): Promise<void> {
    this.#stop.abort(closed)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

checkedMethods(Follower.prototype)
