/** Tests the warning for a `runAt` in Unix seconds. */
import { expect } from 'chai'
import { afterTick } from '../../src/base/runtime.js'
import { forgetWarnings } from '../../src/base/warn-once.js'
import { type DueOptions, Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { withWarnings } from '../support/warnings.js'

const calls: Record<string, (queue: Queue, options: DueOptions) => Promise<unknown>> = {
  add: (queue, options) => queue.add(1, options),
  tryAdd: (queue, options) => queue.tryAdd(1, { ...options, id: 'a' }),
  operations: (queue, options) => queue.operations(1, options),
  reschedule: (queue, options) => queue.reschedule('a', options),
  retry: (queue, options) => queue.retry('a', options),
}

describe('`runAt` in Unix seconds', () => {
  for (const [name, call] of Object.entries(calls))
    it(`causes one warning in ${name}, unlike other times in the past`, () =>
      withWarnings('QUORATE_RUN_AT', async (warnings) => {
        await using store = await openMemory()
        const countWarnings = async (...times: (Date | number)[]) => {
          const before = warnings.length
          forgetWarnings()
          for (const runAt of times) await call(new Queue(store.kv, 'queue'), { runAt })
          await afterTick()
          return warnings.length - before
        }
        expect(await countWarnings(0, 1, new Date('1999-01-01'), store.now() - 1000)).to.equal(0)
        expect(await countWarnings(1_900_000_000, 1_900_000_001)).to.equal(1)
        expect(await countWarnings(new Date(1_900_000_000))).to.equal(1)
      }))
})
