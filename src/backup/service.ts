/**
 * BackupService serves the requests of backups and restores, which any node or client may run. It holds checkpoints of
 * the groups that this node leads, proposes barrier and restore entries, and sends a group's state at its barrier.
 *
 * Invariants:
 * 1. It proposes only barrier and restore entries, and none that a state machine could reject as malformed.
 * 2. A checkpoint is held for one backup of one peer. It is released when that backup finishes, fails or goes silent.
 * 3. A group snapshot is sent like a Raft snapshot (src/snapshot/sender.ts): in checksummed chunks, using at most half
 *    of the time.
 */
import { inBackground } from '../base/background.js'
import { CorruptionError, messageOf, UnavailableError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { Engine } from '../engine/engine.js'
import { verifiedReads } from '../engine/integrity/verified-reads.js'
import { isBarrierEntry, readBarrierEntry } from '../engine/kv/codec/barrier-entry.js'
import { CommandStatus, metaGroup, stampEntry } from '../engine/kv/codec/command.js'
import { isRestoreEntry, RestoreAction, readRestoreEntry } from '../engine/kv/codec/restore-entry.js'
import { shardOf } from '../engine/kv/sharding.js'
import { hasShard } from '../engine/machine/moves.js'
import { RestoreOutcome } from '../engine/machine/restoration.js'
import { isFit } from '../engine/service/corrupt-replica.js'
import type { Ownership } from '../engine/service/kv-service.js'
import type { HeldState } from '../engine/snapshots.js'
import { decodeLeaderRequest, encodeLeaderResponse, LeaderMethod } from '../shard/leader-messages.js'
import { SnapshotErrorCode } from '../snapshot/messages.js'
import { type SnapshotCapture, SnapshotSender } from '../snapshot/sender.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { GroupSnapshot } from './group-snapshot.js'
import { BackupMethod } from './messages.js'

/** How long a checkpoint is held until the first request for its snapshot. Placing the barriers takes much less. */
const holdMs = 30_000
/** The backup fails if its writable accepts nothing for this long. */
const idleMs = 600_000
const maxSessionMs = 7 * 86_400_000
const maxSessions = 1024
/** The bytes of log entries that are replayed in one event loop tick. */
const sliceBytes = 64 * 1024
/** How long this replica may take to learn that the group has committed the barrier. */
const catchUpMs = 5000
const catchUpPollMs = 5
/**
 * For this long after the checkpoint, opening a snapshot waits for its verification. If opening fails, a backup of any
 * release starts again at another replica.
 */
const verificationWaitMs = 2000

export interface BackupServiceOptions {
  readonly messenger: MessengerFace
  readonly engine: Pick<Engine, 'host' | 'snapshots'>
  readonly ownership: Ownership
  readonly runtime: Runtime
  readonly chunkBytes: number
}

interface VerifiedState extends HeldState {
  /** Settles when the state has been verified. The records of a backup cannot be taken back once they are written. */
  readonly verified: Promise<void>
  readonly heldAtMs: number
}

interface Hold {
  readonly state: VerifiedState
  readonly cancelTimer: Cancel
}

export class BackupService {
  readonly #options: BackupServiceOptions
  readonly #sender: SnapshotSender
  /** The held checkpoints, by peer and group. */
  readonly #holds = new Map<string, Hold>()
  #isClosed = false

  constructor(options: BackupServiceOptions) {
    this.#options = options
    const { messenger, runtime, chunkBytes } = options
    this.#sender = new SnapshotSender({
      ...{ messenger, runtime, chunkBytes, idleMs, maxSessionMs, maxSessions, methods: BackupMethod },
      capture: (group, index, peer) => this.#capture(`${peer} ${group}`, index),
    })
    messenger.handle(LeaderMethod.hold, ({ nodeId }, request) => this.#hold(nodeId, decodeLeaderRequest(request).group))
    messenger.handle(LeaderMethod.propose, (_from, request) => this.#propose(request))
  }

  async #hold(peer: string, group: number): Promise<Uint8Array> {
    const { engine, runtime } = this.#options
    const replica = engine.host.replica(group)
    if (replica?.isCurrent !== true) return encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' })
    if (replica.machine.restoration.isOpen)
      return encodeLeaderResponse({ isLeader: true, isDone: false, version: 0, index: 0 })
    const state = await engine.snapshots.hold(group).catch((cause: unknown) => {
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
    this.#holds.set(name, { state: { ...state, verified, heldAtMs: runtime.nowMs() }, cancelTimer })
    return encodeLeaderResponse({ isLeader: true, isDone: true, version: 0, index: state.index })
  }

  #take(name: string): VerifiedState | undefined {
    const hold = this.#holds.get(name)
    this.#holds.delete(name)
    hold?.cancelTimer()
    return hold?.state
  }

  #propose(request: Uint8Array): Promise<Uint8Array> {
    const { engine, ownership } = this.#options
    const { group, entry } = decodeLeaderRequest(request)
    checkEntry(entry, group, ownership)
    const replica = engine.host.replica(group)
    // Only a leader that has applied its log knows which shards its group owns.
    if (replica?.isCurrent !== true)
      return Promise.resolve(encodeLeaderResponse({ isLeader: false, leader: replica?.leaderNode ?? '' }))
    if (shardsOf(entry).some((shard) => !hasShard(replica, shard, ownership)))
      return Promise.resolve(
        encodeLeaderResponse({ isLeader: true, isDone: false, version: RestoreOutcome.moved, index: 0 }),
      )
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

  /** Builds the state at exactly `index`, the position of a barrier that was placed after the checkpoint was made. */
  async #capture(name: string, index: number): Promise<SnapshotCapture> {
    const state = this.#take(name)
    if (state === undefined) throw snapshotUnavailable('The checkpoint for this backup is no longer held')
    const { runtime } = this.#options
    const { replica, checkpoint, verified, heldAtMs } = state
    const { group, core } = replica
    let snapshot: GroupSnapshot | null = null
    try {
      snapshot = await GroupSnapshot.open({ checkpoint, group, runtime })
      await this.#replay(state, snapshot, index)
      state.releaseLog()
      snapshot.finish()
      const { configuration, term } = core
      const opened = snapshot
      const close = () => {
        state.close()
        inBackground(opened.close())
      }
      const { read, ready } = verifiedReads({
        ...{ replica, runtime, verified },
        isAllowed: () => isFit(replica, false),
        read: (after, maxBytes) => opened.read(after, maxBytes),
      })
      await ready(Math.max(heldAtMs + verificationWaitMs - runtime.nowMs(), 0))
      return { index, term, configuration, read, close }
    } catch (error) {
      state.close()
      await snapshot?.close()
      if (!(error instanceof CorruptionError)) throw error
      replica.reportCorruption(error)
      throw replica.corruption?.isLastCopy ? error : snapshotUnavailable(error.message)
    }
  }

  async #replay({ replica }: HeldState, snapshot: GroupSnapshot, index: number): Promise<void> {
    const { runtime } = this.#options
    const endMs = runtime.nowMs() + catchUpMs
    while (replica.core.commitIndex < index) {
      if (replica.stopped || this.#isClosed || runtime.nowMs() >= endMs)
        throw snapshotUnavailable(
          `The replica of group ${replica.group} did not reach the backup barrier at index ${index}`,
        )
      await pause(runtime, catchUpPollMs)
    }
    while (snapshot.index < index) {
      const entries = await replica.readCommitted(snapshot.index + 1, index, sliceBytes)
      if (entries.length === 0)
        throw snapshotUnavailable(`The log of group ${replica.group} was compacted before the backup could read it`)
      for (const entry of entries) snapshot.apply(entry)
      await pause(runtime, 0)
    }
    if (snapshot.index !== index)
      throw snapshotUnavailable(
        `The checkpoint of group ${replica.group} is later than the backup barrier at index ${index}`,
      )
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
function snapshotUnavailable(message: string): UnavailableError {
  return new UnavailableError(message, SnapshotErrorCode.none)
}

/** Returns the shards that a restore entry affects. A barrier entry affects none. */
function shardsOf(entry: Uint8Array): readonly number[] {
  if (isBarrierEntry(entry)) return []
  const step = readRestoreEntry(entry)
  return step.action === RestoreAction.put ? step.entries.map(({ shard }) => shard) : step.shards
}

/** Throws CorruptionError `MALFORMED` unless the entry may be proposed in this group. */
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
  if (step.action !== RestoreAction.put) return
  if (step.entries.some(({ shard, entry: { key } }) => shardOf(key, ownership.shards) !== shard))
    throw new CorruptionError('The restore entry contains a key that is not in its shard', 'MALFORMED')
}
