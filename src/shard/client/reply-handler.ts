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
import { queueMicrotask, type Runtime } from '../../base/runtime.js'
import { type CommandResult, CommandStatus } from '../../engine/kv/codec/command.js'
import {
  ReplyStatus,
  RequestKind,
  readOwners,
  readPlaces,
  readResults,
  type ShardOwner,
  type ShardOwners,
} from '../../engine/kv/codec/kv-protocol.js'
import { HistoryMissingError, readOldest } from '../../engine/kv/codec/watch-protocol.js'
import type { ReadPosition } from '../../engine/kv/kv.js'
import type { Router } from '../router.js'
import type { Attempt, Attempts } from './attempts.js'
import type { ClientSession } from './client-session.js'
import type { GroupRoute } from './group-route.js'
import { finishWrite, type Operation, ShardsMovedError, shardIn, type WriteOperation } from './operations.js'
import type { WaitingOperations } from './pending-operations.js'
import { readAnswers } from './read-requests.js'

/** What a node that gave such an answer is said to do, in errors. */
const troubles: Readonly<Record<Exclude<ReplyStatus, typeof ReplyStatus.done>, string>> = {
  [ReplyStatus.notLeader]: 'does not lead it',
  [ReplyStatus.lost]: 'stopped leading it',
  [ReplyStatus.stopped]: 'does not serve it any more',
  [ReplyStatus.wrongGroup]: 'does not have it',
  [ReplyStatus.overloaded]: 'is overloaded',
  [ReplyStatus.malformed]: 'refused the request',
  [ReplyStatus.compacted]: 'has forgotten what was asked for',
  [ReplyStatus.notAllowed]: 'does not allow it',
  [ReplyStatus.moved]: 'has handed a shard on',
}

/** What a group says of a write that it does not do, or not again: while it is being repeated that is no answer yet. */
const noAnswers: ReadonlySet<CommandStatus> = new Set([
  CommandStatus.again,
  CommandStatus.expired,
  CommandStatus.stale,
  CommandStatus.moved,
])
/** Answers to writes that say that nothing was done. */
const certainRefusals: ReadonlySet<ReplyStatus> = new Set([
  ReplyStatus.notLeader,
  ReplyStatus.overloaded,
  ReplyStatus.stopped,
  ReplyStatus.wrongGroup,
  ReplyStatus.moved,
])

/**
 * When a group that is taken for a shard's owner says that it is not, and names nobody later: it may not know it yet.
 */
const ownerPauseMs = 5

export interface ReplyHandlerOptions {
  readonly runtime: Runtime
  readonly router: Router
  readonly session: ClientSession
  readonly pending: WaitingOperations
  readonly attempts: Attempts
  /** Queues operations to be sent again. Settled operations are skipped. */
  readonly retry: (operations: readonly Operation[]) => void
  readonly scheduleFlush: () => void
  /** Called when a reply suggests that there is a newer cluster map. */
  readonly onMapStale: () => void
}

export class ReplyHandler {
  /** The shards that a group has reported as moved, and that no group has served since. */
  readonly movingShards = new Set<number>()
  readonly #options: ReplyHandlerOptions
  readonly #session: ClientSession
  readonly #pending: WaitingOperations
  readonly #attempts: Attempts

  constructor(options: ReplyHandlerOptions) {
    this.#options = options
    this.#session = options.session
    this.#pending = options.pending
    this.#attempts = options.attempts
  }

  receive(requestId: number, status: ReplyStatus, reader: Reader): void {
    const attempt = this.#attempts.get(requestId)
    if (attempt === undefined) return
    // It stays under way until its time is up: asked at once again, the node would answer the same.
    if (status > ReplyStatus.moved) throw new CorruptionError(`unknown reply status ${status}`, 'MALFORMED')
    if (status === ReplyStatus.done) return this.#finish(attempt, reader)
    if (attempt.isLate) return
    this.#end(attempt)
    const { route, target, operations } = attempt
    if (certainRefusals.has(status))
      for (const operation of operations) if (operation.kind === 'write') operation.copies--
    if (status === ReplyStatus.moved) return this.#onMoved(attempt, reader)
    route.note(target, troubles[status])
    if (attempt.isStale && status !== ReplyStatus.malformed && status !== ReplyStatus.notAllowed) {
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
        this.#options.onMapStale()
        break
      case ReplyStatus.overloaded:
        if (operations[0]?.kind === 'watch') {
          // It has too many watches, and may serve all else well: this one pauses by itself.
          this.#pending.fail(operations[0], new OverloadedError('the node has too many watches'))
          return
        }
        route.backOff()
        break
      case ReplyStatus.malformed: {
        const error = new QuorateError('REFUSED', `the group refused the request: ${readRest(reader)}`, false)
        for (const operation of operations) this.#pending.fail(operation, error)
        return
      }
      case ReplyStatus.notAllowed: {
        const error = new RefusedError('NOT_ALLOWED', 'this client has no right to that: see `clients` of the nodes')
        const refused = readPlaces(reader)
        if (refused.length === 0) throw new CorruptionError('nothing is refused', 'MALFORMED')
        for (const place of refused) if (place < operations.length) this.#pending.fail(operations[place]!, error)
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

  /** The group does not have all shards of a request. */
  #onMoved(attempt: Attempt, reader: Reader): void {
    const { router } = this.#options
    const { route, operations, kind, isStale, target } = attempt
    const owners = readOwners(reader)
    this.#learn(owners)
    const [first] = operations
    if (first !== undefined && shardIn(first) === null) {
      if (first.settled) return
      const isElsewhere = [...owners.keys()].some((shard) => router.groupOf(shard) !== route.group)
      if (isElsewhere) this.#pending.fail(first, new ShardsMovedError())
      else this.#retryLater(operations)
      return
    }
    const isOwned = (operation: Operation) => !owners.has(shardIn(operation)!)
    const rest = operations.filter(isOwned)
    if (kind === RequestKind.read && rest.length > 0) this.#finish({ ...attempt, operations: rest }, reader, true)
    else this.#options.retry(rest)
    // A replica may be far behind what others know.
    if (isStale) route.avoid(target)
    this.#retryMoved(
      operations.filter((operation) => !isOwned(operation)),
      route,
    )
  }

  #learn(owners: ShardOwners): void {
    for (const shard of owners.keys()) this.movingShards.add(shard)
    this.#options.router.learn(owners)
    this.#options.onMapStale()
  }

