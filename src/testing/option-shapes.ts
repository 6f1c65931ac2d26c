/** The options of the store in memory, the model, the simulated runtime and the transport suite. */
import { callback, nested, number, record, runtime, shape, string } from '../base/options/option-kinds.js'
import { writeLimits } from '../kv/option-shapes.js'
import { lockSettings } from '../lock/option-shapes.js'

const modelFaults = shape({
  minimumDelayMs: number,
  maximumDelayMs: number,
  requestLost: number,
  replyLost: number,
  slow: number,
  slowMs: number,
  refused: number,
})

export const testingShapes = {
  memory: shape({
    shards: number,
    limits: nested(writeLimits),
    requestTimeoutMs: number,
    locks: nested(lockSettings),
    jobs: record,
    workers: number,
  }),
  model: shape({
    ...writeLimits,
    runtime,
    network: runtime,
    store: record,
    faults: nested(modelFaults),
    requestTimeoutMs: number,
    retryAfterMs: number,
    pageEntries: number,
    shards: number,
  }),
  simulation: shape({ seed: number }),
  process: shape({ clockRate: number }),
  settle: shape({ maxSimulatedMs: number, maxEvents: number }),
  history: shape({ runtime }),
  assertLinearizable: shape({ maxConfigurations: number }),
  transportSuite: shape({
    describe: callback,
    it: callback,
    name: string,
    manifest: record,
    create: callback,
    patienceMs: number,
  }),
}
