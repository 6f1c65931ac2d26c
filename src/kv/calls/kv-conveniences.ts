/**
 * The KV calls that are composed from other KV calls.
 *
 * Invariant: each call is exactly as atomic as the transaction that it ends with. Whatever it read earlier becomes a
 * condition of that transaction.
 */

import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { callback, list } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions } from '../../base/options/options.js'
import type { Runtime } from '../../base/runtime.js'
import { maxLimits } from '../../protocol/limits.js'
import type { StoreContext } from '../context.js'
import type {
  BatchOperation,
  Compare,
  FenceOptions,
  KeyLike,
  KeyValue,
  KV,
  LifetimeOptions,
  ManyUpdater,
  PutExpiryOptions,
  TxnOperationResult,
  UpdateOptions,
  Updater,
  ValueSource,
  WaitOptions,
  WriteResult,
} from '../kv.js'
import { kvShapes } from '../option-shapes.js'
import { copy, copyBytes, leastBytesOf } from './copies.js'
import { BatchSize } from './kv-arguments.js'
import type { StoreArguments } from './store-arguments.js'
import { rememberValue } from './update-rules.js'

/** What the composed calls need from their store. */
export interface ConvenienceOptions {
  readonly kv: KV
  /** An invalid call fails before anything is sent, regardless of the key's current value. */
  readonly arguments: StoreArguments
  readonly updates: Repeater
}

export type Entries = (KeyValue | undefined)[]
/** For each key, a copy of the value to write, null to delete the key, or undefined to leave it unchanged. */
export type NewValues = readonly (Uint8Array | null | undefined)[]
/** A caller's updater, with its results checked and converted. */
export type Change = (current: Entries) => NewValues | PromiseLike<NewValues>

/** An update in the form of a compare-and-set. */
export interface CompareAndSet {
  readonly keys: readonly KeyLike[]
  /** Returns the signal, the fence and the remaining time of the call. */
  readonly next: () => FenceOptions
  readonly read: () => Promise<Entries>
  readonly attempt: (current: Entries) => Promise<WriteOutcome<Entries, Entries>>
  /** What is needed to run it in a shared commit of its one key. Without this, it always commits alone. */
  readonly shared?: { readonly change: Change; readonly expiry: PutExpiryOptions }
}

/** Repeats a compare-and-set until it succeeds, and decides when each attempt runs (order/update-order.ts). */
export interface Repeater {
  repeat(update: CompareAndSet): Promise<Entries>
}

/** Returns a function that yields the options for each step of a call, so that all steps share one deadline. */
export function stepOptions<Options extends WaitOptions>(
  { runtime, requestTimeoutMs }: { readonly runtime: Pick<Runtime, 'nowMs'>; readonly requestTimeoutMs?: number },
  options: Options,
): () => Options {
  const { timeoutMs = requestTimeoutMs } = options
  if (timeoutMs === undefined) return () => options
  const deadlineMs = runtime.nowMs() + timeoutMs
  let isFirst = true
  return () => {
    const remainingMs = deadlineMs - runtime.nowMs()
    // The first step gets the original options, so that it reports an invalid timeout.
    if (isFirst) {
      isFirst = false
      return options
    }
    if (remainingMs <= 0)
      throw new UnavailableError('The deadline passed before all steps of the call were sent', 'TIMEOUT')
    return { ...options, timeoutMs: remainingMs }
  }
}

/** Copies the key of the fence, because the caller may reuse its buffer. */
export function withCopiedFence<Options extends FenceOptions>(options: Options): Options {
  return options.fence == null ? options : { ...options, fence: { ...options.fence, key: copy(options.fence.key) } }
}

/** Returns the result of a caller's function, waiting within the call's deadline if the result is a promise. */
export function resultOf<Result>(
  { awaitWithin }: StoreContext,
  result: Result | PromiseLike<Result>,
  next: () => WaitOptions,
): Result | PromiseLike<Result> {
  if (!isPending(result)) return result
  return awaitWithin(result, next, 'the callback returned a value')
}

