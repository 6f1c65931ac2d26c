/**
 * ReplyHandler processes the replies to a client's requests. It settles operations, updates the routes to the leaders
 * and the owners of shards, and returns unfinished operations to the sender.
 *
 * Invariants:
 * 1. An operation that was sent more than once is settled by the first reply that has a result for it.
 * 2. A late reply, one to a request that has already been retried, counts only if it has a final result.
 * 3. A write gets a new sequence number only if it is certain that no copy of it was applied.
 */

import { asBuffer, copyOf, toLatin1 } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import { CorruptionError, NoSpaceError, OverloadedError, QuorateError, RefusedError } from '../../base/errors.js'
import { jitter } from '../../base/retry.js'
import { queueMicrotask } from '../../base/runtime.js'
import type { ReadPosition } from '../../kv/kv.js'
import { type CommandResult, CommandStatus, isNoSpace, lockedVersion } from '../../protocol/entries/command.js'
import type { IndexGuard } from '../../protocol/keys/index-guards.js'
import {
  ReplyStatus,
  RequestKind,
  readOwners,
  readPartIndexes,
  readResults,
  type ShardOwner,
  type ShardOwners,
} from '../../protocol/messages/kv-protocol.js'
import { describeCause, noSpacePrefix, ReplyCause, readUnreadable } from '../../protocol/messages/replies.js'
import { HistoryMissingError, readOldest } from '../../protocol/messages/watch-protocol.js'
import type { ClientContext } from './client-context.js'
import type { ClientSession } from './client-session.js'
import type { GroupRoute } from './group-route.js'
import { type Operation, ShardsMovedError, shardOfOperation, type WriteOperation, writeError } from './operations.js'
import type { PendingOperations } from './pending-operations.js'
import { type QueryKind, readQueryResults } from './read-requests.js'
import { isLongPoll, type SentRequest, type SentRequests } from './sent-requests.js'

type FailureStatus = Exclude<ReplyStatus, typeof ReplyStatus.done>
/** A move is no refusal, because the reply may still have results for the other shards. */
type RefusalStatus = Exclude<FailureStatus, typeof ReplyStatus.moved>

