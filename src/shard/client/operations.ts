/**
 * Operations: what a caller asked of the KV client and still waits for. Each settles exactly once, by its answer, its
 * deadline, its signal, or the client's end.
 */
import {
  ConditionFailedError,
  InvalidArgumentError,
  LeaseLostError,
  OutcomeUnknownError,
  UnavailableError,
} from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { whenAborted } from '../../base/signals.js'
import {
  type Command,
  type CommandFence,
  type CommandResult,
  CommandStatus,
  CommandType,
} from '../../engine/kv/codec/command.js'
import { maxLeaseKeys, type WantedLifetime } from '../../engine/kv/codec/expiry.js'
import type { Consistency, ReadKey, ReadResult, ScanPage, ScanRequest } from '../../engine/kv/codec/kv-protocol.js'
import { maxResultBytes, readTransaction, StepKind } from '../../engine/kv/codec/transaction.js'
import type { WatchPage, WatchRequest } from '../../engine/kv/codec/watch-protocol.js'
import type { ReadOptions, WaitOptions } from '../../engine/kv/kv.js'

const ignore = () => {}

/** What all operations have. How one waits is filled in when it begins to (pending-operations.ts). */
export abstract class Waiting<Result> {
  id = 0
  deadlineMs = 0
  resolve: (result: Result) => void = ignore
  reject: (error: unknown) => void = ignore
  settled = false
  /** A request that holds it was sent and may be done without our hearing of it. */
  uncertain = false
  /** Ends the watch on the caller's signal. */
  detach: (() => void) | null = null
  /** What waits in its stead, under another sequence. */
  successor: Operation | null = null
}

export interface WriteAnswer {
  readonly version: number
  readonly revision: number
  /** A delete found nothing. */
  readonly absent: boolean
  /** A view of the frame: to be read at once. */
  readonly body: Uint8Array | undefined
}

/** A write before it has a sequence. */
export type WantedWrite = Pick<Command, 'type' | 'shard' | 'key' | 'value'> &
  Partial<Pick<Command, 'ifVersion' | 'ifRevision' | 'fence' | 'lifetime'>>

export class WriteOperation extends Waiting<WriteAnswer> implements Command {
  readonly kind = 'write'
  /** Who has the shard, as far as is known now. */
  group: number
  readonly type: CommandType
  readonly shard: number
  readonly key: Uint8Array
  readonly value: Uint8Array | null
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly fence: CommandFence | undefined
  readonly lifetime: WantedLifetime
  sequence = 0
  /** The birth of the session under which it was sent first, and is sent ever after; 0 before that. */
  birth = 0
  /** The group's log time as it was known when the operation was sent first. */
  seenMs = 0
  /** Requests that hold it, and of which it is not certain that they have not done it. */
  copies = 0

  constructor(group: number, wanted: WantedWrite) {
    super()
    this.group = group
    this.type = wanted.type
    this.shard = wanted.shard
    this.key = wanted.key
    this.value = wanted.value
    this.ifVersion = wanted.ifVersion
    this.ifRevision = wanted.ifRevision
    this.fence = wanted.fence
    this.lifetime = wanted.lifetime
  }
}

/** Whom reads and scans ask, and how. */
export interface Asked {
  readonly group: number
  readonly consistency: Consistency
  readonly onPosition: ReadOptions['onPosition']
}

abstract class Question<Result> extends Waiting<Result> implements Asked {
  group: number
  readonly consistency: Consistency
  readonly onPosition: ReadOptions['onPosition']

  constructor({ group, consistency, onPosition }: Asked) {
    super()
    this.group = group
    this.consistency = consistency
    this.onPosition = onPosition
  }
}

export class ReadOperation extends Question<ReadResult | undefined> implements ReadKey {
  readonly kind = 'read'
  readonly shard: number
  readonly key: Uint8Array

  constructor(asked: Asked, shard: number, key: Uint8Array) {
    super(asked)
    this.shard = shard
    this.key = key
  }
}

/** A question that is a request of its own. */
abstract class SingleQuestion<Request, Result> extends Question<Result> {
  readonly request: Request

  constructor(asked: Asked, request: Request) {
    super(asked)
    this.request = request
  }
}

export class ScanOperation extends SingleQuestion<ScanRequest, ScanPage> {
  readonly kind = 'scan'
}

/** A long poll: it has no deadline of its own, and each attempt takes as long as it is to wait, and the usual time. */
export class WatchOperation extends SingleQuestion<WatchRequest, WatchPage> {
  readonly kind = 'watch'
}

/** How long a key lasts. */
export class LifetimeOperation extends SingleQuestion<ReadKey, number | undefined> {
  readonly kind = 'lifetime'
}

export type SingleOperation = ScanOperation | WatchOperation | LifetimeOperation
export type Operation = WriteOperation | ReadOperation | SingleOperation