function isPending<Result>(result: Result | PromiseLike<Result>): result is PromiseLike<Result> {
  return typeof (result as PromiseLike<Result> | null | undefined)?.then === 'function'
}

/** The outcome of a compare-and-set: its result, or the current state if another caller wrote first. */
export type WriteOutcome<State, Result> = { readonly done: Result } | { readonly current: State }

/** Splits checked options into the expiry of the call's puts, and the options of its writes. */
export function splitExpiry({
  ttlMs,
  lease,
  keepExpiry,
  signal,
  timeoutMs,
  fence,
}: UpdateOptions): [PutExpiryOptions, FenceOptions] {
  const lifetime = lease === undefined ? { ttlMs } : { ttlMs, lease }
  return [
    keepExpiry ? { ...lifetime, keepExpiry } : lifetime,
    fence === undefined ? { signal, timeoutMs } : withCopiedFence({ signal, timeoutMs, fence }),
  ]
}

/** Returns the options of a write that a read takes too. */
export function waitOf({ signal, timeoutMs }: WaitOptions): WaitOptions {
  return { signal, timeoutMs }
}

/** Implements `KV.getOrPut`. */
export async function getOrPut(
  store: ConvenienceOptions,
  key: KeyLike,
  value: ValueSource,
  options: (FenceOptions & LifetimeOptions) | undefined,
): Promise<KeyValue & { readonly created: boolean }> {
  // A value above the limit is left for the check that refuses it for good.
  const bytes = Math.min(leastBytesOf(value), maxLimits.maxValueBytes)
  return store.kv.context.work.limits.writes.during(1, bytes, () => readOrCreate(store, key, value, options))
}

async function readOrCreate(
  store: ConvenienceOptions,
  key: KeyLike,
  value: ValueSource,
  callOptions: (FenceOptions & LifetimeOptions) | undefined,
): Promise<KeyValue & { readonly created: boolean }> {
  const [expiry, options] = splitExpiry(checkOptions(kvShapes.change, callOptions))
  const { kv } = store
  const next = stepOptions(kv.context, options)
  // Copy the arguments, because the caller may reuse its buffers while this call waits.
  const keyCopy = copy(key)
  store.arguments.txn({ then: [{ put: keyCopy, value: typeof value === 'function' ? '' : value, ...expiry }] }, options)
  const source = typeof value === 'function' ? value : copy(value)
  const found = await kv.get(keyCopy, waitOf(next()))
  if (found !== undefined) return { ...found, created: false }
  const content = copyBytes(
    typeof source === 'function' ? await resultOf(kv.context, source(), next) : source,
    'a value',
  )
  for (;;) {
    const outcome = await tryWrite(
      kv,
      { key: keyCopy, absent: true },
      { put: keyCopy, value: content, ...expiry },
      next,
    )
    if ('done' in outcome) return { ...entryOf(keyCopy, content, outcome.done as WriteResult), created: true }
    // If the key has been deleted again, the next write creates it.
    if (outcome.current !== undefined) return { ...outcome.current, created: false }
  }
}

/** Implements `KV.update`. */
export async function update(
  store: ConvenienceOptions,
  key: KeyLike,
  updater: Updater,
  callOptions: UpdateOptions | undefined,
): Promise<KeyValue | undefined> {
  const checked = checkOptions(kvShapes.update, callOptions)
  checkArgument('change', updater, callback)
  const [expiry, options] = splitExpiry(checked)
  const { kv } = store
  const next = stepOptions(kv.context, options)
  const keyCopy = copy(key)
  const keys = [keyCopy]
  store.arguments.txn({ then: [{ put: keyCopy, value: '', ...expiry }] }, options)
  const change = changeOfOne(updater)
  const read = async () => [await kv.get(keyCopy, waitOf(next()))]
  const attempt = async (current: Entries): Promise<WriteOutcome<Entries, Entries>> => {
    const condition = { key: keyCopy, revision: current[0]?.revision ?? 0 }
    const values = await resultOf(kv.context, change(current), next)
    const [value] = values
    if (value === undefined) return { done: current }
    const operation = value === null ? { delete: keyCopy } : { put: keyCopy, value, ...expiry }
    const outcome = await tryWrite(kv, condition, operation, next)
    if (!('done' in outcome)) return { current: [outcome.current] }
    return { done: entriesAfter(keys, current, values, () => outcome.done as WriteResult) }
  }
  return (await store.updates.repeat({ keys, next, read, attempt, shared: { change, expiry } }))[0]
}

