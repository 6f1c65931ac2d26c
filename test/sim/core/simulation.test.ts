/**
 * Tests that the core simulator finds no violation over many seeds, is deterministic, and reaches the intended states.
 */
import { expect } from 'chai'
import { runCampaign } from '../../../sim/core/campaign.js'
import { faultKinds, generatePlan } from '../../../sim/core/plan.js'
import { defaultParts, runSimulation } from '../../../sim/core/simulation.js'
import { sized } from '../../support/thorough.js'

describe('the simulator', () => {
  it('finds no violation in 150 seeds that cover every kind of fault', () => {
    const summary = runCampaign({ firstSeed: 1, seeds: 150 })
    expect(summary.violations, JSON.stringify(summary.violations, null, 2)).to.deep.equal([])
    const own = [
      'lost',
      'repeated',
      'replayed-later',
      'reordered',
      'late',
      'cut',
      'filtered',
      'held',
      'disk-error',
      'crash-in-write-kept',
      'crash-in-write-lost',
    ]
    expect(summary.faults).to.include.keys(
      ...faultKinds,
      ...own,
      'state-lost',
      'unwritten-lost',
      'crash-at-change',
      'crash-at-truncation',
    )
    expect(summary.reached).to.include.keys('truncation', 'fetch', 'overloaded', 'two-leaders', 'majority-alone-healed')
    expect(summary.elections).to.be.greaterThan(500)
    expect(summary.operations['acknowledged']).to.be.greaterThan(5000)
    expect(summary.operations['readsConfirmed']).to.be.greaterThan(1000)
  })

  it('produces the same trace for the same seed, and a different one for another seed', () => {
    for (let seed = 1; seed <= sized(3, 20); seed++) {
      const first = runSimulation({ seed })
      const second = runSimulation({ seed })
      expect(second, `seed ${seed}`).to.deep.equal(first)
      expect(runSimulation({ seed: seed + 1000 }).traceHash, `seed ${seed}`).to.not.equal(first.traceHash)
    }
  })

  it('prints a trace without changing the run', () => {
    const lines: string[] = []
    const quiet = runSimulation({ seed: 3 })
    const traced = runSimulation({ seed: 3, onLine: (line) => lines.push(line) })
    expect(traced).to.deep.equal(quiet)
    expect(lines.length).to.be.greaterThan(100)
    expect(lines.every((line) => /^ *\d+\.\d{6} {2}\S/.test(line) && !line.includes('\n'))).to.equal(true)
  })

  it('reports an exception from a core as a violation', () => {
    const result = runSimulation({
      seed: 1,
      parts: {
        ...defaultParts,
        createCore: (options) => {
          const core = defaultParts.createCore(options)
          const step = core.step.bind(core)
          core.step = (input) => {
            if (input.type === 'propose') throw new Error('planted')
            step(input)
          }
          return core
        },
      },
    })
    expect(result.violation?.invariant).to.equal('exception')
    expect(result.violation?.message).to.include('planted')
  })

  it('detects a cluster that does not recover', () => {
    const result = runSimulation({
      seed: 1,
      plan: { ...generatePlan(1), faults: [], clients: 1 },
      parts: {
        ...defaultParts,
        createCore: (options) => {
          const core = defaultParts.createCore(options)
          const step = core.step.bind(core)
          // Drop all votes from other replicas, so that no leader can be elected.
          core.step = (input) => {
            if (input.type !== 'message' || input.message.type !== 'vote-reply' || input.message.from === options.id)
              step(input)
          }
          return core
        },
      },
    })
    expect(result.violation?.invariant).to.equal('R18')
  })
})
