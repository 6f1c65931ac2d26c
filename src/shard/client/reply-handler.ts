/**
 * ReplyHandler processes the replies to a client's requests. It settles operations, updates the routes to the leaders
 * and the owners of shards, and returns unfinished operations to the sender.
 *
 * Invariants:
 * 1. An operation that was sent more than once is settled by the first reply that has a result for it.
 * 2. A late reply, one to a request that has already been retried, counts only if it has a final result.
 * 3. A write gets a new sequence number only if it is certain that no copy of it was applied.
 */
import { asBuffer } from '../../base/bytes.js'
import type { Reader } from '../../base/codec.js'
import { CorruptionError, OverloadedError, QuorateError, RefusedError } from '../../base/errors.js'
import { jitter } from '../../base/retry.js'
import { queueMicrotask } from '../../base/runtime.js'
import { describeCause, ReplyCause, readUnreadable } from '../../engine/service/replies.js'
import { type CommandResult, CommandStatus, lockedVersion } from '../../kv/codec/command.js'
import {
  ReplyStatus,
  RequestKind,
  readOwners,
  readPartIndexes,
  readResults,
  type ShardOwner,
  type ShardOwners,
} from '../../kv/codec/kv-protocol.js'
import { HistoryMissingError, readOldest } from '../../kv/codec/watch-protocol.js'
import type { ReadPosition } from '../../kv/kv.js'
import type { ClientContext } from './client-context.js'
import type { ClientSession } from './client-session.js'
import type { GroupRoute } from './group-route.js'
import { type Operation, ShardsMovedError, shardOfOperation, type WriteOperation, writeError } from './operations.js'
import type { PendingOperations } from './pending-operations.js'
import { readQueryResults } from './read-requests.js'
import { isLongPoll, type SentRequest, type SentRequests } from './sent-requests.js'

/** Describes each failure status in error messages, where it follows "node <id>". */
const failureDescriptions: Readonly<Record<Exclude<ReplyStatus, typeof ReplyStatus.done>, string>> = {
  [ReplyStatus.notLeader]: 'is not the leader',
  [ReplyStatus.lost]: 'lost its leadership',
  [ReplyStatus.stopped]: 'no longer serves the group',
  [ReplyStatus.wrongGroup]: 'does not host the group',
  [ReplyStatus.overloaded]: 'is overloaded',
  [ReplyStatus.malformed]: 'refused the request',
  [ReplyStatus.compacted]: 'has compacted the requested history',
  [ReplyStatus.notAllowed]: 'denied permission',
  [ReplyStatus.moved]: 'has moved a shard to another group',
}

const statusesWithCause: ReadonlySet<ReplyStatus> = new Set([
  ReplyStatus.overloaded,
  ReplyStatus.stopped,
  ReplyStatus.wrongGroup,
])

/**
 * The statuses of a write that are ignored in a late reply, because the retry in flight may still get a final result.
 */
const inconclusiveStatuses: ReadonlySet<CommandStatus> = new Set([
  CommandStatus.again,
  CommandStatus.expired,
  CommandStatus.stale,
  CommandStatus.moved,
])
/** The reply statuses that mean that this delivery of the request applied none of its writes. */
const definiteRejections: ReadonlySet<ReplyStatus> = new Set([
  ReplyStatus.notLeader,
  ReplyStatus.overloaded,
  ReplyStatus.stopped,
  ReplyStatus.wrongGroup,
  ReplyStatus.moved,
])

/**
 * The retry delay when the presumed owner of a shard denies owning it but names no newer owner. It may not have learned
 * of the move yet.
 */
const ownerRetryDelayMs = 5
/** A write or a long poll's reply of this size may take a noticeable time on a thin link. */
const largeMessageBytes = 16 * 1024

export interface ReplyHandlerOptions extends ClientContext {
  readonly session: ClientSession
  readonly pending: PendingOperations
  readonly sent: SentRequests
  /** Queues operations to be sent again. Settled operations are skipped. */
  readonly retry: (operations: readonly Operation[]) => void
  readonly scheduleFlush: () => void
}

export class ReplyHandler {
  /** The shards that a group has reported as moved, and that no group has served since. */
  readonly movingShards = new Set<number>()
  readonly #options: ReplyHandlerOptions
  readonly #session: ClientSession
  readonly #pending: PendingOperations
  readonly #sent: SentRequests

  constructor(options: ReplyHandlerOptions) {
    this.#options = options
    this.#session = options.session
    this.#pending = options.pending
    this.#sent = options.sent
  }

