/** Tests the pause, the concurrency and the rate of a whole queue, with workers in several simulated processes. */
import { expect } from 'chai'
import { LeaseLostError } from '../../src/base/errors.js'
import { unreliableFaults } from '../../src/testing/model-kv.js'
import { Fleet, type Start } from './support/fleet.js'
import { mostWithin } from './support/limits.js'
import { type Simulation, simulate } from './support/simulation.js'

const hourMs = 3_600_000
const peakOf = (starts: readonly Start[]) => Math.max(0, ...starts.map(({ running }) => running))
const timesOf = (starts: readonly Start[]) => starts.map(({ atMs }) => atMs)

const withFleet = (test: (fleet: Fleet, simulation: Simulation) => Promise<void>) => () =>
  simulate(async (simulation) => {
    using fleet = new Fleet(simulation)
    await test(fleet, simulation)
  })

describe('the pause of a queue', () => {
  for (const isDeaf of [false, true])
    it(
      `holds back a job that is added right after it, and ends ${isDeaf ? 'without an event' : 'promptly'}`,
      withFleet(async (fleet, { until }) => {
        fleet.joinMany(2, { isDeaf })
        for (let round = 1; round <= 5; round++) {
          await fleet.add(1, 1)
          await until(() => fleet.starts.length === 2 * round - 1)
          await fleet.queue.configure({ paused: true })
          await fleet.add(1, 1)
          await fleet.observe(6000)
          expect(fleet.starts).to.have.length(2 * round - 1)
          await fleet.queue.configure({ paused: false })
          await fleet.observe(isDeaf ? 5000 : 50)
          expect(fleet.starts).to.have.length(2 * round)
        }
      }),
    )

  it(
    'lets running jobs finish, and makes the workers return their permits',
    withFleet(async (fleet) => {
      await fleet.queue.configure({ concurrency: 2 })
      await fleet.add(10, 3000)
      fleet.joinMany(2)
      await fleet.observe(1000)
      await fleet.queue.configure({ paused: true })
      expect(fleet.running).to.have.length(2)
      expect(await fleet.observe(20_000)).to.have.length(0)
      expect(await fleet.limitKeys()).to.deep.equal([])
    }),
  )
})

