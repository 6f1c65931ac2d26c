/** Tests the measurement of disk stalls, in simulated time. */
import { expect } from 'chai'
import { StallClock } from '../../../src/engine/storage/stall-clock.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

describe('StallClock', () => {
  function setUp() {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const process = runtime.process('a')
    return { runtime, process, clock: new StallClock(process) }
  }

  for (const kind of ['log', 'state', 'metadata'] as const) {
    it(`measures a stall of the ${kind} while other writes complete, until it ends`, async () => {
      const { runtime, clock } = setUp()
      void clock.track(kind, runtime.sleep(5100))
      for (let step = 0; step < 50; step++) {
        void clock.track(kind === 'log' ? 'state' : 'log', runtime.sleep(50))
        await runtime.advance(100)
      }
      expect(clock.stalledForMs).to.be.within(4500, 5000)
      await runtime.advance(101)
      expect(clock.stalledForMs).to.equal(0)
    })
  }

  it('measures from the last completion while writes are queued', async () => {
    const { runtime, clock } = setUp()
    for (let write = 1; write <= 10; write++) void clock.track('log', runtime.sleep(write * 2000))
    await runtime.advance(19_900)
    expect(clock.stalledForMs).to.be.within(1400, 1900)
  })

  it('does not count a pause of the process', async () => {
    const { runtime, process, clock } = setUp()
    void clock.track('log', new Promise(() => {}))
    await runtime.advance(600)
    process.pause()
    await runtime.advance(60_000)
    process.resume()
    await runtime.advance(1)
    expect(clock.stalledForMs).to.be.at.most(850)
  })

  it('stops sampling after a failed write', async () => {
    const { runtime, clock } = setUp()
    await clock.track('log', Promise.reject(new Error('EIO'))).catch(() => {})
    await runtime.advance(60_000)
    expect(clock.stalledForMs).to.equal(0)
    expect(runtime.eventsRun).to.be.at.most(2)
  })
})
