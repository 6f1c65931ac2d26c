/**
 * WriteService is the part of KvService that proposes batches of commands.
 *
 * Invariants:
 * 1. Nothing is proposed that the state machine could reject as malformed.
 * 2. Every proposal carries this leader's log time. The stamp is written in place, which is safe because the request's
 *    bytes are not shared.
 */

import { fromLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { describeOlderPeer } from '../../base/protocol.js'
import {
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
  checkBatch,
  isNoSpace,
  readBatch,
  stampEntry,
} from '../../protocol/entries/command.js'
import { partsOf, readStep, StepAction, StepMark, StepOutcome } from '../../protocol/entries/commit-step.js'
import { withLockedSums } from '../../protocol/keys/footprint.js'
import { ReplyStatus, type RequestHead, type ShardOwners, writeResults } from '../../protocol/messages/kv-protocol.js'
import { maxReplyBytes, noSpacePrefix, type ReplyTo } from '../../protocol/messages/replies.js'
import type { ServedReplica, WriteReply } from '../served-replica.js'
import { readOrReport, refuse } from '../served-replica.js'
import { type GroupSpace, SpaceGate, type SpaceRefusal } from '../space/space-gate.js'
import { toRefusal, withPlaceholders } from '../space/space-refusal.js'
import { type EndReservation, firstLock } from './contention.js'
import { findUnreadable, replyCorrupt } from './corrupt-replica.js'
import { QueueLengths } from './queue-lengths.js'
import { RangeCheck } from './range-check.js'
import type { ServiceContext } from './shard-gate.js'

export class WriteService {
  readonly #context: ServiceContext
  readonly #queueLengths: QueueLengths
  readonly #spaceGate: SpaceGate | undefined

  constructor(context: ServiceContext, space: GroupSpace | undefined) {
    this.#context = context
    this.#queueLengths = new QueueLengths(context)
    this.#spaceGate = space && new SpaceGate(context.runtime, context.ownership, space)
  }

  write(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const { ownership, limits, runtime, gate } = this.#context
    const { commands } = checkBatch(payload, ownership.shards, limits)
    // A client is refused when it opens, but one that was open before the upgrade would go on writing past the indexes.
    if (!commands[0]!.respectsGuards)
      return reply(ReplyStatus.malformed, Buffer.from(describeOlderPeer('this process')))
    if (gate.waitsForMove(replica, commands, head, () => this.write(replica, payload, head, reply))) return
    const owners = gate.ownersOf(replica, commands)
    if (owners !== null && !canApplyPartly(replica, commands, owners))
      return gate.redirect(replica, owners, head, reply)
    const unreadable = replica.isOnlyCopy ? findUnreadable(replica, commands) : -1
    if (unreadable >= 0) return replyCorrupt(replica, reply, unreadable)
    const { delays } = replica.machine.moves
    const delayMs = delays.size === 0 ? 0 : Math.max(...commands.map(({ shard }) => delays.get(shard) ?? 0))
    if (delayMs > 0) runtime.schedule(delayMs, () => this.#propose(replica, payload, commands, reply))
    else if (!this.#waitsForLocks(replica, payload, commands, reply)) this.#propose(replica, payload, commands, reply)
  }

  /**
   * Parks a batch until its keys are unlocked, and returns whether it did. A batch in which any command can proceed is
   * not parked: the state machine refuses the others, and their client sends them again separately.
   */
  #waitsForLocks(
    replica: ServedReplica,
    payload: Uint8Array,
    commands: readonly CommandInBatch[],
    reply: ReplyTo,
  ): boolean {
    const { locks } = replica.machine
    if (!readOrReport(replica, () => commands.every((command) => locks.findForCommand(command)))) return false
    this.#context.contention.awaitWritable(
      replica,
      commands.map((command) => locks.accessOf(command)),
      () => firstLock(commands, (command) => locks.findForCommand(command)),
      (endReservation) => this.#propose(replica, payload, commands, reply, endReservation),
    )
    return true
  }

  #propose(
    replica: ServedReplica,
    payload: Uint8Array,
    commands: readonly CommandInBatch[],
    reply: ReplyTo,
    endReservation?: EndReservation,
  ): void {
    const propose = (refusal: SpaceRefusal | null, end?: () => void) => {
      const finish: WriteReply = (results, failure) => {
        end?.()
        endReservation?.(!results?.some((result) => result.status === CommandStatus.again && !isNoSpace(result)))
        if (results === null) refuse(replica, failure!, reply)
        else this.#queueLengths.add(replica, commands, results, (all) => replyResults(replica, all, reply))
      }
      if (refusal === null) this.#append(replica, payload, commands, finish)
      else this.#appendWithout(replica, payload, commands, refusal, finish)
    }
    // A lease could expire while it waits behind large writes.
    if (this.#spaceGate === undefined || commands.every(isLeaseCommand)) propose(null)
    else this.#spaceGate.admit(replica, { commands, bytes: payload.length, propose })
  }

  #append(replica: ServedReplica, payload: Uint8Array, commands: readonly CommandInBatch[], reply: WriteReply): void {
    const contendedKeys = commands.some(isStep) ? this.#markSteps(replica, commands) : null
    stampEntry(payload, replica.logTimeMs())
    if (contendedKeys === null) return replica.propose(payload, reply)
    replica.propose(payload, (results, failure) =>
      reply(results && contendedKeys.map((name, at) => withContendedKey(results[at]!, name)), failure),
    )
  }

  /** Appends a batch without the commands for which there is no space. */
  #appendWithout(
    replica: ServedReplica,
    payload: Uint8Array,
    commands: readonly CommandInBatch[],
    { refused, message }: SpaceRefusal,
    reply: WriteReply,
  ): void {
    // A new leader that has not applied its log would mistake a recent key for a new one.
    if (!replica.isCurrent) return reply(null, 'overloaded')
    const entry = withPlaceholders(payload, commands, refused)
    const body = Buffer.from(message)
    this.#append(replica, entry, readBatch(entry).commands, (results, failure) =>
      reply(
        results?.map((result, at) => (refused.has(commands[at]!) ? toRefusal(result, body) : result)) ?? null,
        failure,
      ),
    )
  }

  /** Marks the commit steps in place, right before they are proposed. Returns the key of each marked conflict. */
  #markSteps(replica: ServedReplica, commands: readonly CommandInBatch[]): (string | null)[] {
    const rangeCheck = new RangeCheck(replica, commands, this.#context.ownership.shards)
    return commands.map((command) => (isStep(command) ? this.#markStep(replica, command, rangeCheck) : null))
  }

  /**
   * Writes into a step what only the leader knows, so that all replicas refuse it alike: that it is meant for another
   * group, or conflicts with a reservation or a write to a range that it has scanned. Returns the contended key.
   */
  #markStep(replica: ServedReplica, command: CommandInBatch, rangeCheck: RangeCheck): string | null {
    const { machine, group } = replica
    const { ownership, contention } = this.#context
    const encoded = command.value!
    encoded[0] = StepMark.none
    const step = readStep(encoded)
    if (step.action !== StepAction.commit && step.action !== StepAction.prepare) return null
    const scanned = step.action === StepAction.commit ? step.scanned : undefined
    let isForeign = scanned !== undefined && scanned.group !== group
    let contendedKey: string | null = null
    for (const { shard, footprint } of partsOf(step, command.shard)) {
      // The state machine knows the owner of a shard only once the shard has moved.
      isForeign ||= machine.ownershipOf(shard) === null && ownership.groupOf(shard) !== group
      const access = step.action === StepAction.prepare ? withLockedSums(footprint) : footprint
      contendedKey ??= contention.findReserved(replica, access, step.ticket) ?? null
    }
    if (scanned !== undefined && !isForeign) contendedKey ??= rangeCheck.findChange(command, scanned.ranges)
    if (isForeign) encoded[0] = StepMark.foreign
    else if (contendedKey !== null) encoded[0] = StepMark.conflict
    return contendedKey
  }
}

