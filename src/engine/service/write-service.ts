/**
 * WriteService is the part of KvService that proposes batches of commands.
 *
 * Invariants:
 * 1. Nothing is proposed that the state machine could reject as malformed.
 * 2. Every proposal carries this leader's log time. The stamp is written in place, which is safe because the request's
 *    bytes are not shared.
 */

import { Writer } from '../../base/codec.js'
import { transactionProtocolVersion } from '../../base/protocol.js'
import { type CommandInBatch, CommandStatus, CommandType, checkBatch, stampEntry } from '../../kv/codec/command.js'
import { ReplyStatus, type RequestHead, writeResults } from '../../kv/codec/kv-protocol.js'
import { type EndReservation, firstLock } from './contention.js'
import { findUnreadable, readOrReport, replyCorrupt } from './corrupt-replica.js'
import { emptyBody, maxReplyBytes, type ReplyTo, refuse } from './replies.js'
import type { ServedReplica } from './served-replica.js'
import type { ServiceContext } from './shard-gate.js'

export class WriteService {
  readonly #context: ServiceContext

  constructor(context: ServiceContext) {
    this.#context = context
  }

  write(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo): void {
    const { ownership, limits, runtime } = this.#context
    const { commands } = checkBatch(payload, ownership.shards, limits)
    // The client may have learned of the cluster's new version before this node.
    if (ownership.protocolVersion < transactionProtocolVersion && commands.some(isStep))
      return reply(ReplyStatus.overloaded, emptyBody)
    if (this.#context.gate.waitsForMove(replica, commands, head, () => this.write(replica, payload, head, reply)))
      return
    const owners = this.#context.gate.ownersOf(replica, commands)
    if (owners !== null) {
      // If the log records that these shards have moved, the state machine refuses their commands individually, and the
      // other commands need not be sent again.
      const hasOwnedShards = commands.some(({ shard }) => !owners.has(shard))
      const isRecorded = [...owners.keys()].every((shard) => replica.machine.ownershipOf(shard) !== null)
      if (!hasOwnedShards || !isRecorded) return this.#context.gate.redirect(replica, owners, head, reply)
    }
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
    const { machine, group } = replica
    // The state machine knows the owner of a shard only once the shard has moved.
    const hasEverOwned = (shard: number) =>
      machine.ownershipOf(shard) !== null || this.#context.ownership.groupOf(shard) === group
    for (const command of commands) if (isStep(command)) this.#context.contention.mark(replica, command, hasEverOwned)
    stampEntry(payload, replica.logTimeMs())
    replica.propose(payload, (results, refusal) => {
      endReservation?.(!results?.some(({ status }) => status === CommandStatus.again))
      if (results === null) return refuse(replica, refusal!, reply)
      const writer = new Writer(results.length * 12 + 16)
      writeResults(writer, { results, timeMs: machine.timeMs }, maxReplyBytes)
      reply(ReplyStatus.done, writer.view())
    })
  }
}

const isStep = ({ type }: CommandInBatch): boolean => type === CommandType.step
