/** A replica's state in a memory database, and a random log with every kind of entry, for the tests of digests. */

import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { StateDigest } from '../../../src/engine/corruption/digest-messages.js'
import { digestState, type StateDigestOptions } from '../../../src/engine/corruption/state-digest.js'
import { readDeadline } from '../../../src/engine/machine/expiry-index.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { decodeRecord } from '../../../src/engine/machine/records/records.js'
import type { SessionRecord } from '../../../src/engine/machine/records/session-record.js'
import { initialOwnership, OwnershipPhase } from '../../../src/engine/machine/records/shard-ownership.js'
import { ReplayedState } from '../../../src/engine/replayed-state.js'
import { type Database, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { areaPrefix, readCurrentArea } from '../../../src/engine/storage/state/state-area.js'
import { captureState } from '../../../src/engine/storage/state/state-capture.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import { RecordBatch, verified } from '../../../src/engine/storage/state/stored-record.js'
import { BarrierAction, encodeBarrierEntry } from '../../../src/protocol/entries/barrier-entry.js'
import { CommandType, encodeGuardChange, encodeLeaseAction, stampEntry } from '../../../src/protocol/entries/command.js'
import { encodeStep, type PrepareStep, type Step, StepAction } from '../../../src/protocol/entries/commit-step.js'
import { encodeDowntimeEntry } from '../../../src/protocol/entries/downtime-entry.js'
import { LeaseAction } from '../../../src/protocol/entries/expiry.js'
import { type ExpiryItem, ExpiryKind, encodeExpiryEntry } from '../../../src/protocol/entries/expiry-entry.js'
import { encodeRetentionEntry, encodeRunEntry } from '../../../src/protocol/entries/history-entries.js'
import { encodeInteger } from '../../../src/protocol/entries/integer.js'
import { encodeMoveEntry, MoveAction, type MovedRecord } from '../../../src/protocol/entries/move-entry.js'
import { encodeRestoreEntry, RestoreAction } from '../../../src/protocol/entries/restore-entry.js'
import { encodeTransaction, StepKind } from '../../../src/protocol/entries/transaction.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { EntryKind } from '../../../src/raft/types.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { encodeCommands, type PartialCommand } from './machine-fixture.js'
import { stateOwner } from './state-owner.js'

export const digestShards = 4
const group = 1
const runtime = systemRuntime
const openDatabase = () => memoryDatabases()('state', { cacheBytes: 0, writeBufferBytes: 0 })

/** Records without their checksums, by their keys within the group's area. */
export type StoredRecords = Map<string, Uint8Array>

export class DigestedReplica {
  database!: Database
  store!: StateStore
  machine!: KvMachine
  readonly #log: Uint8Array[] = []

  static async open(): Promise<DigestedReplica> {
    const replica = new DigestedReplica()
    replica.database = await openDatabase()
    await replica.#load()
    return replica
  }

  async #load(): Promise<void> {
    this.store = new StateStore({
      database: this.database,
      group,
      runtime,
      decode: decodeRecord,
      cacheBytes: () => 1_000_000,
      flushBytes: 1_000_000_000,
      flushAfterMs: 1_000_000,
      owner: stateOwner(() => this.machine.saveShards()),
    })
    await this.store.open()
    this.machine = new KvMachine(this.store, { historyBytes: 2000, historyJoinBytes: 200 })
  }

  apply(data: Uint8Array): void {
    this.machine.apply(data)
    this.store.advance(this.#log.push(data))
  }

  async flush(): Promise<void> {
    this.store.flushSoon()
    await this.store.flushed()
  }

  async restart(): Promise<void> {
    await this.store.close()
    await this.#load()
  }

  /** Starts over with an empty database and a snapshot of the other replica, which must be at the same index. */
  async replaceWithSnapshotOf(other: DigestedReplica): Promise<void> {
    await other.flush()
    const { index, read } = captureState(other.database, group)
    await this.close()
    this.database = await openDatabase()
    await this.#load()
    await this.store.beginStaging()
    await this.store.stage((await read(null, Number.POSITIVE_INFINITY)).records)
    await this.store.install(index, Buffer.from(`origin ${index}`), () => this.machine.invalidate())
  }

  /** Digests a checkpoint of what has been flushed, with the remaining entries applied on top of it. */
  async digest(pace: StateDigestOptions['pace'] = async () => {}): Promise<StateDigest> {
    const state = await ReplayedState.open({ checkpoint: await this.database.copy!(''), group, runtime })
    for (const data of this.#log.slice(state.index))
      state.apply({ index: state.index + 1, term: 1, kind: EntryKind.command, data })
    return digestState({ state, group, shards: digestShards, pace })
  }

  get prefix(): string {
    return areaPrefix(group, readCurrentArea(this.database, group))
  }

  /** Flushes, and returns all records. */
  async records(): Promise<StoredRecords> {
    await this.flush()
    const { prefix } = this
    const range = { gte: fromLatin1(prefix), lt: fromLatin1(`${prefix}\xff\xff\xff`) }
    const page = await readPage(this.database, range, Number.POSITIVE_INFINITY)
    return new Map(page.map(([key, value]) => [toLatin1(key).slice(prefix.length), verified(key, value)]))
  }

  /** Writes or deletes records in the database, with valid checksums, without the replica's knowledge. */
  write(changes: readonly (readonly [string, Uint8Array | null])[]): Promise<void> {
    const batch = new RecordBatch(this.database.batch())
    for (const [key, value] of changes) {
      if (value === null) batch.del(this.prefix + key)
      else batch.put(this.prefix + key, value)
    }
    return batch.write()
  }

  close(): Promise<void> {
    return this.store.close()
  }
}

/** One tag for each shard. */
const tags = Array.from({ length: digestShards }, (_, shard) => {
  for (let tag = 0; ; tag++) if (shardOf(Buffer.from(String(tag)), digestShards) === shard) return `{${tag}}`
})
const backupId = new Uint8Array(16)

/** Makes the entries that a leader could propose. Apply each one to `leader` before asking for the next. */
export class RandomLog {
  readonly #random: SeededRandom
  readonly #leader: DigestedReplica
  readonly #hasMoves: boolean
  /** A restore is possible only at the start. */
  readonly #first = [
    encodeRestoreEntry(backupId, { action: RestoreAction.begin, revision: 0, shards: [0] }),
    encodeRestoreEntry(backupId, { action: RestoreAction.end, revision: 5, shards: [0] }),
  ]
  /** What each shard held when it last left. It returns with that. */
  readonly #exported = new Map<number, MovedRecord[]>()
  #timeMs = 1000
  #sequence = 0

  constructor(random: SeededRandom, leader: DigestedReplica, { hasMoves = true } = {}) {
    this.#random = random
    this.#leader = leader
    this.#hasMoves = hasMoves
  }

  async next(): Promise<Uint8Array> {
    return this.#stamped(this.#first.shift() ?? (await this.#entry()))
  }

  #stamped(data: Uint8Array): Uint8Array {
    this.#timeMs += this.#random.integer(0, 20)
    stampEntry(data, this.#timeMs)
    return data
  }

  put(key: string, bytes: number): Uint8Array {
    const shard = shardOf(Buffer.from(key), digestShards)
    return this.#batch({ type: CommandType.put, shard, key: Buffer.from(key), value: new Uint8Array(bytes) })
  }

  /** Returns entries after which the state has a record of every type, and has had another version of each. */
  leaveEveryType(): Uint8Array[] {
    const id = Buffer.from('last one')
    const grant = {
      type: CommandType.lease,
      shard: 0,
      key: Buffer.alloc(16, 9),
      value: encodeLeaseAction(LeaseAction.grant, 1000),
    }
    const offer = () => encodeMoveEntry(0, 0, { action: MoveAction.offer, group: 2 })
    const retention = encodeRetentionEntry({ stampMs: 0, untilMs: 2 ** 40, shards: [0] })
    const barrier = [BarrierAction.begin, BarrierAction.abandon].map((action) => encodeBarrierEntry(action, id))
    const abandon = [0, 1].map((each) => encodeBarrierEntry(BarrierAction.abandon, Buffer.alloc(8, each)))
    const entries = [
      ...abandon,
      ...[1, 2].map((clockMs) =>
        encodeDowntimeEntry({ stampMs: 0, downtimeMs: 1, shards: [0], clocks: new Map([['a', clockMs]]) }),
      ),
      ...[1, 2].map((revision) =>
        this.#batch({
          type: CommandType.guard,
          shard: 0,
          key: Buffer.from('view/'),
          value: encodeGuardChange(true, revision),
        }),
      ),
      this.#batch(grant),
      offer(),
      offer(),
      retention,
      this.put(`${tags[0]}last`, 1),
      ...['a', 'b'].map((name) => this.#step(0, this.#prepare(name, `${tags[0]}prepared ${name}`))),
      ...barrier,
    ]
    return entries.map((data) => this.#stamped(data))
  }

  #batch(command: Omit<PartialCommand, 'sequence'>): Uint8Array {
    const sequence = ++this.#sequence
    return encodeCommands(this.#random.integer(1, 4), Math.max(sequence - 20, 0), [{ ...command, sequence }])
  }

  #step(shard: number, step: Step): Uint8Array {
    return this.#batch({ type: CommandType.step, shard, value: encodeStep(step) })
  }

  #prepare(id: string, name: string): PrepareStep {
    const footprint = { reads: [], writes: [{ name, value: this.#random.bytes(5), expiry: undefined }], ranges: [] }
    const action = StepAction.prepare
    return { action, id: id.repeat(16), ticket: null, home: 0, generation: 0, recoveryDelayMs: 1000, footprint }
  }

  #commitStep(shard: number): Uint8Array {
    const random = this.#random
    const prepare = this.#prepare(random.pick(['1', '2']), `${tags[shard]}${random.integer(0, 12)}`)
    const { id, footprint } = prepare
    const generation = this.#leader.machine.locks.recordOf(shard)?.generation ?? 0
    const prepared = { id, generation, shards: [0] }
    const step = random.pick<Step>([
      prepare,
      { action: StepAction.commit, ticket: null, prepared, parts: [{ shard, footprint }] },
      { action: StepAction.resolve, id, isCommitted: random.chance(0.5) },
      { action: StepAction.inquire, id, generation },
      { action: StepAction.forget, ids: [id] },
    ])
    return this.#step(shard, step)
  }

  async #entry(): Promise<Uint8Array> {
    const random = this.#random
    const shard = random.integer(0, digestShards - 1)
    if (this.#hasMoves && random.chance(0.3)) return this.#moveStep(shard % 2)
    if (random.chance(0.1)) return encodeExpiryEntry(await this.#expired(shard))
    if (random.chance(0.05)) return encodeRetentionEntry({ stampMs: 0, untilMs: this.#timeMs + 500, shards: [shard] })
    if (random.chance(0.05)) return encodeRunEntry(random.integer(1, 1_000_000))
    if (random.chance(0.03))
      return encodeBarrierEntry(random.pick(Object.values(BarrierAction)), Buffer.alloc(8, random.integer(0, 1)))
    if (random.chance(0.15)) return this.#commitStep(shard)
    const newKey = () => Buffer.from(`${tags[shard]}${random.integer(0, 12)}`)
    const lease = Buffer.alloc(16, random.integer(0, 2))
    const [key, value] = [newKey(), random.bytes(random.pick([1, 10, 3000]))]
    const lifetime = random.pick([undefined, undefined, 300, lease])
    const steps = [
      { kind: StepKind.put, key, value, lifetime },
      { kind: StepKind.get, key: newKey(), value: null, lifetime: undefined },
    ]
    const action = random.pick([LeaseAction.grant, LeaseAction.grant, LeaseAction.renew, LeaseAction.revoke])
    const transaction = encodeTransaction({ wantsResults: true, compares: [], branches: [steps, []] })
    return this.#batch(
      random.pick<Omit<PartialCommand, 'sequence'>>([
        { shard, type: CommandType.put, key, value, lifetime },
        { shard, type: CommandType.delete, key },
        { shard, type: CommandType.increment, key, value: encodeInteger(1n) },
        { shard, type: CommandType.transaction, value: transaction },
        { shard, type: CommandType.lease, key: lease, value: encodeLeaseAction(action, 1000) },
      ]),
    )
  }

  async #expired(shard: number): Promise<ExpiryItem[]> {
    const { machine } = this.#leader
    const items: ExpiryItem[] = []
    for await (const { key } of machine.expiries.deadlines(shard)) {
      const { kind, id, expiresAtMs } = readDeadline(key)
      const lease = kind === ExpiryKind.lease ? machine.expiries.lease(shard, id) : undefined
      items.push({ kind, shard, id: fromLatin1(id), sinceMs: lease?.sinceMs ?? expiresAtMs, ttlMs: lease?.ttlMs ?? 0 })
    }
    // An expired session makes the shard refuse all later sessions of this log, so only the last shard has them.
    if (shard < digestShards - 1) return items
    for await (const { key, record } of machine.sessions(shard)) {
      const sinceMs = (record as SessionRecord).touchedMs
      items.push({ kind: ExpiryKind.session, shard, id: fromLatin1(key.slice(3)), sinceMs, ttlMs: 500 })
    }
    return items
  }

  async #moveStep(shard: number): Promise<Uint8Array> {
    const { machine } = this.#leader
    const random = this.#random
    const { phase, epoch, offered, parts, isClean } = machine.ownershipOf(shard) ?? initialOwnership
    if (phase === OwnershipPhase.serving)
      return offered > epoch && random.chance(0.3)
        ? encodeMoveEntry(shard, offered, { action: MoveAction.freeze, group: 2 })
        : encodeMoveEntry(shard, epoch, { action: MoveAction.offer, group: 2 })
    if (phase === OwnershipPhase.leaving) {
      if (random.chance(0.2)) return encodeMoveEntry(shard, epoch, { action: MoveAction.resume })
      const records: MovedRecord[] = []
      for await (const { key, record } of machine.exports.records(shard))
        records.push(machine.exports.movedRecord(key, record))
      // The other group has its own history.
      this.#exported.set(
        shard,
        records.filter(([key]) => key[0] !== '\x03'),
      )
      return encodeMoveEntry(shard, epoch, { action: MoveAction.release })
    }
    if (phase === OwnershipPhase.arriving) {
      const records = this.#exported.get(shard)!
      if (random.chance(0.15)) return encodeMoveEntry(shard, epoch, { action: MoveAction.refuse, group: 2 })
      if (random.chance(0.6))
        return encodeMoveEntry(shard, epoch, { action: MoveAction.fill, part: parts, records: records.slice(0, 5) })
      const state = {
        revision: 1000 * epoch,
        expiryWatermark: 0,
        forgottenMs: 0,
        historyUntilMs: 0,
        downtimeMs: 0,
        blocks: [],
      }
      const step = { action: MoveAction.install, part: parts, records, state: { ...state, timeMs: this.#timeMs - 77 } }
      return encodeMoveEntry(shard, epoch, step)
    }
    if (isClean) return encodeMoveEntry(shard, epoch + 2, { action: MoveAction.arrive, group: 2 })
    const keys: string[] = []
    for await (const key of machine.exports.keys(shard)) keys.push(key)
    const step =
      keys.length === 0 ? { action: MoveAction.purged } : { action: MoveAction.purge, keys: keys.slice(0, 9) }
    return encodeMoveEntry(shard, epoch, step)
  }
}
