/**
 * A simulated world for lock tests: one model store, clients that are processes of their own (they can be paused or
 * killed), and the truth about the queue of a lock, taken from the store's writes and not from any client.
 */
import { createLocks, type Locks } from '../../../src/lock/index.js'
import { decodeRecord, lineKey, placeOf } from '../../../src/lock/queue-entries.js'
import { type ModelFaults, ModelKV } from '../../../src/testing/model-kv.js'
import { ModelStore } from '../../../src/testing/model-store.js'
import { type SimulatedProcess, SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

export interface WorldClient {
  readonly name: string
  readonly process: SimulatedProcess
  readonly kv: ModelKV
  readonly locks: Locks
}

/** A place in the queue of a lock, as the store has it. */
export interface SeenPlace {
  readonly id: string
  readonly label: string
  readonly token: number
}

/** Who stands in the queue of a lock that knows no sharing. */
export interface SeenQueue {
  readonly holder: SeenPlace | null
  readonly waiters: readonly SeenPlace[]
}

/** One change of the queue of the lock `l`, or `{l}`, as the store saw it. */
export interface QueueChange {
  readonly atMs: number
  readonly revision: number
  readonly record: SeenQueue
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

  constructor(seed: number) {
    this.runtime = new SimulatedRuntime({ seed })
    this.store = new ModelStore({
      onWrite: ({ key, revision }) => {
        if (!/^quorate\/lock\/(\{quorate\/lock\/l\}#|\{l\})#lock/.test(new TextDecoder().decode(key))) return
        const change = { atMs: this.runtime.nowMs(), revision, record: this.record() }
        this.changes.push(change)
        this.onChange(change)
      },
    })
  }

  client(name: string, options: ClientOptions = {}): WorldClient {
    const { ttlMs = 3000, clockRate = 1, faults = { minimumDelayMs: 1, maximumDelayMs: 3 } } = options
    // A process of its own even under a name that was there before: another life draws other nonces.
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

  /** The queue as it stands in the store. */
  record(name = 'l'): SeenQueue {
    const prefix = lineKey('quorate/lock/', name, 'lock')
    const range = { prefix, reverse: false }
    const places = this.store.page(range, Number.POSITIVE_INFINITY).flatMap((entry) => placeOf(prefix, entry) ?? [])
    const [holder = null, ...waiters] = places
      .sort((one, other) => one.revision - other.revision)
      .map(({ id, revision, value }) => ({ id, label: decodeRecord(value)!.label, token: revision }))
    return { holder, waiters }
  }

  /** How many keys the store holds. */
  get keys(): number {
    return this.store.size
  }
}

/** The error that a promise rejects with. */
export async function rejection(promise: Promise<unknown>): Promise<Error & { code?: string; why?: string }> {
  try {
    await promise
  } catch (error) {
    return error as Error
  }
  throw new Error('should have failed')
}