describe('the concurrency of a queue', () => {
  for (const [limit, workers] of [
    [1, 3],
    [2, 5],
    [6, 3],
  ] as const)
    it(
      `of ${limit} is used fully and shared fairly by ${workers} workers`,
      withFleet(async (fleet) => {
        await fleet.queue.configure({ concurrency: limit })
        await fleet.add(limit * 80, 200)
        fleet.join({ concurrency: 10 })
        await fleet.observe(500)
        fleet.joinMany(workers - 1, { concurrency: 10 })
        const starts = await fleet.observe(13_000)
        expect(peakOf(fleet.starts)).to.equal(limit)
        expect(starts.length).to.be.above(0.85 * limit * 65)
        for (const member of fleet.members)
          expect(starts.filter((start) => start.member === member).length).to.be.above(starts.length / workers / 2)
      }),
    )

  it(
    'gives a large worker what the small ones cannot use',
    withFleet(async (fleet) => {
      await fleet.queue.configure({ concurrency: 12 })
      const members = [1, 1, 50].map((concurrency) => fleet.join({ concurrency }))
      await fleet.add(200, 500)
      await fleet.observe(2000)
      const starts = await fleet.observe(3000)
      expect(peakOf(starts)).to.equal(12)
      expect(new Set(starts.map(({ member }) => member)).size).to.equal(members.length)
    }),
  )

  it(
    'costs no write for each job, and leaves no key when the workers are idle',
    withFleet(async (fleet, { kv, until }) => {
      await fleet.queue.configure({ concurrency: 4 })
      await fleet.add(600, 20)
      fleet.joinMany(2)
      await fleet.observe(500)
      const versions = async () =>
        Array.fromAsync(kv.scan({ prefix: 'queues/work/concurrency/' }), ({ version }) => version)
      const before = await versions()
      await fleet.observe(2000)
      expect(await versions()).to.deep.equal(before)
      await until(() => fleet.starts.length === 600)
      await fleet.observe(13_000)
      expect(await fleet.limitKeys()).to.deep.equal([])
    }),
  )

  it(
    'passes a permit on as soon as its holder closes',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 1 })
      await fleet.add(100, 20)
      const first = fleet.join()
      await until(() => fleet.starts.length > 0)
      fleet.join()
      await fleet.observe(100)
      await first.close()
      expect(await fleet.observe(100)).to.not.have.length(0)
    }),
  )

  it(
    'counts the jobs that were running when it was set or lowered, and applies at once when it is raised or removed',
    withFleet(async (fleet) => {
      fleet.joinMany(2, { concurrency: 4 })
      await fleet.add(200, 2000)
      await fleet.observe(1000)
      expect(fleet.running).to.have.length(8)
      for (const concurrency of [5, 2]) {
        await fleet.queue.configure({ concurrency })
        expect(fleet.members.flatMap(({ errors }) => errors)).to.deep.equal([])
        fleet.join({ concurrency: 1 })
        expect(peakOf(await fleet.observe(6000))).to.equal(concurrency)
      }
      await fleet.queue.configure({ concurrency: 7 })
      expect(peakOf(await fleet.observe(4000))).to.equal(7)
      await fleet.queue.configure({ concurrency: null })
      expect(peakOf(await fleet.observe(4000))).to.equal(10)
      expect((await fleet.limitKeys()).filter((key) => key.includes('/worker/'))).to.deep.equal([])
    }),
  )

  it(
    'applies to the next job when it is lowered, although the worker has spare permits and gets no event',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 5 })
      await fleet.add(5, 200)
      fleet.join({ isDeaf: true })
      await until(() => fleet.starts.length === 5 && fleet.running.length === 0)
      await fleet.queue.configure({ concurrency: 1 })
      await fleet.add(5, 200)
      await until(() => fleet.starts.length === 10)
      expect(peakOf(fleet.starts.slice(5))).to.equal(1)
    }),
  )

  it(
    'aborts the jobs of a holder that is cut off before another worker gets its permits',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 2 })
      await fleet.add(10, hourMs)
      const first = fleet.join()
      await until(() => fleet.starts.length === 2)
      const second = fleet.join()
      expect(await fleet.observe(30_000)).to.have.length(0)
      first.client.cut = 'both'
      await fleet.observe(12_000)
      expect(fleet.running).to.deep.equal([second, second])
      expect(peakOf(fleet.starts)).to.equal(2)
    }),
  )

  it(
    'is not blocked for longer than a lease by workers that died while they held permits or waited for them',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 1 })
      await fleet.add(100, 500)
      const dead = fleet.joinMany(3)
      await until(() => fleet.starts.length === 3)
      for (const { process } of dead) process.pause()
      fleet.join()
      expect(await fleet.observe(11_500)).to.not.have.length(0)
      expect(peakOf(fleet.starts)).to.equal(1)
      for (const { process } of dead) process.resume()
      expect(peakOf(await fleet.observe(5000))).to.equal(1)
    }),
  )

  it(
    'aborts the jobs of a holder that cannot renew its permits, although it can renew its claims',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 1 })
      await fleet.add(2, hourMs)
      const { client, errors } = fleet.join()
      await until(() => fleet.starts.length === 1)
      const second = fleet.join()
      const txn = client.txn.bind(client)
      client.txn = (request, options) =>
        String(request.if?.[0]?.key).includes('/concurrency/') ? new Promise(() => {}) : txn(request, options)
      await fleet.observe(12_000)
      expect(fleet.running).to.deep.equal([second])
      expect(peakOf(fleet.starts)).to.equal(1)
      expect(errors.map((error) => error instanceof LeaseLostError)).to.deep.equal([true])
    }),
  )

  it(
    'aborts the jobs of a holder whose permits were deleted, although its claims are valid',
    withFleet(async (fleet, { kv, until }) => {
      await fleet.queue.configure({ concurrency: 1 })
      await fleet.add(1, hourMs)
      fleet.join()
      await until(() => fleet.starts.length === 1)
      await kv.clear({ prefix: 'queues/work/concurrency/' })
      await fleet.add(1, hourMs)
      await until(() => fleet.starts.length === 2)
      expect(fleet.running).to.have.length(1)
    }),
  )

  it(
    'holds on a network that loses and delays messages, with clocks that drift and workers that miss events',
    withFleet(async (fleet, { until }) => {
      await fleet.queue.configure({ concurrency: 3 })
      await fleet.add(200, 200)
      const faults = { ...unreliableFaults, slow: 0.02, slowMs: 3000, refused: 0.05 }
      for (const clockRate of [0.95, 1, 1, 1.05]) fleet.join({ faults, clockRate, isDeaf: clockRate < 1 })
      await until(() => fleet.starts.length >= 200)
      expect(peakOf(fleet.starts)).to.be.at.most(3)
    }),
  )
})

