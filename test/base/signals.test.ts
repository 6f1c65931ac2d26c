/** Tests, in simulated time, when a linked signal aborts, and that it leaves no listener or timer behind. */
import { getEventListeners } from 'node:events'
import { expect } from 'chai'
import { linkSignals, type Timeout } from '../../src/base/signals.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { newSeed } from '../support/seed.js'

const listenerCount = ({ signal }: AbortController) => getEventListeners(signal, 'abort').length

describe('linkSignals', () => {
  let runtime: SimulatedRuntime
  let first: AbortController
  let second: AbortController

  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: newSeed() })
    first = new AbortController()
    second = new AbortController()
  })

  const timeout = (timeoutMs: number | undefined): Timeout => ({ runtime, timeoutMs, reason: () => 'timed out' })
  const link = () => linkSignals([first.signal, undefined, second.signal], timeout(100))

  /** Checks that neither parent has a listener, and that no timer fires however long the simulation runs. */
  async function expectNothingLeft(): Promise<void> {
    expect([first, second].map(listenerCount), 'listeners').to.deep.equal([0, 0])
    const { eventsRun } = runtime
    await runtime.advance(Number.POSITIVE_INFINITY)
    expect(runtime.eventsRun - eventsRun, 'timers').to.equal(0)
  }

  it('aborts with the reason of the parent that aborts first', async () => {
    const { signal } = link()
    expect(signal.aborted).to.equal(false)
    second.abort('second')
    expect(signal.reason).to.equal('second')
    await expectNothingLeft()
  })

  it('starts out aborted if a parent is already aborted', async () => {
    second.abort('second')
    expect(link().signal.reason).to.equal('second')
    await expectNothingLeft()
  })

  it('aborts when the timeout expires, and creates the reason only then', async () => {
    const { signal } = linkSignals([first.signal], { runtime, timeoutMs: 100, reason: () => runtime.nowMs() })
    await runtime.advance(99)
    expect(signal.aborted).to.equal(false)
    await runtime.advance(1)
    expect(signal.reason).to.equal(100)
    await expectNothingLeft()
  })

  it('treats a timeout of 0 as a timeout', async () => {
    const { signal } = linkSignals([], timeout(0))
    await runtime.advance(0)
    expect(signal.reason).to.equal('timed out')
  })

  it('starts no timer for an undefined or infinite timeout', async () => {
    linkSignals([], timeout(undefined))
    linkSignals([], timeout(Number.POSITIVE_INFINITY))
    await expectNothingLeft()
  })

  it('can be aborted directly, without aborting its parents', async () => {
    const linked = link()
    linked.abort('direct')
    expect([linked.signal.reason, first.signal.aborted, second.signal.aborted]).to.deep.equal(['direct', false, false])
    await expectNothingLeft()
  })

  it('leaves no listener or timer once it is released, and no longer follows its parents', async () => {
    const { signal, release } = link()
    release()
    release()
    await expectNothingLeft()
    first.abort('too late')
    expect(signal.aborted).to.equal(false)
  })

  it('shares one listener among the links of a parent, and releases each link separately', () => {
    const links = Array.from({ length: 50 }, link)
    expect(listenerCount(first)).to.equal(1)
    links[0]!.release()
    first.abort('first')
    expect(links.map(({ signal }) => signal.reason)).to.deep.equal([undefined, ...Array(49).fill('first')])
  })

  it('accepts many listeners on its own signal without a leak warning', async () => {
    const warnings: Error[] = []
    const onWarning = (warning: Error) => warnings.push(warning)
    process.on('warning', onWarning)
    const { signal } = link()
    for (let count = 0; count < 50; count++) signal.addEventListener('abort', () => {})
    await runtime.advance(0)
    process.off('warning', onWarning)
    expect(warnings).to.deep.equal([])
  })
})
