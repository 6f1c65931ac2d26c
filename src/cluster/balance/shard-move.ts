/**
 * One move of one shard, started by the leader of the source group, which goes on if it is deposed (move-claims.ts):
 *
 * 1. The shard is copied while its group serves it. The records that were written meanwhile follow, in rounds, until
 *    few are left. If writes arrive faster than they can be sent, each write is delayed a little longer.
 * 2. The shard is frozen. Its readers and writers are redirected to the target group, which makes them wait.
 * 3. One log entry installs the remaining records, and the target group serves the shard.
 *
 * Invariant: a shard is copied from one replica, which tracks every record that changes after the move has started.
 */

import { CorruptionError } from '../../base/errors.js'
import { pollUntil, retry } from '../../base/retry.js'
import { MoveRefusal } from '../../engine/machine/moves.js'
import { RecordType, shardPrefix } from '../../engine/machine/records/records.js'
import { initialOwnership, OwnershipPhase } from '../../engine/machine/records/shard-ownership.js'
import type { Replica } from '../../engine/replica.js'
import type { ChangedKeys } from '../../engine/storage/state/state-store.js'
import { MoveAction, type MovedRecord, movedBytes } from '../../protocol/entries/move-entry.js'
import { assignmentOf } from '../../shard/map/cluster-map.js'
import { hasEnded, type MoveClaims, maxDelayMs, type OfferedMove, writeDelayMs } from './move-claims.js'
import { minPartBytes } from './move-pacer.js'
import type { MoveReport } from './move-report.js'
import { ignoreExpectedFailure, MoveAborted, type MoveContext } from './move-steps.js'

export interface ShardMoveContext extends MoveContext {
  readonly claims: MoveClaims
  /** Called when the target group did not respond to the announcement of a shard. */
  readonly onUnresponsive: (group: number, waitedMs: number) => void
  /** Called when a move has ended, with or without success. */
  readonly onEnded: (report: MoveReport) => void
}

/** The size of an entry that a frozen shard waits for. One large entry is faster than two small ones. */
const lastPartBytes = 256 * 1024
/** The shard is frozen when no more than this is left to send. */
const freezeThresholdBytes = 64 * 1024
/** From this write delay on, parts have the size of the final part, so that the move ends sooner. */
const largePartDelayMs = 8
/** If even the longest delay does not help, the shard is frozen once a round takes no longer than this. */
const maxFrozenMs = 2000
/** A move that waits for a group keeps the other shards of its source waiting. */
const maxRetryMs = 60_000
const arriveTimeoutMs = 1000
const stepPauseMs = 10
/** The moves of a group share a verification of its files for this long, because it reads those of all its shards. */
const verifiedForMs = 60_000

/** A move that the source group has offered, and its progress. */
interface Move extends OfferedMove {
  readonly context: ShardMoveContext
  readonly to: number
  readonly startedMs: number
  /** The keys that have been written since the move began, or since they were last taken. */
  readonly changed: ChangedKeys
  /** A follower that has not caught up with the writes by then leaves the move to the leader, which may be faster. */
  followerDeadlineMs: number
  nextPart: number
  sentBytes: number
  /** How long the shard was frozen. */
  heldMs: number
  isInstalled: boolean
}

/** Moves a shard from the group that `replica` leads to the group `to`. Rejects if the move is abandoned. */
export async function moveShard(context: ShardMoveContext, replica: Replica, shard: number, to: number): Promise<void> {
  const { runtime, steps, pacer } = context
  const { machine } = replica
  const startedMs = runtime.nowMs()
  const ownership = machine.ownershipOf(shard) ?? initialOwnership
  const epoch = await steps.commit(replica, shard, ownership.epoch, { action: MoveAction.offer, group: to })
  const changed = machine.exports.track(shard)
  const progress = { followerDeadlineMs: Infinity, nextPart: 0, sentBytes: 0, heldMs: 0, isInstalled: false }
  const move: Move = { context, replica, shard, to, epoch, startedMs, changed, ...progress }
  const stopKeepAlive = steps.keepAlive(to, shard, epoch)
  const endClaim = context.claims.hold(move)
  try {
    await announceArrival(move)
    await copyRecords(move)
    // Damage to a file may have hidden records from the copy, and the move would make their loss permanent.
    await replica.verify('files', verifiedForMs)
    await replica.verifyShard(shard)
    await machine.history.load()
    await context.refreshMap().catch(ignoreExpectedFailure)
    await pacer.handOver(() => handOver(move))
    // Another leader learns from the target group that it has the shard (move-cleanup.ts).
    if (replica.isCurrent) await steps.commit(replica, shard, epoch, { action: MoveAction.release })
  } catch (error) {
    // The other group refuses a step that it cannot read as `MALFORMED`.
    if (error instanceof CorruptionError && error.code === 'CORRUPTION') replica.reportCorruption(error)
    throw error
  } finally {
    stopKeepAlive()
    endClaim()
    machine.exports.untrack(changed)
    machine.moves.delays.delete(shard)
    context.onEnded(reportOf(move))
  }
}

