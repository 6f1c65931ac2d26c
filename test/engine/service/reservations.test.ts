/** Reservations are granted in the order of their tickets, as soon as no earlier conflicting reservation is left. */
import { expect } from 'chai'
import { type Reservation, Reservations } from '../../../src/engine/service/reservations.js'
import { type Access, accessOf, contains } from '../../../src/protocol/keys/footprint.js'
import { SimulatedRuntime } from '../../../src/testing/index.js'
import { fc } from '../../support/fast-check.js'

const blocks = (one: Access, other: Access) =>
  one.writes.some(
    ({ name, isSum }) =>
      other.reads.some((key) => key.name === name) ||
      other.writes.some((key) => key.name === name && !(isSum && key.isSum)) ||
      other.ranges.some((range) => contains(range, name)),
  )

describe('Reservations', () => {
  it('grants exactly the reservations that no earlier one conflicts with, in any order of arrivals and releases', async () => {
    const key = fc.constantFrom(...'abcde')
    const keys = fc.array(key, { maxLength: 2 })
    const range = fc.record({ gte: key, lt: fc.option(key) })
    const reservation = fc.record({
      number: fc.nat(3),
      reads: keys,
      writes: fc.array(fc.record({ name: key, isSum: fc.boolean() }), { maxLength: 2 }),
      ranges: fc.array(range, { maxLength: 1 }),
      leavesAt: fc.nat(),
    })
    const property = fc.property(fc.array(reservation, { maxLength: 8 }), (requests) => {
      const reservations = new Reservations(new SimulatedRuntime({ seed: 1 }))
      const granted = new Set<Reservation>()
      const all = requests.map(({ number, reads, writes, ranges, leavesAt }, at) => {
        return {
          reservation: reservations.add({ number, owner: `${at}` }, { ...accessOf(reads), writes, ranges }),
          rank: 10 * number + at,
          leavesAt,
        }
      })
      for (const { reservation } of all) reservation.whenGranted(() => granted.add(reservation))
      for (
        const left = all.toSorted((one, other) => one.leavesAt - other.leavesAt);
        left.length > 0;
        left.pop()!.reservation.release()
      ) {
        expect(reservations.size).to.equal(left.length)
        for (const { reservation, rank } of left) {
          const isBehind = left.some(
            (other) =>
              other.rank < rank && (blocks(other.reservation, reservation) || blocks(reservation, other.reservation)),
          )
          expect(granted.has(reservation)).to.equal(!isBehind)
        }
      }
      expect(reservations.findEarlier(accessOf([], [...'abcde']), null)).to.equal(undefined)
    })
    await fc.assert(property, { numRuns: 500 })
  })

  it('releases a reservation when its latest expiry has passed', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const reservations = new Reservations(runtime)
    const [first, second] = [1, 2].map((number) => reservations.add({ number, owner: '' }, accessOf([], ['key'])))
    const startMs = runtime.nowMs()
    first!.expireAfter(100)
    first!.expireAfter(300)
    await runtime.settle(new Promise<void>((resolve) => second!.whenGranted(resolve)))
    expect(runtime.nowMs() - startMs).to.equal(300)
  })
})
