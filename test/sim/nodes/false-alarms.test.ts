/**
 * Tests that the node simulator reports no violation in rare situations in which the product behaves correctly.
 *
 * Invariant: each test forces its situation and asserts that it occurred, so no test depends on the course of a seed.
 */
import { expect } from 'chai'
import { directedPlan } from '../../../sim/nodes/bugs/directed-plans.js'
import { NodeBackups } from '../../../sim/nodes/clients/backups.js'
import { NodeTransactions } from '../../../sim/nodes/clients/transactions.js'
import { generateNodePlan, type NodePlan } from '../../../sim/nodes/plan.js'
import type { PlannedOperation } from '../../../sim/nodes/planned-events.js'
import { SimulatedNode } from '../../../sim/nodes/simulated-node.js'
import { type InjectBug, runNodeSimulation } from '../../../sim/nodes/simulation.js'
import { World } from '../../../sim/nodes/world.js'
import { OutcomeUnknownError } from '../../../src/base/errors.js'
import { LeaseHandle } from '../../../src/kv/calls/lease-handle.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { firstSeed as seed, seedRange } from '../../support/seed.js'

const idlePlan: NodePlan = { ...directedPlan('lostDisks', seed), faults: [], operations: [], faultyUs: 2_000_000 }

function run(changes: Partial<NodePlan>, inject: InjectBug) {
  return runNodeSimulation({ seed, plan: { ...idlePlan, ...changes }, inject })
}

const plainPut: PlannedOperation = {
  atUs: 0,
  client: 0,
  op: 'put',
  keys: [0],
  steps: [],
  otherwise: [],
  valueBytes: 0,
  condition: 'none',
  lifetime: { kind: 'for-ever', ttlMs: 0 },
  consistency: 'linearizable',
  timeoutMs: 5000,
  abortAfterMs: null,
}
const leasedPut: PlannedOperation = { ...plainPut, lifetime: { kind: 'held', ttlMs: 5000 } }

describe('the node simulator', () => {
  it('does not attribute the effect of a write to an earlier write that was never sent', async () => {
    const script: PlannedOperation[] = [
      // This put registers the lease. It has its own key, because the history checker skips keys that expired.
      { ...leasedPut, keys: [1] },
      // The lease is revoked just before this put, which is therefore rejected without a request.
      { ...leasedPut, atUs: 1_000_000 },
      // The next request is aborted in flight, so only the log shows that it took effect.
      { ...plainPut, atUs: 1_000_001, abortAfterMs: 0.05 },
      { ...plainPut, atUs: 1_500_000, op: 'get' },
    ]
    const { violation, operations, reached } = await run({ operations: script, shards: 1 }, (seams) => {
      seams.replace(LeaseHandle, 'attach', (attach) => {
        return async function (shard, options) {
          if (this.isRegisteredIn(shard)) void this.revoke()
          else await attach.call(this, shard, options)
        }
      })
    })
    expect(violation).to.equal(null)
    expect(operations).to.include({ 'put-ok': 1, 'put-lease-lost': 1, 'put-unknown': 1, 'get-ok': 1 })
    expect(reached).to.include.keys('doubt-was-done')
  })

  it('plans no spare node, move or backup together with an altered record, which they would spread', () => {
    const plans = seedRange(150)
      .map(generateNodePlan)
      .filter(({ faults }) => faults.some(({ kind }) => kind === 'alter-state'))
    expect(plans).not.to.have.length(0)
    for (const plan of plans)
      expect(plan, `seed ${plan.seed}`).to.deep.include({ spareNodes: 0, moves: [], groupChanges: [], backups: [] })
  })

  for (const [call, clients, changes] of [
    ['backup', NodeBackups, { backups: [{ atUs: 0, client: 0, timeoutMs: 6000 }] }],
    ['transaction', NodeTransactions, { transactions: directedPlan('lists', seed).transactions!.slice(0, 1) }],
  ] as const)
    it(`waits for a restarting node before the last ${call}`, async () => {
      const nodes = new Set<SimulatedNode>()
      let hasRestarted = false
      const { violation } = await run(changes, (seams) => {
        seams.replace(SimulatedNode, 'start', (start) => {
          return function () {
            nodes.add(this)
            start.call(this)
          }
        })
        // The last call is made as soon as none of the planned calls is pending.
        seams.replaceGetter<{ pending: number }, 'pending'>(clients, 'pending', (_, pending) => {
          if (pending > 0 || hasRestarted) return pending
          hasRestarted = true
          for (const node of nodes) node.crash(false)
          for (const node of nodes) node.start()
          return pending
        })
      })
      expect(violation).to.equal(null)
      expect(hasRestarted).to.equal(true)
    })

  describe('when a write after the last fault has an unknown outcome', () => {
    const sessionTtlMs = 1000

    /** Makes the first `count` puts end with an unknown outcome after `delayMs`, and returns the run's violation. */
    async function violationAfterUnknownOutcomes(count: number, delayMs: number) {
      let remaining = count
      const { violation } = await run({ tuning: { ...idlePlan.tuning, sessionTtlMs } }, (seams) => {
        let world: World
        seams.replace(World, 'runUntil', (runUntil) => {
          return function (...args) {
            world = this
            return runUntil.apply(this, args)
          }
        })
        seams.replace(KvStore, 'put', (put) => {
          return async function (...args) {
            if (remaining === 0) return put.apply(this, args)
            remaining--
            await new Promise<void>((resolve) => world.current!.schedule(delayMs, resolve))
            throw new OutcomeUnknownError('Injected unknown outcome')
          }
        })
      })
      expect(remaining).to.equal(0)
      return violation
    }

    it('accepts it if the write outlasted its session', async () => {
      expect(await violationAfterUnknownOutcomes(1, 2 * sessionTtlMs)).to.equal(null)
    })

    it('reports it if the session was still valid', async () => {
      const violation = await violationAfterUnknownOutcomes(1, sessionTtlMs / 2)
      expect(violation?.message).to.match(/Injected unknown outcome/)
    })

    it('reports it if the next write has an unknown outcome too', async () => {
      const violation = await violationAfterUnknownOutcomes(2, 2 * sessionTtlMs)
      expect(violation?.message).to.match(/Injected unknown outcome/)
    })
  })
})
