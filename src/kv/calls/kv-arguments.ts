/**
 * Converts single arguments of KV calls to bytes, copies them, and checks them against the limits before anything is
 * sent. store-arguments.ts combines these checks for the calls of a store.
 *
 * Invariants:
 * 1. Arguments that pass these checks also pass `checkBatch` on a node with the same limits.
 * 2. The results share no memory with the caller.
 * 3. Copying stops at a limit, so the size of an argument that is refused does not matter.
 */

import { toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { record } from '../../base/options/option-kinds.js'
import { checkArgument, checkPart, noOptions } from '../../base/options/options.js'
import type { CommandFence } from '../../protocol/entries/command.js'
import { maxTtlMs, type WantedLifetime } from '../../protocol/entries/expiry.js'
import { isInteger } from '../../protocol/entries/integer.js'
import { type KeyCondition, type Step, StepKind, type Transaction } from '../../protocol/entries/transaction.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import { pendingLimits, type WriteLimits } from '../../protocol/limits.js'
import type {
  BatchOperation,
  Compare,
  DeleteOperation,
  Fence,
  GetOperation,
  KeyLike,
  KV,
  LifetimeOptions,
  PutOperation,
  TxnOperation,
  TxnRequest,
  ValueLike,
} from '../kv.js'
import { kvShapes } from '../option-shapes.js'
import { copyBytes, leastBytesOf } from './copies.js'
import { LeaseHandle } from './lease-handle.js'
import { comparedKeys, expiryRuleOf, namesExpiry } from './update-rules.js'

export function keyBytes(key: KeyLike, { maxKeyBytes }: WriteLimits): Uint8Array {
  if (leastBytesOf(key) > maxKeyBytes) throw tooLarge('key', key, maxKeyBytes)
  const bytes = copyBytes(key, 'a key')
  if (bytes.length === 0) throw new InvalidArgumentError('The key is empty', 'EMPTY_KEY')
  if (bytes.length > maxKeyBytes) throw tooLarge('key', key, maxKeyBytes)
  return bytes
}

function tooLarge(what: 'key' | 'value', input: KeyLike | ValueLike, limit: number): InvalidArgumentError {
  const message = `The ${what} has ${Buffer.byteLength(input)} bytes, the limit is ${limit}`
  return new InvalidArgumentError(message, what === 'key' ? 'KEY_TOO_LARGE' : 'VALUE_TOO_LARGE')
}

/** Converts the keys of a `getMany`. A call that exceeds the limits of a node by itself could never be served. */
export function readKeysOf(keys: readonly KeyLike[], limits: WriteLimits): Uint8Array[] {
  const { maxWaitingOperations, maxWaitingBytes } = pendingLimits
  if (listOf(keys, 'keys').length > maxWaitingOperations)
    throw new InvalidArgumentError(
      `There are ${keys.length} keys, the limit is ${maxWaitingOperations}: read them in several calls, from a snapshot if they must agree`,
      'TOO_MANY_OPERATIONS',
    )
  const size = new BatchSize({ maxBatchOperations: maxWaitingOperations, maxBatchBytes: maxWaitingBytes }, keys.length)
  return keys.map((key) => size.add(keyBytes(key, limits)))
}

const printableAscii = /^[ -~]+$/

/** Like `keyBytes`, as a Latin-1 string. Most keys are that string already. */
export function keyName(key: KeyLike, limits: WriteLimits): string {
  const isName = typeof key === 'string' && key.length <= limits.maxKeyBytes && printableAscii.test(key)
  return isName ? key : toLatin1(keyBytes(key, limits))
}

export function valueBytes(value: ValueLike, { maxValueBytes }: WriteLimits): Uint8Array {
  if (leastBytesOf(value) > maxValueBytes) throw tooLarge('value', value, maxValueBytes)
  const bytes = copyBytes(value, 'a value')
  if (bytes.length > maxValueBytes) throw tooLarge('value', value, maxValueBytes)
  return bytes
}

export function checkCount(name: string, value: number | undefined): void {
  if (value !== undefined && (!Number.isSafeInteger(value) || value < 0)) {
    throw new InvalidArgumentError(`Expected \`${name}\` to be an integer of at least 0, got ${describe(value)}`)
  }
}

/** Validates `ttlMs` and `lease`, and returns the expiry that they request. */
export function expiryOf({ ttlMs, lease }: LifetimeOptions): WantedLifetime {
  if (ttlMs !== undefined && lease !== undefined)
    throw new InvalidArgumentError(
      'Expected `ttlMs` or `lease`, got both: a key either has a TTL or is attached to a lease',
    )
  if (
    ttlMs !== undefined &&
    !(typeof ttlMs === 'number' && ttlMs >= 0 && (ttlMs <= maxTtlMs || ttlMs === Number.POSITIVE_INFINITY))
  )
    throw new InvalidArgumentError(
      `Expected \`ttlMs\` to be a number from 0 to ${maxTtlMs}, or Infinity, got ${describe(ttlMs)}`,
    )
  if (lease !== undefined && !(lease instanceof LeaseHandle))
    throw new InvalidArgumentError('Expected `lease` to be a lease returned by `kv.lease()`')
  if (lease !== undefined) return lease.id
  // Log time has whole milliseconds. Round up, because a key must never expire early.
  return ttlMs === undefined || ttlMs === Number.POSITIVE_INFINITY ? undefined : Math.max(Math.ceil(ttlMs), 1)
}

/** A put without `ttlMs` and `lease` takes those of its batch or transaction. */
export function expirySourceOf(operation: Partial<PutOperation>, defaults: LifetimeOptions): LifetimeOptions {
  const { put, ttlMs, lease } = operation
  return put !== undefined && ttlMs === undefined && lease === undefined ? defaults : operation
}

/** Returns the distinct leases that the writes are attached to. `expiryOf` must have validated them already. */
export function leasesOf(
  written: readonly object[],
  owner: object,
  defaults: LifetimeOptions = noOptions,
): LeaseHandle[] {
  const leases = new Set<LeaseHandle>()
  for (const write of written) {
    const { lease } = expirySourceOf(write, defaults)
    if (lease !== undefined) leases.add(lease as LeaseHandle)
  }
  for (const lease of leases)
    if (lease.owner !== owner)
      throw new InvalidArgumentError('Expected a lease created by this `KV`, got a lease of another `KV`')
  return [...leases]
}

/** Validates the amount that `increment` adds. */
export const incrementBy = (by: number | bigint = 1): bigint => amountOf(by)

/** Validates the amount that `sum` adds. It has no default, because a missing field must not count as 1. */
export function amountOf(by: number | bigint): bigint {
  const isValid = typeof by === 'bigint' ? isInteger(by) : Number.isSafeInteger(by)
  if (!isValid)
    throw new InvalidArgumentError(
      `Expected \`by\` to be an integer of at most 64 bits (a bigint beyond 2^53-1), got ${describe(by)}`,
    )
  return BigInt(by)
}

/** Validates and copies the fence of a write to `shard`. */
export function fenceOf(
  fence: Fence | undefined,
  shard: number,
  shards: number,
  limits: WriteLimits,
): CommandFence | undefined {
  if (fence === undefined) return undefined
  checkArgument('fence', fence, record)
  const key = keyBytes(fence.key, limits)
  if (fence.revision === undefined)
    throw new InvalidArgumentError(
      "Expected the fence to have a `revision`: for a lock's handle, pass `handle.guard()`",
    )
  checkCount('fence.revision', fence.revision)
  if (shardOf(key, shards) !== shard)
    throw crossShard('The key of the fence is in a different shard than the keys that are written')
  return { key, revision: fence.revision }
}

export function crossShard(what: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `${what}; use \`kv.transaction()\`, which takes any keys and any fence, or give the keys a common tag in braces, like {order 7}/lines`,
    'CROSS_SHARD',
  )
}

