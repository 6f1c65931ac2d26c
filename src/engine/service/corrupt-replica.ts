/**
 * How the services treat a replica whose state is corrupt. Normally it serves nothing, and clients go to another
 * replica. The last copy serves what it can, and fails only the operations that need a corrupt record.
 */

import { toLatin1 } from '../../base/bytes.js'
import { type CommandInBatch, CommandType, readLeaseAction } from '../../protocol/entries/command.js'
import { partsOf, readStep } from '../../protocol/entries/commit-step.js'
import { LeaseAction } from '../../protocol/entries/expiry.js'
import { readTransaction } from '../../protocol/entries/transaction.js'
import { ReplyStatus } from '../../protocol/messages/kv-protocol.js'
import { encodeUnreadable, ReplyCause, type ReplyTo } from '../../protocol/messages/replies.js'
import type { KvMachine } from '../machine/kv-machine.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport } from '../served-replica.js'

/** Whether a replica runs, and its state may be used to respond to others. */
export function isServing({ stopped, corruption }: Pick<ServedReplica, 'stopped' | 'corruption'>): boolean {
  return !stopped && (!corruption || (corruption.isLastCopy && !corruption.isStuck))
}

/** Whether the state of a replica, apart from its corrupt records, is fit for a request. */
export function isFit({ corruption }: ServedReplica, isStaleRead: boolean): boolean {
  return !corruption || (corruption.isLastCopy && (isStaleRead ? !corruption.isLost : !corruption.isStuck))
}

/**
 * Replies to a request that had no effect because the state is corrupt. `part` is the position of the one operation in
 * the request that is affected.
 */
export function replyCorrupt({ corruption }: ServedReplica, reply: ReplyTo, part?: number): void {
  if (corruption?.isLastCopy) reply(ReplyStatus.stopped, encodeUnreadable(corruption.error, part))
  else reply(ReplyStatus.stopped, Uint8Array.of(ReplyCause.corrupt))
}

/**
 * Reads the values that the commands will need, and returns the position of the first command that needs a corrupt one,
 * or -1. An entry that cannot be applied would block all later writes of a group that has no other copy.
 */
export function findUnreadable(replica: ServedReplica, commands: readonly CommandInBatch[]): number {
  let part = 0
  const result = readOrReport(replica, () => {
    for (; part < commands.length; part++) readValuesOf(replica.machine, commands[part]!)
  })
  return result === null ? part : -1
}

function readValuesOf(machine: KvMachine, command: CommandInBatch): void {
  const { type, fence } = command
  if (fence !== undefined) machine.read(fence.key)
  if (type === CommandType.transaction) {
    const { compares, branches } = readTransaction(command.value!)
    for (const parts of [compares, ...branches]) for (const { key } of parts) machine.read(key)
  } else if (type === CommandType.step) {
    for (const { footprint } of partsOf(readStep(command.value!), command.shard))
      for (const { name } of [...footprint.reads, ...footprint.writes]) machine.prefetch(name)
  } else if (type !== CommandType.lease) machine.prefetch(command.keyText)
  else if (readLeaseAction(command.value!).action === LeaseAction.revoke)
    readLeaseValues(machine, command.shard, toLatin1(command.key))
}

/** Reads the values that the end of a lease deletes. */
export function readLeaseValues(machine: KvMachine, shard: number, id: string): void {
  for (const key of machine.expiries.lease(shard, id)?.keys ?? []) machine.read(Buffer.from(key, 'latin1'))
}
