/**
 * BackupService serves the requests of backups and restores, which any node or client may run. It holds checkpoints of
 * the groups that this node leads, proposes barrier and restore entries, and sends a group's state at its barrier.
 *
 * Invariants:
 * 1. It proposes only barrier and restore entries, and none that a state machine could reject as malformed.
 * 2. A checkpoint is held for one backup of one peer. It is released when that backup finishes, fails or goes silent.
 * 3. A backup part is sent like a Raft snapshot (src/snapshot/sender.ts): in checksummed chunks, using at most half
 *    of the time.
 * 4. A backup part that has prepared writes is not sent until they are settled.
 */

import { inBackground } from '../base/background.js'
import { CorruptionError, messageOf, RefusedError, UnavailableError } from '../base/errors.js'
import { pollUntil } from '../base/retry.js'
import type { Cancel } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { Engine } from '../engine/engine.js'
import { hasShard } from '../engine/machine/moves.js'
import type { HeldState } from '../engine/raft-snapshots.js'
import { isFit } from '../engine/service/corrupt-replica.js'
import { isRestoring } from '../engine/service/shard-gate.js'
import { checkSpace, type GroupSpace } from '../engine/space/space-gate.js'
import { isBarrierEntry, readBarrierEntry } from '../protocol/entries/barrier-entry.js'
import { CommandStatus, metaGroup, stampEntry } from '../protocol/entries/command.js'
import {
  isRestoreEntry,
  needsSpace,
  RestoreAction,
  RestoreOutcome,
  readRestoreEntry,
} from '../protocol/entries/restore-entry.js'
import { shardOf } from '../protocol/keys/sharding.js'
import type { Ownership } from '../protocol/messages/ownership.js'
import { decodeLeaderRequest, encodeLeaderResponse, LeaderMethod } from '../shard/leader-messages.js'
import type { ClusterContext } from '../shard/router.js'
import { RaftSnapshotErrorCode } from '../snapshot/messages.js'
import { type RaftSnapshotCapture, RaftSnapshotSender } from '../snapshot/sender.js'
import { verifiedReads } from '../snapshot/verified-reads.js'
import { GroupBackup } from './group-backup.js'
import { BackupMethod, decodeSettleRequest, encodeUnfinished, settleMethod } from './messages.js'

/** How long a checkpoint is held until the first request for its backup part. Placing the barriers takes much less. */
const holdMs = 30_000
/** The backup fails if its writable accepts nothing for this long. */
const idleMs = 600_000
const maxSessionMs = 7 * 86_400_000
const maxSessions = 1024
/** How long this replica may take to learn that the group has committed the barrier. */
const catchUpMs = 5000
const catchUpPollMs = 5
/**
 * For this long after the checkpoint, opening a backup part waits for its verification. If opening fails, a backup of
 * any release starts again at another replica.
 */
const verificationWaitMs = 2000

export interface BackupServiceOptions extends Pick<ClusterContext, 'runtime' | 'messenger' | 'router'> {
  readonly engine: Pick<Engine, 'host' | 'raftSnapshots'>
  readonly chunkBytes: number
  readonly space?: GroupSpace
}

interface VerifiedState extends HeldState {
  /** Settles when the state has been verified. The records of a backup cannot be taken back once they are written. */
  readonly verified: Promise<void>
  readonly heldAtMs: number
  /** The state at the barrier, once it has been requested. */
  backup?: Promise<GroupBackup>
}

interface Hold {
  readonly state: VerifiedState
  readonly cancelTimer: Cancel
}

export class BackupService {
  readonly #options: BackupServiceOptions
  readonly #sender: RaftSnapshotSender
  /** The held checkpoints, by peer and group. */
  readonly #holds = new Map<string, Hold>()
  #isClosed = false