describe('the rate of a queue', () => {
  for (const [max, perMs, concurrency] of [
    [1, 60_000, 1],
    [10, 1000, 5],
    [200, 1000, 2],
    [2000, 1000, 30],
  ] as const)
    it(
      `of ${max} in ${perMs} ms is nearly reached and never exceeded, whatever the wall clocks say`,
      withFleet(async (fleet) => {
        const periods = max > 100 ? 2 : 6
        await fleet.queue.configure({ rate: { max, perMs } })
        await fleet.add(max * (periods + 1), 1)
        for (const [at, { process }] of fleet.joinMany(3, { concurrency }).entries()) process.setWallClock(at * hourMs)
        await fleet.observe(400)
        fleet.members[2]!.process.setWallClock(-hourMs)
        const starts = await fleet.observe(periods * perMs)
        expect(mostWithin(timesOf(fleet.starts), perMs)).to.be.at.most(max)
        expect(starts.length).to.be.at.least(0.88 * periods * max - 1)
      }),
    )

  for (const isDeaf of [false, true])
    it(
      `applies ${isDeaf ? 'without an event' : 'at once'} when it is raised, and leaves no key`,
      withFleet(async (fleet) => {
        await fleet.queue.configure({ rate: { max: 1, perMs: hourMs } })
        await fleet.add(5, 1)
        fleet.joinMany(2, { isDeaf })
        expect(await fleet.observe(10_000)).to.have.length(1)
        await fleet.queue.configure({ rate: { max: 100, perMs: 1000 } })
        await fleet.observe(isDeaf ? 5000 : 200)
        expect(fleet.starts).to.have.length(5)
        await fleet.observe(5000)
        expect(await fleet.limitKeys()).to.deep.equal([])
      }),
    )

  it(
    'is not used up by workers that have waited for a job that is gone',
    withFleet(async (fleet) => {
      await fleet.queue.configure({ rate: { max: 1, perMs: 20_000 } })
      fleet.joinMany(3)
      for (let jobs = 1; jobs <= 5; jobs++) {
        await fleet.add(1, 1)
        await fleet.observe(200)
        expect(fleet.starts).to.have.length(jobs)
        await fleet.observe(25_000)
      }
    }),
  )

  it(
    'gets back a token whose job was cancelled while it was drawn',
    withFleet(async (fleet) => {
      await fleet.queue.configure({ rate: { max: 1, perMs: hourMs } })
      const id = await fleet.queue.add(1)
      const { client } = fleet.join()
      const txn = client.txn.bind(client)
      client.txn = async (request, options) => {
        await fleet.queue.cancel(id)
        return txn(request, options)
      }
      expect(await fleet.observe(5000)).to.have.length(0)
      await fleet.add(1, 1)
      await fleet.observe(200)
      expect(fleet.starts).to.have.length(1)
    }),
  )

  it(
    'holds together with a concurrency, and needs no permit during a long wait',
    withFleet(async (fleet) => {
      await fleet.queue.configure({ concurrency: 2, rate: { max: 20, perMs: 1000 } })
      await fleet.add(200, 80)
      fleet.joinMany(3)
      const starts = await fleet.observe(6000)
      expect([peakOf(starts), mostWithin(timesOf(starts), 1000) <= 20]).to.deep.equal([2, true])
      expect(starts.length).to.be.above(85)
      await fleet.queue.configure({ rate: { max: 1, perMs: 30_000 } })
      await fleet.observe(10_000)
      expect((await fleet.limitKeys()).filter((key) => key.includes('/worker/'))).to.deep.equal([])
      expect(await fleet.observe(60_000)).to.have.length(2)
    }),
  )

  for (const delayMs of [25, 150])
    it(
      `lets jobs start although messages take ${delayMs} ms, so that tokens and settings expire on the way`,
      withFleet(async (fleet) => {
        await fleet.queue.configure({ rate: { max: 100, perMs: 1000 } })
        await fleet.add(10, 1)
        fleet.join({ faults: { minimumDelayMs: delayMs, maximumDelayMs: delayMs } })
        expect(await fleet.observe(100 * delayMs)).to.have.length(10)
      }),
    )
})
