/**
 * ReplayedState is a group's complete state at one log index. It consists of an earlier checkpoint of the state, with
 * the subsequent log entries applied on top of it in memory.
 *
 * Invariants:
 * 1. The real state machine applies the entries, so the result is the state that every replica had at that index.
 * 2. Memory holds only the changes between the checkpoint and the index. Everything else is read from the checkpoint's
 *    files, and never from the caches of the running replica.
 */

import type { Runtime } from '../base/runtime.js'
import { InvariantError } from '../raft/invariant.js'
import { type Entry, EntryKind } from '../raft/types.js'
import { KvMachine } from './machine/kv-machine.js'
import { decodeRecord } from './machine/records/records.js'
import type { Database, DatabaseIterator, DatabaseReader } from './storage/leveldb/database.js'
import { type StateOwner, StateStore } from './storage/state/state-store.js'

export interface ReplayedStateOptions {
  readonly checkpoint: DatabaseReader
  readonly group: number
  readonly runtime: Runtime
}

export interface Replay {
  /** Reads committed entries, like `Replica.readCommitted`. */
  read(first: number, last: number, maxBytes: number): Promise<readonly Entry[]>
  /** Yields to the node's callers. It is awaited after each read's entries, and may reject to end the replay. */
  pace(): Promise<void>
  /** Whether to yield already before the next entry. */
  isPaceDue?(): boolean
}

const readBytes = 64 * 1024

/** The owner of a state that is never flushed. */
const inertOwner: StateOwner = {
  durableIndex: 0,
  bufferedBytes: 0,
  beforeFlush: () => {},
  onFlushed: () => {},
  onFailure: () => {},
}

export class ReplayedState {
  readonly store: StateStore
  /** Call its `saveShards` after the last entry, so that the store holds all records. */
  readonly machine: KvMachine

  private constructor(store: StateStore) {
    this.store = store
    this.machine = new KvMachine(store, { historyBytes: 0, oldVersionBytes: 0 })
  }

  /** Opens the state at the checkpoint's index. It needs no closing, and is usable as long as the checkpoint is. */
  static async open({ checkpoint, group, runtime }: ReplayedStateOptions): Promise<ReplayedState> {
    const store = new StateStore({
      database: readOnly(checkpoint),
      isReadOnly: true,
      group,
      runtime,
      decode: decodeRecord,
      cacheBytes: () => 0,
      flushBytes: Number.POSITIVE_INFINITY,
      flushAfterMs: Number.POSITIVE_INFINITY,
      owner: inertOwner,
    })
    await store.open()
    return new ReplayedState(store)
  }

  get index(): number {
    return this.store.appliedIndex
  }

  /** Applies the log up to a committed index. Resolves to false if the log no longer has the entries. */
  async advanceTo(index: number, { read, pace, isPaceDue }: Replay): Promise<boolean> {
    while (this.index < index) {
      const entries = await read(this.index + 1, index, readBytes)
      if (entries.length === 0) return false
      for (const entry of entries) {
        this.apply(entry)
        if (isPaceDue?.()) await pace()
      }
      await pace()
    }
    return true
  }

  /** Applies the next log entry. */
  apply({ index, kind, data }: Entry): void {
    if (index !== this.index + 1)
      throw new InvariantError(`Entry ${index} must not be replayed directly after entry ${this.index}`)
    if (kind === EntryKind.command) this.machine.apply(data)
    this.store.advance(index)
  }
}

/** Wraps a checkpoint as a read-only database. */
function readOnly(checkpoint: DatabaseReader): Database {
  return {
    getSync: (key) => checkpoint.getSync(key),
    iterate: (range) => checkpoint.iterate(range),
    snapshot: () => {
      const iterators: DatabaseIterator[] = []
      return {
        iterate: (range) => {
          const iterator = checkpoint.iterate(range)
          iterators.push(iterator)
          return iterator
        },
        close: async () => {
          for (const iterator of iterators) await iterator.close()
        },
      }
    },
    batch: () => {
      throw new Error('A checkpoint is read-only')
    },
    close: async () => {},
  }
}
