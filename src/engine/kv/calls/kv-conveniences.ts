/**
 * The members of KV that need only other members: every implementation has them from here.
 *
 * Invariant: each is exactly as atomic as the one transaction that it ends in; what was read before is a condition of
 * that.
 */
import { isBytes, toBytes } from '../../../base/bytes.js'
import { InvalidArgumentError, UnavailableError } from '../../../base/errors.js'
import { callback } from '../../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../../base/options/options.js'
import type { Runtime } from '../../../base/runtime.js'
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
  ValueLike,
  ValueSource,
  WaitOptions,
  WriteResult,
} from '../kv.js'

/** What they need of an implementation. */
export interface ConvenienceOptions {
  readonly kv: Pick<KV, 'get' | 'txn'>
  readonly runtime: Pick<Runtime, 'nowMs'>
  /** The implementation's default. Without one each step has its own. */
  readonly requestTimeoutMs?: number
  /**
   * Throws what `txn` would refuse at the call, so that it is refused before anything is asked, whatever the key holds.
   */
  readonly check?: (request: TxnRequest, options: FenceOptions) => void
  /** Waits for what a caller's function gives, but no longer than the options say, nor than the store is open. */
  readonly outlast?: <Given>(given: PromiseLike<Given>, next: () => WaitOptions) => Promise<Given>
}

/** The options of each of several steps that share one deadline. */
export function steps<Options extends WaitOptions>(
  { runtime, requestTimeoutMs }: Pick<ConvenienceOptions, 'runtime' | 'requestTimeoutMs'>,
  options: Options,
): () => Options {
  const { timeoutMs = requestTimeoutMs } = options
  if (timeoutMs === undefined) return () => options
  const deadlineMs = runtime.nowMs() + timeoutMs
  let isFirst = true
  return () => {
    const leftMs = deadlineMs - runtime.nowMs()
    // What is wrong with a timeout is the first step's to say.
    if (isFirst) {
      isFirst = false
      return options
    }
    if (leftMs <= 0) throw new UnavailableError('the deadline passed before all was asked for', 'TIMEOUT')
    return { ...options, timeoutMs: leftMs }
  }
}

/** Options that the caller cannot change any more: the key of a fence may lie in a buffer that is used again. */
export function keep<Options extends FenceOptions>(options: Options): Options {
  return options.fence == null ? options : { ...options, fence: { ...options.fence, key: copy(options.fence.key) } }
}

/** What a caller's function has returned, or is still working on. */
export async function answerOf<Given>(
  { outlast }: ConvenienceOptions,
  given: Given | PromiseLike<Given>,
  next: () => WaitOptions,
): Promise<Given> {
  const isPending = typeof (given as PromiseLike<Given> | null | undefined)?.then === 'function'
  return outlast !== undefined && isPending ? outlast(given as PromiseLike<Given>, next) : given
}

/** `KV.getOrPut`. */
export async function getOrPut(
  parts: ConvenienceOptions,
  key: KeyLike,
  value: ValueSource,
  wanted: FenceOptions & LifetimeOptions,
): Promise<KeyValue & { readonly created: boolean }> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.change, wanted)
  const { kv } = parts
  const next = steps(parts, keep(options))
  // A copy: the caller may reuse its buffers while this waits.
  const own = copy(key)
  const given = typeof value === 'function' ? value : copy(value)
  parts.check?.({ then: [{ put: own, value: typeof given === 'function' ? '' : given, ttlMs, lease }] }, options)
  const found = await kv.get(own, next())
  if (found !== undefined) return { ...found, created: false }
  const content = toBytes(typeof given === 'function' ? copy(await answerOf(parts, given(), next)) : given)
  for (;;) {
    const tried = await tryTo(kv, { key: own, absent: true }, { put: own, value: content, ttlMs, lease }, next)
    if ('done' in tried) return { ...entryOf(own, content, tried.done as WriteResult), created: true }
    // Where it is gone again the next attempt creates it.
    if (tried.current !== undefined) return { ...tried.current, created: false }
  }
}

/** `KV.update`. */
export async function update(
  parts: ConvenienceOptions,
  key: KeyLike,
  change: Updater,
  wanted: FenceOptions & LifetimeOptions,
): Promise<KeyValue | undefined> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.change, wanted)
  checkArgument('change', change, callback)
  const { kv } = parts
  const next = steps(parts, keep(options))
  const own = copy(key)
  parts.check?.({ then: [{ put: own, value: '', ttlMs, lease }] }, options)
  let current = await kv.get(own, next())
  for (;;) {
    const wanted = await answerOf(parts, change(current), next)
    if (wanted === undefined) return current
    if (wanted === null && current === undefined) return undefined
    const content = wanted === null ? null : toBytes(copy(wanted))
    const operation = content === null ? { delete: own } : { put: own, value: content, ttlMs, lease }
    const tried = await tryTo(kv, { key: own, revision: current?.revision ?? 0 }, operation, next)
    if ('done' in tried) return content === null ? undefined : entryOf(own, content, tried.done as WriteResult)
    current = tried.current
  }
}

/** Writes a key when a condition on it holds; else tells what it holds. */
async function tryTo(
  kv: ConvenienceOptions['kv'],
  condition: Compare,
  operation: BatchOperation,
  next: () => FenceOptions,
): Promise<{ readonly done: TxnOperationResult } | { readonly current: KeyValue | undefined }> {
  const { key } = condition
  try {
    const { succeeded, results } = await kv.txn({ if: [condition], then: [operation], else: [{ get: key }] }, next())
    return succeeded ? { done: results[0] } : { current: results[0] as KeyValue | undefined }
  } catch (error) {
    if (!(error instanceof InvalidArgumentError && error.code === 'RESULT_TOO_LARGE')) throw error
    // The condition did not hold, and what is there is larger than what a transaction may find.
    return { current: await kv.get(key, next()) }
  }
}

/** `KV.keys`. */
export async function* keysOf(entries: AsyncIterable<KeyValue>): AsyncGenerator<Uint8Array, void, void> {
  for await (const { key } of entries) yield key
}

/** `KV.values`. */
export async function* valuesOf(entries: AsyncIterable<KeyValue>): AsyncGenerator<Uint8Array, void, void> {
  for await (const { value } of entries) yield value
}

/** Bytes as a copy, which the caller cannot change any more; all else as it is. */
export function copy<Input extends ValueLike | undefined>(input: Input): Input {
  return isBytes(input) ? (Buffer.from(toBytes(input)) as Uint8Array as Input) : input
}

/** The entry that a put has left. */
export function entryOf(key: KeyLike, value: Uint8Array, { version, revision }: WriteResult): KeyValue {
  return { key: toBytes(key), value, version, revision }
}