/** Bytes that an operation adds to a request, roughly. */
export function sizeOf(operation: Operation): number {
  if (operation.kind === 'write') return operation.key.length + (operation.value?.length ?? 0) + 16
  return operation.kind === 'read' ? operation.key.length + 8 : 64
}

/** Whether it was sent, and may have changed something. */
export function isUncertain(operation: Operation): boolean {
  if (operation.kind !== 'write' || !operation.uncertain) return false
  if (operation.type !== CommandType.transaction) return true
  return readTransaction(operation.value!).branches.some((steps) => steps.some(({ kind }) => kind !== StepKind.get))
}

/** The error of an operation whose time is up; `waitedFor` says what it waited for. */
export function expiredError(operation: Operation, waitedFor: string): Error {
  if (isUncertain(operation)) {
    return new OutcomeUnknownError(
      `the deadline passed while the write was under way: it may have happened, or may yet happen (${waitedFor})`,
    )
  }
  return new UnavailableError(`the deadline passed before the cluster could serve the request: ${waitedFor}`, 'TIMEOUT')
}

/** A message, with what the node waits for if that is known. */
export function withReason(message: string, why: string | undefined): string {
  return why === undefined ? message : `${message}: ${why}`
}

/** The error of an operation whose signal was aborted. */
export function abortedError(operation: Operation, signal: AbortSignal): unknown {
  if (isUncertain(operation)) {
    return new OutcomeUnknownError('aborted while the write was under way: it may have happened, or may yet happen', {
      cause: signal.reason,
    })
  }
  return signal.reason
}

/** Throws InvalidArgumentError for what is no time to wait. */
export function checkTimeout(name: string, timeoutMs: number): void {
  if (!(typeof timeoutMs === 'number' && timeoutMs >= 0))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number of at least 0, got ${describe(timeoutMs)}`)
}

/** Throws InvalidArgumentError for what is no signal. */
export function checkSignal(signal: AbortSignal | undefined): void {
  if (signal !== undefined && typeof signal?.addEventListener !== 'function')
    throw new InvalidArgumentError('Expected `signal` to be an AbortSignal (of an AbortController its `signal`)')
}

/** Watches a signal for an operation. Returns how to stop watching; null when there is none. */
export function watchSignal({ signal }: WaitOptions, onAbort: (signal: AbortSignal) => void): (() => void) | null {
  return signal === undefined ? null : whenAborted(signal, () => onAbort(signal))
}

/** Hands a write's answer to its caller. */
export function finishWrite(operation: WriteOperation, { status, version, revision, body }: CommandResult): void {
  switch (status) {
    case CommandStatus.ok:
    case CommandStatus.absent:
      return operation.resolve({ version, revision, absent: status === CommandStatus.absent, body })
    case CommandStatus.conditionFailed: {
      const isVersion = operation.ifVersion !== undefined && operation.ifVersion !== version
      const wanted = isVersion ? `version ${operation.ifVersion}` : `revision ${operation.ifRevision}`
      return operation.reject(
        new ConditionFailedError(
          `expected ${wanted}, the key has version ${version} and revision ${revision}`,
          version,
          revision,
        ),
      )
    }
    case CommandStatus.fenced: {
      const text = `expected revision ${operation.fence?.revision} of the fence, it has revision ${revision}`
      return operation.reject(new ConditionFailedError(text, version, revision, { code: 'FENCED' }))
    }
    case CommandStatus.notANumber:
      return operation.reject(
        new ConditionFailedError('the value is not the decimal text of a whole number', version, revision, {
          code: 'NOT_A_NUMBER',
        }),
      )
    case CommandStatus.outOfRange:
      return operation.reject(
        new ConditionFailedError('the sum is out of the range of 64 bits', version, revision, {
          code: 'NUMBER_OUT_OF_RANGE',
        }),
      )
    case CommandStatus.tooLarge:
      return operation.reject(
        new InvalidArgumentError(
          `the gets of the transaction found more than ${maxResultBytes} bytes; nothing was done`,
          'RESULT_TOO_LARGE',
        ),
      )
    case CommandStatus.leaseLost:
      return operation.reject(new LeaseLostError('the lease has ended'))
    case CommandStatus.leaseFull:
      return operation.reject(
        new InvalidArgumentError(`a lease has at most ${maxLeaseKeys} keys in a shard`, 'LEASE_FULL'),
      )
    case CommandStatus.again:
    case CommandStatus.moved:
      throw new Error('a request that is to be asked again has no answer')
    case CommandStatus.stale:
    case CommandStatus.expired:
      return operation.reject(
        new OutcomeUnknownError('the request was answered before, and the answer is no longer kept'),
      )
    default:
      status satisfies never
  }
}

/** The shard that an operation is of; null when it is of several. */
export function shardIn(operation: Operation): number | null {
  if (operation.kind === 'write' || operation.kind === 'read') return operation.shard
  return operation.kind === 'lifetime' ? operation.request.shard : null
}

/** Other groups have shards that a question is about: it is to be asked anew, of each group for its own. */
export class ShardsMovedError extends Error {}
