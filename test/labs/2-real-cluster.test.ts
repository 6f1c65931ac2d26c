/**
 * Lab 2 on real clusters: three nodes on LevelDB in real time, over TCP where the lab's network is reliable, and over
 * an in-memory network that loses frames where it is not. The unreliable scenarios are smaller than in simulated time,
 * because each lost frame costs a real timeout.
 */
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import type { Node } from '../../src/index.js'
import { MemoryNetwork, networkPresets } from '../../src/transport/memory.js'
import { TestCluster } from '../support/cluster.js'
import { newSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { quickTimers } from '../support/timers.js'
import type { Lab } from './support/kv-helpers.js'
import {
  appendOneKey,
  genericLoad,
  putConcurrent,
  reliablePut,
  semantics,
  unreliableNetExactlyOnce,
} from './support/kv-scenarios.js'
import { basic, exclusion, nested } from './support/lock-scenarios.js'

/** Runs a scenario on a cluster of its own. */
async function onCluster<Result>(kind: Lab['network'], scenario: (lab: Lab) => Promise<Result>): Promise<Result> {
  const seed = newSeed()
  const lossy = {
    network: new MemoryNetwork({ seed, faults: networkPresets.unreliable }),
    node: { attemptTimeoutMs: 200, tuning: quickTimers },
  }
  const cluster = await TestCluster.open(3, kind === 'reliable' ? {} : lossy)
  const clients: Node[] = []
  const createClient = async () => {
    const client = await cluster.openClient({ attemptTimeoutMs: kind === 'reliable' ? 1000 : 200 })
    clients.push(client)
    return client.kv
  }
  try {
    return await scenario({ createClient, network: kind, runtime: systemRuntime, durationMs: sized(200, 1000) })
  } catch (error) {
    throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error })
  } finally {
    await Promise.all(clients.map((client) => client.close()))
    await cluster.close()
  }
}

describe('lab 2 on a real cluster', () => {
  it('2 TestReliablePut: put and get return the expected results', () => onCluster('reliable', reliablePut))
  it('2 TestReliablePut: every combination of stored and expected version', () => onCluster('reliable', semantics))
  it('2 TestReliablePut: retries on an unreliable network return the original result', () =>
    onCluster('unreliable', reliablePut))
  it('2 TestPutConcurrentReliable: the version counts the puts that succeeded', () =>
    onCluster('reliable', putConcurrent))
  it('2 TestUnreliableNet: every outcome is known if the deadline is distant', () =>
    onCluster('unreliable', (lab) => unreliableNetExactlyOnce(lab, sized(10, 25))))
  it('2 TestBasic2: one client', () => onCluster('reliable', (lab) => genericLoad(lab, 1)))
  it('2 TestConcurrent2: five clients', () => onCluster('reliable', (lab) => genericLoad(lab, 5, { randomKeys: true })))
  it('2 TestUnreliable2: five clients, unreliable', () =>
    onCluster('unreliable', (lab) => genericLoad(lab, 5, { randomKeys: true })))
  it('2 TestUnreliableOneKey2: five clients append to one key', () => onCluster('unreliable', appendOneKey))
  it('2 lock TestReliableBasic', () => onCluster('reliable', basic))
  it('2 lock TestReliableNested', () => onCluster('reliable', nested))
  it('2 lock TestOneClientReliable', async () => {
    expect((await onCluster('reliable', (lab) => exclusion(lab, 1))).grants).to.be.greaterThan(0)
  })
  it('2 lock TestManyClientsReliable', async () => {
    expect((await onCluster('reliable', (lab) => exclusion(lab, 10))).grants).to.be.greaterThan(10)
  })
  it('2 lock TestOneClientUnreliable', async () => {
    expect((await onCluster('unreliable', (lab) => exclusion(lab, 1))).grants).to.be.at.least(2)
  })
  it('2 lock TestManyClientsUnreliable', async () => {
    await onCluster('unreliable', (lab) => exclusion(lab, 10, 1))
  })
})
