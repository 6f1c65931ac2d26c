/**
 * The operations of the KV client and their errors. An operation represents one pending call. It settles exactly once:
 * with its result, at its deadline, when its signal aborts, or when the client closes.
 */
import { InvalidArgumentError, LeaseLostError, OutcomeUnknownError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { whenAborted } from '../../base/signals.js'
import type { WriteOutcome } from '../../kv/backend.js'
import { crossShard } from '../../kv/calls/kv-arguments.js'
import {
  conditionError,
  expiryRequiredError,
  fenceError,
  notANumberError,
  outOfRangeError,
} from '../../kv/calls/write-errors.js'
import type { ReadOptions, WaitOptions } from '../../kv/kv.js'
import {
  type Command,
  type CommandFence,
  type CommandResult,
  CommandStatus,
  CommandType,
  metaShard,
} from '../../protocol/entries/command.js'
import { actionOf, StepAction } from '../../protocol/entries/commit-step.js'
import { type ExpiryRule, maxLeaseKeys, type WantedLifetime } from '../../protocol/entries/expiry.js'
import {
  hasRules,
  maxResultBytes,
  readTransaction,
  StepKind,
  type Transaction,
} from '../../protocol/entries/transaction.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import type { Consistency, KeyResult, ReadKey, ScanPage, ScanRequest } from '../../protocol/messages/kv-protocol.js'
import type { ReservationResponse } from '../../protocol/messages/transaction-protocol.js'
import type { WatchPage, WatchRequest } from '../../protocol/messages/watch-protocol.js'

const ignore = () => {}

/** The state that all operations share. `PendingOperations.begin` fills it in. */
export abstract class BaseOperation<Result> {
  id = 0
  /** The local time of the call. */
  startedMs = 0
  deadlineMs = 0
  resolve: (result: Result) => void = ignore
  reject: (error: unknown) => void = ignore
  settled = false
  /** Whether the operation has been sent, and may therefore take effect without a reply. */
  uncertain = false
  /** Whether it has met a lock. It is then sent apart from operations on other keys, and waits at the leader. */
  isBlocked = false
  /** Stops listening to the caller's signal. */
  detach: (() => void) | null = null
  /** The operation that has replaced this one under a new sequence number. */
  successor: Operation | null = null
}

/** The contents of a write, before it has a sequence number. */
export type WriteSpec = Pick<Command, 'type' | 'shard' | 'key' | 'value'> &
  Partial<Pick<Command, 'ifVersion' | 'ifRevision' | 'fence' | 'lifetime' | 'expiryRule'>>

export class WriteOperation extends BaseOperation<WriteOutcome> implements Command {
  readonly kind = 'write'
  /** The group that currently owns the shard, as far as the client knows. */
  group: number
  readonly type: CommandType
  shard: number
  readonly key: Uint8Array
  readonly value: Uint8Array | null
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  readonly lifetime: WantedLifetime
  readonly expiryRule: ExpiryRule | undefined
  readonly respectsGuards = true
  sequence = 0
  /** The session start with which the write was first sent, and is always resent. It is 0 before the first send. */
  sessionStart = 0
  /** The group's latest known log time when the write was first sent, or -1 if its shard has moved since. */
  knownLogTimeMs = 0
  /**
   * The number of requests with this write that no node has refused. Zero does not prove that the write had no effect:
   * a transport may deliver a request twice, and a node may refuse one delivery and apply the other.
   */
  copies = 0

  constructor(group: number, spec: WriteSpec) {
    super()
    this.group = group
    this.type = spec.type
    this.shard = spec.shard
    this.key = spec.key
    this.value = spec.value
    this.ifVersion = spec.ifVersion
    this.ifRevision = spec.ifRevision
    this.fence = spec.fence
    this.lifetime = spec.lifetime
    this.expiryRule = spec.expiryRule
  }
}

/** The group and the consistency of a read or scan. */
export interface QueryOptions {
  readonly group: number
  readonly consistency: Consistency
  readonly onPosition: ReadOptions['onPosition']
}

abstract class Query<Result> extends BaseOperation<Result> implements QueryOptions {
  group: number
  readonly consistency: Consistency
  readonly onPosition: ReadOptions['onPosition']

  constructor({ group, consistency, onPosition }: QueryOptions) {
    super()
    this.group = group
    this.consistency = consistency
    this.onPosition = onPosition
  }
}

export class ReadOperation extends Query<KeyResult | undefined> implements ReadKey {
  readonly kind = 'read'
  shard: number
  readonly key: Uint8Array

  constructor(options: QueryOptions, shard: number, key: Uint8Array) {
    super(options)
    this.shard = shard
    this.key = key
  }
}

/** A query that is sent in a request of its own, not in a batch. */
abstract class SingleQuery<Request, Result> extends Query<Result> {
  request: Request

  constructor(options: QueryOptions, request: Request) {
    super(options)
    this.request = request
  }
}

export class ScanOperation extends SingleQuery<ScanRequest, ScanPage> {
  readonly kind = 'scan'
}

/** A long poll. It has no deadline, and the timeout of each request is extended by the poll's wait time. */
export class WatchOperation extends SingleQuery<WatchRequest, WatchPage> {
  readonly kind = 'watch'
  /** How often it has been sent again before its timeout, because it seemed lost. */
  repeats = 0
}

/** Reads the remaining TTL of a key. */
export class TtlOperation extends SingleQuery<ReadKey, number | undefined> {
  readonly kind = 'ttl'
}

/** An encoded request of a transaction or a snapshot, and the shards that it concerns. */
export interface TransactionRequest {
  readonly shards: readonly number[]
  readonly payload: Uint8Array
}

/** Validates a transaction's reads in one group. The result is null, or the key that has changed. */
export class ValidateOperation extends SingleQuery<TransactionRequest, string | null> {
  readonly kind = 'validate'
}

/** Reserves a transaction's keys in one group. It is a long poll. */
export class ReserveOperation extends SingleQuery<TransactionRequest, ReservationResponse> {
  readonly kind = 'reserve'
}

/** A reply that its caller decodes, and the node that sent it. */
export interface RawReply {
  readonly body: Uint8Array
  readonly from: NodeId
}

/** Begins, confirms, renews or releases pins in one group. */
export class PinOperation extends SingleQuery<TransactionRequest, RawReply> {
  readonly kind = 'pin'
}

/** Reads at a pin. It names no shards, because it does not follow their moves. */
export class PinnedReadOperation extends SingleQuery<
  { payload: Uint8Array; isAvoided(node: NodeId): boolean },
  RawReply
> {
  readonly kind = 'pinnedRead'
}

/** Holds or reads a group's history, or reads its keys, for an archive. */
export class ArchiveOperation extends SingleQuery<TransactionRequest, RawReply> {
  readonly kind = 'archive'
}

export type SingleOperation =
  | ArchiveOperation
  | PinOperation
  | PinnedReadOperation
  | ScanOperation
  | WatchOperation
  | TtlOperation
  | ValidateOperation
  | ReserveOperation
export type Operation = WriteOperation | ReadOperation | SingleOperation

/** Estimates the number of bytes that an operation adds to a request. */
export function sizeOf(operation: Operation): number {
  if (operation.kind === 'write') return operation.key.length + (operation.value?.length ?? 0) + 16
  return operation.kind === 'read' ? operation.key.length + 8 : 64
}

/** Whether an operation has been sent and may have modified data. */
export function isUncertain(operation: Operation): boolean {
  if (operation.kind !== 'write' || !operation.uncertain) return false
  // A transaction takes effect only through its commit.
  if (operation.type === CommandType.step) return actionOf(operation.value!) === StepAction.commit
  if (operation.type !== CommandType.transaction) return true
  return readTransaction(operation.value!).branches.some((steps) => steps.some(({ kind }) => kind !== StepKind.get))
}

/** Creates the error for an operation whose deadline has passed. `waitedFor` describes what it was waiting for. */
export function expiredError(operation: Operation, waitedFor: string): Error {
  if (isUncertain(operation)) {
    return new OutcomeUnknownError(
      `The deadline passed while the write was in flight: it may have been applied, or may still be applied (${waitedFor})`,
    )
  }
  return new UnavailableError(`The deadline passed before the cluster could serve the request: ${waitedFor}`, 'TIMEOUT')
}

/** Appends the reason to a message, if there is one. */
export function withReason(message: string, reason: string | undefined): string {
  return reason === undefined ? message : `${message}: ${reason}`
}

/** Returns the error for an operation whose signal has aborted. */
export function abortedError(operation: Operation, signal: AbortSignal): unknown {
  if (isUncertain(operation)) {
    return new OutcomeUnknownError(
      'Aborted while the write was in flight: it may have been applied, or may still be applied',
      {
        cause: signal.reason,
      },
    )
  }
  return signal.reason
}

/** Listens to the caller's signal. Returns a function that stops listening, or null if there is no signal. */
export function listenForAbort({ signal }: WaitOptions, onAbort: (signal: AbortSignal) => void): (() => void) | null {
  return signal === undefined ? null : whenAborted(signal, () => onAbort(signal))
}

/** Returns the error that the result of a write stands for, or null if the write has succeeded. */
export function writeError(
  operation: WriteOperation,
  { status, version, revision, body }: CommandResult,
): Error | null {
  switch (status) {
    case CommandStatus.ok:
    case CommandStatus.absent:
      return null
    case CommandStatus.conditionFailed:
      return conditionError(operation.key, operation, { version, revision })
    case CommandStatus.fenced:
      // A faulty reply must fail its call, and not the handling of the other replies.
      return fenceError(operation.fence ?? { key: operation.key, revision: 0 }, { version, revision })
    case CommandStatus.notANumber:
      return notANumberError(operation.key, { version, revision })
    case CommandStatus.outOfRange:
      return outOfRangeError(operation.key, { version, revision })
    case CommandStatus.tooLarge:
      return new InvalidArgumentError(
        `The gets of the transaction returned more than ${maxResultBytes} bytes, so nothing was applied: read fewer keys in it`,
        'RESULT_TOO_LARGE',
      )
    case CommandStatus.expiring:
      return expiryRequiredError(body ?? operation.key)
    case CommandStatus.leaseLost:
      return leaseLostError()
    case CommandStatus.leaseFull:
      return leaseFullError()
    case CommandStatus.again:
    case CommandStatus.moved:
    case CommandStatus.guarded:
      throw new Error(`A write with status ${status} must be retried, and has no result`)
    case CommandStatus.stale:
    case CommandStatus.expired:
      return new OutcomeUnknownError('The write was processed earlier, and its result is no longer available')
  }
}

export function leaseLostError(): LeaseLostError {
  return new LeaseLostError('The lease has ended: create a new one')
}

export function leaseFullError(): InvalidArgumentError {
  return new InvalidArgumentError(`A lease can have at most ${maxLeaseKeys} keys in one shard`, 'LEASE_FULL')
}

/** Returns the shard of an operation, or null if it spans several shards. */
export function shardOfOperation(operation: Operation): number | null {
  if (operation.kind === 'write' || operation.kind === 'read') return operation.shard
  return operation.kind === 'ttl' ? operation.request.shard : null
}

/** A shard of a request that names several has moved. The caller must split the request among the new owners. */
export class ShardsMovedError extends Error {}

/**
 * The node has joined its cluster, and the operation names shards that were guessed before that, or has expiry rules
 * that the cluster does not know. It was never sent, and the caller must start over.
 */
export class JoinedError extends Error {}

/** Returns the keys that must be in the shard of a write. */
export function keysOfWrite({ type, key, value, fence }: WriteSpec): Uint8Array[] {
  const keys = type === CommandType.transaction ? keysIn(readTransaction(value!)) : [key]
  return fence === undefined ? keys : [...keys, fence.key]
}

/**
 * Corrects the shard of an operation that was requested before the node knew how many shards its cluster has. It must
 * never have been sent, so that no group has seen its old shard. Throws InvalidArgumentError if the keys are in several
 * of the cluster's shards, and JoinedError for an operation that names shards but no keys: a scan or a lease command.
 */
export function recomputeShard(operation: Operation, shards: number): void {
  if (shardOfOperation(operation) === metaShard) return
  if (operation.kind === 'read') operation.shard = shardOf(operation.key, shards)
  else if (operation.kind === 'ttl') {
    const { key } = operation.request
    operation.request = { shard: shardOf(key, shards), key }
  } else if (operation.kind === 'write' && operation.type !== CommandType.lease)
    operation.shard = commonShard(keysOfWrite(operation), shards)
  else throw new JoinedError()
}

export function hasExpiryRules(operation: Operation): boolean {
  if (operation.kind !== 'write') return false
  const { type, value, expiryRule } = operation
  return type === CommandType.transaction ? hasRules(readTransaction(value!)) : expiryRule !== undefined
}

/** Returns the keys of a transaction's conditions and operations. */
export function keysIn({ compares, branches }: Transaction): Uint8Array[] {
  return [...compares, ...branches.flat()].map(({ key }) => key)
}

/** Returns the shard of keys that must share one. Throws InvalidArgumentError if they do not. */
export function commonShard(keys: readonly Uint8Array[], shards: number): number {
  const shard = shardOf(keys[0]!, shards)
  if (keys.every((key) => shardOf(key, shards) === shard)) return shard
  throw crossShard(`The keys of this write are in several of the cluster's ${shards} shards`)
}
