/** Tests that Pacer spaces out the callers that share it, and does not save up unused time. */
import { expect } from 'chai'
import { Pacer } from '../../src/base/pacer.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { newSeed } from '../support/seed.js'

describe('Pacer', () => {
  it('releases callers in order, one interval apart, with no burst after an idle period', async () => {
    const runtime = new SimulatedRuntime({ seed: newSeed() })
    const pacer = new Pacer(runtime, 1000 / 3)
    const startMs = runtime.nowMs()
    const seen: [string, number][] = []
    const work = async (name: string) => {
      for (let part = 0; part < 3; part++) {
        await pacer.consume(1)
        seen.push([name, Math.round(runtime.nowMs() - startMs)])
      }
    }
    await runtime.settle(Promise.all([work('a'), work('b')]))
    await runtime.advance(82)
    await runtime.settle(work('c'))
    expect(seen).to.deep.equal([
      ['a', 3],
      ['b', 6],
      ['a', 9],
      ['b', 12],
      ['a', 15],
      ['b', 18],
      ['c', 103],
      ['c', 106],
      ['c', 109],
    ])
  })
})