  receive(requestId: number, status: ReplyStatus, reader: Reader): void {
    const request = this.#sent.get(requestId)
    if (request === undefined) return
    // The request stays in flight until it times out, because an immediate retry would get the same reply.
    if (status > ReplyStatus.moved) throw new CorruptionError(`Unknown reply status ${status}`, 'MALFORMED')
    if (status === ReplyStatus.done) return this.#onSuccess(request, reader)
    if (request.isLate) return
    this.#end(request)
    const { route, target, operations } = request
    if (definiteRejections.has(status))
      for (const operation of operations) if (operation.kind === 'write') operation.copies--
    if (status === ReplyStatus.moved) return this.#onMoved(request, reader)
    const cause = statusesWithCause.has(status) && reader.remaining > 0 ? reader.u8() : undefined
    if (cause === ReplyCause.unreadable) return this.#onUnreadable(operations, reader)
    if (cause === ReplyCause.locked) {
      // Only these keys wait, so the route does not back off.
      for (const part of readPartIndexes(reader)) if (part < operations.length) operations[part]!.isBlocked = true
      return this.#options.retry(operations)
    }
    const failure = describeCause(cause) ?? failureDescriptions[status]
    route.recordFailure(target, failure)
    if (request.isStale && status !== ReplyStatus.malformed && status !== ReplyStatus.notAllowed) {
      route.avoid(target)
      return this.#options.retry(operations)
    }
    switch (status) {
      case ReplyStatus.notLeader:
        route.redirect(target, readRest(reader))
        break
      case ReplyStatus.lost:
      case ReplyStatus.stopped:
        route.abandon(target)
        break
      case ReplyStatus.wrongGroup:
        route.exclude(target)
        this.#options.onMapStale?.()
        break
      case ReplyStatus.overloaded:
        if (operations[0]?.kind === 'watch') {
          // A node that has too many watches may serve other requests well, so only the watch backs off.
          this.#pending.fail(operations[0], new OverloadedError(`Node ${target} ${failure}`))
          return
        }
        route.backOff()
        break
      case ReplyStatus.malformed: {
        const error = new QuorateError('REFUSED', `The group refused the request: ${readRest(reader)}`, false)
        for (const operation of operations) this.#pending.fail(operation, error)
        return
      }
      case ReplyStatus.notAllowed: {
        const error = new RefusedError(
          'NOT_ALLOWED',
          'This client has no permission for this operation: check its entry in the `clients` option of the nodes. Locks and queues need a prefix that covers their keys. Administration, checks, backups, exports without a prefix, restores and writes under "quorate/job/" need the credentials of a node',
        )
        const refused = readPartIndexes(reader)
        if (refused.length === 0) throw new CorruptionError('A "not allowed" reply names no operation', 'MALFORMED')
        for (const index of refused) if (index < operations.length) this.#pending.fail(operations[index]!, error)
        break
      }
      case ReplyStatus.compacted: {
        const error = new HistoryMissingError(readOldest(reader))
        for (const operation of operations) this.#pending.fail(operation, error)
        return
      }
      default:
        status satisfies never
    }
    this.#options.retry(operations)
  }