/** Describes each refusal in error messages, where it follows "node <id>". */
const failureDescriptions: Readonly<Record<RefusalStatus, string>> = {
  [ReplyStatus.notLeader]: 'is not the leader',
  [ReplyStatus.lost]: 'lost its leadership',
  [ReplyStatus.stopped]: 'no longer serves the group',
  [ReplyStatus.wrongGroup]: 'does not host the group',
  [ReplyStatus.overloaded]: 'is overloaded',
  [ReplyStatus.malformed]: 'refused the request',
  [ReplyStatus.compacted]: 'has compacted the requested history',
  [ReplyStatus.notAllowed]: 'denied permission',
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
  CommandStatus.guarded,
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
  /** Called when a guard has refused a write. It resolves if the write may be sent again. */
  readonly onGuarded: (guard: IndexGuard) => Promise<void>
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

  receive(requestId: number, status: ReplyStatus, body: Uint8Array, isBorrowed = false): void {
    const request = this.#sent.get(requestId)
    if (request === undefined) return
    // The request stays in flight until it times out, because an immediate retry would get the same reply.
    if (status > ReplyStatus.moved) throw new CorruptionError(`Unknown reply status ${status}`, 'MALFORMED')
    // Only a page is decoded into copies. Other results are views of the reply.
    const isPage = status === ReplyStatus.done && request.kind === RequestKind.scan
    const reader = new Reader(isBorrowed && !isPage ? copyOf(body) : body)
    if (status === ReplyStatus.done) this.#onSuccess(request, reader)
    else this.#onFailure(request, status, reader)
  }

  #onSuccess(request: SentRequest, reader: Reader): void {
    // A reply that does not match its request is treated as lost.
    if (!this.#acceptResults(request, reader)) return
    this.#end(request)
    confirmLeader(request)
  }

  /** Settles the operations that have a result, and retries the others. Returns false if the reply does not match. */
  #acceptResults(request: SentRequest, reader: Reader): boolean {
    const { operations, isLate } = request
    const nowMs = this.#options.runtime.nowMs()
    const replyBytes = reader.remaining
    const resultCount = this.#applyResults(request, reader, nowMs)
    if (resultCount === null) return false
    this.#adaptTimeouts(request, replyBytes, nowMs)
    // The remaining results did not fit in the reply. A late request has been retried already.
    if (resultCount < operations.length && !isLate) this.#options.retry(operations.slice(resultCount))
    return true
  }

  /** Returns the number of leading operations that had a result, or null if the reply does not match its request. */
  #applyResults(request: SentRequest, reader: Reader, nowMs: number): number | null {
    switch (request.kind) {
      case RequestKind.write:
        return this.#applyWriteResults(request, reader, nowMs)
      case RequestKind.time:
        request.route.recordLogTime(reader.varint(), nowMs)
        return 0
      default:
        return this.#applyQueryResults(request, reader, nowMs)
    }
  }

  #applyWriteResults(request: SentRequest, reader: Reader, nowMs: number): number | null {
    const { route, isLate } = request
    const writes = request.operations as readonly WriteOperation[]
    const { results, timeMs } = readResults(reader)
    route.recordWrite(writes.at(-1)!, request.bytesInFlight, nowMs - request.sentMs)
    if (results.length === 0 || results.length > writes.length) return null
    route.recordLogTime(timeMs, nowMs)
    // The router must know the new owners before a moved write is retried.
    if (!isLate && results.some(isMoved)) this.#recordOwners(newOwnersOf(writes, results))
    for (let at = 0; at < results.length; at++) {
      const result = results[at]!
      if (isLate && inconclusiveStatuses.has(result.status)) continue
      this.#applyWriteResult(writes[at]!, result, route, nowMs)
    }
    return results.length
  }

  #applyWriteResult(write: WriteOperation, result: CommandResult, route: GroupRoute, nowMs: number): void {
    if (isMoved(result)) {
      write.copies--
      return this.#retryMoved([write], route)
    }
    if (this.movingShards.size > 0) this.movingShards.delete(write.shard)
    if (isNoSpace(result)) return this.#failAll([write], new NoSpaceError(Buffer.from(result.body ?? []).toString()))
    if (result.status === CommandStatus.guarded) return this.#onGuarded(write, result)
    const mayStartOver =
      result.status === CommandStatus.again ||
      (result.status === CommandStatus.expired && this.#session.handleExpired(write, result))
    if (mayStartOver) this.#restartWrite(write, result)
    else this.#finishWrite(write, result, nowMs)
  }

  /** Sends a write that certainly had no effect again, with a new sequence number. */
  #restartWrite(write: WriteOperation, { status, version }: CommandResult): void {
    if (write.settled) return
    write.isBlocked = status === CommandStatus.again && version === lockedVersion
    this.#options.retry([this.#pending.renew(write)])
  }

  #onGuarded(write: WriteOperation, { revision, body }: CommandResult): void {
    if (write.settled) return
    const successor = this.#pending.renew(write)
    this.#options.onGuarded({ prefix: toLatin1(body ?? new Uint8Array(0)), revision }).then(
      () => this.#options.retry([successor]),
      (error: unknown) => this.#pending.fail(successor, error),
    )
  }

  #finishWrite(write: WriteOperation, result: CommandResult, nowMs: number): void {
    const { status, version, revision, body } = result
    const error = writeError(write, result)
    if (error !== null) this.#pending.fail(write, error)
    else if (this.#pending.settle(write, nowMs))
      write.resolve({ version, revision, absent: status === CommandStatus.absent, body })
  }

  #applyQueryResults({ operations, route, kind, target }: SentRequest, reader: Reader, nowMs: number): number | null {
    const { values, index } = readQueryResults(reader, kind as QueryKind, target)
    if (values.length === 0 || values.length > operations.length) return null
    for (let at = 0; at < values.length; at++) {
      const query = operations[at] as Exclude<Operation, WriteOperation>
      if (this.movingShards.size > 0) this.movingShards.delete(shardOfOperation(query) ?? -1)
      if (!this.#pending.settle(query, nowMs)) continue
      if (index !== null && query.onPosition !== undefined)
        reportPosition(query.onPosition, { group: route.group, index })
      query.resolve(values[at] as never)
    }
    return values.length
  }

  /** Gives other requests more time if this reply shows a slow link, on which retries would only add to the load. */
  #adaptTimeouts(request: SentRequest, replyBytes: number, nowMs: number): void {
    const { route, kind, isLate, sentMs } = request
    if (request.bytes >= largeMessageBytes) this.#sent.restartTimeoutsBehind(request)
    const isSlow = isLate || nowMs > request.expiresMs
    if (isLongPoll(kind)) {
      // The node delays this reply on purpose, so only a large one can have been held up by the link.
      if (isSlow && replyBytes >= largeMessageBytes) route.recordLatency(sentMs)
    } else if (isSlow || route.latencyMs > 0) {
      // Prompt replies count too while there is an estimate, so that it decays.
      route.recordLatency(sentMs)
    }
  }

  #onFailure(request: SentRequest, status: FailureStatus, reader: Reader): void {
    // The retry that is in flight decides the outcome.
    if (request.isLate) return
    const { route, target, operations } = request
    this.#end(request)
    if (definiteRejections.has(status)) discountCopies(operations)
    // These three concern only some keys, so they do not count against the node.
    if (status === ReplyStatus.moved) return this.#onMoved(request, reader)
    const cause = readCause(status, reader)
    if (cause === ReplyCause.unreadable) return this.#onUnreadable(operations, reader)
    if (cause === ReplyCause.locked) return this.#onLocked(operations, reader)

    const failure = describeCause(cause) ?? failureDescriptions[status]
    route.recordFailure(target, failure)
    this.#onRefusal(request, status, failure, reader)
  }

  /** Fails the operations that no retry can help. Otherwise it corrects the route, and retries them. */
  #onRefusal(request: SentRequest, status: RefusalStatus, failure: string, reader: Reader): void {
    const { route, target, operations } = request
    if (status === ReplyStatus.malformed) return this.#failAll(operations, malformedError(readRest(reader)))
    if (status === ReplyStatus.notAllowed) return this.#onNotAllowed(operations, reader)
    if (request.isStale) {
      // Any other replica can serve a stale read, and this refusal says nothing about the leader.
      route.avoid(target)
      return this.#options.retry(operations)
    }
    switch (status) {
      case ReplyStatus.compacted:
        return this.#failAll(operations, new HistoryMissingError(readOldest(reader)))
      case ReplyStatus.overloaded:
        // A node that has too many watches may serve other requests well, so only the watch backs off.
        if (request.kind === RequestKind.watch)
          return this.#failAll(operations, new OverloadedError(`Node ${target} ${failure}`))
        route.backOff()
        break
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
      default:
        status satisfies never
    }
    this.#options.retry(operations)
  }

  /** Fails the operations that the reply names. The others were refused only for sharing their request. */
  #onNotAllowed(operations: readonly Operation[], reader: Reader): void {
    const refused = readPartIndexes(reader)
    if (refused.length === 0) throw new CorruptionError('A "not allowed" reply names no operation', 'MALFORMED')
    const error = notAllowedError()
    for (const part of refused) if (part < operations.length) this.#pending.fail(operations[part]!, error)
    this.#options.retry(operations)
  }

  /** Marks the operations whose keys a transaction has locked, so that the others are sent without them. */
  #onLocked(operations: readonly Operation[], reader: Reader): void {
    for (const part of readPartIndexes(reader)) if (part < operations.length) operations[part]!.isBlocked = true
    this.#options.retry(operations)
  }

  /** Fails the operations that need a corrupt record of which there is no other copy, and retries the others. */
  #onUnreadable(operations: readonly Operation[], reader: Reader): void {
    const { error, part } = readUnreadable(reader)
    this.#failAll(part === undefined ? operations : operations.slice(part, part + 1), error)
    this.#options.retry(operations)
  }

  /** Handles a reply that says that the group does not own all shards of the request. */
  #onMoved(request: SentRequest, reader: Reader): void {
    const { route, operations, kind, isStale, target } = request
    const owners = readOwners(reader)
    this.#recordOwners(owners)
    const [first] = operations
    if (first !== undefined && shardOfOperation(first) === null) return this.#onGroupQueryMoved(first, owners, route)

    const moved = operations.filter((operation) => owners.has(shardOfOperation(operation)!))
    const rest = operations.filter((operation) => !owners.has(shardOfOperation(operation)!))
    // A group serves the other keys of a read in the same reply. Any other request had no effect.
    const hasResults = kind === RequestKind.read && rest.length > 0
    if (!hasResults) this.#options.retry(rest)
    else if (this.#acceptResults({ ...request, operations: rest }, reader)) confirmLeader(request)
    // The replica that served a stale read may be far behind the others.
    if (isStale) route.avoid(target)
    this.#retryMoved(moved, route)
  }

  /** A query of several shards, such as a scan, cannot follow one of them. Its caller must divide the shards again. */
  #onGroupQueryMoved(query: Operation, owners: ShardOwners, route: GroupRoute): void {
    if (query.settled) return
    const hasNewOwner = [...owners.keys()].some((shard) => this.#options.router.groupOf(shard) !== route.group)
    if (hasNewOwner) this.#pending.fail(query, new ShardsMovedError())
    else this.#retryLater([query])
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

  #failAll(operations: readonly Operation[], error: Error): void {
    for (const operation of operations) this.#pending.fail(operation, error)
  }

  /** Ends a request, and flushes the operations that may have been waiting for its capacity. A late one has none. */
  #end(request: SentRequest): void {
    this.#sent.end(request)
    if (!request.isLate && request.route.hasQueued) this.#options.scheduleFlush()
  }
}

