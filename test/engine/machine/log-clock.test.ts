/** Tests that log time never runs ahead of real time, across leader changes, clock jumps and stalls. */
import { expect } from 'chai'
import { LogClock, maxGapMs } from '../../../src/engine/machine/log-clock.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'

describe('LogClock', () => {
  it('starts at the time of the state machine, and advances with the monotonic clock', () => {
    const clock = new LogClock()
    expect(clock.read(1, 5000, 77)).to.equal(5000)
    expect(clock.read(1, 5000, 78.5)).to.equal(5001)
    expect(clock.read(1, 5000, 79)).to.equal(5002)
    expect(clock.read(1, 5001, 1000)).to.equal(5923)
  })

  it('hazard L4: restarts in a new term, without counting the time under other leaders', () => {
    const clock = new LogClock()
    clock.read(1, 0, 0)
    expect(clock.read(1, 0, 900)).to.equal(900)
    expect(clock.read(3, 400, 1300)).to.equal(400)
    expect(clock.read(3, 400, 1301)).to.equal(401)
  })

  it('hazard p10, t4, t5: counts only a bounded part of an event loop stall', () => {
    const clock = new LogClock()
    clock.read(1, 0, 0)
    expect(clock.read(1, 0, 60_000)).to.equal(maxGapMs)
    expect(clock.read(1, 0, 60_010)).to.equal(maxGapMs + 10)
  })

  it('hazard t1: ignores a clock that jumps backwards, and never decreases', () => {
    const clock = new LogClock()
    clock.read(1, 0, 10_000)
    expect(clock.read(1, 0, 10_500)).to.equal(500)
    expect(clock.read(1, 0, 3)).to.equal(500)
    expect(clock.read(1, 0, 103)).to.equal(600)
  })

  it('catches up if the time of the state machine is ahead', () => {
    const clock = new LogClock()
    clock.read(2, 100, 0)
    expect(clock.read(2, 700, 10), 'entries of its predecessors that it had not applied yet').to.equal(700)
    expect(clock.read(2, 700, 20)).to.equal(710)
  })

  it('hazards L4, D9.63, t1, p6: never advances faster than real time, across any changes of leader', () => {
    const first = newSeed()
    for (let seed = first; seed < first + 200; seed++) {
      const random = new SeededRandom(seed, 'log clock')
      // Each node has a clock and a prefix of the log. An entry holds the real time of its stamping, and the machine's
      // time after it.
      const log: { realMs: number; timeMs: number }[] = []
      const nodes = [0, 1, 2].map(() => ({ clock: new LogClock(), offsetMs: random.integer(0, 1_000_000), applied: 0 }))
      let realMs = 0
      let least = Number.POSITIVE_INFINITY
      let term = 1
      let leader = nodes[0]!
      for (let step = 0; step < 300; step++) {
        realMs += random.pick([0, 1, 30, 400, 900, random.integer(0, 20_000)])
        if (random.chance(0.1)) {
          leader = random.pick(nodes)
          term++
        }
        leader.applied = random.integer(leader.applied, log.length)
        if (random.chance(0.02)) leader.offsetMs -= random.integer(0, 100_000)
        const machineTimeMs = leader.applied === 0 ? 0 : log[leader.applied - 1]!.timeMs
        const stampMs = leader.clock.read(term, machineTimeMs, realMs + leader.offsetMs)
        if (random.chance(0.5)) continue
        // For every entry, the log time since that entry is at most the real time since.
        expect(stampMs - realMs, `seed ${seed}, step ${step}`).to.be.at.most(least)
        least = Math.min(least, Math.max(stampMs, log.at(-1)?.timeMs ?? 0) - realMs)
        log.push({ realMs, timeMs: Math.max(stampMs, log.at(-1)?.timeMs ?? 0) })
      }
    }
  })
})
