/** Runs a queue test on a model store in simulated time. */
import type { Runtime } from '../../../src/base/runtime.js'
import { ModelKV, type ModelKVOptions } from '../../../src/testing/model-kv.js'
import { ModelStore } from '../../../src/testing/model-store.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { newSeed } from '../../support/seed.js'

export interface Simulation {
  readonly runtime: SimulatedRuntime
  /** A client that runs directly on `runtime`. */
  readonly kv: ModelKV
  /** Creates another client of the same store, which runs in the given simulated process. */
  readonly connect: (process: Runtime, options?: Partial<ModelKVOptions>) => ModelKV
  /** Polls a condition in simulated time. */
  readonly until: (condition: () => boolean | Promise<boolean>) => Promise<void>
}

/** Fails if the test needs more than ten simulated minutes. Every failure names its seed. */
export async function simulate<Result>(
  test: (simulation: Simulation) => Promise<Result>,
  seed = newSeed(),
): Promise<Result> {
  const runtime = new SimulatedRuntime({ seed })
  const store = new ModelStore()
  const faults = { minimumDelayMs: 1, maximumDelayMs: 3 }
  const connect: Simulation['connect'] = (process, options) =>
    new ModelKV({ runtime: process, network: runtime, store, faults, ...options })
  const until: Simulation['until'] = async (condition) => {
    while (!(await condition())) await runtime.sleep(50)
  }
  try {
    return await runtime.settle(() => test({ runtime, kv: connect(runtime), connect, until }), {
      maxSimulatedMs: 600_000,
    })
  } catch (error) {
    if (error instanceof Error) error.message += ` (SEED=${seed})`
    throw error
  }
}

export async function all<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const found: Item[] = []
  for await (const item of items) found.push(item)
  return found
}

/** Returns a runtime that differs from another in some of its functions, such as a wall clock that is wrong. */
export function overriding(runtime: Runtime, overrides: Partial<Runtime>): Runtime {
  return {
    nowMs: () => runtime.nowMs(),
    wallClockMs: () => runtime.wallClockMs(),
    random: () => runtime.random(),
    randomBytes: (length) => runtime.randomBytes(length),
    defer: (task) => runtime.defer(task),
    schedule: (delayMs, task) => runtime.schedule(delayMs, task),
    ...overrides,
  }
}