/** A transaction with the shard that it runs in. */
export interface ShardTransaction {
  readonly shard: number
  readonly transaction: Transaction
}

/** Validates the request of a `txn` call and converts it to a transaction. */
export function transactionOf(
  request: TxnRequest,
  shards: number,
  limits: WriteLimits,
  defaults: LifetimeOptions = noOptions,
): ShardTransaction {
  checkPart(kvShapes.request, request, 'a transaction')
  const { if: compares = [], then = [], else: otherwise = [] } = request
  const count = listOf(compares, 'if').length + listOf(then, 'then').length + listOf(otherwise, 'else').length
  const counted = counterOf(count, limits)
  const conditions = compares.map((compare) => counted(conditionOf(compare, limits)))
  const stepsOf = (operations: readonly TxnOperation[], branch: 'then' | 'else') => {
    let compared: Set<string> | undefined
    const isCompared = (key: Uint8Array) => {
      compared ??= comparedKeys(conditions, branch)
      return compared.size > 0 && compared.has(toLatin1(key))
    }
    return operations.map((operation) => counted(stepOf(operation, limits, defaults, isCompared)))
  }
  const branches = [stepsOf(then, 'then'), stepsOf(otherwise, 'else')] as const
  const transaction: Transaction = { wantsResults: true, compares: conditions, branches }
  return { shard: shardOfTransaction(transaction, shards), transaction }
}

/** Validates the operations of a `batch` call and converts them to a transaction. */
export function batchOf(
  operations: readonly BatchOperation[],
  shards: number,
  limits: WriteLimits,
  defaults: LifetimeOptions = noOptions,
): ShardTransaction {
  const counted = counterOf(operations.length, limits)
  const steps = operations.map((operation) => {
    const step = stepOf(operation, limits, defaults)
    if (step.kind === StepKind.get)
      throw new InvalidArgumentError('A batch cannot contain a `get`; use `txn` to read and write together')
    return counted(step)
  })
  const transaction: Transaction = { wantsResults: false, compares: [], branches: [steps, []] }
  return { shard: shardOfTransaction(transaction, shards), transaction }
}

export function listOf<Part>(list: readonly Part[], name: string): readonly Part[] {
  if (!Array.isArray(list)) throw new InvalidArgumentError(`Expected \`${name}\` to be an array, got ${describe(list)}`)
  // `map` would skip the holes of a sparse array, so that no later check sees them.
  if (list.includes(undefined)) throw new InvalidArgumentError(`Expected \`${name}\` to contain no undefined item`)
  return list
}