function replyResults({ machine }: ServedReplica, results: readonly CommandResult[], reply: ReplyTo): void {
  if (results.every(isNoSpace))
    return reply(ReplyStatus.malformed, Buffer.concat([Buffer.from(noSpacePrefix), results[0]!.body!]))
  const writer = new Writer(results.length * 12 + 16)
  writeResults(writer, { results, timeMs: machine.timeMs }, maxReplyBytes)
  reply(ReplyStatus.done, writer.view())
}

/**
 * Whether to propose a batch although other groups own some of its shards. If the log records that these have moved,
 * the state machine refuses their commands individually, and the other commands need not be sent again.
 */
function canApplyPartly({ machine }: ServedReplica, commands: readonly CommandInBatch[], owners: ShardOwners): boolean {
  const hasOwnedShards = commands.some(({ shard }) => !owners.has(shard))
  return hasOwnedShards && [...owners.keys()].every((shard) => machine.ownershipOf(shard) !== null)
}

/** The result of a marked step is that of its first copy, which may have committed. */
function withContendedKey(result: CommandResult, name: string | null): CommandResult {
  const isConflict = result.status === CommandStatus.ok && result.version === StepOutcome.conflict
  return name && isConflict ? { ...result, body: fromLatin1(name) } : result
}

const isLeaseCommand = ({ type }: CommandInBatch): boolean => type === CommandType.lease
const isStep = ({ type }: CommandInBatch): boolean => type === CommandType.step
