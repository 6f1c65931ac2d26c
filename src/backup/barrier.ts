/**
 * Fixes the point in time for a backup of a whole cluster, without relying on clocks.
 *
 * 1. The leader of each group makes a checkpoint of its state, and retains the log after it.
 * 2. A barrier entry is committed in each group's log. Everything before it belongs to the backup. From then on the
 *    group continues to write, but holds its responses (src/engine/machine/barriers.ts).
 * 3. When every group has its barrier, a second entry in each log releases the responses.
 * 4. A group's state at its barrier is its checkpoint plus the log up to the barrier. The writes that a transaction has
 *    prepared there are applied if any group has its commit record before its own barrier, and are dropped otherwise.
 * 5. The state is fetched while the cluster operates normally, and only after the leader has verified it. If one is
 *    corrupt, the procedure starts over.
 *
 * Why the backup is consistent: suppose that a read or write saw something after its group's barrier, and got its
 * response before another write began. That response was sent after step 2 had completed in every group, so the other
 * write also comes after the barrier of its own group.
 *
 * Invariants:
 * 1. The backup is valid only if every group's barrier was still open when step 3 ended it. A leader that has waited
 *    too long abandons its barrier, and the procedure then starts over.
 * 2. Every shard is in a group that has a barrier. A group that was created in the meantime may own a shard by now, so
 *    the procedure then starts over.
 * 3. Callers wait for two commits, or at worst until a leader abandons the barrier (src/engine/service/expiry.ts).
 */

import { UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { isTransient, jitter } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import { BarrierAction, barrierIdBytes, encodeBarrierEntry } from '../protocol/entries/barrier-entry.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { Leaders } from '../shard/leaders.js'
import type { ClusterContext } from '../shard/router.js'
import { RestoreInProgressError } from './backup.js'
import { RemoteBackupPart } from './remote-backup-part.js'

/** How long each leader has to make its checkpoint. That takes milliseconds, or longer on a busy disk. */
const holdTimeoutMs = 10_000
/** How long callers may have to wait for the barriers of all groups, in the first attempt and in later ones. */
const firstBarrierTimeoutMs = 400
const laterBarrierTimeoutMs = 1000
const maxRetryDelayMs = 500
/** If no attempt succeeds for this long, the cluster has a group without a leader. */
const retryTimeoutMs = 60_000

/** The index of a group's barrier, and the node that holds a checkpoint from before it. */
interface GroupBarrier {
  readonly group: number
  readonly node: NodeId
  readonly index: number
}

export interface BarrierOptions extends ClusterContext {
  /** Ensures that the router has the latest cluster map. */
  readonly refreshMap: (signal: AbortSignal) => Promise<unknown>
}

/** Places the barriers, retrying until an attempt is valid. Resolves to a reader for each group's part. */
export async function openBackupParts(options: BarrierOptions, signal: AbortSignal): Promise<RemoteBackupPart[]> {
  const leaders = new Leaders(options)
  const { runtime } = options
  const endMs = runtime.nowMs() + retryTimeoutMs
  for (let barrierTimeoutMs = firstBarrierTimeoutMs; ; barrierTimeoutMs = laterBarrierTimeoutMs) {
    const parts: RemoteBackupPart[] = []
    try {
      for (const barrier of await placeBarriers(leaders, options, barrierTimeoutMs, signal))
        parts.push(new RemoteBackupPart({ ...options, ...barrier }))
      await settleTransactions(parts, signal)
      for (const part of parts) await part.open(signal)
      await Promise.all(parts.map((part) => part.verified(signal)))
      return parts
    } catch (error) {
      for (const part of parts) part.close()
      signal.throwIfAborted()
      if (error instanceof RestoreInProgressError) throw error
      if (!isTransient(error, { idempotent: false }) || runtime.nowMs() >= endMs) throw error
      // Pause for a random time, because two concurrent backups may obstruct each other.
      await pause(runtime, jitter(runtime, maxRetryDelayMs, 0, 1), signal)
    }
  }
}

/**
 * A commit is sent only after the responses to all its prepares, and is forgotten only after the responses to all its
 * resolves. The barriers hold those responses, so a transaction is in the backup completely or not at all.
 */
async function settleTransactions(parts: readonly RemoteBackupPart[], signal: AbortSignal): Promise<void> {
  const unfinished = await Promise.all(parts.map((part) => part.settle(null, signal)))
  const committed = new Set(unfinished.flatMap((each) => each.committed))
  await Promise.all(
    unfinished.map(
      ({ prepared }, at) =>
        prepared.length > 0 &&
        parts[at]!.settle(
          prepared.filter((id) => committed.has(id)),
          signal,
        ),
    ),
  )
}

async function placeBarriers(
  leaders: Leaders,
  { runtime, router, refreshMap }: BarrierOptions,
  barrierTimeoutMs: number,
  signal: AbortSignal,
): Promise<GroupBarrier[]> {
  await refreshMap(signal)
  const { dataGroups } = router
  const holders = await Promise.all(
    dataGroups.map((group) => leaders.request({ group, method: LeaderMethod.hold, timeoutMs: holdTimeoutMs, signal })),
  )
  if (holders.some(({ isDone }) => !isDone)) throw new RestoreInProgressError()
  const id = runtime.randomBytes(barrierIdBytes)
  const propose = (action: BarrierAction, proposalSignal: AbortSignal) =>
    Promise.all(
      dataGroups.map(async (group) => {
        const entry = encodeBarrierEntry(action, id)
        const { isDone, index } = await leaders.request({
          group,
          method: LeaderMethod.propose,
          entry,
          timeoutMs: barrierTimeoutMs,
          signal: proposalSignal,
        })
        if (!isDone)
          throw new UnavailableError(
            `Group ${group} has the barrier of another backup, or has abandoned the barrier of this one`,
          )
        return index
      }),
    )
  using attempt = linkSignals([signal])
  try {
    const indexes = await propose(BarrierAction.begin, attempt.signal)
    await propose(BarrierAction.end, attempt.signal)
    await refreshMap(signal)
    if (router.dataGroups.join() !== dataGroups.join())
      throw new UnavailableError('The groups of the cluster changed while the backup was starting')
    return dataGroups.map((group, at) => ({ group, node: holders[at]!.node, index: indexes[at]! }))
  } catch (error) {
    // Release the held responses now. A leader that this request does not reach abandons the barrier by itself.
    attempt.abort()
    propose(BarrierAction.abandon, new AbortController().signal).catch(() => {})
    throw error
  }
}
