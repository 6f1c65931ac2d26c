/**
 * MoveSteps executes the steps of a shard move. Each step is an entry in the log of one of the two groups: it is
 * proposed directly in a group that this node leads, or sent to the leader of the other group. The steps, and why any
 * number of movers may execute them concurrently, are described in src/engine/machine/moves.ts.
 *
 * Invariant: while the source serves the shard, a step times out only if it makes no progress. Once the shard is frozen,
 * callers wait for each step, so its timeout is fixed.
 */

import { inBackground } from '../../base/background.js'
import { Writer } from '../../base/codec.js'
import { ControlLoop } from '../../base/control-loop.js'
import { QuorateError, UnavailableError } from '../../base/errors.js'
import type { Cancel } from '../../base/runtime.js'
import type { Replica } from '../../engine/replica.js'
import { type CommandResult, CommandStatus, stampEntry } from '../../protocol/entries/command.js'
import { encodeMoveEntry, MoveAction, type MoveStep } from '../../protocol/entries/move-entry.js'
import { encodeLeaderRequest, LeaderMethod } from '../../shard/leader-messages.js'
import { Leaders } from '../../shard/leaders.js'
import type { ClusterContext } from '../../shard/router.js'
import { slowestBytesPerMs } from '../../transport/rpc/bulk-window.js'
import { notifyNode } from '../../transport/rpc/node-context.js'
import type { BalanceContext } from '../member-context.js'
import type { MovePacer } from './move-pacer.js'

/** What the parts of the shard mover share. */
export interface MoveContext
  extends Pick<BalanceContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'refreshMap'> {
  readonly steps: MoveSteps
  readonly pacer: MovePacer
  /** Aborts when the mover is closed. */
  readonly signal: AbortSignal
}

/** How long the other group has for a step before the move is abandoned. */
export const stepTimeoutMs = 5000
/** A step that shows progress may take this many timeouts, and the time that its size needs on the slowest link. */
const maxTimeouts = 10
const keepAliveMs = 3000

/** Encodes what identifies a step, without its records. */
export function encodeStepId(shard: number, epoch: number, step: MoveStep): Uint8Array {
  return new Writer(32)
    .varint(shard)
    .varint(epoch)
    .u8(step.action)
    .varint('part' in step ? step.part : 0)
    .finish()
}

/** One of the two groups refused a step: the move has ended, or another leader has taken it over. */
export class MoveAborted extends Error {}

/** Rethrows only unexpected errors. After any other error, the next reconcile pass decides what is left to do. */
export function ignoreExpectedFailure(error: unknown): void {
  if (!(error instanceof MoveAborted || error instanceof QuorateError)) throw error
}

export class MoveSteps {
  readonly #context: ClusterContext
  readonly #leaders: Leaders
  readonly #signal: AbortSignal

  constructor(context: ClusterContext, signal: AbortSignal) {
    this.#context = context
    this.#leaders = new Leaders(context)
    this.#signal = signal
  }

  /** Commits a step in a group that this node leads, and returns the move's epoch. Throws MoveAborted if refused. */
  async commit(replica: Replica, shard: number, epoch: number, step: MoveStep): Promise<number> {
    const { status, version } = await proposeStep(replica, encodeMoveEntry(shard, epoch, step))
    if (status !== CommandStatus.ok) throw new MoveAborted()
    return version
  }

  /** Sends a step to another group. Resolves to null if it was executed, and otherwise to the `MoveRefusal`. */
  async request(
    group: number,
    shard: number,
    epoch: number,
    step: MoveStep,
    { timeoutMs = stepTimeoutMs, isFrozen = true } = {},
  ): Promise<number | null> {
    const entry = encodeMoveEntry(shard, epoch, step)
    const signal = this.#signal
    const maxTotalMs = maxTimeouts * timeoutMs + entry.length / slowestBytesPerMs
    const { isDone, index } = await this.#leaders.request({
      group,
      method: LeaderMethod.move,
      entry,
      timeoutMs,
      signal,
      progress: isFrozen
        ? undefined
        : { method: LeaderMethod.pending, entry: encodeStepId(shard, epoch, step), maxTotalMs },
    })
    return isDone ? null : index
  }

  /** Keeps a group from refusing an arriving shard while its source reads, verifies or pauses, until cancelled. */
  keepAlive(group: number, shard: number, epoch: number): Cancel {
    const { runtime, router } = this.#context
    const payload = encodeLeaderRequest(group, encodeStepId(shard, epoch, { action: MoveAction.offer, group }))
    const loop = new ControlLoop(runtime, () => {
      if (this.#signal.aborted) return loop.close()
      for (const node of router.membersOf(group))
        inBackground(notifyNode(this.#context, node, LeaderMethod.pending, payload, keepAliveMs))
    })
    loop.start(keepAliveMs)
    return () => loop.close()
  }

  /** Asks a group for the epoch of the latest move of a shard that it knows of. */
  async epochIn(group: number, shard: number): Promise<number> {
    const entry = new Writer(8).varint(shard).finish()
    const signal = this.#signal
    const { version } = await this.#leaders.request({
      group,
      method: LeaderMethod.inspect,
      entry,
      timeoutMs: stepTimeoutMs,
      signal,
    })
    return version
  }
}

/** Proposes a step in a group that this node leads. Rejects with UnavailableError if its outcome is unknown. */
export async function proposeStep(replica: Replica, entry: Uint8Array): Promise<CommandResult> {
  stampEntry(entry, replica.logTimeMs())
  const result = await new Promise<CommandResult | undefined>((resolve) =>
    replica.propose(entry, (results) => resolve(results?.[0])),
  )
  if (result === undefined) throw new UnavailableError(`Group ${replica.group} did not confirm a step of a shard move`)
  // A move links cause and effect across two groups, so it must not straddle the barrier of a point-in-time read or
  // backup (engine/machine/barriers.ts).
  const { barriers } = replica.machine
  if (!barriers.isHolding) return result
  const isLost = await new Promise<boolean>((resolve) => barriers.hold(resolve))
  if (isLost) throw new UnavailableError(`Group ${replica.group} changed its leader during a step of a shard move`)
  return result
}
