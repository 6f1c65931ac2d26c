/**
 * BackupService: a node's part in backups and restores that others run: it holds copies of the groups that it leads,
 * proposes the entries that cut and fill them, and sends what a group held at its cut.
 *
 * Invariants:
 * 1. Nothing is proposed that a state machine could refuse as malformed, and nothing but cuts and restores.
 * 2. A copy is held for one backup of one peer, and let go when that is over, fails, or is not heard of any more.
 * 3. A moment is sent as a snapshot is (src/snapshot/sender.ts): in checked portions, at most half of the time.
 */
import { CorruptionError, messageOf, UnavailableError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { Engine } from '../engine/engine.js'
import { isCutEntry, readCutEntry } from '../engine/kv/codec/barrier-entry.js'
import { CommandStatus, metaGroup, stampEntry } from '../engine/kv/codec/command.js'
import { isRestoreEntry, RestoreAction, readRestoreEntry } from '../engine/kv/codec/restore-entry.js'
import { shardOf } from '../engine/kv/sharding.js'
import { hasShard } from '../engine/machine/moves.js'
import { RestoreAnswer } from '../engine/machine/restoration.js'
import type { Ownership } from '../engine/service/kv-service.js'
import type { HeldState } from '../engine/snapshots.js'
import { decodeQuestion, encodeAnswer, LeaderMethod } from '../shard/leader-messages.js'
import { SnapshotErrorCode } from '../snapshot/messages.js'
import { type SnapshotCapture, SnapshotSender } from '../snapshot/sender.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { GroupMoment } from './group-snapshot.js'
import { MomentMethod } from './messages.js'

/** From the copy to the first question for the moment: a cut takes much less. */
const holdMs = 30_000
/** A writable that takes nothing for so long ends the backup. */
const idleMs = 600_000
const maxSessionMs = 7 * 86_400_000
const maxSessions = 1024
/** Of the log, applied in one turn of the event loop. */
const sliceBytes = 64 * 1024
/** How long this replica may take to hear of a cut that the group has. */
const catchUpMs = 5000
const catchUpPollMs = 5

export interface BackupServiceOptions {
  readonly messenger: MessengerFace
  readonly engine: Pick<Engine, 'host' | 'snapshots'>
  readonly ownership: Ownership
  readonly runtime: Runtime
  readonly chunkBytes: number
}

interface Hold {
  readonly state: HeldState
  readonly cancelTimer: Cancel
}

export class BackupService {
  readonly #options: BackupServiceOptions
  readonly #sender: SnapshotSender
  /** By peer and group. */
  readonly #holds = new Map<string, Hold>()
  #isClosed = false

  constructor(options: BackupServiceOptions) {
    this.#options = options
    const { messenger, runtime, chunkBytes } = options
    this.#sender = new SnapshotSender({
      ...{ messenger, runtime, chunkBytes, idleMs, maxSessionMs, maxSessions, methods: MomentMethod },
      capture: (group, index, peer) => this.#capture(`${peer} ${group}`, index),
    })
    messenger.handle(LeaderMethod.hold, ({ nodeId }, request) => this.#hold(nodeId, decodeQuestion(request).group))
    messenger.handle(LeaderMethod.propose, (_from, request) => this.#propose(request))
  }

  async #hold(peer: string, group: number): Promise<Uint8Array> {
    const { engine, runtime } = this.#options
    const replica = engine.host.replica(group)
    if (replica?.isCurrent !== true) return encodeAnswer({ isLeader: false, leader: replica?.leaderNode ?? '' })
    if (replica.machine.restoration.isOpen) return encodeAnswer({ isLeader: true, isDone: false, version: 0, index: 0 })
    const state = await engine.snapshots.hold(group).catch((cause: unknown) => {
      // On a full disk, say. It may have room later, or another node may lead.
      throw new UnavailableError(`no copy of group ${group}: ${messageOf(cause)}`, 'UNAVAILABLE', { cause })
    })
    const name = `${peer} ${group}`
    this.#take(name)?.close()
    if (this.#isClosed) {
      state.close()
      throw new UnavailableError('this node is closing')
    }
    const cancelTimer = runtime.schedule(holdMs, () => this.#take(name)?.close())
    this.#holds.set(name, { state, cancelTimer })
    return encodeAnswer({ isLeader: true, isDone: true, version: 0, index: state.index })
  }

  #take(name: string): HeldState | undefined {
    const hold = this.#holds.get(name)
    this.#holds.delete(name)
    hold?.cancelTimer()
    return hold?.state
  }

  #propose(request: Uint8Array): Promise<Uint8Array> {
    const { engine, ownership } = this.#options
    const { group, entry } = decodeQuestion(request)
    checkEntry(entry, group, ownership)
    const replica = engine.host.replica(group)
    // Only one that has applied its log knows its shards.
    if (replica?.isCurrent !== true)
      return Promise.resolve(encodeAnswer({ isLeader: false, leader: replica?.leaderNode ?? '' }))
    if (shardsOf(entry).some((shard) => !hasShard(replica, shard, ownership)))
      return Promise.resolve(encodeAnswer({ isLeader: true, isDone: false, version: RestoreAnswer.moved, index: 0 }))
    const own = Uint8Array.from(entry)
    stampEntry(own, replica.logTimeMs())
    return new Promise((resolve, reject) =>
      replica.propose(own, (results) => {
        const result = results?.[0]
        if (result === undefined) return reject(new UnavailableError(`group ${group} has not said what became of it`))
        const { status, version, revision: index } = result
        resolve(encodeAnswer({ isLeader: true, isDone: status === CommandStatus.ok, version, index }))
      }),
    )
  }

  /** The state at exactly this index, which was cut after the copy was made. */
  async #capture(name: string, index: number): Promise<SnapshotCapture> {
    const state = this.#take(name)
    if (state === undefined) throw noMoment('the copy for this backup is not held any more')
    const { replica, copy } = state
    const { group, core } = replica
    let moment: GroupMoment | null = null
    try {
      moment = await GroupMoment.open({ copy, group, runtime: this.#options.runtime })
      await this.#replay(state, moment, index)
      state.releaseLog()
      moment.finish()
      const { configuration, term } = core
      const opened = moment
      const close = () => {
        state.close()
        void opened.close()
      }
      return { index, term, configuration, read: (after, maxBytes) => opened.read(after, maxBytes), close }
    } catch (error) {
      state.close()
      await moment?.close()
      throw error
    }
  }

  async #replay({ replica }: HeldState, moment: GroupMoment, index: number): Promise<void> {
    const { runtime } = this.#options
    const endMs = runtime.nowMs() + catchUpMs
    while (replica.core.commitIndex < index) {
      if (replica.stopped || this.#isClosed || runtime.nowMs() >= endMs)
        throw noMoment(`the replica of group ${replica.group} does not come to its cut`)
      await pause(runtime, catchUpPollMs)
    }
    while (moment.index < index) {
      const entries = await replica.committed(moment.index + 1, index, sliceBytes)
      if (entries.length === 0) throw noMoment(`the log of group ${replica.group} was cut short meanwhile`)
      for (const entry of entries) moment.apply(entry)
      await pause(runtime, 0)
    }
    if (moment.index !== index) throw noMoment(`the copy of group ${replica.group} is later than the moment`)
  }

  /** Nothing is read from a copy any more. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const name of [...this.#holds.keys()]) this.#take(name)?.close()
    await this.#sender.close()
  }
}

/** Asking again would not help: it takes another copy, and another cut. */
function noMoment(why: string): UnavailableError {
  return new UnavailableError(why, SnapshotErrorCode.none)
}

/** The shards that an entry is to fill; none of a cut. */
function shardsOf(entry: Uint8Array): readonly number[] {
  if (isCutEntry(entry)) return []
  const step = readRestoreEntry(entry)
  return step.action === RestoreAction.put ? step.entries.map(({ shard }) => shard) : step.shards
}

/** Throws CorruptionError `MALFORMED` unless the entry may be proposed in this group. */
function checkEntry(entry: Uint8Array, group: number, ownership: Ownership): void {
  if (group === metaGroup || !(isCutEntry(entry) || isRestoreEntry(entry)))
    throw new CorruptionError(`group ${group} takes no such entry`, 'MALFORMED')
  if (isCutEntry(entry)) return void readCutEntry(entry)
  const step = readRestoreEntry(entry)
  if (shardsOf(entry).some((shard) => shard >= ownership.shards))
    throw new CorruptionError('a shard that there is not', 'MALFORMED')
  if (step.action !== RestoreAction.put) return
  if (step.entries.some(({ shard, entry: { key } }) => shardOf(key, ownership.shards) !== shard))
    throw new CorruptionError('a key that is not in its shard', 'MALFORMED')
}
