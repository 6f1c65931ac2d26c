/**
 * Runs one engine on real LevelDB directories under the test's control. The test delivers messages, inspects what is
 * sent, and can block or fail disk writes.
 */

import { Writer } from '../../../src/base/codec.js'
import { type Runtime, systemRuntime } from '../../../src/base/runtime.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { Engine } from '../../../src/engine/engine.js'
import type { Database, DatabaseBatch, OpenDatabase } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { defaultTuning, type EngineTuning } from '../../../src/engine/tuning.js'
import { CommandType, writeBatchHeader, writeCommand } from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { type Entry, EntryKind, type Message } from '../../../src/raft/types.js'
import { Channel, type MessageHandler, type MessengerFace } from '../../../src/transport/rpc/messenger.js'
import { raftBundle } from '../../support/raft-bundle.js'

export const testShards = 16

/**
 * Timers for a single-member group. The member campaigns immediately regardless of the election timeout, but its vote
 * for itself must be durable before that timeout expires.
 */
export const singleMemberTimers = { electionTimeoutMs: 10_000, heartbeatIntervalMs: 10 } as const

/** A messenger that records what is sent and delivers only what the test passes to it. */
export class ManualMessenger implements MessengerFace {
  readonly address = 'here'
  readonly sent: { to: string; channel: Channel; body: Buffer }[] = []
  readonly #handlers = new Map<Channel, MessageHandler>()

  send(to: string, channel: Channel, body: Uint8Array): void {
    this.sent.push({ to, channel, body: Buffer.from(body) })
  }

  onMessage(channel: Channel, handler: MessageHandler): void {
    this.#handlers.set(channel, handler)
  }

  deliver(channel: Channel, nodeId: string, body: Uint8Array): void {
    this.#handlers.get(channel)!({ nodeId, address: `address of ${nodeId}` }, body)
  }

  request(): Promise<Uint8Array> {
    throw new Error('The test messenger does not support requests')
  }

  handle(): void {}
  flush(): void {}
  async open(): Promise<void> {}
  async close(): Promise<void> {}
}

/** Blocks the writes to one of the databases while it is closed, or makes them fail. */
export class DiskGate {
  /** If set, all writes fail with this error, including those that are blocked. */
  failure: Error | null = null
  /** If set, new writes fail with this error, but those that are already blocked do not. */
  laterFailure: Error | null = null
  /** The number of writes that have reached the gate. */
  arrivals = 0
  #held: (() => void)[] | null = null

  close(): void {
    this.#held ??= []
  }

  open(): void {
    const held = this.#held ?? []
    this.#held = null
    for (const release of held) release()
  }

  /** The number of blocked writes. */
  get held(): number {
    return this.#held?.length ?? 0
  }

