/**
 * A fixture for expiry tests: a state machine on a real LevelDB, led by a replica without a log or peers, with a clock
 * that the test advances manually.
 */

import { join } from 'node:path'
import { Writer } from '../../../src/base/codec.js'
import { type Cancel, type Runtime, systemRuntime } from '../../../src/base/runtime.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { LogClock } from '../../../src/engine/machine/log-clock.js'
import { decodeRecord } from '../../../src/engine/machine/records/records.js'
import type { ServedReplica, WriteReply } from '../../../src/engine/served-replica.js'
import { ExpiryService } from '../../../src/engine/service/expiry.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import {
  type CommandResult,
  CommandType,
  encodeLeaseAction,
  stampEntry,
  writeBatchHeader,
  writeCommand,
} from '../../../src/protocol/entries/command.js'
import type { LeaseAction, WantedLifetime } from '../../../src/protocol/entries/expiry.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { testShards } from './engine-fixture.js'
import { stateOwner } from './state-owner.js'

/** A clock that stands still until the test advances it. */
export class ManualClock implements Runtime {
  timeMs = 1000
  #timers: { atMs: number; task: () => void }[] = []

  nowMs(): number {
    return this.timeMs
  }

  wallClockMs(): number {
    return this.timeMs
  }

  random = systemRuntime.random
  randomBytes = systemRuntime.randomBytes
  defer = systemRuntime.defer

  schedule(delayMs: number, task: () => void): Cancel {
    const timer = { atMs: this.timeMs + delayMs, task }
    this.#timers.push(timer)
    return () => {
      this.#timers = this.#timers.filter((other) => other !== timer)
    }
  }

  /** Advances the clock, and runs each timer at its due time. */
  advance(durationMs: number): void {
    const untilMs = this.timeMs + durationMs
    for (;;) {
      this.#timers.sort((one, other) => one.atMs - other.atMs)
      const next = this.#timers[0]
      if (next === undefined || next.atMs > untilMs) break
      this.#timers.shift()
      this.timeMs = Math.max(this.timeMs, next.atMs)
      next.task()
    }
    this.timeMs = untilMs
  }

  /** Simulates a stalled event loop: all timers that become due run at the end. */
  stall(durationMs: number): void {
    this.timeMs += durationMs
    this.advance(0)
  }
}

export interface PlannedCommand {
  readonly key: string
  readonly value?: string | null
  readonly sequence: number
  readonly expiry?: WantedLifetime
  /**
   * Applies an action to the lease in the key's shard instead of writing the key. The expiry field holds the lease id.
   */
  readonly lease?: { readonly action: LeaseAction; readonly ttlMs?: number }
}

export class TimeFixture {
  readonly clock = new ManualClock()
  readonly sessionTtlMs: number
  readonly database: Database
  store!: StateStore
  machine!: KvMachine
  expiry!: ExpiryService
  replica!: ServedReplica
  term = 1
  isLeader = true
  /** The entries that `Expiry` has proposed. */
  readonly proposed: Uint8Array[] = []
  /** While this is not null, proposals are queued here instead of being applied. */
  held: (() => void)[] | null = null
  #index = 0
  /** The number of open database iterators, that is, of running expiry scans. */
  #openIterators = 0

  constructor(database: Database, sessionTtlMs: number) {
    const iterate: Database['iterate'] = (range) => {
      const taken = database.iterate(range)
      this.#openIterators++
      return {
        ...taken,
        close: () => {
          this.#openIterators--
          return taken.close()
        },
      }
    }
    this.database = { ...database, iterate }
    this.sessionTtlMs = sessionTtlMs
  }

  async open(): Promise<void> {
    this.store = new StateStore({
      database: this.database,
      group: 1,
      runtime: systemRuntime,
      decode: decodeRecord,
      cacheBytes: () => 100_000,
      flushBytes: 1_000_000,
      flushAfterMs: 100_000,
      owner: stateOwner(() => this.machine.saveShards()),
    })
    await this.store.open()
    this.machine = new KvMachine(this.store)
    this.#index = this.store.appliedIndex
    this.replica = this.#makeReplica()
    this.expiry = new ExpiryService({
      runtime: this.clock,
      source: { replicas: [this.replica] },
      ownership: { shardsOf: () => Array.from({ length: testShards }, (_, shard) => shard) },
      sessionTtlMs: this.sessionTtlMs,
    })
  }