/** Announces the shard to the target group. Waits while that group still purges records from an earlier ownership. */
async function announceArrival(move: Move): Promise<void> {
  const { context, shard, to, epoch } = move
  const { group } = move.replica
  const { runtime, steps, signal } = context
  await pollUntil({ runtime, delayMs: stepPauseMs, signal }, async () => {
    checkWanted(move)
    const startedMs = runtime.nowMs()
    const refusal = await steps
      .request(to, shard, epoch, { action: MoveAction.arrive, group }, { timeoutMs: arriveTimeoutMs, isFrozen: false })
      .catch((error: unknown) => {
        context.onUnresponsive(to, Math.max(arriveTimeoutMs, runtime.nowMs() - startedMs))
        throw error
      })
    if (refusal !== null && refusal !== MoveRefusal.unclean) throw new MoveAborted()
    return refusal === null
  })
}

/** Sends the shard's records in parts. The next part is read while the previous one commits. */
async function copyRecords(move: Move): Promise<void> {
  const { shard, to, changed } = move
  const { pacer } = move.context
  const { machine } = move.replica
  let records: MovedRecord[] = []
  let bytes = 0
  let sending = Promise.resolve()
  const sendNext = async (part: MovedRecord[]) => {
    await sending
    sending = pacer.part(to, sizeOf(part), () => sendIfWanted(move, part))
    // The promise is awaited after the next part has been read, and must not count as unhandled until then.
    sending.catch(() => {})
  }
  for await (const { key, record } of unchangedRecords(machine, shard, changed)) {
    const moved = machine.exports.movedRecord(key, record)
    records.push(moved)
    bytes += movedBytes(moved)
    if (bytes < pacer.partBytes(to)) continue
    await sendNext(records)
    records = []
    bytes = 0
  }
  if (records.length > 0) await sendNext(records)
  await sending
}

/** Catches up with the writes, freezes the shard, and installs it in the target group. */
async function handOver(move: Move): Promise<void> {
  const { replica, shard, to, epoch, changed } = move
  const { runtime, steps } = move.context
  const { machine } = replica
  const unsentKeys = await sendChanges(move)
  const frozenMs = runtime.nowMs()
  await freeze(move)
  // The shard cannot change from here on, so what is read now is complete.
  const state = machine.exports.metadata(shard)
  if (changed.isInvalidated || !replica.isServing) throw new MoveAborted()
  const remainingKeys = new Set([...unsentKeys, ...machine.exports.takeChanges(changed)])
  const remaining = [...remainingKeys]
    .map((key) => machine.exports.movedRecord(key))
    .concat(machine.exports.guards(shard))
  const [final = [], ...before] = batchesOf(remaining, lastPartBytes).reverse()
  for (const records of before) await sendPart(move, records, { isFrozen: true })

  const install = { action: MoveAction.install, part: move.nextPart, records: final, state }
  const refusal = await steps.request(to, shard, epoch, install)
  move.heldMs = runtime.nowMs() - frozenMs
  if (refusal !== null) throw new MoveAborted()
  move.sentBytes += sizeOf(final)
  move.isInstalled = true
}

/** Resolves when the shard is frozen in this replica, which then has all of its writes. */
async function freeze(move: Move): Promise<void> {
  const { context, replica, shard, to, epoch } = move
  await retryWhileWorthwhile(move, async () => {
    if (replica.isCurrent) await context.steps.commit(replica, shard, epoch, { action: MoveAction.freeze, group: to })
    else await context.claims.freeze(move, to)
  })
  if (hasEnded(move) || replica.machine.ownershipOf(shard)?.phase !== OwnershipPhase.leaving) throw new MoveAborted()
}

/** Sends changed records in rounds until few are left, and resolves to the keys that remain to be sent. */
async function sendChanges(move: Move): Promise<readonly string[]> {
  const { runtime, claims } = move.context
  move.followerDeadlineMs = runtime.nowMs() + Math.max(runtime.nowMs() - move.startedMs, maxRetryMs)
  let previousBytes = Number.POSITIVE_INFINITY
  for (;;) {
    await retryWhileWorthwhile(move, async () => {
      // A follower that lags would see few changes, and have the shard frozen too early.
      if (!move.replica.isCurrent) await claims.catchUp(move)
    })
    const startedMs = runtime.nowMs()
    const keys = move.replica.machine.exports.takeChanges(move.changed)
    const { roundBytes, rest } = await sendFullParts(move, keys)
    if (roundBytes <= freezeThresholdBytes) return keys
    if (rest.length > 0) await sendIfWanted(move, rest)
    if (roundBytes > previousBytes / 2) {
      const delayMs = writeDelayMs(move)
      // With large values the remainder may never become small. One wait for it is then no worse than the throttling.
      if (runtime.nowMs() - startedMs <= (delayMs < maxDelayMs ? delayMs : maxFrozenMs)) return []
      slowDownWrites(move)
    }
    previousBytes = roundBytes
  }
}

