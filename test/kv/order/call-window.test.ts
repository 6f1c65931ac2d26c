import { expect } from 'chai'
import { CallWindow } from '../../../src/kv/order/call-window.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

describe('CallWindow', () => {
  let runtime: SimulatedRuntime
  let window: CallWindow
  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: 1 })
    window = new CallWindow(runtime)
  })

  /** Resolves to the duration of a call with one request, after which its own code runs for `ownMs`. */
  async function call(requestMs: number, { ownMs = 0, timeoutMs = 10_000, key = '', onSend = () => {} } = {}) {
    const startMs = runtime.nowMs()
    const own = window.begin(timeoutMs, (admitted) => admitted, key || undefined)
    await own.send(() => {
      onSend()
      return runtime.sleep(requestMs)
    })
    await runtime.sleep(ownMs)
    own.end()
    return runtime.nowMs() - startMs
  }
  const longest = async (count: number, start: (at: number) => Promise<number>) =>
    Math.max(...(await runtime.settle(Promise.all(Array.from({ length: count }, (_, at) => start(at))))))

  it("does not count calls whose application's code is running", async () => {
    expect(await longest(640, () => call(1, { ownMs: 1000 }))).to.be.below(1100)
  })

  it('lets calls pass those that are stuck', async () => {
    for (let at = 0; at < 200; at++) void call(60_000)
    expect(await longest(50, () => call(2))).to.be.below(500)
  })

  it('grows on a slow network, even if each call takes much of its timeout', async () => {
    expect(await longest(3000, () => call(300, { timeoutMs: 1000 }))).to.be.below(6000)
  })

  it('settles at one size while the store serves at a steady rate', async () => {
    const pending: number[] = []
    let freeMs = runtime.nowMs()
    await longest(6000, async () => {
      const own = window.begin(10_000, (admitted) => admitted)
      await own.send(() => {
        freeMs = Math.max(freeMs, runtime.nowMs()) + 5
        pending.push((freeMs - runtime.nowMs()) / 5)
        return runtime.sleep(freeMs - runtime.nowMs())
      })
      own.end()
      return 0
    })
    for (const calls of pending.slice(2000)) expect(calls).to.be.within(235, 265)
  })

  it('admits the calls with one key in their order', async () => {
    const order: number[] = []
    await longest(300, (at) =>
      call(400, { key: 'lock', timeoutMs: at % 2 ? 100 : 10_000, onSend: () => order.push(at) }),
    )
    expect(order).to.deep.equal([...order.keys()])
  })

  it('admits a call last if it has spent half of its timeout waiting', async () => {
    for (let at = 0; at < 64; at++) void call(50)
    const order: number[] = []
    const calls = [80, 120].map((timeoutMs) => call(1, { timeoutMs, onSend: () => order.push(timeoutMs) }))
    await runtime.settle(Promise.all(calls))
    expect(order).to.deep.equal([120, 80])
  })
})
