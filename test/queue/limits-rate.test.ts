/** Tests the rate that job groups and whole queues share, apart from any worker. */
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { planStarts, returnStarts } from '../../src/queue/limits/rate.js'
import type { Rate } from '../../src/queue/limits/types.js'
import { QueueRecords } from '../../src/queue/records.js'
import { openMemory } from '../../src/testing/index.js'
import type { Store } from '../../src/view/store.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { mostWithin } from './support/limits.js'

const prefix = 'queues/work/rate/{work}/'
const hourly = { max: 1, perMs: 3_600_000 }

async function start(kv: Store, rate: Rate, wanted = 1) {
  const plan = await planStarts(new QueueRecords(kv, 'work'), prefix, rate, wanted, {})
  if (plan.count === 0) return { count: 0, waitMs: plan.waitMs, revision: 0 }
  const { succeeded, revision } = await kv.txn({ if: plan.if, then: plan.then })
  return { count: succeeded ? plan.count : 0, waitMs: plan.waitMs, revision }
}

describe('planning starts by a rate', () => {
  for (const rate of [hourly, { max: 3, perMs: 1000 }, { max: 50, perMs: 1000 }, { max: 2000, perMs: 1000 }])
    it(`comes close to ${rate.max} in ${rate.perMs} ms and never exceeds it, with late and with idle callers`, async () => {
      await using store = await openMemory()
      const startsMs: number[] = []
      let nowMs = 0
      const runFor = async (durationMs: number) => {
        for (let endMs = nowMs + durationMs, round = 0; nowMs < endMs; round++) {
          const { count, waitMs } = await start(store.kv, rate, 1000)
          startsMs.push(...Array<number>(count).fill(nowMs))
          const stepMs = count > 0 ? 0 : waitMs + (round % 7) * 6
          await store.advance(stepMs)
          nowMs += stepMs
        }
      }
      await runFor(10 * rate.perMs)
      expect(startsMs.length).to.be.at.least(9 * rate.max)
      await store.advance(1.5 * rate.perMs)
      nowMs += 1.5 * rate.perMs
      await runFor(3 * rate.perMs)
      // Each start may follow its plan by up to the slack.
      expect(mostWithin(startsMs, rate.perMs + Math.min(rate.perMs / 25, 250) - 0.01)).to.be.at.most(rate.max)
      await store.advance(rate.perMs + 3000)
      expect(await store.kv.count()).to.equal(0)
    })

  it('lets only one of two simultaneous plans take effect', async () => {
    await using store = await openMemory()
    for (let round = 0; round < 2; round++) {
      const both = await Promise.all([start(store.kv, hourly), start(store.kv, hourly)])
      expect(both.map(({ count }) => count)).to.have.members([0, 1])
      await store.advance(hourly.perMs + 500)
    }
  })

  it('applies a raised rate at once', async () => {
    await using store = await openMemory()
    await start(store.kv, hourly)
    const raised = { max: 1, perMs: 1000 }
    const { waitMs } = await start(store.kv, raised)
    expect(waitMs).to.be.within(1000, 1100)
    await store.advance(waitMs)
    expect(await start(store.kv, raised)).to.include({ count: 1 })
  })

  it('takes back an unused start, unless another has followed it', async () => {
    await using store = await openMemory()
    const giveBack = (drawn: { count: number; revision: number }) =>
      returnStarts(new QueueRecords(store.kv, 'work'), prefix, hourly, drawn, {})
    const first = await start(store.kv, hourly)
    await giveBack(first)
    expect(await start(store.kv, hourly)).to.include({ count: 1 })
    await giveBack(first)
    expect(await start(store.kv, hourly)).to.include({ count: 0 })
  })

  it('recovers when its clock has lost its TTL', async () => {
    await using store = await openMemory()
    await start(store.kv, hourly)
    await store.kv.put(`${prefix}clock`, '')
    expect(await start(store.kv, hourly)).to.include({ count: 1 })
    expect(await start(store.kv, hourly)).to.include({ count: 0 })
  })

  it('sees time pass on a real store that nothing writes to', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const rate = { max: 1, perMs: hourly.perMs }
      await start(store.kv, rate)
      const records = new QueueRecords(store.kv, 'work')
      const waitMs = async () => (await planStarts(records, prefix, rate, 1, {})).waitMs
      const firstMs = await waitMs()
      expect(firstMs).to.be.within(hourly.perMs - 100_000, hourly.perMs + 250)
      await until(async () => (await waitMs()) < firstMs)
    }))
})