  constructor(options: BackupServiceOptions) {
    this.#options = options
    const { messenger } = options
    this.#sender = new RaftSnapshotSender({
      ...options,
      idleMs,
      maxSessionMs,
      maxSessions,
      methods: BackupMethod,
      capture: (group, index, peer) => this.#capture(`${peer} ${group}`, index),
    })
    messenger.handle(LeaderMethod.hold, ({ nodeId }, request) => this.#hold(nodeId, decodeLeaderRequest(request).group))
    messenger.handle(LeaderMethod.propose, (_from, request) => this.#propose(request))
    messenger.handle(settleMethod, ({ nodeId }, request) => this.#settle(nodeId, request))
  }

  async #hold(peer: string, group: number): Promise<Uint8Array> {
    const { engine, runtime } = this.#options
    const replica = engine.host.replica(group)
    if (replica?.isCurrent !== true) return encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' })
    if (isRestoring(replica, this.#options.router.restore))
      return encodeLeaderResponse({ isLeader: true, isDone: false, version: 0, index: 0 })
    const state = await engine.raftSnapshots.hold(group).catch((cause: unknown) => {
      // The disk may be full, for example. The error is transient: space may be freed, or another node may become the
      // leader.
      throw new UnavailableError(`Could not make a checkpoint of group ${group}: ${messageOf(cause)}`, 'UNAVAILABLE', {
        cause,
      })
    })
    const name = `${peer} ${group}`
    this.#take(name)?.close()
    if (this.#isClosed) {
      state.close()
      throw new UnavailableError('This node is closing')
    }
    const cancelTimer = runtime.schedule(holdMs, () => this.#take(name)?.close())
    const verified = replica.verify('records')
    // The backup may fail before it asks for the result.
    verified.catch(() => {})
    const close = () => {
      state.close()
      inBackground(
        held.backup?.then(
          (backup) => backup.close(),
          () => {},
        ),
      )
    }
    const held: VerifiedState = { ...state, verified, heldAtMs: runtime.nowMs(), close }
    this.#holds.set(name, { state: held, cancelTimer })
    return encodeLeaderResponse({ isLeader: true, isDone: true, version: 0, index: state.index })
  }

  #take(name: string): VerifiedState | undefined {
    const hold = this.#holds.get(name)
    this.#holds.delete(name)
    hold?.cancelTimer()
    return hold?.state
  }

  #propose(request: Uint8Array): Promise<Uint8Array> {
    const { engine, router } = this.#options
    const { group, entry } = decodeLeaderRequest(request)
    checkEntry(entry, group, router)
    const replica = engine.host.replica(group)
    // Only a leader that has applied its log knows which shards its group owns.
    if (replica?.isCurrent !== true)
      return Promise.resolve(encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' }))
    if (shardsOf(entry).some((shard) => !hasShard(replica, shard, router)))
      return Promise.resolve(
        encodeLeaderResponse({ isLeader: true, isDone: false, version: RestoreOutcome.moved, index: 0 }),
      )
    if (needsSpace(entry)) checkSpace(this.#options.space, group)
    const stamped = Uint8Array.from(entry)
    stampEntry(stamped, replica.logTimeMs())
    return new Promise((resolve, reject) =>
      replica.propose(stamped, (results) => {
        const result = results?.[0]
        if (result === undefined)
          return reject(
            new UnavailableError(`Group ${group} did not report the outcome of the backup or restore entry`),
          )
        const { status, version, revision: index } = result
        resolve(encodeLeaderResponse({ isLeader: true, isDone: status === CommandStatus.ok, version, index }))
      }),
    )
  }

  async #settle(peer: string, request: Uint8Array): Promise<Uint8Array> {
    const { group, index, committed } = decodeSettleRequest(request)
    const name = `${peer} ${group}`
    const state = this.#holds.get(name)?.state
    if (state === undefined) throw notHeld()
    try {
      const backup = await this.#backupAt(state, index)
      if (this.#holds.get(name)?.state !== state) throw notHeld()
      const { shards } = this.#options.router
      if (committed !== null) backup.settle(shards, new Set(committed))
      return encodeUnfinished(backup.unfinished(shards))
    } catch (error) {
      throw explain(error, state)
    }
  }

  async #capture(name: string, index: number): Promise<RaftSnapshotCapture> {
    const state = this.#take(name)
    if (state === undefined) throw notHeld()
    const { runtime, router } = this.#options
    const { replica, verified, heldAtMs, close } = state
    try {
      const backup = await this.#backupAt(state, index)
      if (backup.unfinished(router.shards).prepared.length > 0)
        throw partUnavailable('Transactions are in progress, and only a release that has them can back them up')
      backup.finish()
      const { configuration, term } = replica.core
      const { read, ready } = verifiedReads({
        replica,
        runtime,
        verified,
        isAllowed: () => isFit(replica, false),
        read: (after, maxBytes) => backup.read(after, maxBytes),
      })
      await ready(Math.max(heldAtMs + verificationWaitMs - runtime.nowMs(), 0))
      return { index, term, configuration, read, close }
    } catch (error) {
      close()
      throw explain(error, state)
    }
  }

  /** Returns the state at exactly `index`, the position of a barrier that was placed after the checkpoint was made. */
  async #backupAt(state: VerifiedState, index: number): Promise<GroupBackup> {
    state.backup ??= this.#build(state, index)
    const backup = await state.backup
    if (backup.state.index !== index)
      throw partUnavailable(
        `The checkpoint of group ${state.replica.group} does not lead to the backup barrier at index ${index}`,
      )
    return backup
  }

  async #build(state: HeldState, index: number): Promise<GroupBackup> {
    const { checkpoint, replica } = state
    const backup = await GroupBackup.open({ checkpoint, group: replica.group, runtime: this.#options.runtime })
    try {
      await this.#replay(state, backup, index)
    } catch (error) {
      await backup.close()
      throw error
    }
    state.releaseLog()
    return backup
  }

  async #replay({ replica }: HeldState, backup: GroupBackup, index: number): Promise<void> {
    const { runtime } = this.#options
    const isOver = () => replica.core.commitIndex >= index || replica.stopped || this.#isClosed
    await pollUntil({ runtime, delayMs: catchUpPollMs, timeoutMs: catchUpMs }, isOver)
    if (replica.core.commitIndex < index)
      throw partUnavailable(`The replica of group ${replica.group} did not reach the backup barrier at index ${index}`)
    const isReached = await backup.state.advanceTo(index, {
      read: (...range) => replica.readCommitted(...range),
      pace: () => pause(runtime, 0),
    })
    if (!isReached)
      throw partUnavailable(`The log of group ${replica.group} was compacted before the backup could read it`)
  }

  /** Releases all checkpoints and stops reading from them. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const name of [...this.#holds.keys()]) this.#take(name)?.close()
    await this.#sender.close()
  }
}

/**
 * Creates the error for a failure that repeating the request cannot fix: the backup needs a new checkpoint and a new
 * barrier.
 */
function partUnavailable(message: string): UnavailableError {
  return new UnavailableError(message, RaftSnapshotErrorCode.none)
}

function notHeld(): UnavailableError {
  return partUnavailable('The checkpoint for this backup is no longer held')
}

/** Reports corruption. Unless this is the last copy, the backup can then start again at another replica. */
function explain(error: unknown, { replica }: HeldState): unknown {
  if (!(error instanceof CorruptionError)) return error
  replica.reportCorruption(error)
  return replica.corruption?.isLastCopy ? error : partUnavailable(error.message)
}

/** Returns the shards that a restore entry affects. A barrier entry affects none. */
function shardsOf(entry: Uint8Array): readonly number[] {
  if (isBarrierEntry(entry)) return []
  const step = readRestoreEntry(entry)
  return 'entries' in step ? step.entries.map(({ shard }) => shard) : step.shards
}

/**
 * Throws CorruptionError `MALFORMED` unless the entry may be proposed in this group, and RefusedError `WRONG_CLUSTER` if
 * the cluster waits for another backup.
 */
function checkEntry(entry: Uint8Array, group: number, ownership: Ownership): void {
  if (group === metaGroup || !(isBarrierEntry(entry) || isRestoreEntry(entry)))
    throw new CorruptionError(`Group ${group} does not accept this kind of entry`, 'MALFORMED')
  if (isBarrierEntry(entry)) return void readBarrierEntry(entry)
  const step = readRestoreEntry(entry)
  if (shardsOf(entry).some((shard) => shard >= ownership.shards))
    throw new CorruptionError(
      `The restore entry names a shard that does not exist; the store has ${ownership.shards} shards`,
      'MALFORMED',
    )
  const { restore } = ownership
  if (
    step.action === RestoreAction.begin &&
    restore?.isDone === false &&
    restore.backupId !== Buffer.from(step.id).toString('hex')
  )
    throw new RefusedError(
      'WRONG_CLUSTER',
      'The cluster was bootstrapped from another backup, and waits for it: restore that backup, or start again with empty data directories',
    )
  if (step.action !== RestoreAction.put) return
  if (step.entries.some(({ shard, entry: { key } }) => shardOf(key, ownership.shards) !== shard))
    throw new CorruptionError('The restore entry contains a key that is not in its shard', 'MALFORMED')
}
