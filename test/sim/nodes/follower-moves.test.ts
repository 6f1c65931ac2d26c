/** Checks all invariants while followers hand shards over. The simulator's moves are otherwise too short for that. */
import { expect } from 'chai'
import { directedPlan } from '../../../sim/nodes/bugs/directed-plans.js'
import { type InjectBug, runNodeSimulation } from '../../../sim/nodes/simulation.js'
import { ControlLoop } from '../../../src/base/control-loop.js'
import { MoveClaims } from '../../../src/cluster/balance/move-claims.js'
import { sized } from '../../support/thorough.js'

describe('moves whose source changes its leader before each handover', () => {
  for (const name of ['moves', 'interruptedMoves', 'watchedMoves', 'pinnedMoves', 'movedTransactions'] as const)
    it(`keep the invariants of the plan ${name}`, async () => {
      let freezes = 0
      let isClaiming = false
      const inject: InjectBug = (seams) => {
        seams.replace(MoveClaims, 'hold', (hold) => {
          return function (move) {
            void move.replica.transfer(null)
            isClaiming = true
            const cancel = hold.call(this, move)
            isClaiming = false
            return cancel
          }
        })
        // The first claim is sent at once.
        seams.replace(ControlLoop, 'start', (start) => {
          return function (intervalMs) {
            if (isClaiming) this.wake()
            start.call(this, intervalMs)
          }
        })
        seams.replace(MoveClaims, 'freeze', (freeze) => {
          return async function (move, to) {
            await freeze.call(this, move, to)
            freezes++
          }
        })
      }
      // An interrupted move may end before its handover.
      for (let seed = 1; seed <= sized(name === 'interruptedMoves' ? 3 : 1, 20); seed++) {
        const { violation } = await runNodeSimulation({ seed, plan: directedPlan(name, seed), inject })
        expect(violation, `seed ${seed}`).to.equal(null)
      }
      expect(freezes).to.be.above(0)
    })
})