/** Records that the node that has served a request leads its group. */
function confirmLeader({ route, target, isStale, isLate }: SentRequest): void {
  // Any replica serves a stale read.
  if (isStale) return
  // A late reply may come from the predecessor of the known leader.
  if (isLate && route.leader !== null) return
  route.confirm(target)
}

/** Records that one copy of each write was refused. */
function discountCopies(operations: readonly Operation[]): void {
  for (const operation of operations) if (operation.kind === 'write') operation.copies--
}

function isMoved({ status }: CommandResult): boolean {
  return status === CommandStatus.moved
}

function newOwnersOf(writes: readonly WriteOperation[], results: readonly CommandResult[]): ShardOwners {
  const owners = new Map<number, ShardOwner>()
  for (const [at, result] of results.entries())
    if (isMoved(result)) owners.set(writes[at]!.shard, { group: result.revision, epoch: result.version })
  return owners
}

function malformedError(reason: string): QuorateError {
  if (reason.startsWith(noSpacePrefix)) return new NoSpaceError(reason.slice(noSpacePrefix.length))
  return new QuorateError('REFUSED', `The group refused the request: ${reason}`, false)
}

function notAllowedError(): RefusedError {
  return new RefusedError(
    'NOT_ALLOWED',
    'This client has no permission for this operation: check `prefix` and `readOnly` of its entry in the `clients` option of the nodes (QUORATE_CLIENTS_FILE). Locks and queues need a prefix that covers their keys. Administration, checks, backups, exports without a prefix, restores and writes under "quorate/job/" need the credentials of a node',
  )
}

function readCause(status: ReplyStatus, reader: Reader): number | undefined {
  return statusesWithCause.has(status) && reader.remaining > 0 ? reader.u8() : undefined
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