  /** Fails the operations that need a corrupt record of which there is no other copy, and retries the others. */
  #onUnreadable(operations: readonly Operation[], reader: Reader): void {
    const { error, part } = readUnreadable(reader)
    for (const operation of part === undefined ? operations : operations.slice(part, part + 1))
      this.#pending.fail(operation, error)
    this.#options.retry(operations)
  }

  /** Handles a reply that says that the group does not own all shards of the request. */
  #onMoved(request: SentRequest, reader: Reader): void {
    const { router } = this.#options
    const { route, operations, kind, isStale, target } = request
    const owners = readOwners(reader)
    this.#recordOwners(owners)
    const [first] = operations
    if (first !== undefined && shardOfOperation(first) === null) {
      if (first.settled) return
      const hasNewOwner = [...owners.keys()].some((shard) => router.groupOf(shard) !== route.group)
      if (hasNewOwner) this.#pending.fail(first, new ShardsMovedError())
      else this.#retryLater(operations)
      return
    }
    const isOwned = (operation: Operation) => !owners.has(shardOfOperation(operation)!)
    const rest = operations.filter(isOwned)
    if (kind === RequestKind.read && rest.length > 0) this.#onSuccess({ ...request, operations: rest }, reader, true)
    else this.#options.retry(rest)
    // The replica that served a stale read may be far behind the others.
    if (isStale) route.avoid(target)
    this.#retryMoved(
      operations.filter((operation) => !isOwned(operation)),
      route,
    )
  }

  #recordOwners(owners: ShardOwners): void {
    for (const shard of owners.keys()) this.movingShards.add(shard)
    this.#options.router.learn(owners)
    this.#options.onMapStale?.()
  }

  /**
   * Retries operations on the current owners of their shards, after a delay if no new owner is known. A write keeps its
   * sequence number even if every request was refused, because the old group may have applied a duplicate of one.
   */
  #retryMoved(operations: readonly Operation[], from: GroupRoute): void {
    const rerouted: Operation[] = []
    const unrouted: Operation[] = []
    for (const operation of operations) {
      if (operation.settled) continue
      if (operation.group === from.group) unrouted.push(operation)
      else rerouted.push(operation)
    }
    this.#options.retry(rerouted)
    if (unrouted.length > 0) this.#retryLater(unrouted)
  }

  #retryLater(operations: readonly Operation[]): void {
    const { runtime } = this.#options
    runtime.schedule(jitter(runtime, ownerRetryDelayMs, 0.5, 1.5), () => this.#options.retry(operations))
  }

  /**
   * Handles a successful reply. `isPartial` means that `request` holds only some operations of a request that has
   * already ended.
   */
  #onSuccess(request: SentRequest, reader: Reader, isPartial = false): void {
    const { operations, route, kind, target, isLate } = request
    const nowMs = this.#options.runtime.nowMs()
    const isLarge = reader.remaining >= largeMessageBytes
    let resultCount = operations.length
    if (kind === RequestKind.time) {
      route.recordLogTime(reader.varint(), nowMs)
    } else if (kind === RequestKind.write) {
      const { results, timeMs } = readResults(reader)
      resultCount = results.length
      route.recordWrite(operations.at(-1)!, request.bytesInFlight, nowMs - request.sentMs)
      if (resultCount === 0 || resultCount > operations.length) return
      route.recordLogTime(timeMs, nowMs)
      if (!isLate && results.some(({ status }) => status === CommandStatus.moved))
        this.#recordMovedWrites(operations as readonly WriteOperation[], results)
      for (let resultIndex = 0; resultIndex < resultCount; resultIndex++) {
        const operation = operations[resultIndex] as WriteOperation
        const result = results[resultIndex]!
        // The retry may still get a final result.
        if (isLate && inconclusiveStatuses.has(result.status)) continue
        if (result.status === CommandStatus.moved) {
          operation.copies--
          this.#retryMoved([operation], route)
          continue
        }
        if (this.movingShards.size > 0) this.movingShards.delete(operation.shard)
        if (
          result.status === CommandStatus.again ||
          (result.status === CommandStatus.expired && this.#session.handleExpired(operation, result))
        ) {
          if (operation.settled) continue
          operation.isBlocked = result.status === CommandStatus.again && result.version === lockedVersion
          this.#options.retry([this.#pending.renew(operation)])
        } else this.#finishWrite(operation, result, nowMs)
      }
    } else {
      const { values, index } = readQueryResults(reader, kind, target)
      resultCount = values.length
      if (resultCount === 0 || resultCount > operations.length) return
      for (let resultIndex = 0; resultIndex < resultCount; resultIndex++) {
        const operation = operations[resultIndex] as Exclude<Operation, WriteOperation>
        if (this.movingShards.size > 0) this.movingShards.delete(shardOfOperation(operation) ?? -1)
        if (!this.#pending.settle(operation, nowMs)) continue
        if (index !== null && operation.onPosition !== undefined)
          reportPosition(operation.onPosition, { group: route.group, index })
        operation.resolve(values[resultIndex] as never)
      }
    }
    if (request.bytes >= largeMessageBytes) this.#sent.restartTimeoutsBehind(request)
    const isSlow = isLate || nowMs > request.expiresMs
    if (isLongPoll(kind) ? isSlow && isLarge : isSlow || route.latencyMs > 0) route.recordLatency(request.sentMs)
    if (isLate) {
      this.#sent.end(request)
      if (route.leader === null && !request.isStale) route.confirm(target)
      return
    }
    // The remaining results did not fit in the reply.
    if (resultCount < operations.length) this.#options.retry(operations)
    if (!isPartial) this.#end(request)
    if (!request.isStale) route.confirm(target)
  }

  #finishWrite(operation: WriteOperation, result: CommandResult, nowMs: number): void {
    const { status, version, revision, body } = result
    const error = writeError(operation, result)
    if (error !== null) this.#pending.fail(operation, error)
    else if (this.#pending.settle(operation, nowMs))
      operation.resolve({ version, revision, absent: status === CommandStatus.absent, body })
  }

  #recordMovedWrites(operations: readonly WriteOperation[], results: readonly CommandResult[]): void {
    const owners = new Map<number, ShardOwner>()
    for (const [resultIndex, { status, version: epoch, revision: group }] of results.entries())
      if (status === CommandStatus.moved) owners.set(operations[resultIndex]!.shard, { group, epoch })
    this.#recordOwners(owners)
  }

  /** Ends a request, and flushes the operations that may have been waiting for its capacity. */
  #end(request: SentRequest): void {
    this.#sent.end(request)
    if (request.route.hasQueued) this.#options.scheduleFlush()
  }
}

function readRest(reader: Reader): string {
  return asBuffer(reader.raw(reader.remaining)).toString('utf8')
}

/** Calls the caller's callback. An exception is rethrown asynchronously, so that it cannot block the other results. */
function reportPosition(onPosition: (position: ReadPosition) => void, position: ReadPosition): void {
  try {
    onPosition(position)
  } catch (error) {
    queueMicrotask(() => {
      throw error
    })
  }
}
