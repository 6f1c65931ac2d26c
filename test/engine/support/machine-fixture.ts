/** A KvMachine on a real LevelDB. Tests apply batches to it, one session's at a time, as a group's replica would. */
import { join } from 'node:path'
import { Writer } from '../../../src/base/codec.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { KvMachine, type KvMachineOptions } from '../../../src/engine/machine/kv-machine.js'
import { decodeRecord, RecordType, shardPrefix } from '../../../src/engine/machine/records/records.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { StateStore } from '../../../src/engine/storage/state/state-store.js'
import {
  type Command,
  type CommandResult,
  writeBatchHeader,
  writeCommand,
} from '../../../src/protocol/entries/command.js'
import { encodeRetentionEntry } from '../../../src/protocol/entries/history-entries.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { withTempDirectory } from '../../support/directories.js'
import { stateOwner } from './state-owner.js'

export const machineShards = 16

export function shardOfKey(key: string | Uint8Array): number {
  return shardOf(Buffer.from(key as string), machineShards)
}

/** A command whose rarely used fields are optional. */
export type PartialCommand = Pick<Command, 'type' | 'sequence' | 'shard'> & Partial<Command>

export function encodeCommands(
  session: number | Uint8Array,
  lowWater: number,
  commands: readonly PartialCommand[],
): Uint8Array {
  const writer = new Writer()
  writeBatchHeader(
    writer,
    { session: typeof session === 'number' ? Buffer.alloc(8, session) : session, sessionStart: 1, lowWater },
    commands.length,
  )
  const defaults: Omit<Command, 'type' | 'sequence' | 'shard'> = {
    value: null,
    key: new Uint8Array(0),
    ifVersion: undefined,
    ifRevision: undefined,
    fence: undefined,
    lifetime: undefined,
  }
  for (const command of commands) writeCommand(writer, { ...defaults, ...command }, lowWater)
  return writer.finish()
}

export class MachineFixture {
  store!: StateStore
  machine!: KvMachine
  readonly #database: Database
  readonly #options: KvMachineOptions
  #index = 0

  constructor(database: Database, options: KvMachineOptions) {
    this.#database = database
    this.#options = options
  }

  async open(): Promise<void> {
    let machine: KvMachine | null = null
    this.store = new StateStore({
      database: this.#database,
      group: 1,
      runtime: systemRuntime,
      decode: decodeRecord,
      cacheBytes: () => 500,
      flushBytes: 1_000_000_000,
      flushAfterMs: 1_000_000,
      owner: stateOwner(() => machine?.saveShards()),
    })
    await this.store.open()
    machine = new KvMachine(this.store, this.#options)
    this.machine = machine
  }

  apply(data: Uint8Array): CommandResult[] {
    const results = this.machine.apply(data)
    this.store.advance(++this.#index)
    return results
  }

  /** Retains the history of these shards until `untilMs`. */
  retainHistory(shards: readonly number[], stampMs = 0, untilMs = Number.MAX_SAFE_INTEGER): void {
    this.apply(encodeRetentionEntry({ stampMs, untilMs, shards }))
  }

  /** Counts the history blocks of a shard in the store. */
  async historyBlocks(shard: number): Promise<number> {
    let count = 0
    for await (const _ of this.store.records(
      shardPrefix(shard, RecordType.history),
      shardPrefix(shard, RecordType.history + 1),
    ))
      count++
    return count
  }

  /** Returns a key's value, version and revision as one string. */
  read(key: string): string | undefined {
    const found = this.machine.read(Buffer.from(key))
    return found && `${Buffer.from(found.value)} v${found.version} r${found.revision}`
  }

  async restart(): Promise<void> {
    await this.store.close()
    await this.open()
  }

  /** Flushes, and returns the size of all shard records in the database except history blocks. */
  async storedBytes(): Promise<number> {
    await this.restart()
    const iterator = this.#database.iterate({ gte: Buffer.from([0, 1, 0]), lt: Buffer.from([0, 1, 0xff]) })
    let bytes = 0
    for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000)) {
      for (const [key, value] of page) if (key[5] !== RecordType.history) bytes += key.length + value.length
    }
    await iterator.close()
    return bytes
  }
}

export async function withMachine(
  run: (fixture: MachineFixture) => Promise<void> | void,
  options: KvMachineOptions = {},
): Promise<void> {
  await withTempDirectory(async (directory) => {
    const database = await openLevel(join(directory, 'state'), { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 })
    const fixture = new MachineFixture(database, options)
    try {
      await fixture.open()
      await run(fixture)
    } finally {
      await fixture.store.close()
      await database.close()
    }
  })
}

/** Like `withMachine`, but retains the history of all shards. */
export function withHistory(
  run: (fixture: MachineFixture) => Promise<void> | void,
  options: KvMachineOptions = {},
): Promise<void> {
  return withMachine((fixture) => {
    fixture.retainHistory(Array.from({ length: machineShards }, (_, shard) => shard))
    return run(fixture)
  }, options)
}
