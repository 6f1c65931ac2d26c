/**
 * The KV calls that are composed from other KV calls. Every implementation of KV uses these functions.
 *
 * Invariant: each call is exactly as atomic as the transaction that it ends with. Whatever it read earlier becomes a
 * condition of that transaction.
 */
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { callback } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../base/options/options.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { whenAborted } from '../../base/signals.js'
import type {
  BatchOperation,
  Compare,
  FenceOptions,
  KeyLike,
  KeyValue,
  KV,
  LifetimeOptions,
  TxnOperationResult,
  TxnRequest,
  Updater,
  ValueSource,
  WaitOptions,
  WriteResult,
} from '../kv.js'
import { copy } from './copies.js'
import { type Turn, type Turns, writesOf } from './turns.js'

const maxTurnMs = 1000
/** An update that has lost this often to other processes joins a commit queue, which reserves the key. */
const maxLosses = 3

/** What the composed calls need from a KV implementation. */
export interface ConvenienceOptions {
  readonly kv: Pick<KV, 'get' | 'txn'>
  readonly runtime: Pick<Runtime, 'nowMs'>
  /** The implementation's default timeout for the whole call. If it is absent, each step has its own timeout. */
  readonly requestTimeoutMs?: number
  /**
   * Throws the validation error that `txn` would throw. An invalid call thus fails before anything is sent, regardless
   * of the key's current value.
   */
  readonly check?: (request: TxnRequest, options: FenceOptions) => void
  readonly awaitWithin?: AwaitWithin
  /** The queue of contending updates. Without it, they retry at once. */
  readonly turns?: Turns | undefined
  readonly sharing?: UpdateSharing | undefined
}

/** Lets the contending updates of a key share commits, with each other and with transactions. */
export interface UpdateSharing {
  /** Whether an update should share. `isHeldUp` means that it has waited for another update, or keeps losing. */
  shouldShare(key: KeyLike, isHeldUp: boolean): boolean
  /** Resolves to null if the update had no effect, and must go on alone. */
  update(
    key: KeyLike,
    change: Updater,
    options: FenceOptions & LifetimeOptions,
  ): Promise<{ readonly done: KeyValue | undefined } | null>
}

/**
 * Waits for a promise until the call times out or is aborted, or the store closes. `what` completes the sentence "The
 * deadline passed before".
 */
export type AwaitWithin = <Result>(
  promise: PromiseLike<Result>,
  next: () => WaitOptions,
  what: string,
) => Promise<Result>

/** Creates a store's `AwaitWithin`. The promise always gets a rejection handler, because it may fail after the wait. */
export function createAwaitWithin(runtime: Runtime, requestTimeoutMs: number, closed: AbortSignal): AwaitWithin {
  return (pending, next, what) =>
    new Promise((resolve, reject) => {
      let cancelTimer: Cancel | undefined
      let leaveSignal: Cancel | undefined
      let leaveClosed: Cancel | undefined
      const end = <Value>(settle: (value: Value) => void, value: Value) => {
        leaveSignal?.()
        leaveClosed?.()
        cancelTimer?.()
        settle(value)
      }
      pending.then(
        (value) => end(resolve, value),
        (error) => end(reject, error),
      )
      const { timeoutMs = requestTimeoutMs, signal } = next()
      if (signal?.aborted) return reject(signal.reason)
      if (closed.aborted) return reject(closed.reason)
      leaveSignal = signal && whenAborted(signal, () => end(reject, signal.reason))
      leaveClosed = whenAborted(closed, () => end(reject, closed.reason))
      const onTimeout = () => end(reject, new UnavailableError(`The deadline passed before ${what}`, 'TIMEOUT'))
      if (Number.isFinite(timeoutMs)) cancelTimer = runtime.schedule(timeoutMs, onTimeout)
    })
}

/** Returns a function that yields the options for each step of a call, so that all steps share one deadline. */
export function stepOptions<Options extends WaitOptions>(
  { runtime, requestTimeoutMs }: Pick<ConvenienceOptions, 'runtime' | 'requestTimeoutMs'>,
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
  { awaitWithin }: Pick<ConvenienceOptions, 'awaitWithin'>,
  result: Result | PromiseLike<Result>,
  next: () => WaitOptions,
): Result | PromiseLike<Result> {
  const isPending = typeof (result as PromiseLike<Result> | null | undefined)?.then === 'function'
  if (awaitWithin === undefined || !isPending) return result
  return awaitWithin(result as PromiseLike<Result>, next, 'the callback returned a value')
}

