/**
 * The memory tests of lab 2 on the real store: the service, state machine and LevelDB of a local store, with a real
 * client and session for each of the lab's clients. The record cache is bounded by an option, so it is set small here:
 * what is measured is the memory that grows with the number of clients.
 *
 * Each test has enough clients that the code which V8 compiles meanwhile, about 300 KB, is well below its limit.
 */

import { systemRuntime as runtime } from '../../src/base/runtime.js'
import { LocalEngine } from '../../src/engine/local/local-engine.js'
import { KvService } from '../../src/engine/service/kv-service.js'
import { limitsOf } from '../../src/protocol/limits.js'
import { KvClient } from '../../src/shard/client/kv-client.js'
import { DirectChannel } from '../../src/shard/client/request-channel.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { Router } from '../../src/shard/router.js'
import { ManualMessenger } from '../engine/support/engine-fixture.js'
import { withTempDirectory } from '../support/directories.js'
import { usedBytes } from '../support/garbage.js'
import { type MemoryLab, memoryLargeValues, memoryManyClients, memoryPutManyClients } from './support/kv-scenarios.js'

const nodeId = 'local'
const shards = 4
const limits = limitsOf({ maxValueBytes: 16 * 1024 * 1024 })
const map = makeClusterMap({ nodes: [{ id: nodeId, address: nodeId }], groups: 1, shards, replicas: 1 })

function onRealStore(clients: number, scenario: (lab: MemoryLab) => Promise<unknown>): Promise<void> {
  return withTempDirectory(async (location) => {
    const onFailure = (error: unknown) => {
      throw error
    }
    const engine = await LocalEngine.open({
      location,
      openDatabase: undefined,
      runtime,
      shards,
      cacheBytes: 1 << 20,
      recordCacheBytes: 1 << 16,
      onFailure,
    })
    const service = new KvService({
      host: engine,
      messenger: new ManualMessenger(),
      ownership: new Router(map),
      limits,
      runtime,
    })
    // A client shares nothing with the others, so that it is garbage after its last call, as if its process had ended.
    const createClient = async () => {
      const router = new Router(map)
      const channel = new DirectChannel({
        runtime,
        messenger: new ManualMessenger(),
        router,
        local: { nodeId, service },
      })
      return new KvClient({
        runtime,
        limits,
        channel,
        router,
        requestTimeoutMs: 60_000,
        attemptTimeoutMs: Number.POSITIVE_INFINITY,
        maxWaitingOperations: 10,
        maxWaitingBytes: 64 * 1024 * 1024,
      }).kv
    }
    try {
      await scenario({ runtime, network: 'reliable', createClient, usedBytes, clients, concurrency: 500 })
    } finally {
      await engine.close()
    }
  })
}

describe('lab 2 on the real store: memory', function () {
  // A test takes a minute of processor time, and shares the machine with the torture.
  this.timeout(600_000)

  it('2 TestMemPutManyClientsReliable: 50,000 clients, at most 10 bytes for each', () =>
    onRealStore(50_000, (lab) => memoryPutManyClients(lab, 10)))
  it('2 TestMemGet2, TestMemPut2, TestMemAppend2: large values are released when they are replaced', () =>
    onRealStore(2, (lab) => memoryLargeValues(lab, 10 * 1024 * 1024, 3)))
  it('2 TestMemPutMany: 20,000 clients put once', () =>
    onRealStore(20_000, (lab) => memoryManyClients(lab, (kv) => kv.put('k', 'x'.repeat(1000)), 200)))
  it('2 TestMemGetMany: 100,000 clients get once', () =>
    onRealStore(100_000, (lab) => memoryManyClients(lab, (kv) => kv.get('k'), 10)))
})