/** Applies a function to a result. It stays synchronous if it can, because a promise needs a timer for the deadline. */
function after<Input, Output>(
  result: Input | PromiseLike<Input>,
  map: (input: Input) => Output,
): Output | PromiseLike<Output> {
  return isPending(result) ? result.then(map) : map(result)
}

/** With `kv`, it stops copying the new values at that store's limit for a batch. */
export function changeOfMany(updater: ManyUpdater, kv?: KV): Change {
  return (current) => {
    const checks = current.map(rememberValue)
    // The updater gets a copy of the list, which it may sort or empty.
    return after(updater([...current]), (values) => {
      checkArgument('the result of change', values, list)
      if (values.length !== current.length)
        throw new InvalidArgumentError(`Expected \`change\` to return ${current.length} values, got ${values.length}`)
      const size = kv && BatchSize.for(kv, values.length)
      return Array.from(values, (value, at) => {
        if (value === undefined) checks[at]!()
        size?.add(value)
        return value == null ? value : copyBytes(value, 'a value')
      })
    })
  }
}

export function changeOfOne(updater: Updater): Change {
  return changeOfMany(
    ([current]) =>
      after(updater(current), (value) => [
        value === null && current === undefined ? undefined : value,
      ]) as ReturnType<ManyUpdater>,
  )
}

/** Returns the entries that the keys have after an update. `resultOfPut` returns the result of the put at a position. */
export function entriesAfter(
  keys: readonly KeyLike[],
  current: Entries,
  values: NewValues,
  resultOfPut: (at: number) => WriteResult,
): Entries {
  return values.map((value, at) => {
    if (value === undefined) return current[at]
    return value === null ? undefined : entryOf(keys[at]!, value, resultOfPut(at))
  })
}

/** Writes a key if the condition holds. Otherwise it returns the key's current entry. */
async function tryWrite(
  kv: ConvenienceOptions['kv'],
  condition: Compare,
  operation: BatchOperation,
  next: () => FenceOptions,
): Promise<WriteOutcome<KeyValue | undefined, TxnOperationResult>> {
  const { key } = condition
  try {
    const { succeeded, results } = await kv.txn({ if: [condition], then: [operation], else: [{ get: key }] }, next())
    return succeeded ? { done: results[0] } : { current: results[0] as KeyValue | undefined }
  } catch (error) {
    if (!(error instanceof InvalidArgumentError && error.code === 'RESULT_TOO_LARGE')) throw error
    // The condition did not hold, and the current value is larger than a transaction may return.
    return { current: await kv.get(key, waitOf(next())) }
  }
}

/** Implements `KV.keys`. */
export async function* keysOf(entries: AsyncIterable<KeyValue>): AsyncGenerator<Uint8Array, void, void> {
  for await (const { key } of entries) yield key
}

/** Implements `KV.values`. */
export async function* valuesOf(entries: AsyncIterable<KeyValue>): AsyncGenerator<Uint8Array, void, void> {
  for await (const { value } of entries) yield value
}

/** Builds the entry that a put has written. */
export function entryOf(key: KeyLike, value: Uint8Array, { version, revision }: WriteResult): KeyValue {
  return { key: toBytes(key), value, version, revision }
}
