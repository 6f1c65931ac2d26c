/** Tests, in simulated time, the shared delays, polls, wake-ups and the control loop. */
import { expect } from 'chai'
import { ControlLoop } from '../../src/base/control-loop.js'
import { backoff, jitter, pollUntil, proportionalDelay } from '../../src/base/retry.js'
import { overdue, Waiters, waitAtMost } from '../../src/base/waiting.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'

describe('waiting', () => {
  let runtime: SimulatedRuntime
  let timesMs: number[]
  const record = () => timesMs.push(runtime.nowMs())
  const advance = (delayMs: number) => runtime.settle(runtime.sleep(delayMs))

  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: 1 })
    timesMs = []
  })

  it('keeps computed delays within their limits', () => {
    expect([0, 1, 2, 3, Infinity].map((retries) => backoff(retries, 10, 50))).to.deep.equal([10, 20, 40, 50, 50])
    expect(backoff(2, 10, Infinity, 4)).to.equal(160)
    expect([0, 100, 1000].map((waitedMs) => proportionalDelay(waitedMs, 10, 50))).to.deep.equal([10, 25, 50])
    expect([0, 0.5].map((value) => jitter({ random: () => value }, 100, 0.75, 1.25))).to.deep.equal([75, 100])
  })

  it('polls at once and after each delay, until the condition holds', async () => {
    const polling = pollUntil({ runtime, delayMs: (retries) => 10 + retries }, async () => record() === 3)
    expect(await runtime.settle(polling)).to.equal(true)
    expect(timesMs).to.deep.equal([0, 10, 21])
  })

  it('polls for the last time at the timeout', async () => {
    expect(await runtime.settle(pollUntil({ runtime, delayMs: 10, timeoutMs: 20 }, () => record() < 0))).to.equal(false)
    expect(timesMs).to.deep.equal([0, 10, 20])
  })

  it('stops polling as soon as the signal aborts', async () => {
    const controller = new AbortController()
    runtime.schedule(15, () => controller.abort('stop'))
    const polling = pollUntil({ runtime, delayMs: 10, timeoutMs: 50, signal: controller.signal }, () => false)
    expect(await runtime.settle(polling.catch((reason) => [reason, runtime.nowMs()]))).to.deep.equal(['stop', 15])
  })

  it('waits for a promise only until the limit', async () => {
    const work = runtime.sleep(15).then(() => 'done')
    expect(await runtime.settle(waitAtMost(runtime, 10, work))).to.equal(overdue)
    expect(await runtime.settle(waitAtMost(runtime, 10, work))).to.equal('done')
  })

  it('resumes each waiter at the wake-up or at its limit, whichever is first', async () => {
    const waiters = new Waiters()
    runtime.schedule(10, () => waiters.wakeAll())
    await runtime.settle(Promise.all([5, 20, 30].map((limitMs) => waiters.wait(runtime, limitMs).then(record))))
    expect(timesMs).to.deep.equal([5, 10, 10])
  })

  describe('ControlLoop', () => {
    it('runs periodically, and once for all wake-ups of a tick', async () => {
      const loop = new ControlLoop(runtime, record)
      loop.start(10)
      loop.wake()
      loop.wake()
      await advance(25)
      expect(timesMs).to.deep.equal([0, 10, 20])
    })

    it('keeps the earliest request, and one that is made during a pass', async () => {
      const loop: ControlLoop = new ControlLoop(runtime, () => record() === 1 && loop.wakeWithin(50))
      for (const delayMs of [20, 10, 30]) loop.wakeWithin(delayMs)
      await advance(100)
      expect(timesMs).to.deep.equal([10, 60])
    })

    it('replaces the requested pass with an immediate one', async () => {
      const loop = new ControlLoop(runtime, record)
      loop.wakeWithin(10)
      expect(loop.isScheduled).to.equal(true)
      loop.runNow()
      expect(loop.isScheduled).to.equal(false)
      await advance(20)
      expect(timesMs).to.deep.equal([0])
    })

    it('runs no pass after it is closed', async () => {
      const loop = new ControlLoop(runtime, record)
      loop.start(10)
      loop.wake()
      loop.wakeWithin(5)
      loop.close('closed')
      loop.runNow()
      await advance(20)
      expect(timesMs).to.deep.equal([])
      expect(loop.signal.reason).to.equal('closed')
    })
  })
})
