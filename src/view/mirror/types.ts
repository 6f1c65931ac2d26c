/** The public types of `view.mirror()`. */
import type { WaitOptions } from '../../kv/kv.js'
import type { UnreadableOptions, ViewRange } from '../types.js'

/**
 * Options of `view.mirror()`. `signal` and `timeoutMs` limit the first load, and have no effect afterwards. By default,
 * each request of that load has the store's timeout.
 */
export interface MirrorOptions<Key = string> extends ViewRange<Key>, WaitOptions {
  /** Mirrors only this key, which is relative to the view's prefix. */
  readonly key?: Key
  /** Reads throw while the copy's age exceeds this, in milliseconds: at least 10, or Infinity. Default: 5000. */
  readonly maxStaleMs?: number | undefined
  /** The limit for the stored size of the keys and values, plus 100 bytes for each entry. Default: 64 MiB. */
  readonly maxBytes?: number | undefined
  /**
   * Receives each entry whose value cannot be decoded, and the copy lacks that key. It is not awaited, and its errors
   * become process warnings. Default: reading that value throws InvalidArgumentError `UNREADABLE_VALUE`.
   */
  readonly onUnreadable?: UnreadableOptions<Key>['onUnreadable']
}

/** A value that is read-only at every depth. */
export type Frozen<Value> = Value extends string | number | bigint | boolean | Date | Uint8Array | CallableFunction
  ? Value
  : Value extends object
    ? { readonly [Name in keyof Value]: Frozen<Value[Name]> }
    : Value

/**
 * A copy of a view's range in this thread's memory, which follows the store. It does not change during synchronous
 * code. The changes that a transaction makes in one shard appear at once. Its keys are in no particular order.
 *
 * Every read throws UnavailableError `MIRROR_STALE` while the copy is older than `maxStaleMs`, RefusedError
 * `MIRROR_TOO_LARGE` while its range exceeds `maxBytes`, and ClosedError once it or its store is closed.
 */
export interface Mirror<Value, Key = string> extends ReadonlyMap<Key, Frozen<Value>>, AsyncDisposable {
  /** The copy has every write that was acknowledged more than this many milliseconds ago. Reading it never throws. */
  readonly ageMs: number
  /** The size of the copy, as `maxBytes` counts it. Reading it never throws. */
  readonly bytes: number
  /**
   * Resolves when the copy has every write that was acknowledged, to any process, before this call. It rejects with
   * UnavailableError `TIMEOUT`, RefusedError `MIRROR_TOO_LARGE` or ClosedError.
   *
   * @example
   * const copy = await users.mirror()
   * await users.delete('ada')
   * await copy.sync()
   * console.log(copy.has('ada')) // false
   * await copy.close()
   */
  sync(options?: WaitOptions): Promise<void>
  /**
   * Calls a listener with the keys that have been written or deleted, as soon as the copy can be read with those
   * changes. Several writes of a key may cause one call. The listener is not awaited, and its errors become process
   * warnings. Returns a function that removes it.
   *
   * @example
   * const copy = await users.mirror()
   * copy.onChange((keys) => console.log(keys.map((key) => copy.get(key))))
   * await copy.close()
   */
  onChange(listener: (keys: readonly Key[]) => unknown): () => void
  /** Stops following the store, and frees the copy. The call is idempotent. */
  close(): Promise<void>
}
