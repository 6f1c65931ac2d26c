/**
 * ModelKV is a store on the model, with the controls of its simulated network. It is for testing code that uses a store,
 * and it is the oracle of the tests of the real one.
 */

import type { PartialOptions } from '../base/options/option-kinds.js'
import { checkSurplus, takeOptions, withDefaults } from '../base/options/options.js'
import type { Runtime } from '../base/runtime.js'
import { processNameOf } from '../base/store-work.js'
import { defaultLimits } from '../protocol/limits.js'
import { admitPlainWrite } from '../view/indexes/guards.js'
import { KvStore } from '../view/kv-store.js'
import { ModelBackend } from './model-backend.js'
import { type ModelCut, type ModelFaults, reliableFaults } from './model-network.js'
import { ModelStore } from './model-store.js'
import { testingShapes } from './option-shapes.js'

export { type ModelCut, type ModelFaults, reliableFaults, unreliableFaults } from './model-network.js'

export interface ModelKVOptions {
  /** The client's clock, timers and randomness. */
  readonly runtime: Runtime
  /**
   * The runtime that delivers messages. Default: `runtime`. If `runtime` is a process that may be paused, pass the
   * `SimulatedRuntime` itself.
   */
  readonly network?: Runtime | undefined
  /** The `store` of another client, whose data this one then shares. Default: a new store. */
  readonly store?: ModelStore | undefined
  /** The network faults. Omitted fields default to `reliableFaults`. */
  readonly faults?: PartialOptions<ModelFaults> | undefined
  /** The timeout of a call that has no `timeoutMs`, in milliseconds. Default: 10,000. */
  readonly requestTimeoutMs?: number | undefined
  /** How long a request waits for its reply before the next request is sent, in milliseconds. Default: 100. */
  readonly retryAfterMs?: number | undefined
  /** The number of entries that a scan fetches per request. Default: 100. */
  readonly pageEntries?: number | undefined
  /** The maximum size of a key in bytes. Default: 4096. */
  readonly maxKeyBytes?: number | undefined
  /** The maximum size of a value in bytes. Default: 1 MiB. */
  readonly maxValueBytes?: number | undefined
  /** The maximum number of operations in a batch or transaction. Default: 16,384. */
  readonly maxBatchOperations?: number | undefined
  /** The maximum size of a batch or transaction in bytes. Default: 4 MiB. */
  readonly maxBatchBytes?: number | undefined
  /**
   * As in the real store, a transaction is rejected if its keys would span shards with this shard count. Default: 64.
   */
  readonly shards?: number | undefined
}

/**
 * An in-memory store with simulated network faults, for deterministic tests of code that uses the KV interface. For
 * tests without random faults, `openMemory` is simpler.
 *
 * @example
 * const runtime = new SimulatedRuntime({ seed: 1 })
 * const kv = new ModelKV({ runtime, faults: unreliableFaults })
 * await runtime.settle(kv.put('k', 'v'))
 */
export class ModelKV extends KvStore {
  /** The data of this client. Pass it as the option `store` of another client, which then shares it. */
  readonly store: ModelStore
  /** @internal */
  declare readonly backend: ModelBackend

  constructor(options: ModelKVOptions) {
    checkSurplus('new ModelKV', 1, arguments)
    takeOptions(testingShapes.model, options)
    const { runtime, network = runtime, store = new ModelStore(), faults, ...others } = options
    const { requestTimeoutMs = 10_000, retryAfterMs = 100, pageEntries = 100, shards = 64, ...limits } = others
    const backend = new ModelBackend({
      runtime,
      network,
      store,
      faults: withDefaults(reliableFaults, faults),
      limits: withDefaults(defaultLimits, limits),
      requestTimeoutMs,
      retryAfterMs,
      pageEntries,
      shards,
      admit: (guard) => admitPlainWrite(this, guard),
    })
    super(backend)
    this.store = store
    this.context.work.processName = processNameOf('memory', runtime)
  }

  /** The network faults. They may be changed at any time, and apply to messages sent afterwards. */
  get faults(): ModelFaults {
    return this.backend.network.faults
  }

  set faults(faults: ModelFaults) {
    this.backend.network.faults = faults
  }

  /** Partitions this client from the store. Messages in flight in a partitioned direction are lost too. */
  get cut(): ModelCut {
    return this.backend.network.cut
  }

  set cut(cut: ModelCut) {
    this.backend.network.cut = cut
  }

  /** The number of requests that this client has sent, including retries. */
  get requestsSent(): number {
    return this.backend.network.requestsSent
  }

  set requestsSent(count: number) {
    this.backend.network.requestsSent = count
  }

  /** @internal Rejects pending and future calls with ClosedError, or with OutcomeUnknownError for writes in flight. */
  close(): void {
    this.backend.close()
  }
}
