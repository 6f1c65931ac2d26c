/** Lab 2 on the model store in simulated time. The other `2-*` files run the same scenarios on the real store. */

import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { type ModelFaults, ModelKV, reliableFaults, unreliableFaults } from '../../src/testing/model-kv.js'
import { ModelStore } from '../../src/testing/model-store.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { usedBytes } from '../support/garbage.js'
import { seedRange } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import type { Lab } from './support/kv-helpers.js'
import {
  appendOneKey,
  genericLoad,
  type MemoryLab,
  memoryLargeValues,
  memoryManyClients,
  memoryPutManyClients,
  putConcurrent,
  reliablePut,
  semantics,
  unreliableNet,
  unreliableNetExactlyOnce,
} from './support/kv-scenarios.js'
import { basic, exclusion, nested } from './support/lock-scenarios.js'

const seeds = seedRange(5)

interface ModelLab extends Lab {
  readonly runtime: SimulatedRuntime
}

function lab(network: Lab['network'], seed: number, faults: Partial<ModelFaults> = {}): ModelLab {
  const runtime = new SimulatedRuntime({ seed })
  const store = new ModelStore()
  const base = network === 'reliable' ? { ...reliableFaults, minimumDelayMs: 0.1, maximumDelayMs: 1 } : unreliableFaults
  return {
    runtime,
    network,
    createClient: async () =>
      new ModelKV({ runtime, store, faults: { ...base, ...faults }, maxValueBytes: 16 * 1024 * 1024 }),
  }
}

/** Runs a scenario on a lab for each seed; a failure names the seed. */
async function forSeeds<Result>(
  network: Lab['network'],
  scenario: (lab: ModelLab) => Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = []
  for (const seed of seeds) {
    const where = lab(network, seed)
    try {
      results.push(await where.runtime.settle(() => scenario(where)))
    } catch (error) {
      throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error })
    }
  }
  return results
}

/**
 * Runs in real time, because the simulation's event queue would be measured too. Like the lab's server, the store keeps
 * no history for watches, whose limit is higher than the lab allows.
 */
function memoryLab(clients: number): MemoryLab {
  const store = new ModelStore({ keptWrites: 0 })
  const createClient = async () => new ModelKV({ runtime: systemRuntime, store, maxValueBytes: 16 * 1024 * 1024 })
  return { runtime: systemRuntime, network: 'reliable', createClient, usedBytes, clients }
}

describe('lab 2: key/value server', () => {
  it('2 TestReliablePut: put and get return the expected results', () => forSeeds('reliable', reliablePut))
  it('2 TestReliablePut: every combination of stored and expected version', () => forSeeds('reliable', semantics))
  it('2 TestReliablePut: retries on an unreliable network return the original result', () =>
    forSeeds('unreliable', reliablePut))

  it('2 TestPutConcurrentReliable: the version counts the puts that succeeded', () =>
    forSeeds('reliable', putConcurrent))
  it('2 TestPutConcurrentReliable: unreliable, with deadlines short enough for unknown outcomes', async () => {
    const counts = await forSeeds('unreliable', (lab) => putConcurrent(lab, { timeoutMs: 60 }))
    expect(counts.reduce((sum, { maybe }) => sum + maybe, 0)).to.be.greaterThan(0)
  })

  it('2 TestMemPutManyClientsReliable: many clients, 200 bytes for each at most', async () => {
    await memoryPutManyClients(memoryLab(sized(20_000, 100_000)), 200)
  })

  it('2 TestMemPutManyClientsReliable: 2026, 20,000 clients, 10 bytes for each at most', async () => {
    await memoryPutManyClients(memoryLab(20_000), 10)
  })

  it('2 TestUnreliableNet: a retry reveals an unknown outcome', async () => {
    const results = await forSeeds('unreliable', (lab) => unreliableNet(lab, 40))
    // Both cases must occur: unknown outcomes that were applied, and ones that were not.
    expect(results.reduce((sum, { done }) => sum + done, 0)).to.be.greaterThan(0)
    expect(results.reduce((sum, { done, unknown }) => sum + unknown - done, 0)).to.be.greaterThan(0)
  })
  it('2 TestUnreliableNet: every outcome is known if the deadline is distant', () =>
    forSeeds('unreliable', unreliableNetExactlyOnce))
})

describe('lab 2: key/value server, 2024', () => {
  it('2 TestBasic2: one client', () => forSeeds('reliable', (lab) => genericLoad(lab, 1)))
  it('2 TestConcurrent2: five clients', () => forSeeds('reliable', (lab) => genericLoad(lab, 5, { randomKeys: true })))
  it('2 TestUnreliable2: five clients, unreliable', () =>
    forSeeds('unreliable', (lab) => genericLoad(lab, 5, { randomKeys: true })))
  it('2 TestUnreliableOneKey2: five clients append to one key', () => forSeeds('unreliable', appendOneKey))
  it('2 TestUnreliableOneKey2: with deadlines short enough for unknown outcomes', () =>
    forSeeds('unreliable', (lab) => appendOneKey(lab, { timeoutMs: 40 })))
  it('2 TestMemGet2, TestMemPut2, TestMemAppend2: large values are released when they are replaced', async () => {
    await memoryLargeValues(memoryLab(2), 10 * 1024 * 1024, 1.5)
  })
  it('2 TestMemPutMany: many clients put once', async () => {
    await memoryManyClients(memoryLab(sized(20_000, 100_000)), (kv) => kv.put('k', 'x'.repeat(1000)), 200)
  })
  it('2 TestMemGetMany: 100,000 clients get once', async () => {
    await memoryManyClients(memoryLab(100_000), (kv) => kv.get('k'), 10)
  })
})

describe('lab 2: lock', () => {
  it('2 TestReliableBasic: acquire and release', () => forSeeds('reliable', basic))
  it('2 TestReliableNested: two locks at once, in either order', () => forSeeds('reliable', nested))
  it('2 TestOneClientReliable: one client for two seconds', async () => {
    for (const { grants } of await forSeeds('reliable', (lab) => exclusion(lab, 1)))
      expect(grants).to.be.greaterThan(100)
  })
  it('2 TestManyClientsReliable: ten clients for two seconds', async () => {
    for (const { grants } of await forSeeds('reliable', (lab) => exclusion(lab, 10)))
      expect(grants).to.be.greaterThan(20)
  })
  it('2 TestOneClientUnreliable: one client for two seconds', async () => {
    for (const { grants } of await forSeeds('unreliable', (lab) => exclusion(lab, 1)))
      expect(grants).to.be.greaterThan(3)
  })
  it('2 TestManyClientsUnreliable: ten clients for two seconds', async () => {
    for (const { grants } of await forSeeds('unreliable', (lab) => exclusion(lab, 10)))
      expect(grants).to.be.at.least(10)
  })
})
