/**
 * One moment of a whole cluster, without clocks.
 *
 * 1. The leader of each group makes a frozen copy of its state, and keeps the log after it.
 * 2. An entry is committed in each group's log: its cut. What is before it belongs to the moment. From then on the
 *    group goes on writing, and holds its answers (src/engine/machine/barriers.ts).
 * 3. When all groups have their cuts, a second entry in each ends the wait.
 * 4. What a group held at its cut is its copy and the log up to there, and is fetched while all goes on.
 *
 * Why that is one moment: say that a write or a read saw something after the cut of its group, and was answered before
 * another write began. Its answer came after step 2 was done everywhere, so the other write lies after the cut of its
 * own group as well.
 *
 * Invariants:
 * 1. The moment counts only if every group's cut was still open when step 3 ended it: a leader that has waited too long
 *    abandons it. Then all is done again.
 * 2. Every shard is in a group that was cut: a group that has begun since may have one by now, and then all is done
 *    again.
 * 3. Callers wait for two commits, and in the worst case for as long as a leader waits (src/engine/service/expiry.ts).
 */
import { UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { pause } from '../base/pacer.js'
import { isTransient } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { CutAction, cutIdBytes, encodeCutEntry } from '../engine/kv/codec/barrier-entry.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { Leaders, type LeadersOptions } from '../shard/leaders.js'
import { HalfRestoredError } from './group-snapshot.js'
import { RemoteMoment } from './remote-snapshot.js'

/** How long the leaders have for a copy, each: it takes milliseconds, and longer on a busy disk. */
const holdTimeoutMs = 10_000
/** How long callers may wait for the cuts of all groups: at first, and when that was not enough. */
const firstCutTimeoutMs = 400
const laterCutTimeoutMs = 1000
const longestPauseMs = 500
/** A cluster that shows no moment for so long has a group without a leader. */
const giveUpMs = 60_000

/** What the cut of one group is, and who has a copy from before it. */
interface GroupCut {
  readonly group: number
  readonly node: NodeId
  readonly index: number
}

export interface MomentOptions extends LeadersOptions {
  /** Makes sure that the router has the latest map. */
  readonly refreshMap: (signal: AbortSignal) => Promise<unknown>
}

/** Takes moments until one is whole; resolves to what fetches each group's part of it. */
export async function takeMoment(options: MomentOptions, signal: AbortSignal): Promise<RemoteMoment[]> {
  const leaders = new Leaders(options)
  const { runtime } = options
  const endMs = runtime.nowMs() + giveUpMs
  for (let cutTimeoutMs = firstCutTimeoutMs; ; cutTimeoutMs = laterCutTimeoutMs) {
    const moments: RemoteMoment[] = []
    try {
      for (const cut of await cutAll(leaders, options, cutTimeoutMs, signal)) {
        const moment = new RemoteMoment({ ...options, ...cut })
        moments.push(moment)
        await moment.open(signal)
      }
      return moments
    } catch (error) {
      for (const moment of moments) moment.close()
      signal.throwIfAborted()
      if (error instanceof HalfRestoredError) throw error
      if (!isTransient(error, { idempotent: false }) || runtime.nowMs() >= endMs) throw error
      // Two who take a moment at the same time may be in each other's way.
      await pause(runtime, runtime.random() * longestPauseMs, signal)
    }
  }
}

async function cutAll(
  leaders: Leaders,
  { runtime, router, refreshMap }: MomentOptions,
  cutTimeoutMs: number,
  signal: AbortSignal,
): Promise<GroupCut[]> {
  await refreshMap(signal)
  const { dataGroups } = router
  const holders = await Promise.all(
    dataGroups.map((group) => leaders.ask({ group, method: LeaderMethod.hold, timeoutMs: holdTimeoutMs, signal })),
  )
  if (holders.some(({ isDone }) => !isDone)) throw new HalfRestoredError()
  const id = runtime.randomBytes(cutIdBytes)
  const propose = (action: CutAction, until: AbortSignal) =>
    Promise.all(
      dataGroups.map(async (group) => {
        const entry = encodeCutEntry(action, id)
        const { isDone, index } = await leaders.ask({
          ...{ group, method: LeaderMethod.propose, entry, timeoutMs: cutTimeoutMs, signal: until },
        })
        if (!isDone) throw new UnavailableError(`group ${group} has another cut, or has given this one up`)
        return index
      }),
    )
  const attempt = linkSignals([signal])
  try {
    const indexes = await propose(CutAction.begin, attempt.signal)
    await propose(CutAction.end, attempt.signal)
    await refreshMap(signal)
    if (router.dataGroups.join() !== dataGroups.join()) throw new UnavailableError('the cluster has other groups now')
    return dataGroups.map((group, at) => ({ group, node: holders[at]!.node, index: indexes[at]! }))
  } catch (error) {
    // Nobody need wait any longer. What this does not reach its leader abandons by itself.
    attempt.abort()
    propose(CutAction.abandon, new AbortController().signal).catch(() => {})
    throw error
  } finally {
    attempt.release()
  }
}
