/** KeyOrder against the definition of a conflict. */
import { expect } from 'chai'
import { KeyOrder } from '../../../src/kv/order/key-order.js'
import { accessOf } from '../../../src/protocol/keys/footprint.js'
import { fc } from '../../support/fast-check.js'

interface Call {
  reads: string[]
  writes: string[]
}

const keysOf = ({ reads, writes }: Call) => [...reads, ...writes]
const blocks = (one: Call, other: Call) => one.writes.some((key) => keysOf(other).includes(key))

describe('KeyOrder', () => {
  it('lets a call proceed once, when no earlier call conflicts with it', async () => {
    const keys = fc.array(fc.constantFrom(...'abcd'), { maxLength: 2 })
    const steps = fc.array(fc.oneof(fc.record({ reads: keys, writes: keys }), fc.nat()), { minLength: 10 })
    const property = fc.property(steps, (all) => {
      const order = new KeyOrder()
      const calls: (Call & { turns: number; leave: () => void })[] = []
      let hasCancelled = false
      for (const step of all) {
        if (typeof step !== 'number') {
          const call = { ...step, turns: 0, leave: () => {} }
          call.leave = order.enter(accessOf(step.reads, step.writes), () => call.turns++)
          calls.push(call)
        } else {
          const [call] = calls.splice(step % (calls.length + 1), 1)
          hasCancelled ||= call?.turns === 0
          call?.leave()
          call?.leave()
        }
        for (const [at, call] of calls.entries()) {
          const earlier = calls.slice(0, at).filter((other) => keysOf(other).some((key) => keysOf(call).includes(key)))
          if (earlier.some((other) => blocks(other, call) || blocks(call, other))) expect(call.turns).to.equal(0)
          // Readers that a cancelled writer has separated stay separated.
          else if (!hasCancelled || earlier.length === 0) expect(call.turns).to.equal(1)
        }
      }
      for (const call of calls) call.leave()
      expect(order.isEmpty).to.equal(true)
    })
    await fc.assert(property, { numRuns: 500 })
  })
})
