/**
 * MoveClaims lets a shard move outlast elections in its source group. On slow disks they can come faster than a shard
 * can be copied. Every replica applies the same writes, so the one that started a move goes on as a follower. It claims
 * the move at the other members, and their leader throttles and freezes the shard for it.
 *
 * Invariants:
 * 1. A claim only makes a leader wait. Safety rests on the epochs of the steps (engine/machine/moves.ts).
 * 2. A claim ends with its move, or soon after its node has stopped, lost contact or become unable to write.
 * 3. A leader leaves a frozen shard waiting only if it was asked to freeze it, and only for the time of one step.
 */

import { inBackground } from '../../base/background.js'
import { Reader, Writer } from '../../base/codec.js'
import { ControlLoop } from '../../base/control-loop.js'
import { CorruptionError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { pollUntil } from '../../base/retry.js'
import type { Cancel } from '../../base/runtime.js'
import { initialOwnership, OwnershipPhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import { CommandStatus, metaGroup } from '../../kv/codec/command.js'
import { encodeMoveEntry, MoveAction } from '../../kv/codec/move-entry.js'
import {
  decodeLeaderRequest,
  encodeLeaderRequest,
  encodeLeaderResponse,
  LeaderMethod,
} from '../../shard/leader-messages.js'
import { Leaders } from '../../shard/leaders.js'
import { notifyNode } from '../../transport/rpc/node-context.js'
import type { BalanceContext } from '../member-context.js'
import { MoveAborted, proposeStep, stepTimeoutMs } from './move-steps.js'

/** The longest delay that is added to each write when writes arrive faster than they can be sent. */
export const maxDelayMs = 256
const renewMs = 500
const claimMs = 5000
const applyPollMs = 2

/** A move, as one replica of its source group sees it. */
export interface OfferedMove {
  readonly replica: Replica
  readonly shard: number
  readonly epoch: number
}

interface Claim extends OfferedMove {
  untilMs: number
  frozenUntilMs: number
}

/** Whether the replica has stopped, or knows that the move was completed, undone or replaced by a later one. */
export function hasEnded({ replica, shard, epoch }: OfferedMove): boolean {
  if (!replica.isServing) return true
  const ownership = replica.machine.ownershipOf(shard) ?? initialOwnership
  if (ownership.epoch === epoch) return ownership.phase !== OwnershipPhase.leaving
  return Math.max(ownership.epoch, ownership.offered) > epoch
}

export function writeDelayMs({ replica, shard }: OfferedMove): number {
  return replica.machine.moves.delays.get(shard) ?? 0
}

/** `freezeFor` is the target group if the shard is to be frozen, and otherwise 0. */
function encodeClaim(move: OfferedMove, freezeFor: number): Uint8Array {
  return new Writer(32).varint(move.shard).varint(move.epoch).varint(writeDelayMs(move)).varint(freezeFor).finish()
}

export class MoveClaims {
  readonly #context: BalanceContext
  readonly #leaders: Leaders
  readonly #signal: AbortSignal
  /** The claims of other nodes, by "group shard". */
  readonly #claims = new Map<string, Claim>()

  constructor(context: BalanceContext, signal: AbortSignal) {
    this.#context = context
    this.#leaders = new Leaders(context)
    this.#signal = signal
    context.messenger.handle(LeaderMethod.claim, ({ nodeId }, request) => this.#serve(nodeId, request))
  }

  /** Claims a move until cancelled. A move that ends within the first interval sends nothing. */
  hold(move: OfferedMove): Cancel {
    const { runtime, router, nodeId, engine } = this.#context
    const { group } = move.replica
    const loop = new ControlLoop(runtime, () => {
      if (this.#signal.aborted || hasEnded(move)) return loop.close()
      if (engine.disk.fault !== null) return
      const payload = encodeLeaderRequest(group, encodeClaim(move, 0))
      for (const node of router.membersOf(group))
        if (node !== nodeId) inBackground(notifyNode(this.#context, node, LeaderMethod.claim, payload, claimMs))
    })
    loop.start(renewMs)
    return () => loop.close()
  }

  /** Tells the leader the delay for writes, and resolves when this replica has applied what the leader had. */
  catchUp(move: OfferedMove): Promise<void> {
    return this.#askLeader(move, 0)
  }

  /** Has the leader freeze the shard, and resolves when this replica has applied that step. */
  freeze(move: OfferedMove, to: number): Promise<void> {
    return this.#askLeader(move, to)
  }

  async #askLeader(move: OfferedMove, freezeFor: number): Promise<void> {
    const { replica } = move
    const { group } = replica
    const limits = { timeoutMs: stepTimeoutMs, signal: this.#signal }
    const entry = encodeClaim(move, freezeFor)
    const { isDone, index } = await this.#leaders.request({ group, method: LeaderMethod.claim, entry, ...limits })
    if (!isDone) throw new MoveAborted()
    const polling = { runtime: this.#context.runtime, delayMs: applyPollMs, ...limits }
    if (!(await pollUntil(polling, () => replica.appliedIndex >= index)))
      throw new UnavailableError(`The replica of group ${group} is too far behind to move a shard`, 'TIMEOUT')
  }

  async #serve(from: NodeId, request: Uint8Array): Promise<Uint8Array> {
    const { host, nodeId, ownership } = this.#context
    const { group, entry } = decodeLeaderRequest(request)
    const reader = new Reader(entry)
    const [shard, epoch, delayMs, freezeFor] = [reader.varint(), reader.varint(), reader.varint(), reader.varint()]
    reader.end()
    if (group === metaGroup || freezeFor === group || shard >= ownership.shards || epoch === 0 || delayMs > maxDelayMs)
      throw new CorruptionError(`The claim of a move of shard ${shard} from group ${group} is not valid`, 'MALFORMED')
    const replica = host.replica(group)
    if (replica === undefined) return encodeLeaderResponse({ isLeader: false, leader: '' })
    const move = { replica, shard, epoch }
    let isDone = !hasEnded(move)
    if (isDone && from !== nodeId) this.#record(move, delayMs, freezeFor !== 0)
    if (!replica.isCurrent) return encodeLeaderResponse({ isLeader: false, leader: replica.leaderNode })
    if (isDone && freezeFor !== 0) {
      const freeze = encodeMoveEntry(shard, epoch, { action: MoveAction.freeze, group: freezeFor })
      isDone = (await proposeStep(replica, freeze)).status === CommandStatus.ok
    }
    return encodeLeaderResponse({ isLeader: true, isDone, version: epoch, index: replica.appliedIndex })
  }

  #record(move: OfferedMove, delayMs: number, isFreeze: boolean): void {
    const { replica, shard, epoch } = move
    const nowMs = this.#context.runtime.nowMs()
    const name = `${replica.group} ${shard}`
    const known = this.#claims.get(name)
    const claim = known?.epoch === epoch ? known : { ...move, untilMs: 0, frozenUntilMs: 0 }
    this.#claims.set(name, claim)
    claim.untilMs = nowMs + claimMs
    if (isFreeze) claim.frozenUntilMs ||= nowMs + stepTimeoutMs
    claim.replica.machine.moves.delays.set(shard, delayMs)
  }

  /** Forgets the claims that have ended, and lifts their delays. */
  expire(): void {
    const nowMs = this.#context.runtime.nowMs()
    for (const [name, claim] of this.#claims) {
      if (nowMs < claim.untilMs && !hasEnded(claim)) continue
      this.#claims.delete(name)
      claim.replica.machine.moves.delays.delete(claim.shard)
    }
  }

  /** Returns the shards that other nodes are moving out of a group. */
  shardsOf(group: number): number[] {
    return [...this.#claims.values()].filter(({ replica }) => replica.group === group).map(({ shard }) => shard)
  }

  /** Whether another node has just had a shard frozen, and is about to install it. */
  isHandingOver(group: number, shard: number): boolean {
    return this.#context.runtime.nowMs() < (this.#claims.get(`${group} ${shard}`)?.frozenUntilMs ?? 0)
  }
}
