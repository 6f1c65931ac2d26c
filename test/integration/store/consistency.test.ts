/** Tests what linearizable, lease and stale reads return, on real disks and a network that can be partitioned. */
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { Replica } from '../../../src/engine/replica.js'
import {
  InvalidArgumentError,
  type Node,
  openNode,
  type ReadOptions,
  type ReadPosition,
  UnavailableError,
} from '../../../src/index.js'
import { Reads } from '../../../src/raft/leader/reads.js'
import { History } from '../../../src/testing/history.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { checkRecorded, recordNode } from '../../support/recorded.js'
import { newSeed } from '../../support/seed.js'
import { quickTimers } from '../../support/timers.js'

const ids = ['a', 'b', 'c']

/** A long election timeout keeps the leader in place on a slow machine. */
const stableTimers = { electionTimeoutMs: 2000, heartbeatIntervalMs: 50 }
/** With short timers and a busy disk, it can take many elections until one succeeds. */
const longTimeout = { timeoutMs: 60_000 }

interface Fixture {
  readonly network: MemoryNetwork
  readonly nodes: ReadonlyMap<string, Node>
  /** Returns the group's leader. */
  leader(): Promise<Node>
}

async function withNodes(run: (fixture: Fixture) => Promise<void>, tuning = stableTimers): Promise<void> {
  await withTempDirectory(async (directory) => {
    const network = new MemoryNetwork({ seed: newSeed() })
    const bootstrap = { nodes: ids.map((id) => ({ id, address: id })), groups: 1 }
    const open = (id: string) =>
      openNode({ id, location: join(directory, id), bootstrap, tuning, transport: network.transport(id) })
    const history = new History()
    const nodes = new Map((await Promise.all(ids.map(open))).map((node) => [node.id, recordNode(node, history)]))
    const leader = async () => {
      for (;;) {
        for (const node of nodes.values())
          if (node.status().groups.some(({ group, role }) => group === 1 && role === 'leader')) return node
        await new Promise((resolve) => setImmediate(resolve))
      }
    }
    try {
      await run({ network, nodes, leader })
      checkRecorded(history)
    } finally {
      network.heal()
      await Promise.all([...nodes.values()].map((node) => node.close()))
    }
  })
}

/** Reads a key, and returns its value and the position at which it was read. */
async function read(
  node: Node,
  key: string,
  options: ReadOptions,
): Promise<{ value: string | undefined; position: ReadPosition }> {
  let position: ReadPosition | undefined
  const found = await node.kv.get(key, {
    ...options,
    onPosition: (each) => {
      position = each
    },
  })
  return { value: found && Buffer.from(found.value).toString(), position: position! }
}

