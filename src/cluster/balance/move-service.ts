/**
 * The server side of shard moves: the leader of a group executes the steps that other leaders send to it, and reports
 * the state of a shard.
 */

import { Reader } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { checkMoveStep, hasShard, MoveRefusal } from '../../engine/machine/moves.js'
import { initialOwnership, OwnershipPhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import { type CommandResult, CommandStatus, metaGroup } from '../../protocol/entries/command.js'
import { MoveAction, readMoveEntry } from '../../protocol/entries/move-entry.js'
import { decodeLeaderRequest, encodeLeaderResponse, LeaderMethod } from '../../shard/leader-messages.js'
import type { BalanceContext } from '../member-context.js'
import { copyingStage } from './move-report.js'
import { encodeStepId, proposeStep } from './move-steps.js'

export interface MoveServiceOptions extends Pick<BalanceContext, 'messenger' | 'host' | 'ownership' | 'refreshMap'> {
  /** Requests a reconcile pass of the mover. */
  readonly wake: () => void
  /** Whether the mover is working on this shard of this group. */
  readonly isBusy: (group: number, shard: number) => boolean
  /** Called when the source of a move has shown that it is still driving it. */
  readonly onSourceAlive: (group: number, shard: number, epoch: number) => void
}

/** The steps that this node has proposed and that have no result yet, by `pendingKey`. */
type PendingSteps = Map<string, Promise<CommandResult>>

const pendingKey = (replica: Replica, stepId: Uint8Array) => `${replica.group} ${replica.core.term} ${stepId.join()}`

/** Registers the handlers of the requests. */
export function serveMoves(options: MoveServiceOptions): void {
  const pending: PendingSteps = new Map()
  options.messenger.handle(LeaderMethod.move, (_from, request) => executeStep(options, pending, request))
  options.messenger.handle(LeaderMethod.pending, (_from, request) => reportPending(options, pending, request))
  options.messenger.handle(LeaderMethod.inspect, (_from, request) => inspectShard(options, request))
}

/** Executes a step on behalf of another group's leader. */
async function executeStep(
  options: MoveServiceOptions,
  pending: PendingSteps,
  request: Uint8Array,
): Promise<Uint8Array> {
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
  const { phase, epoch, parts } = replica.machine.ownershipOf(step.shard) ?? initialOwnership
  // An earlier leader's entry has stored this part.
  if (step.action === MoveAction.fill && phase === OwnershipPhase.arriving && epoch === step.epoch && step.part < parts)
    return encodeLeaderResponse({ isLeader: true, isDone: true, version: epoch, index: 0 })
  // A repetition shares the entry of the original. Another entry would make a slow group slower.
  const key = pendingKey(replica, encodeStepId(step.shard, step.epoch, step))
  const result = pending.get(key) ?? proposeStep(replica, Uint8Array.from(entry)).finally(() => pending.delete(key))
  pending.set(key, result)
  const { status, version, revision } = await result
  return encodeLeaderResponse({ isLeader: true, isDone: status === CommandStatus.ok, version, index: revision })
}

/** Reports whether a step is waiting for its commit. It touches neither the log nor the disk, which may be slow. */
function reportPending(options: MoveServiceOptions, pending: PendingSteps, request: Uint8Array): Uint8Array {
  const { group, entry: stepId } = decodeLeaderRequest(request)
  const reader = new Reader(stepId)
  options.onSourceAlive(group, reader.varint(), reader.varint())
  const replica = options.host.replica(group)
  if (replica === undefined || replica.stopped || replica.core.role !== 'leader')
    return encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' })
  // A new leader first commits the entries of its predecessor, among which the step may be.
  const isPending = !replica.isCurrent || pending.has(pendingKey(replica, stepId))
  return encodeLeaderResponse({ isLeader: true, isDone: !isPending, version: 0, index: 0 })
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