/** Checks the number of parts, and returns a function that checks their total size, part by part. */
function counterOf(count: number, limits: WriteLimits) {
  if (count === 0)
    throw new InvalidArgumentError('The transaction is empty: expected at least one condition or operation')
  const size = new BatchSize(limits, count)
  return <Part extends KeyCondition | Step>(part: Part): Part => {
    size.add(part.key)
    size.add(part.value)
    return part
  }
}

function conditionOf(compare: Compare, limits: WriteLimits): KeyCondition {
  checkPart(kvShapes.condition, compare, 'a condition')
  const { version, revision, value, absent: isAbsent } = compare
  const key = keyBytes(compare.key, limits)
  checkCount('version', version)
  checkCount('revision', revision)
  if (isAbsent !== undefined && typeof isAbsent !== 'boolean')
    throw new InvalidArgumentError(`Expected \`absent\` to be true or false, got ${describe(isAbsent)}`)
  if (version === undefined && revision === undefined && value === undefined && isAbsent === undefined) {
    throw new InvalidArgumentError('A condition has only a key: expected `version`, `revision`, `value` or `absent`')
  }
  return { key, version, revision, value: value === undefined ? undefined : valueBytes(value, limits), isAbsent }
}

function stepOf(
  operation: TxnOperation,
  limits: WriteLimits,
  defaults: LifetimeOptions,
  isCompared?: (key: Uint8Array) => boolean,
): Step {
  checkPart<object>(kvShapes.operation, operation, 'an operation')
  const {
    get,
    put,
    delete: remove,
    value,
    keepExpiry,
  } = operation as Partial<GetOperation & PutOperation & DeleteOperation>
  if ([get, put, remove].filter((key) => key !== undefined).length !== 1) {
    throw new InvalidArgumentError(
      'Expected an operation to have exactly one of `get`, `put` or `delete`, with the key as its value',
    )
  }
  const source = expirySourceOf(operation as Partial<PutOperation>, defaults)
  const lifetime = expiryOf(source)
  if (put !== undefined) {
    const key = keyBytes(put, limits)
    const expiryRule = expiryRuleOf({ keepExpiry }, !namesExpiry(source) && isCompared?.(key) === true)
    return { kind: StepKind.put, key, value: valueBytes(value as ValueLike, limits), lifetime, expiryRule }
  }
  if (value !== undefined || lifetime !== undefined || keepExpiry)
    throw new InvalidArgumentError('Only a `put` operation can have `value`, `ttlMs`, `lease` or `keepExpiry`')
  const kind = get === undefined ? StepKind.delete : StepKind.get
  return {
    kind,
    key: keyBytes((get === undefined ? remove : get) as KeyLike, limits),
    value: null,
    lifetime,
    expiryRule: undefined,
  }
}

/** Returns the shard of a transaction. Throws if its keys span several shards. */
function shardOfTransaction({ compares, branches }: Transaction, shards: number): number {
  const parts = [...compares, ...branches[0], ...branches[1]]
  const shard = shardOf(parts[0]!.key, shards)
  if (parts.some(({ key }) => shardOf(key, shards) !== shard))
    throw crossShard('The keys are in several shards, but this call is atomic only within one shard')
  return shard
}

/** Throws InvalidArgumentError unless the value is an AbortSignal or undefined. */
export function checkSignal(signal: AbortSignal | undefined): void {
  if (signal !== undefined && typeof signal?.addEventListener !== 'function')
    throw new InvalidArgumentError(
      'Expected `signal` to be an AbortSignal: if you have an AbortController, pass its `signal`',
    )
}

type BatchLimits = Pick<WriteLimits, 'maxBatchOperations' | 'maxBatchBytes'>

/**
 * Applies the limits of a batch while its parts are being copied or encoded. A batch that is too large is refused as
 * soon as its parts so far exceed the limit, so it never takes more memory than the limit and one part.
 */
export class BatchSize {
  readonly #maxBytes: number
  #bytes = 0

  static for(kv: KV, operations: number): BatchSize {
    return new BatchSize(kv.context.limits, operations)
  }

  /** Throws InvalidArgumentError `TOO_MANY_OPERATIONS`. */
  constructor({ maxBatchOperations, maxBatchBytes }: BatchLimits, operations: number) {
    if (operations > maxBatchOperations)
      throw new InvalidArgumentError(
        `There are ${operations} conditions and operations, the limit is ${maxBatchOperations}`,
        'TOO_MANY_OPERATIONS',
      )
    this.#maxBytes = maxBatchBytes
  }

  /** Counts a key or a value, and returns it. Throws InvalidArgumentError `BATCH_TOO_LARGE`. */
  add<Part>(part: Part): Part {
    this.#bytes += leastBytesOf(part)
    if (this.#bytes <= this.#maxBytes) return part
    throw new InvalidArgumentError(
      `The keys and values have at least ${this.#bytes} bytes, the limit is ${this.#maxBytes}`,
      'BATCH_TOO_LARGE',
    )
  }
}
