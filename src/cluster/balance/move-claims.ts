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
import { pollUntil } from '../../base/retry.js'
import type { Cancel } from '../../base/runtime.js'
import { initialOwnership, OwnershipPhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import { CommandStatus, metaGroup } from '../../protocol/entries/command.js'
import { encodeMoveEntry, MoveAction } from '../../protocol/entries/move-entry.js'
import {
  decodeLeaderRequest,
  decodeLeaderResponse,
  encodeLeaderRequest,
  encodeLeaderResponse,
  LeaderMethod,
} from '../../shard/leader-messages.js'
import { askNode, notifyNode } from '../../transport/rpc/node-context.js'
import type { BalanceContext } from '../member-context.js'
import { MoveAborted, proposeStep, stepTimeoutMs } from './move-steps.js'

/** The longest delay that is added to each write when writes arrive faster than they can be sent. */
export const maxDelayMs = 256
const renewMs = 500
const claimMs = 5000
/** A frozen shard waits until the follower has applied the freeze, so one that lags more does not get that far. */
const maxLagMs = 500
const applyPollMs = 2

/** A move, as one replica of its source group sees it. */
export interface OfferedMove {
  readonly replica: Replica
  readonly shard: number
  readonly epoch: number
}

interface Claim extends OfferedMove {
  readonly untilMs: number
  readonly frozenUntilMs: number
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

/** What a claim asks of the other members. */
interface ClaimTerms {
  /** For how long they leave the move to its node. 0 withdraws the claim. */
  readonly forMs: number
  /** The target group if the shard is to be frozen, and otherwise 0. */
  readonly freezeFor: number
}

function encodeClaim(move: OfferedMove, { forMs, freezeFor }: ClaimTerms): Uint8Array {
  const writer = new Writer(32).varint(move.shard).varint(move.epoch).varint(writeDelayMs(move))
  return encodeLeaderRequest(move.replica.group, writer.varint(forMs).varint(freezeFor).finish())
}

function decodeClaim(request: Uint8Array, shards: number) {
  const { group, entry } = decodeLeaderRequest(request)
  const reader = new Reader(entry)
  const shard = reader.varint()
  const epoch = reader.varint()
  const delayMs = Math.min(reader.varint(), maxDelayMs)
  const forMs = Math.min(reader.varint(), claimMs)
  const freezeFor = reader.varint()
  reader.end()
  if (group === metaGroup || freezeFor === group || shard >= shards)
    throw new CorruptionError(`The claim of a move of shard ${shard} from group ${group} is not valid`, 'MALFORMED')
  return { group, shard, epoch, delayMs, forMs, freezeFor }
}

type MoveClaimsOptions = Pick<
  BalanceContext,
  'nodeId' | 'runtime' | 'messenger' | 'router' | 'engine' | 'host' | 'ownership'
>

export class MoveClaims {
  readonly #context: MoveClaimsOptions
  readonly #mover: Pick<ControlLoop, 'signal' | 'wake'>
  /** The claims of other nodes, by "group shard". */
  readonly #claims = new Map<string, Claim>()

  constructor(context: MoveClaimsOptions, mover: Pick<ControlLoop, 'signal' | 'wake'>) {
    this.#context = context
    this.#mover = mover
    context.messenger.handle(LeaderMethod.claim, (_from, request) => this.#serve(request))
  }

  /** Claims a move until cancelled. A leader's move that ends within the first interval sends nothing. */
  hold(move: OfferedMove): Cancel {
    const { runtime, engine } = this.#context
    let isAnnounced = false
    const loop = new ControlLoop(runtime, () => {
      if (this.#mover.signal.aborted || hasEnded(move)) return loop.close()
      isAnnounced = true
      if (engine.disk.fault === null) this.#announce(move, claimMs)
    })
    loop.start(renewMs)
    return () => {
      loop.close()
      if (isAnnounced || !move.replica.isCurrent) this.#announce(move, 0)
    }
  }

  #announce(move: OfferedMove, forMs: number): void {
    const { router, nodeId } = this.#context
    const payload = encodeClaim(move, { forMs, freezeFor: 0 })
    for (const node of router.membersOf(move.replica.group))
      if (node !== nodeId) inBackground(notifyNode(this.#context, node, LeaderMethod.claim, payload, claimMs))
  }

  /** Tells the leader the delay for writes. Rejects with UnavailableError unless this replica is close behind it. */
  catchUp(move: OfferedMove): Promise<void> {
    return this.#askLeader(move, 0, maxLagMs)
  }

  /** Has the leader freeze the shard, and resolves when this replica has applied that step. */
  freeze(move: OfferedMove, to: number): Promise<void> {
    return this.#askLeader(move, to, stepTimeoutMs)
  }

  /** Sends a claim to the leader, and waits up to `lagMs` until this replica has applied as much as the leader. */
  async #askLeader(move: OfferedMove, freezeFor: number, lagMs: number): Promise<void> {
    const { replica } = move
    const { runtime } = this.#context
    const payload = encodeClaim(move, { forMs: claimMs, freezeFor })
    const query = { method: LeaderMethod.claim, payload, decode: decodeLeaderResponse, timeoutMs: stepTimeoutMs }
    const { response } = await askNode(this.#context, replica.leaderNode, query)
    if (!response?.isLeader) throw new UnavailableError(`No leader of group ${replica.group} has confirmed a move`)
    if (!response.isDone) throw new MoveAborted()
    const polling = { runtime, delayMs: applyPollMs, timeoutMs: lagMs, signal: this.#mover.signal }
    if (!(await pollUntil(polling, () => replica.appliedIndex >= response.index)))
      throw new UnavailableError(`The replica of group ${replica.group} is too far behind to move a shard`, 'TIMEOUT')
  }

  async #serve(request: Uint8Array): Promise<Uint8Array> {
    const { host, ownership } = this.#context
    const { group, shard, epoch, delayMs, ...terms } = decodeClaim(request, ownership.shards)
    const replica = host.replica(group)
    if (replica === undefined) return encodeLeaderResponse({ isLeader: false, leader: '' })
    const move = { replica, shard, epoch }
    let isDone = !hasEnded(move)
    if (isDone) this.#record(move, delayMs, terms)
    if (!replica.isCurrent) return encodeLeaderResponse({ isLeader: false, leader: replica.leaderNode })
    if (isDone && terms.freezeFor !== 0) {
      const freeze = encodeMoveEntry(shard, epoch, { action: MoveAction.freeze, group: terms.freezeFor })
      isDone = (await proposeStep(replica, freeze)).status === CommandStatus.ok
    }
    return encodeLeaderResponse({ isLeader: true, isDone, version: epoch, index: replica.appliedIndex })
  }

  #record(move: OfferedMove, delayMs: number, { forMs, freezeFor }: ClaimTerms): void {
    const { replica, shard, epoch } = move
    const nowMs = this.#context.runtime.nowMs()
    const name = `${replica.group} ${shard}`
    const known = this.#claims.get(name)
    if (known !== undefined && known.epoch > epoch) return
    let frozenUntilMs = known?.epoch === epoch ? known.frozenUntilMs : 0
    if (freezeFor !== 0) frozenUntilMs ||= nowMs + stepTimeoutMs
    this.#claims.set(name, { ...move, untilMs: nowMs + forMs, frozenUntilMs })
    replica.machine.moves.delays.set(shard, delayMs)
    if (forMs === 0) this.#mover.wake()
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