/** The outcome of a compare-and-set: its result, or the current state if another caller wrote first. */
export type WriteOutcome<State, Result> = { readonly done: Result } | { readonly current: State }

/**
 * Repeats a compare-and-set of some keys until it succeeds. Calls that contend for a key take turns (turns.ts). `share`
 * is tried once, and only in the call's turn, because the compare-and-sets of earlier calls would disturb it.
 */
export async function repeatInTurns<State, Result>(
  { turns, sharing, awaitWithin }: ConvenienceOptions,
  keys: readonly KeyLike[],
  next: () => WaitOptions,
  read: () => Promise<State>,
  attempt: (current: State) => Promise<WriteOutcome<State, Result>>,
  share?: () => Promise<{ readonly done: Result } | null>,
): Promise<Result> {
  let mayShare = share !== undefined
  let turn: Turn | undefined
  let lost: { readonly current: State } | undefined
  try {
    for (let losses = 0; ; losses++) {
      const isContended = losses > 0 || turns?.isContended(keys)
      if (isContended && (turn === undefined || turn.hasEnded)) turn = turns?.join(writesOf(keys))
      const waiting = turn?.waiting
      if (waiting) await (awaitWithin?.(waiting, next, 'the earlier updates of the key had finished') ?? waiting)
      if (mayShare && sharing?.shouldShare(keys[0]!, Boolean(waiting) || losses >= maxLosses)) {
        mayShare = false
        turn?.end()
        turn = lost = undefined
        const shared = await share!()
        if (shared !== null) return shared.done
        continue
      }
      turn?.endAfter(maxTurnMs)
      const outcome = await attempt(waiting || lost === undefined ? await read() : lost.current)
      if ('done' in outcome) return outcome.done
      lost = outcome
    }
  } finally {
    turn?.end()
  }
}

/** Implements `KV.getOrPut`. */
export async function getOrPut(
  context: ConvenienceOptions,
  key: KeyLike,
  value: ValueSource,
  callOptions: FenceOptions & LifetimeOptions,
): Promise<KeyValue & { readonly created: boolean }> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.getOrPut, callOptions, key)
  const { kv } = context
  const next = stepOptions(context, withCopiedFence(options))
  // Copy the arguments, because the caller may reuse its buffers while this call waits.
  const keyCopy = copy(key)
  const source = typeof value === 'function' ? value : copy(value)
  context.check?.(
    { then: [{ put: keyCopy, value: typeof source === 'function' ? '' : source, ttlMs, lease }] },
    options,
  )
  const found = await kv.get(keyCopy, next())
  if (found !== undefined) return { ...found, created: false }
  const content = toBytes(typeof source === 'function' ? copy(await resultOf(context, source(), next)) : source)
  for (;;) {
    const outcome = await tryWrite(
      kv,
      { key: keyCopy, absent: true },
      { put: keyCopy, value: content, ttlMs, lease },
      next,
    )
    if ('done' in outcome) return { ...entryOf(keyCopy, content, outcome.done as WriteResult), created: true }
    // If the key has been deleted again, the next write creates it.
    if (outcome.current !== undefined) return { ...outcome.current, created: false }
  }
}

/** Implements `KV.update`. */
export async function update(
  context: ConvenienceOptions,
  key: KeyLike,
  change: Updater,
  callOptions: FenceOptions & LifetimeOptions,
): Promise<KeyValue | undefined> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.change, callOptions, key)
  checkArgument('change', change, callback)
  const { kv } = context
  const next = stepOptions(context, withCopiedFence(options))
  const keyCopy = copy(key)
  context.check?.({ then: [{ put: keyCopy, value: '', ttlMs, lease }] }, options)
  const read = () => kv.get(keyCopy, next())
  const share = () => context.sharing!.update(keyCopy, change, { ...next(), ttlMs, lease })
  const attempt = async (current?: KeyValue): Promise<WriteOutcome<KeyValue | undefined, KeyValue | undefined>> => {
    const newValue = await resultOf(context, change(current), next)
    if (newValue === undefined || (newValue === null && current === undefined)) return { done: current }
    const content = newValue === null ? null : toBytes(copy(newValue))
    const operation = content === null ? { delete: keyCopy } : { put: keyCopy, value: content, ttlMs, lease }
    const outcome = await tryWrite(kv, { key: keyCopy, revision: current?.revision ?? 0 }, operation, next)
    if (!('done' in outcome)) return outcome
    return { done: content === null ? undefined : entryOf(keyCopy, content, outcome.done as WriteResult) }
  }
  return repeatInTurns(context, [keyCopy], next, read, attempt, share)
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
    return { current: await kv.get(key, next()) }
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
