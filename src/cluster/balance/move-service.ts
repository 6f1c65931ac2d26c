/**
 * The server side of shard moves: the leader of a group executes the steps that other leaders send to it, and reports
 * the state of a shard.
 */

import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { checkMoveStep, hasShard, MoveRefusal } from '../../engine/machine/moves.js'
import { initialOwnership } from '../../engine/machine/records/shard-ownership.js'
import { CommandStatus, metaGroup } from '../../kv/codec/command.js'
import { readMoveEntry } from '../../kv/codec/move-entry.js'
import { decodeLeaderRequest, encodeLeaderResponse, LeaderMethod } from '../../shard/leader-messages.js'
import type { BalanceContext } from '../member-context.js'
import { copyingStage } from './move-report.js'
import { proposeStep } from './move-steps.js'

export interface MoveServiceOptions extends BalanceContext {
  /** Requests a reconcile pass of the mover. */
  readonly wake: () => void
  /** Whether the mover is working on this shard of this group. */
  readonly isBusy: (group: number, shard: number) => boolean
}

/** Registers the handlers of both requests. */
export function serveMoves(options: MoveServiceOptions): void {
  options.messenger.handle(LeaderMethod.move, (_from, request) => executeStep(options, request))
  options.messenger.handle(LeaderMethod.inspect, (_from, request) => inspectShard(options, request))
}

/** Executes a step on behalf of another group's leader. */
async function executeStep(options: MoveServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { host, ownership } = options
  const { group, entry } = decodeLeaderRequest(request)
  const step = readMoveEntry(entry)
  checkMoveStep(step, ownership.shards)
  const replica = host.replica(group)
  if (group === metaGroup)
    throw new CorruptionError('Received a move step for the meta group, which cannot own shards', 'MALFORMED')
  if (replica?.isCurrent !== true) return encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' })
  // The log has no ownership record of a shard that the group has owned since the bootstrap.
  if (replica.machine.ownershipOf(step.shard) === null && hasShard(replica, step.shard, ownership))
    return encodeLeaderResponse({ isLeader: true, isDone: false, version: 0, index: MoveRefusal.outdated })
  const { status, version, revision } = await proposeStep(replica, Uint8Array.from(entry))
  return encodeLeaderResponse({ isLeader: true, isDone: status === CommandStatus.ok, version, index: revision })
}

/** Reports the epoch and stage of a shard. The caller may have just changed the map, so this also wakes the mover. */
async function inspectShard(options: MoveServiceOptions, request: Uint8Array): Promise<Uint8Array> {
  const { group, entry } = decodeLeaderRequest(request)
  const shard = new Reader(entry).varint()
  const replica = options.host.replica(group)
  if (replica?.isCurrent !== true) return encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' })
  await options.refreshMap()
  options.wake()
  const isReadable = await new Promise<boolean>((resolve) =>
    replica.awaitReadable((refusal) => resolve(refusal === null)),
  )
  if (!isReadable) return encodeLeaderResponse({ isLeader: false, leader: replica.leaderNode })
  const { epoch, phase } = replica.machine.ownershipOf(shard) ?? initialOwnership
  const isMoving = hasShard(replica, shard, options.ownership) && options.isBusy(group, shard)
  return encodeLeaderResponse({ isLeader: true, isDone: true, version: epoch, index: isMoving ? copyingStage : phase })
}
