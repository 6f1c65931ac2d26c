/**
 * A history records the requests that clients made to a KV store and the responses that they received, one line per
 * operation. This file defines histories and their recorder, and `history-checker.ts` checks them.
 *
 * Each line is JSON: `{client, call, ret, op, key, value, version, result}`, plus `ifVersion`, `ifRevision`, `revision`
 * and `deleted` where they apply.
 *
 * Invariants:
 * 1. `call` is read before the operation is passed to the store, and `ret` after the response arrives, from a single
 *    clock that never returns the same time twice. One operation precedes another if its `ret` is before the other's
 *    `call`. All other pairs are concurrent.
 * 2. An operation is in the history from the moment it is called, so a client that dies midway leaves an operation with
 *    an unknown outcome.
 * 3. Any error that the recorder does not recognize is recorded as `unknown`, never as a definite outcome. The checker
 *    allows such an operation to have taken effect or not.
 */

import { isBytes } from '../base/bytes.js'
import {
  ConditionFailedError,
  InvalidArgumentError,
  NoSpaceError,
  OverloadedError,
  UnavailableError,
} from '../base/errors.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { isOfKind, wholeStore } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus } from '../base/options/options.js'
import { checkedMethods } from '../base/public-calls.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import {
  type CompareAndSet,
  type ConvenienceOptions,
  type Entries,
  getOrPut,
  keysOf,
  update,
  valuesOf,
} from '../kv/calls/kv-conveniences.js'
import { StoreArguments } from '../kv/calls/store-arguments.js'
import type {
  BatchOperation,
  DeleteResult,
  FenceOptions,
  KeyLike,
  KeyValue,
  KV,
  Lease,
  LifetimeOptions,
  PutOptions,
  ReadOptions,
  ScanOptions,
  TxnOperation,
  TxnRequest,
  ValueLike,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import { testingShapes } from './option-shapes.js'

/**
 * The outcome of an operation:
 * - `ok`: it succeeded.
 * - `condition-failed`: it had no effect, and `version` is the version that the key actually had.
 * - `failed`: it had no effect, for a reason that reveals nothing about the key.
 * - `unknown`: it took effect at some time after the call, or never.
 */
export type OperationResult = 'ok' | 'condition-failed' | 'failed' | 'unknown'

/** One recorded operation on one key. */
export interface Operation {
  /** The name of the client, as passed to `recordHistory`. */
  readonly client: string
  /** When the operation was called, in milliseconds. */
  readonly call: number
  /** When the response arrived, in milliseconds. Null while the operation is pending, or if its outcome is unknown. */
  ret: number | null
  /** The kind of operation. */
  readonly op: 'get' | 'put' | 'delete'
  /** The key as a string. It is hexadecimal with a `0x` prefix if it is not valid UTF-8 or itself starts with `0x`. */
  readonly key: string
  /**
   * The value that a put wrote or a get read, encoded like the key. Null if a get found nothing. A value over 64 bytes
   * is abbreviated to its first bytes in hexadecimal, its length and a checksum.
   */
  value: string | null
  /**
   * After `ok`, the version that a get read or a write produced, which is 0 for an absent key. After
   * `condition-failed`, the version that the key had. Null if unknown.
   */
  version: number | null
  /** The outcome of the operation. */
  result: OperationResult
  /** The version that a conditional write required. */
  readonly ifVersion?: number
  /** The revision that a conditional write required. */
  readonly ifRevision?: number
  /** The revision that corresponds to `version`. Absent if unknown. */
  revision?: number
  /** For a delete, whether the key existed. */
  deleted?: boolean
}

const maxValueBytes = 64
const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

function toText(input: string | Uint8Array): string {
  // The argument has the wrong type, and the store will reject it.
  if (typeof input !== 'string' && !isBytes(input)) return String(input)
  if (typeof input === 'string') return input.startsWith('0x') ? hexadecimal(new TextEncoder().encode(input)) : input
  try {
    const text = utf8.decode(input)
    return text.startsWith('0x') ? hexadecimal(input) : text
  } catch {
    return hexadecimal(input)
  }
}

function hexadecimal(bytes: Uint8Array): string {
  return `0x${Buffer.from(bytes).toString('hex')}`
}

/**
 * Values are only compared for equality, so a long value is reduced to its length, its first bytes and a 64-bit
 * checksum (two FNV-1a hashes with different initial values).
 */
function valueText(value: ValueLike): string {
  const bytes = typeof value === 'string' ? new TextEncoder().encode(value) : value
  if (!isBytes(bytes)) return String(bytes)
  if (bytes.length <= maxValueBytes) return toText(bytes)
  let low = 0x811c9dc5
  let high = 0x01234567
  for (const byte of bytes) {
    low = Math.imul(low ^ byte, 0x01000193)
    high = Math.imul(high ^ byte, 0x01000193) ^ (high >>> 15)
  }
  return `${hexadecimal(bytes.subarray(0, 16))}…${bytes.length}/${(low >>> 0).toString(16)}${(high >>> 0).toString(16)}`
}

/** Collects the operations of any number of clients, with timestamps from one clock. See `recordHistory`. */
export class History {
  /** The recorded operations, including those that are pending. */
  readonly operations: Operation[] = []
  readonly #runtime: Runtime
  #lastMs = 0

  constructor(options: { readonly runtime?: Runtime | undefined } = {}) {
    checkSurplus('new History', 1, arguments)
    checkOptions(testingShapes.history, options)
    this.#runtime = options.runtime ?? systemRuntime
  }

  /** Returns the current time in milliseconds, strictly later than any time that it returned before. */
  now(): number {
    // A step of ten nanoseconds stays above the resolution of a double even after years of milliseconds.
    this.#lastMs = Math.max(this.#runtime.nowMs(), this.#lastMs + 1e-5)
    return this.#lastMs
  }

  /** Adds an operation that starts now. Its result is `unknown` until the caller fills in the returned object. */
  begin(
    operation: Pick<Operation, 'client' | 'op'> &
      PartialOptions<Pick<WriteOptions, 'ifVersion' | 'ifRevision'>> & {
        readonly key: KeyLike
        readonly value?: ValueLike | undefined
      },
  ): Operation {
    const { client, op, key, value, ifVersion, ifRevision } = operation
    const started: Operation = {
      client,
      call: this.now(),
      ret: null,
      op,
      key: toText(key),
      value: value === undefined ? null : valueText(value),
      version: null,
      result: 'unknown',
      ...(ifVersion === undefined ? {} : { ifVersion }),
      ...(ifRevision === undefined ? {} : { ifRevision }),
    }
    this.operations.push(started)
    return started
  }

  /** Serializes the history as one JSON line per operation, in call order. */
  toLines(): string {
    return this.operations.map((operation) => `${JSON.stringify(operation)}\n`).join('')
  }

  /** Parses the output of `toLines`. */
  static fromLines(lines: string): Operation[] {
    return lines
      .split('\n')
      .filter((line) => line !== '')
      .map((line) => JSON.parse(line) as Operation)
  }
}

checkedMethods(History.prototype)

/**
 * Wraps a KV so that every operation of this client is recorded in `history`.
 *
 * - `getMany` and `scan` are recorded as one get per key that they return. Keys that a scan does not return are not
 *   recorded.
 * - Stale reads are not recorded, because they make no guarantee that a history could violate.
 * - Each operation of a transaction is recorded separately. Any violation that the checker reports is real, but it does
 *   not check atomicity.
 * - An increment is recorded as a put of the sum. If its outcome is unknown, so is its value, and the history cannot be
 *   checked.
 * - When a lease is revoked or lost, each of its keys gets a delete with an unknown outcome. The expiry of a TTL is not
 *   recorded, and neither is that of a lease whose process is paused, so the checker reports such a key as lost.
 * - A write with `keepExpiry` is refused, because the lease that it keeps is not known.
 * - `update` and `getOrPut` are recorded step by step, which needs the `kv` of a store or a proxy of one. Otherwise they
 *   reject with InvalidArgumentError.
 *
 * @example
 * const history = new History()
 * const client = recordHistory(kv, history, 'client-1')
 * await client.put('k', 'v')
 * assertLinearizable(history.operations)
 */
export function recordHistory(kv: KV, history: History, client: string): KV {
  checkSurplus('recordHistory', 3, arguments)
  const recordRead = (operation: Operation, entry: KeyValue | undefined) => {
    operation.ret = history.now()
    operation.result = 'ok'
    operation.value = entry === undefined ? null : valueText(entry.value)
    operation.version = entry?.version ?? 0
    if (entry !== undefined) operation.revision = entry.revision
  }
  const recordFailure = (operation: Operation, error: unknown) => {
    if (error instanceof ConditionFailedError && error.code === 'CONDITION_FAILED') {
      operation.ret = history.now()
      operation.result = 'condition-failed'
      operation.version = error.actualVersion
      operation.revision = error.actualRevision
    } else if (
      operation.op === 'get' ||
      error instanceof UnavailableError ||
      error instanceof NoSpaceError ||
      error instanceof OverloadedError ||
      error instanceof ConditionFailedError ||
      error instanceof InvalidArgumentError
    ) {
      operation.ret = history.now()
      operation.result = 'failed'
    }
    // Any other error leaves the result as `unknown`.
  }
  const recordWrite = (operation: Operation, version: number | null, revision: number | null) => {
    operation.ret = history.now()
    operation.result = 'ok'
    operation.version = version
    if (revision !== null) operation.revision = revision
  }
  /** The puts that used each lease that has not ended yet. */
  const leasedPuts = new WeakMap<Lease, Operation[]>()
  const attach = (put: Operation, lease: Lease | undefined): Operation => {
    if (lease !== undefined) leasedPuts.get(lease)?.push(put)
    return put
  }
  /** From now on the store may delete the keys of the lease, unless they are written again first. */
  const recordLeaseEnd = (lease: Lease) => {
    for (const { key, result, revision } of leasedPuts.get(lease)?.splice(0) ?? []) {
      if (result !== 'ok' && result !== 'unknown') continue
      const deletion = { client, call: history.now(), ret: null, key, value: null, version: null }
      history.operations.push({
        ...deletion,
        op: 'delete',
        result: 'unknown',
        ...(revision && { ifRevision: revision }),
      })
    }
  }
  const beginStep = (step: TxnOperation, options: LifetimeOptions = {}) => {
    if ('get' in step) return history.begin({ client, op: 'get', key: step.get })
    if ('put' in step)
      return attach(history.begin({ client, op: 'put', key: step.put, value: step.value }), step.lease ?? options.lease)
    return history.begin({ client, op: 'delete', key: step.delete })
  }
  /**
   * Two writes to one key in a transaction share a revision, but the checker assumes one write per revision. Only the
   * last write is therefore recorded with it.
   */
  const isLastWrite = (operations: readonly Operation[], position: number) =>
    !operations.slice(position + 1).some(({ op, key }) => op !== 'get' && key === operations[position]!.key)
  async function* recordScan(entries: AsyncIterable<KeyValue>): AsyncIterable<KeyValue> {
    // Each entry was read at some time between the start of the scan and its arrival here.
    const call = history.now()
    for await (const entry of entries) {
      const operation: Operation = {
        client,
        call,
        ret: null,
        op: 'get',
        key: toText(entry.key),
        value: null,
        version: null,
        result: 'unknown',
      }
      recordRead(operation, entry)
      history.operations.push(operation)
      yield entry
    }
  }
  const recorded: KV = {
    // Locks accept the result only if they would accept `kv`.
    context: (isOfKind(kv, wholeStore) ? kv.context : undefined)!,
    async get(key: KeyLike, options?: ReadOptions) {
      if (options?.consistency === 'stale') return kv.get(key, options)
      const operation = history.begin({ client, op: 'get', key })
      try {
        const entry = await kv.get(key, options)
        recordRead(operation, entry)
        return entry
      } catch (error) {
        recordFailure(operation, error)
        throw error
      }
    },
    async getMany(keys: readonly KeyLike[], options?: ReadOptions) {
      if (options?.consistency === 'stale') return kv.getMany(keys, options)
      const operations = keys.map((key) => history.begin({ client, op: 'get', key }))
      try {
        const entries = await kv.getMany(keys, options)
        for (const [position, operation] of operations.entries()) recordRead(operation, entries[position])
        return entries
      } catch (error) {
        for (const operation of operations) recordFailure(operation, error)
        throw error
      }
    },
    async put(key: KeyLike, value: ValueLike, rawOptions?: PutOptions): Promise<WriteResult> {
      const options = rawOptions ?? {}
      checkRecordable([options])
      const operation = history.begin({
        client,
        op: 'put',
        key,
        value,
        ifVersion: options.ifVersion,
        ifRevision: options.ifRevision,
      })
      attach(operation, options.lease)
      try {
        const result = await kv.put(key, value, options)
        operation.ret = history.now()
        operation.result = 'ok'
        operation.version = result.version
        operation.revision = result.revision
        return result
      } catch (error) {
        recordFailure(operation, error)
        throw error
      }
    },
    async delete(key: KeyLike, rawOptions?: WriteOptions): Promise<DeleteResult> {
      const options = rawOptions ?? {}
      const operation = history.begin({
        client,
        op: 'delete',
        key,
        ifVersion: options.ifVersion,
        ifRevision: options.ifRevision,
      })
      try {
        const result = await kv.delete(key, options)
        operation.ret = history.now()
        operation.result = 'ok'
        operation.version = 0
        operation.deleted = result.deleted
        if (result.deleted) operation.revision = result.revision
        return result
      } catch (error) {
        recordFailure(operation, error)
        throw error
      }
    },
    watch: (options) => kv.watch(options),
    lease(options) {
      // The store accepts only its own lease objects, so this one is changed instead of wrapped.
      const lease = kv.lease(options)
      const revoke = lease.revoke.bind(lease)
      leasedPuts.set(lease, [])
      lease.signal.addEventListener('abort', () => recordLeaseEnd(lease))
      lease.revoke = (wait) => {
        recordLeaseEnd(lease)
        return revoke(wait)
      }
      return lease
    },
    ttlMs: (key, options) => kv.ttlMs(key, options),
    keys: (options) => keysOf(recorded.scan({ ...options, keysOnly: true })),
    values: (options) => valuesOf(recorded.scan(options)),
    scan(options?: ScanOptions) {
      const entries = kv.scan(options)
      // A scan without values reads nothing that could be checked.
      return options?.consistency === 'stale' || options?.keysOnly ? entries : recordScan(entries)
    },
    async txn(request: TxnRequest, options?: FenceOptions & LifetimeOptions) {
      checkRecordable([...(request.then ?? []), ...(request.else ?? [])])
      const branches = [request.then ?? [], request.else ?? []].map((steps) =>
        steps.map((step) => beginStep(step, options)),
      )
      try {
        const response = await kv.txn(request, options)
        const done = branches[response.succeeded ? 0 : 1]!
        for (const operation of branches[response.succeeded ? 1 : 0]!) {
          operation.ret = history.now()
          operation.result = 'failed'
        }
        for (const [position, operation] of done.entries()) {
          const result = response.results[position]
          if (operation.op === 'get') {
            recordRead(operation, result as KeyValue | undefined)
            continue
          }
          const { deleted } = result as DeleteResult
          if (operation.op === 'delete') operation.deleted = deleted
          const hasRevision = (operation.op === 'put' || deleted) && isLastWrite(done, position)
          recordWrite(
            operation,
            operation.op === 'put' ? (result as WriteResult).version : 0,
            hasRevision ? response.revision : null,
          )
        }
        return response
      } catch (error) {
        for (const operation of branches.flat()) recordFailure(operation, error)
        throw error
      }
    },
    async batch(operations: readonly BatchOperation[], options?: FenceOptions & LifetimeOptions) {
      checkRecordable(operations)
      const started = operations.map((step) => beginStep(step, options))
      try {
        const response = await kv.batch(operations, options)
        for (const [position, operation] of started.entries()) {
          if (operation.op === 'put')
            recordWrite(operation, null, isLastWrite(started, position) ? response.revision : null)
          else recordWrite(operation, 0, null)
        }
        return response
      } catch (error) {
        for (const operation of started) recordFailure(operation, error)
        throw error
      }
    },
    async increment(key: KeyLike, by?: number | bigint, rawOptions?: WriteOptions & LifetimeOptions) {
      const options = rawOptions ?? {}
      const operation = history.begin({
        client,
        op: 'put',
        key,
        ifVersion: options.ifVersion,
        ifRevision: options.ifRevision,
      })
      attach(operation, options.lease)
      try {
        const response = await kv.increment(key, by, options)
        operation.value = valueText(response.value.toString())
        recordWrite(operation, response.version, response.revision)
        return response
      } catch (error) {
        recordFailure(operation, error)
        throw error
      }
    },
    getOrPut: async (key, value, options) => getOrPut(conveniences(), key, value, options),
    update: async (key, change, options) => update(conveniences(), key, change, options),
    count: (options) => kv.count(options),
  }
  const conveniences = (): ConvenienceOptions => {
    checkArgument('kv', kv, wholeStore)
    return { kv: recorded, arguments: new StoreArguments(kv.context, { shards: 1 }), updates: { repeat: repeatAtOnce } }
  }
  checkedMethods(recorded)
  return recorded
}

function checkRecordable(writes: readonly object[]): void {
  if (writes.some((write) => (write as PutOptions).keepExpiry))
    throw new InvalidArgumentError('A history cannot record `keepExpiry`: pass `ttlMs` or `lease` instead')
}

async function repeatAtOnce({ read, attempt }: CompareAndSet): Promise<Entries> {
  for (let current = await read(); ;) {
    const outcome = await attempt(current)
    if ('done' in outcome) return outcome.done
    current = outcome.current
  }
}