  #makeReplica(): ServedReplica {
    const fixture = this
    const clock = new LogClock()
    return {
      group: 1,
      machine: this.machine,
      stopped: false,
      reportCorruption: (error) => {
        throw error
      },
      leaderNode: '',
      get isLeader() {
        return fixture.isLeader
      },
      get isCurrent() {
        return fixture.isLeader
      },
      get term() {
        return fixture.term
      },
      get appliedIndex() {
        return fixture.store.appliedIndex
      },
      logTimeMs: () => clock.read(this.term, this.machine.timeMs, this.clock.nowMs()),
      propose: (data: Uint8Array, reply: WriteReply) => {
        this.proposed.push(data)
        const apply = () => reply(this.applyEntry(data), null)
        if (this.held === null) apply()
        else this.held.push(apply)
      },
      awaitReadable: (reply) => reply(null),
      assent: undefined,
      unappliedEntries: () => null,
      awaitAny: (reply) => reply(null),
    }
  }

  /** Applies an entry unchanged. */
  applyEntry(data: Uint8Array): CommandResult[] {
    const results = this.machine.apply(data)
    this.store.advance(++this.#index)
    return results
  }

  /** Applies a batch of puts and deletes, stamped with the leader's time. */
  apply(
    session: Uint8Array | number,
    head: { sessionStart?: number; lowWater?: number; stampMs?: number },
    ...commands: PlannedCommand[]
  ): CommandResult[] {
    return this.applyEntry(this.batch(session, head, ...commands))
  }

  batch(
    session: Uint8Array | number,
    { sessionStart = 1, lowWater = 1, stampMs }: { sessionStart?: number; lowWater?: number; stampMs?: number },
    ...commands: PlannedCommand[]
  ): Uint8Array {
    const writer = new Writer()
    writeBatchHeader(
      writer,
      {
        session: typeof session === 'number' ? Buffer.alloc(8, session) : session,
        sessionStart,
        lowWater,
      },
      commands.length,
    )
    for (const { key, value = null, sequence, expiry, lease } of commands) {
      const bytes = Buffer.from(key)
      const conditions = { ifVersion: undefined, ifRevision: undefined, fence: undefined }
      if (lease !== undefined) {
        const [type, id] = [CommandType.lease, expiry as Uint8Array]
        const action = encodeLeaseAction(lease.action, lease.ttlMs ?? 0)
        const shard = shardOf(bytes, testShards)
        writeCommand(
          writer,
          { type, sequence, key: id, value: action, shard, lifetime: undefined, ...conditions },
          lowWater,
        )
        continue
      }
      const type = value === null ? CommandType.delete : CommandType.put
      writeCommand(
        writer,
        {
          type,
          sequence,
          key: bytes,
          value: value === null ? null : Buffer.from(value),
          shard: shardOf(bytes, testShards),
          lifetime: expiry,
          ...conditions,
        },
        lowWater,
      )
    }
    const data = writer.finish()
    stampEntry(data, stampMs ?? this.replica.logTimeMs())
    return data
  }

  read(key: string): string | undefined {
    const found = this.machine.read(Buffer.from(key))
    return found && Buffer.from(found.value).toString()
  }

  /**
   * Advances the clock in steps until a condition holds. The clock stands still during an expiry scan, whose duration
   * depends on the disk.
   */
  async advanceUntil(condition: () => boolean, stepMs = 500): Promise<void> {
    while (!condition()) {
      this.clock.advance(stepMs)
      for (let tick = 0; tick < 3 || (this.#openIterators > 0 && this.held === null); tick++)
        await new Promise((resolve) => setImmediate(resolve))
    }
  }

  async advance(durationMs: number, stepMs = 500): Promise<void> {
    const endMs = this.clock.timeMs + durationMs
    await this.advanceUntil(() => this.clock.timeMs >= endMs, stepMs)
  }

  /** Flushes, and returns all records of the group's shards from the database. */
  async records(): Promise<[key: Uint8Array, value: Uint8Array][]> {
    this.store.flushSoon()
    await until(() => this.store.flushedIndex === this.store.appliedIndex)
    const iterator = this.database.iterate({ gte: Buffer.from([0, 1, 0]), lt: Buffer.from([0, 1, 0xff]) })
    const found: [Uint8Array, Uint8Array][] = []
    for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000)) found.push(...page)
    await iterator.close()
    return found
  }

  async restart(): Promise<void> {
    await this.close()
    await this.open()
  }

  async close(): Promise<void> {
    this.expiry.close()
    await this.store.close()
  }
}

export async function withTime(run: (fixture: TimeFixture) => Promise<void>, sessionTtlMs = 600_000): Promise<void> {
  await withTempDirectory(async (directory) => {
    const database = await openLevel(join(directory, 'state'), { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 })
    const fixture = new TimeFixture(database, sessionTtlMs)
    try {
      await fixture.open()
      await run(fixture)
    } finally {
      await fixture.close()
      await database.close()
    }
  })
}
