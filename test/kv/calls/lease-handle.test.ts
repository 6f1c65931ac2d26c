/** Tests when the holder of a lease renews it, in simulated time. */
import { expect } from 'chai'
import { OverloadedError } from '../../../src/base/errors.js'
import { LeaseHandle } from '../../../src/kv/calls/lease-handle.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

const ttlMs = 3000

/** Holds a lease for two TTLs. Request number `n` takes `delaysMs[n]`, or else 100 ms, and is refused if that is null. */
async function hold(delaysMs: readonly (number | null)[]) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const startMs = runtime.nowMs()
  const sentMs: number[] = []
  const send = async () => {
    const delayMs = delaysMs[sentMs.length]
    sentMs.push(Math.round(runtime.nowMs() - startMs))
    if (delayMs === null) throw new OverloadedError('Too many requests')
    await runtime.sleep(delayMs ?? 100)
  }
  const lease = new LeaseHandle({ ttlMs }, { runtime, owner: {}, send })
  await runtime.settle(lease.attach(1, {}))
  await runtime.advance(2 * ttlMs)
  return { sentMs: sentMs.slice(0, 4), isLost: lease.signal.aborted }
}

describe('the renewal of a lease', () => {
  it('is sent three times per TTL, however long the responses take', async () => {
    expect(await hold([100, 700, 300])).to.deep.equal({ sentMs: [0, 1000, 2000, 3000], isLost: false })
  })

  it('follows a slow grant immediately', async () => {
    expect(await hold([2000])).to.deep.equal({ sentMs: [0, 2000, 3000, 4000], isLost: false })
  })

  it('follows a slow renewal immediately', async () => {
    expect(await hold([100, 1500, 500])).to.deep.equal({ sentMs: [0, 1000, 2500, 3500], isLost: false })
  })

  it('is retried after a pause if it was refused', async () => {
    expect(await hold([100, null])).to.deep.equal({ sentMs: [0, 1000, 2000, 3000], isLost: false })
  })
})
