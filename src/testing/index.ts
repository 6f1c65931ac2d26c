/**
 * `quorate/testing` provides a store in memory for the tests of applications, a simulated runtime, conformance suites
 * for adapters, and a linearizability checker.
 */

export type { PartialOptions } from '../base/options/option-kinds.js'
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../kv/kv.js'
export type * from '../kv/transaction.js'
// Here the name `Transaction` belongs to the argument of `ModelStore.transact`.
export type { Transaction as StoreTransaction } from '../kv/transaction.js'
export type * from '../lock/index.js'
export type { WantedLifetime } from '../protocol/entries/expiry.js'
export type { KeyCondition, Step, Transaction } from '../protocol/entries/transaction.js'
export type { WriteLimits } from '../protocol/limits.js'
export type * from '../totals/types.js'
export type * from '../transport/transport.js'
export type * from '../view/store.js'
export type * from '../view/view.js'
export { History, type Operation, type OperationResult, recordHistory } from './history.js'
export { assertLinearizable, type CheckOptions, type CheckResult, checkHistory } from './history-checker.js'
export { type KvFixture, type KvManifest, type KvSuiteOptions, kvSuite } from './kv-suite/kv-suite.js'
export { type MemoryOptions, type MemoryStore, openMemory } from './memory-store.js'
export {
  type ModelCut,
  type ModelFaults,
  ModelKV,
  type ModelKVOptions,
  reliableFaults,
  unreliableFaults,
} from './model-kv.js'
export {
  type ModelCondition,
  type ModelFence,
  type ModelLease,
  type ModelLifetime,
  type ModelRange,
  ModelStore,
  type ModelWrite,
} from './model-store.js'
export { SeededRandom } from './seeded-random.js'
export { type SettleOptions, SimulatedProcess, SimulatedRuntime } from './simulated-runtime.js'
export {
  type TransportFixture,
  type TransportManifest,
  type TransportSuiteOptions,
  transportSuite,
} from './transport-suite.js'