  async pass(): Promise<void> {
    this.arrivals++
    const failure = this.laterFailure
    await new Promise<void>((resolve) => (this.#held === null ? resolve() : this.#held.push(resolve)))
    if (failure !== null) throw failure
    if (this.failure !== null) throw this.failure
  }
}

export class EngineFixture {
  readonly directory: string
  readonly members: readonly string[]
  readonly logGate = new DiskGate()
  readonly stateGate = new DiskGate()
  readonly failures: unknown[] = []
  /** The nodes in the cluster map; null means that every node is in it. */
  known: readonly string[] | null = null
  /** The pending timers, which have neither fired nor been cancelled. */
  readonly timers = new Set<object>()
  readonly #runtime: Runtime = {
    ...systemRuntime,
    schedule: (delayMs, task) => {
      const timer = {}
      this.timers.add(timer)
      const cancel = systemRuntime.schedule(delayMs, () => {
        this.timers.delete(timer)
        task()
      })
      return () => {
        this.timers.delete(timer)
        cancel()
      }
    },
  }
  /** Opens the underlying databases, which the gates wrap. */
  openDatabase: OpenDatabase = openLevel
  messenger = new ManualMessenger()
  engine!: Engine
  #data!: DataDirectory

  constructor(directory: string, members: readonly string[] = ['a', 'b', 'c']) {
    this.directory = directory
    this.members = members
  }

  get raftLog(): DataDirectory['raftLog'] {
    return this.#data.raftLog
  }

  /** The open state database. */
  get state(): Database {
    return this.#data.state
  }

  /**
   * Opens the engine of node `b`, by default with one group. Its timers are too long to fire unless the tuning shortens
   * them.
   */
  async open(
    { electionTimeoutMs = 600_000, heartbeatIntervalMs = 100_000, ...tuning }: Partial<EngineTuning> = {},
    groups: readonly { id: number; members: readonly string[] }[] = [{ id: 1, members: this.members }],
  ): Promise<void> {
    this.messenger = new ManualMessenger()
    const openGated: OpenDatabase = async (location, options) => {
      const database = await this.openDatabase(location, options)
      const gate = location.endsWith('log') ? this.logGate : this.stateGate
      const gated = (batch: DatabaseBatch): DatabaseBatch => ({
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: async (writeOptions) => {
          await gate.pass()
          await batch.write(writeOptions)
        },
      })
      return { ...database, batch: () => gated(database.batch()) }
    }
    this.#data = await DataDirectory.open(this.directory, openGated, 1024 * 1024)
    try {
      for (const { id, members } of groups)
        await this.#data.storeReplica({ group: id, incarnation: 0, initialMembers: members, isPendingDeletion: false })
      this.engine = await Engine.open({
        nodeId: 'b',
        directory: this.#data,
        runtime: this.#runtime,
        messenger: this.messenger,
        tuning: { ...defaultTuning, ...tuning },
        timers: { electionTimeoutMs, heartbeatIntervalMs, isSharedBy: () => true },
        router: {
          addressOf: (nodeId) => (this.known?.includes(nodeId) === false ? undefined : `address of ${nodeId}`),
        },
        onFailure: (error) => this.failures.push(error),
        onStatus: () => {},
      })
    } catch (error) {
      await this.#data.close()
      throw error
    }
  }

  async close(): Promise<void> {
    this.logGate.open()
    this.stateGate.open()
    try {
      await this.engine.close()
    } finally {
      await this.#data.close()
    }
  }

  get status() {
    return this.engine.status()[0]!
  }

  receive(message: Message, group = 1, incarnation = 0): void {
    this.messenger.deliver(Channel.raft, message.from, raftBundle(message, group, incarnation))
  }

  /** Delivers an append request from a leader. */
  append(
    from: string,
    term: number,
    previous: readonly [index: number, term: number],
    entries: readonly Entry[],
    commitIndex = 0,
  ): void {
    const [previousIndex, previousTerm] = previous
    this.receive({
      type: 'append-request',
      from,
      to: 'b',
      term,
      previousIndex,
      previousTerm,
      entries,
      commitIndex,
      session: 1,
      sequence: 1,
    })
  }
}

/** Builds a log entry that puts a key. */
export function putEntry(index: number, term: number, key: string, value: string): Entry {
  return { index, term, kind: EntryKind.command, data: putBatch(index, key, value) }
}

/** Builds a batch with one put, from the session whose id bytes are all 7. */
export function putBatch(sequence: number, key: string, value: string): Uint8Array {
  const writer = new Writer()
  const bytes = Buffer.from(key)
  writeBatchHeader(writer, { session: Buffer.alloc(8, 7), sessionStart: 1, lowWater: sequence }, 1)
  writeCommand(
    writer,
    {
      type: CommandType.put,
      sequence,
      key: bytes,
      value: Buffer.from(value),
      shard: shardOf(bytes, testShards),
      respectsGuards: true,
      ifVersion: undefined,
      ifRevision: undefined,
      fence: undefined,
      lifetime: undefined,
    },
    sequence,
  )
  return writer.finish()
}

/** Waits a few event loop ticks, so that all work that needs neither the disk nor a timer completes. */
export async function ticks(count = 5): Promise<void> {
  for (let tick = 0; tick < count; tick++) await new Promise((resolve) => setImmediate(resolve))
}