/** Sends the records of one round, except the `rest` that fills no part. `roundBytes` is the size of all of them. */
async function sendFullParts(
  move: Move,
  keys: readonly string[],
): Promise<{ roundBytes: number; rest: MovedRecord[] }> {
  const { replica, changed } = move
  let records: MovedRecord[] = []
  let partBytes = 0
  let roundBytes = 0
  for (const key of keys) {
    const moved = replica.machine.exports.movedRecord(key)
    records.push(moved)
    partBytes += movedBytes(moved)
    if (partBytes < (writeDelayMs(move) < largePartDelayMs ? minPartBytes : lastPartBytes)) continue
    roundBytes += partBytes
    const changedBefore = changed.keys.size
    await sendIfWanted(move, records)
    // Throttle during the round too, because otherwise each round could be longer than the one before.
    if (roundBytes > lastPartBytes && changed.keys.size - changedBefore >= records.length) slowDownWrites(move)
    records = []
    partBytes = 0
  }
  return { roundBytes: roundBytes + partBytes, rest: records }
}

/** Doubles the delay of each write to the shard, starting at one millisecond. */
function slowDownWrites(move: Move): void {
  const doubledMs = Math.max(2 * writeDelayMs(move), 1)
  move.replica.machine.moves.delays.set(move.shard, Math.min(doubledMs, maxDelayMs))
}

/** Until the shard is frozen, the map may redirect or cancel the move, and another leader may start it again. */
function checkWanted(move: Move): void {
  const { context, shard, to, changed } = move
  if (hasEnded(move) || changed.isInvalidated) throw new MoveAborted()
  if (!move.replica.isCurrent && !canFinishAsFollower(move)) throw new MoveAborted()
  if (assignmentOf(context.router.map, shard).target !== to) throw new MoveAborted()
}

/** A replica that is leaving its group stops receiving the writes. */
function canFinishAsFollower({ context, replica, followerDeadlineMs }: Move): boolean {
  const isStaying = context.router.membersOf(replica.group).includes(context.nodeId)
  return isStaying && context.runtime.nowMs() <= followerDeadlineMs
}

function sendIfWanted(move: Move, records: readonly MovedRecord[]): Promise<void> {
  return retryWhileWorthwhile(move, () => sendPart(move, records, { isFrozen: false }))
}

/** Retries a step while a group is unavailable, for as long as it would take to start the move again and get as far. */
function retryWhileWorthwhile(move: Move, step: () => Promise<void>): Promise<void> {
  const { runtime, signal } = move.context
  const timeoutMs = Math.min(runtime.nowMs() - move.startedMs, maxRetryMs)
  return retry({ runtime, signal, timeoutMs, delayMs: stepPauseMs, idempotent: true }, () => {
    checkWanted(move)
    return step()
  })
}

async function sendPart(move: Move, records: readonly MovedRecord[], options: { isFrozen: boolean }): Promise<void> {
  const { context, shard, to, epoch, nextPart: part } = move
  const refusal = await context.steps.request(to, shard, epoch, { action: MoveAction.fill, part, records }, options)
  if (refusal !== null) throw new MoveAborted()
  move.nextPart++
  move.sentBytes += sizeOf(records)
}

function reportOf(move: Move): MoveReport {
  const { context, replica, shard, to, epoch, startedMs, sentBytes: bytes, heldMs } = move
  const outcome = move.isInstalled ? 'moved' : 'given-up'
  const durationMs = context.runtime.nowMs() - startedMs
  const endedAtMs = Math.floor(context.runtime.wallClockMs())
  return { shard, from: replica.group, to, epoch, endedAtMs, outcome, bytes, durationMs, heldMs }
}

/**
 * Yields the records that have not changed since the move started; changed records are sent later anyway. A copy of all
 * records would never end while records are being appended.
 */
async function* unchangedRecords(machine: Replica['machine'], shard: number, changed: ChangedKeys) {
  for await (const each of machine.exports.records(shard)) {
    if (!changed.keys.has(each.key)) yield each
    else if (
      each.key.startsWith(shardPrefix(shard, RecordType.history)) &&
      machine.exports.movedRecord(each.key)[1] !== null
    ) {
      // This history block is new rather than trimmed. The history grows only at its end, and with every write, so the
      // remaining blocks are skipped without being read.
      for await (const later of machine.exports.records(shard, RecordType.history + 1))
        if (!changed.keys.has(later.key)) yield later
      return
    }
  }
}

const sizeOf = (records: readonly MovedRecord[]): number => records.reduce((sum, each) => sum + movedBytes(each), 0)

/** Splits records into batches of about `maxBytes`, one for each log entry. */
function batchesOf(records: readonly MovedRecord[], maxBytes: number): MovedRecord[][] {
  const all: MovedRecord[][] = []
  let bytes = maxBytes
  for (const each of records) {
    if (bytes >= maxBytes) {
      all.push([])
      bytes = 0
    }
    all.at(-1)!.push(each)
    bytes += movedBytes(each)
  }
  return all
}
