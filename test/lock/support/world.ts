/**
 * A simulated environment for lock tests. It has one model store, and clients in simulated processes that can be paused
 * or killed. It observes a lock's queue from the store's writes, not through a client.
 */
import { createLocks, type Locks } from '../../../src/lock/index.js'
import { decodeRecord, parseEntry, queuePrefix } from '../../../src/lock/queue-entries.js'
import { type ModelFaults, ModelKV } from '../../../src/testing/model-kv.js'
import { ModelStore, type ModelWrite } from '../../../src/testing/model-store.js'
import { type SimulatedProcess, SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

export interface WorldClient {
  readonly name: string
  readonly process: SimulatedProcess
  readonly kv: ModelKV
  readonly locks: Locks
}

/** An entry in the queue of a lock, as it is stored. */
export interface ObservedEntry {
  readonly id: string
  readonly label: string
  readonly token: number
}

/** The queue of an exclusive lock. */
export interface ObservedQueue {
  readonly holder: ObservedEntry | null
  readonly waiters: readonly ObservedEntry[]
}

/** One change of the queue of the lock `l`, or `{l}`, as the store saw it. */
export interface QueueChange {
  readonly atMs: number
  readonly revision: number
  readonly record: ObservedQueue
}

export interface ClientOptions {
  readonly ttlMs?: number
  readonly lockDelayMs?: number
  readonly clockRate?: number
  readonly faults?: Partial<ModelFaults>
}

export class World {
  readonly runtime: SimulatedRuntime
  readonly store: ModelStore
  readonly clients: WorldClient[] = []
  readonly changes: QueueChange[] = []
  onChange: (change: QueueChange) => void = () => {}
  onWrite: (write: ModelWrite) => void = () => {}

  constructor(seed: number) {
    this.runtime = new SimulatedRuntime({ seed })
    this.store = new ModelStore({
      onWrite: (write) => {
        const { key, revision } = write
        this.onWrite(write)
        if (!/^quorate\/lock\/(\{quorate\/lock\/l\}#|\{l\})#lock/.test(new TextDecoder().decode(key))) return
        const change = { atMs: this.runtime.nowMs(), revision, record: this.record() }
        this.changes.push(change)
        this.onChange(change)
      },
    })
  }

  client(name: string, options: ClientOptions = {}): WorldClient {
    const { ttlMs = 3000, clockRate = 1, faults = { minimumDelayMs: 1, maximumDelayMs: 3 } } = options
    // Each client gets a new process even if its name is reused, so that a restarted client generates different ids.
    const process = this.runtime.process(`${name} ${this.clients.length}`, { clockRate })
    const kv = new ModelKV({ runtime: process, network: this.runtime, store: this.store, faults })
    const locks = createLocks(kv, {
      runtime: process,
      session: { ttlMs, lockDelayMs: options.lockDelayMs ?? 0 },
      label: name,
    })
    const client = { name, process, kv, locks }
    this.clients.push(client)
    return client
  }

  /** Returns the queue as it is currently stored. */
  record(name = 'l'): ObservedQueue {
    const prefix = queuePrefix('quorate/lock/', name, 'lock')
    const range = { prefix, reverse: false }
    const entries = this.store.page(range, Number.POSITIVE_INFINITY).flatMap((entry) => parseEntry(prefix, entry) ?? [])
    const [holder = null, ...waiters] = entries
      .sort((left, right) => left.revision - right.revision)
      .map(({ id, revision, value }) => ({ id, label: decodeRecord(value)!.label, token: revision }))
    return { holder, waiters }
  }

  /** How many keys the store holds. */
  get keys(): number {
    return this.store.size
  }
}

/** Returns the error that a promise rejects with, and throws if it resolves. */
export async function rejection(promise: Promise<unknown>): Promise<Error & { code?: string; why?: string }> {
  try {
    await promise
  } catch (error) {
    return error as Error
  }
  throw new Error('should have failed')
}
