/** Tests the leadership transfer of a closing node, and cluster changes whose responses are lost. Peers are stubbed. */
import { expect } from 'chai'
import { ConditionFailedError, OutcomeUnknownError, UnavailableError } from '../../src/base/errors.js'
import { Administration } from '../../src/cluster/administration.js'
import { transferAllLeadership } from '../../src/cluster/leadership-transfer.js'
import { MapKeeper } from '../../src/cluster/map-keeper.js'
import type { ChangeOutcome } from '../../src/engine/pending-requests.js'
import type { Replica } from '../../src/engine/replica.js'
import type { KvClient } from '../../src/shard/client/kv-client.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../src/shard/map/map-codec.js'
import { Router } from '../../src/shard/router.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import type { MessengerFace } from '../../src/transport/rpc/messenger.js'
import { failureOf } from '../support/conditions.js'

function leaderOf(
  voters: readonly string[],
  outcomes: ChangeOutcome[],
  furthest = voters[0],
  asked: (string | null)[] = [],
  lagging = '',
): Replica {
  const progress = voters.map((peer) => ({
    peer,
    isActive: true,
    state: 'replicate',
    matchIndex: peer === furthest ? 9 : 5,
    nextIndex: peer === lagging ? 6 : 10,
  }))
  const replica = {
    member: 'b',
    stopped: false,
    core: {
      role: 'leader',
      commitIndex: 9,
      configuration: { voters },
      progress: () => progress.filter(({ peer }) => peer !== 'b'),
    },
    transfer: async (to: string | null) => {
      asked.push(to)
      return outcomes.shift()!
    },
  }
  return replica as unknown as Replica
}

describe('leadership transfer before a node closes', () => {
  it('hazard m12: includes a removed leader, whose log may be the only one that records the removal', async () => {
    const outcomes: ChangeOutcome[] = [null]
    await transferAllLeadership({ replicas: [leaderOf(['a'], outcomes)] }, new SimulatedRuntime({ seed: 1 }), 1000)
    expect(outcomes).to.have.lengthOf(0)
  })

  it('is skipped if the group has no other voter', async () => {
    const outcomes: ChangeOutcome[] = [null]
    await transferAllLeadership({ replicas: [leaderOf(['b'], outcomes)] }, new SimulatedRuntime({ seed: 1 }), 1000)
    expect(outcomes).to.have.lengthOf(1)
  })

  it('picks one target for all groups with the same members, whichever follower is furthest ahead', async () => {
    const asked: (string | null)[] = []
    const replicas = ['a', 'c', 'a'].map((furthest) => leaderOf(['a', 'b', 'c'], [null], furthest, asked))
    await transferAllLeadership({ replicas }, new SimulatedRuntime({ seed: 1 }), 1000)
    expect(asked).to.deep.equal(['a', 'a', 'a'])
  })

  it('passes over a follower that is still catching up', async () => {
    const asked: (string | null)[] = []
    const replicas = [leaderOf(['a', 'b', 'c'], [null], 'c', asked, 'a')]
    await transferAllLeadership({ replicas }, new SimulatedRuntime({ seed: 1 }), 1000)
    expect(asked).to.deep.equal(['c'])
  })

  it('is retried while another transfer is in progress', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const outcomes: ChangeOutcome[] = ['busy', 'busy', null]
    await runtime.settle(() => transferAllLeadership({ replicas: [leaderOf(['a', 'b'], outcomes)] }, runtime, 1000))
    expect(outcomes).to.have.lengthOf(0)
  })
})

describe('cluster changes whose responses are lost', () => {
  const requestTimeoutMs = 1000
  const nodes = ['a', 'b', 'c', 'd'].map((id) => ({ id, address: `${id}:1` }))
  let runtime: SimulatedRuntime
  let stored: { value: Uint8Array; version: number; revision: number }
  /** What becomes of the next writes of the map that are done; then they are answered. */
  let losses: ('unknown' | 'silence')[]

  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: 1 })
    stored = { value: encodeClusterMap(makeClusterMap({ nodes })), version: 1, revision: 1 }
    losses = []
  })

  /** One of several nodes: what they know of each other is in the store alone. */
  function openNode(): Administration {
    const client = {
      readMeta: async () => stored,
      writeMeta: async (_key: Uint8Array, value: Uint8Array, options: { ifVersion: number; signal: AbortSignal }) => {
        if (options.ifVersion !== stored.version)
          throw new ConditionFailedError('somebody was faster', stored.version, 1)
        stored = { value, version: stored.version + 1, revision: stored.revision + 1 }
        const loss = losses.shift()
        if (loss === 'unknown') throw new OutcomeUnknownError('no answer came in time')
        if (loss === 'silence')
          await new Promise((_, reject) => {
            options.signal.addEventListener('abort', () => reject(options.signal.reason))
          })
        return stored
      },
    } as unknown as KvClient
    const router = new Router(decodeClusterMap(stored.value))
    const messenger = { address: 'client:1', handle: () => {} } as unknown as MessengerFace
    const keeper = new MapKeeper({
      runtime,
      messenger,
      router,
      client,
      hints: [],
      self: null,
      refreshIntervalMs: 1000,
      local: () => undefined,
      store: async () => {},
    })
    return new Administration({
      clock: runtime,
      nodeId: 'client',
      runtime,
      messenger,
      router,
      keeper,
      requestTimeoutMs,
      checks: { check: () => Promise.reject(new Error('These tests check no replicas')) },
      lastBackup: { record: () => Promise.reject(new Error('These tests take no backups')) },
      whyWaiting: () => undefined,
    })
  }

  const map = () => decodeClusterMap(stored.value)
  const groups = () => map().groups.map(({ id }) => id)

  it('addGroup adds one group per request id, on any node and even after that group was removed', async () => {
    const requestId = 'one more for December'
    losses = ['silence']
    expect(await runtime.settle(() => failureOf(openNode().addGroup({ requestId })))).to.be.instanceOf(UnavailableError)
    expect(groups()).to.deep.equal([0, 1, 2, 3])
    expect(await runtime.settle(() => openNode().addGroup({ requestId }))).to.equal(3)
    expect(await runtime.settle(() => openNode().addGroup())).to.equal(4)
    await runtime.settle(() => openNode().removeGroup(3))
    expect(await runtime.settle(() => openNode().addGroup({ requestId }))).to.equal(3)
    expect(groups()).to.deep.equal([0, 1, 2, 4])
  })

  it('addGroup without a request id adds one group per call, despite internal retries', async () => {
    losses = ['unknown', 'unknown']
    expect(await runtime.settle(() => openNode().addGroup())).to.equal(3)
    expect(await runtime.settle(() => openNode().addGroup())).to.equal(4)
    expect(groups()).to.deep.equal([0, 1, 2, 3, 4])
  })

  it('all other changes are idempotent', async () => {
    // The stubbed peers are unreachable.
    const force = { force: true }
    for (const change of [
      (node: Administration) => node.removeGroup(2),
      (node: Administration) => node.drain('a', force),
      (node: Administration) => node.undrain('a'),
      (node: Administration) => node.replace('b', 'c', force),
      (node: Administration) => node.remove('d', force),
    ]) {
      losses = ['silence']
      expect(await runtime.settle(() => failureOf(change(openNode())))).to.be.instanceOf(UnavailableError)
      const after = map()
      await runtime.settle(() => change(openNode()))
      expect(map()).to.deep.equal(after)
    }
  })
})
