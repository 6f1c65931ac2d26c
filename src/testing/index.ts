/**
 * `quorate/testing` provides a store in memory for the tests of applications, a simulated runtime, a conformance
 * suite for transports, and a linearizability checker.
 */

export type { PartialOptions } from '../base/options/option-kinds.js'
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../kv/kv.js'
export type * from '../kv/transaction.js'
export type * from '../lock/index.js'
export type { WriteLimits } from '../protocol/limits.js'
export type * from '../totals/types.js'
export type * from '../transport/transport.js'
export type * from '../view/store.js'
export type * from '../view/view.js'
export { History, type Operation, type OperationResult, recordHistory } from './history.js'
export { assertLinearizable, type CheckOptions } from './history-checker.js'
export { type MemoryOptions, type MemoryStore, openMemory } from './memory-store.js'
export {
  type ModelCut,
  type ModelFaults,
  ModelKV,
  type ModelKVOptions,
  reliableFaults,
  unreliableFaults,
} from './model-kv.js'
export type { ModelStore } from './model-store.js'
export type { SeededRandom } from './seeded-random.js'
export { type SettleOptions, type SimulatedProcess, SimulatedRuntime } from './simulated-runtime.js'
export {
  type TransportFixture,
  type TransportManifest,
  type TransportSuiteOptions,
  transportSuite,
} from './transport-suite.js'
