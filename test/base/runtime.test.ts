/** Tests that the system runtime handles delays that are too long for a Node.js timer. */
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'

describe('systemRuntime', () => {
  it('runs no task early, even if its delay exceeds the maximum of a Node.js timer', async () => {
    const ran: string[] = []
    const cancels = [2 ** 31, 2 ** 40, Number.POSITIVE_INFINITY].map((delayMs) =>
      systemRuntime.schedule(delayMs, () => ran.push(`${delayMs} ms`)),
    )
    // Node.js would treat such a delay as one millisecond. Timers with equal delays fire in order, so this one would
    // fire after them.
    await new Promise<void>((resolve) => setTimeout(resolve, 1))
    for (const cancel of cancels) cancel()
    expect(ran).to.deep.equal([])
  })
})