describe('consistency of reads', () => {
  it('stale: a partitioned node returns its local data and position, and catches up after reconnecting', () =>
    withNodes(async ({ network, nodes, leader }) => {
      const leading = await leader()
      await leading.kv.put('k', 'old')
      const follower = [...nodes.values()].find((node) => node !== leading)!
      let before = await read(follower, 'k', { consistency: 'stale' })
      while (before.value !== 'old') before = await read(follower, 'k', { consistency: 'stale' })
      network.isolate(follower.id)
      // Wait until the entries committed before the isolation are applied.
      await until(() => {
        const { appliedIndex, commitIndex } = follower.status().groups.find(({ group }) => group === 1)!
        return appliedIndex === commitIndex
      })
      before = await read(follower, 'k', { consistency: 'stale' })
      await leading.kv.put('k', 'new')
      const during = await read(follower, 'k', { consistency: 'stale' })
      expect(during).to.deep.equal(before)
      for (const consistency of ['linearizable', 'lease'] as const) {
        const error = await follower.kv.get('k', { consistency, timeoutMs: 300 }).catch((reason: unknown) => reason)
        expect(error, consistency).to.be.instanceOf(UnavailableError)
      }
      network.heal()
      let after = await read(follower, 'k', { consistency: 'stale' })
      while (after.value !== 'new') after = await read(follower, 'k', { consistency: 'stale' })
      expect(after.position.index).to.be.greaterThan(before.position.index)
      const latest = await read(follower, 'k', {})
      expect(latest.value).to.equal('new')
      expect(latest.position.index).to.be.at.least(after.position.index)
    }))

  it("linearizable: a follower's read request carries the acknowledgement that confirms the leader", () =>
    withNodes(async ({ nodes, leader }) => {
      const leading = await leader()
      await leading.kv.put('k', 'v')
      const followers = [...nodes.values()].filter((node) => node !== leading)
      // A follower that has applied the write also knows the leader's term.
      for (const node of followers) while ((await read(node, 'k', { consistency: 'stale' })).value === undefined);
      const seams = new Seams()
      const confirmed: string[] = []
      // Nodes read the cluster map from the meta group in the background. Only reads of the data group count.
      let readingGroup = -1
      seams.replace(Replica, 'awaitReadable', (awaitReadable) => {
        return function (reply, evidence) {
          readingGroup = this.group
          awaitReadable.call(this, reply, evidence)
        }
      })
      seams.replace(Reads, 'isConfirmedBy', (isConfirmedBy) => {
        return function (acknowledgement) {
          const isConfirmed = isConfirmedBy.call(this, acknowledgement)
          if (readingGroup === 1) confirmed.push(`${acknowledgement.from} ${isConfirmed}`)
          return isConfirmed
        }
      })
      try {
        for (const node of followers) expect((await read(node, 'k', {})).value).to.equal('v')
      } finally {
        seams.remove()
      }
      expect(confirmed).to.deep.equal(followers.map(({ id }) => `${id} true`))
    }))

  it('lease, hazard D4.36: a partitioned leader never returns an overwritten value', () =>
    withNodes(async ({ network, nodes, leader }) => {
      let responses = 0
      for (let round = 0; round < 3; round++) {
        const old = await leader()
        await old.kv.put('k', `old ${round}`, longTimeout)
        expect((await read(old, 'k', { consistency: 'lease' })).value).to.equal(`old ${round}`)
        network.isolate(old.id)
        const other = [...nodes.values()].find((node) => node !== old)!
        let acknowledged = false
        const writing = other.kv.put('k', `new ${round}`, longTimeout).then(() => {
          acknowledged = true
        })
        for (;;) {
          const after = acknowledged
          try {
            const { value } = await read(old, 'k', { consistency: 'lease', timeoutMs: 40 })
            expect(after && value === `old ${round}`, 'an overwritten value after the write was acknowledged').to.equal(
              false,
            )
            responses++
          } catch (error) {
            if (!(error instanceof UnavailableError)) throw error
            if (after) break
          }
        }
        await writing
        network.heal()
        await until(async () => (await leader()) !== old, 'the old leader has stepped down')
        let back = await read(old, 'k', { consistency: 'lease' })
        expect(back.value).to.equal(`new ${round}`)
        back = await read(old, 'k', {})
        expect(back.value).to.equal(`new ${round}`)
      }
      expect(responses, 'a lease holds for a while').to.be.greaterThan(0)
    }, quickTimers))

  it('scans accept the option too, and an unknown level is refused at the call', () =>
    withNodes(async ({ nodes, leader }) => {
      const leading = await leader()
      for (const key of ['a', 'b', 'c']) await leading.kv.put(key, key)
      for (const consistency of ['linearizable', 'lease'] as const) {
        const keys: string[] = []
        const positions: ReadPosition[] = []
        for await (const { key } of leading.kv.scan({
          consistency,
          onPosition: (position) => positions.push(position),
        }))
          keys.push(Buffer.from(key).toString())
        expect(keys).to.deep.equal(['a', 'b', 'c'])
        expect(positions.map(({ group }) => group)).to.deep.equal([1])
      }
      const follower = [...nodes.values()].find((node) => node !== leading)!
      let count = 0
      while (count < 3) {
        count = 0
        for await (const _ of follower.kv.scan({ consistency: 'stale' })) count++
      }
      for (const run of [
        () => leading.kv.get('a', { consistency: 'strong' as 'stale' }),
        async () => leading.kv.scan({ consistency: 'toString' as 'stale' }),
      ]) {
        expect(await run().catch((error: unknown) => error)).to.be.instanceOf(InvalidArgumentError)
      }
    }))
})