  /** Asks whoever has the shards of these now, as far as that is known. */
  #retryMoved(operations: readonly Operation[], from: GroupRoute): void {
    const known: Operation[] = []
    const unknown: Operation[] = []
    for (const operation of operations) {
      if (operation.settled) continue
      // What nobody can have done begins anew: nothing ties it to the group that it was meant for.
      const isUndone = operation.kind === 'write' && operation.copies === 0 && operation.birth > 0
      const next = isUndone ? this.#pending.renew(operation) : operation
      if (next.group === from.group) unknown.push(next)
      else known.push(next)
    }
    this.#options.retry(known)
    if (unknown.length > 0) this.#retryLater(unknown)
  }

  #retryLater(operations: readonly Operation[]): void {
    const { runtime } = this.#options
    runtime.schedule(ownerPauseMs * (0.5 + runtime.random()), () => this.#options.retry(operations))
  }

  /** `isPart`: of the operations that it was asked, and it has ended. */
  #finish(attempt: Attempt, reader: Reader, isPart = false): void {
    const { operations, route, kind, target, isLate } = attempt
    let answered = operations.length
    if (kind === RequestKind.time) {
      route.learnTime(reader.varint(), this.#options.runtime.nowMs())
    } else if (kind === RequestKind.write) {
      const { results, timeMs } = readResults(reader)
      answered = results.length
      if (answered === 0 || answered > operations.length) return
      route.learnTime(timeMs, this.#options.runtime.nowMs())
      if (!isLate && results.some(({ status }) => status === CommandStatus.moved))
        this.#learnFrom(operations as readonly WriteOperation[], results)
      for (let at = 0; at < answered; at++) {
        const operation = operations[at] as WriteOperation
        const result = results[at]!
        // The repetition may yet say more.
        if (isLate && noAnswers.has(result.status)) continue
        if (result.status === CommandStatus.moved) {
          operation.copies--
          this.#retryMoved([operation], route)
          continue
        }
        if (this.movingShards.size > 0) this.movingShards.delete(operation.shard)
        if (
          result.status === CommandStatus.again ||
          (result.status === CommandStatus.expired && this.#session.isUndone(operation, result))
        ) {
          if (operation.settled) continue
          this.#options.retry([this.#pending.renew(operation)])
        } else if (this.#pending.settle(operation)) finishWrite(operation, result)
      }
    } else {
      const { values, index } = readAnswers(reader, kind)
      answered = values.length
      if (answered === 0 || answered > operations.length) return
      for (let at = 0; at < answered; at++) {
        const operation = operations[at] as Exclude<Operation, WriteOperation>
        if (this.movingShards.size > 0) this.movingShards.delete(shardIn(operation) ?? -1)
        if (!this.#pending.settle(operation)) continue
        if (index !== null && operation.onPosition !== undefined)
          tellPosition(operation.onPosition, { group: route.group, index })
        operation.resolve(values[at] as never)
      }
    }
    if (isLate || route.paceMs > 0) route.learnPace(this.#options.runtime.nowMs() - attempt.sentMs)
    if (isLate) {
      this.#attempts.end(attempt)
      if (!route.hasLeader) route.confirm(target)
      return
    }
    // Large answers: the rest did not fit into the reply.
    if (answered < operations.length) this.#options.retry(operations)
    if (!isPart) this.#end(attempt)
    if (!attempt.isStale) route.confirm(target)
  }

  #learnFrom(operations: readonly WriteOperation[], results: readonly CommandResult[]): void {
    const owners = new Map<number, ShardOwner>()
    for (const [at, { status, version: epoch, revision: group }] of results.entries())
      if (status === CommandStatus.moved) owners.set(operations[at]!.shard, { group, epoch })
    this.#learn(owners)
  }

  /** The attempt is over, one way or another. */
  #end(attempt: Attempt): void {
    this.#attempts.end(attempt)
    if (attempt.route.waits) this.#options.scheduleFlush()
  }
}

function readRest(reader: Reader): string {
  return asBuffer(reader.raw(reader.remaining)).toString('utf8')
}

/** A caller's function: what it throws is the caller's to see, and must not keep others from their answers. */
function tellPosition(onPosition: (position: ReadPosition) => void, position: ReadPosition): void {
  try {
    onPosition(position)
  } catch (error) {
    queueMicrotask(() => {
      throw error
    })
  }
}
