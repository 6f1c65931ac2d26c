/** Tests how soon groups recover from links that drop everything, in simulated time and with the default timers. */
import { expect } from 'chai'
import { withTempDirectory } from '../support/directories.js'
import { SimulatedEngines } from './support/simulated-engines.js'

/** Runs a test on twelve groups, all of which node `a` leads in term 1. */
function simulate(ids: string[], isBusy: boolean, test: (world: SimulatedEngines) => Promise<void>): Promise<void> {
  return withTempDirectory(async (location) => {
    const world = new SimulatedEngines()
    try {
      await world.open(location, ids, 12)
      await world.run(5000, isBusy)
      await test(world)
    } finally {
      await world.close()
    }
  })
}

for (const [size, isBusy] of [
  [3, true],
  [3, false],
  [5, true],
  [5, false],
] as const)
  describe(`${isBusy ? 'busy' : 'quiesced'} groups of ${size} replicas`, () => {
    const ids = [...'abcde'.slice(0, size)]
    const others = ids.slice(1)

    for (const oneWay of [false, true])
      it(`replace a leader that ${oneWay ? 'receives nothing' : 'falls silent'} in one election, and take it back as a follower`, () =>
        simulate(ids, isBusy, async (world) => {
          const former = world.replicas(['a'])
          for (const id of others) world.network.cut(id, 'a', { oneWay })
          const isReplaced = () => world.isLedBy(others) && former.every(({ isLeader }) => !isLeader)
          expect(await world.timeUntil(isReplaced)).to.be.within(800, 1200)
          await world.run(6500, isBusy)
          world.network.heal()
          const hasCaughtUp = () => former.every(({ core, appliedIndex }) => core.termAt(appliedIndex) === 2)
          expect(await world.timeUntil(hasCaughtUp)).to.be.at.most(400)
          await world.run(2000, isBusy)
          expect(world.term).to.equal(2)
        }))

    it('replace a silent leader without a split vote if a round trip takes 200 ms', () =>
      simulate(ids, isBusy, async (world) => {
        world.network.setFaults({ minDelayMs: 100, maxDelayMs: 100 })
        world.network.isolate('a')
        expect(await world.timeUntil(() => world.isLedBy(others))).to.be.at.most(1700)
        expect(world.term).to.equal(2)
      }))

    it('elect leaders soon after a time without any quorum', () =>
      simulate(ids, isBusy, async (world) => {
        world.network.partition(...ids.map((id) => [id]))
        await world.run(10_000, isBusy)
        world.network.heal()
        expect(await world.timeUntil(() => world.isLedBy(ids))).to.be.at.most(400)
      }))

    it('keep their leader while one of its links after another fails, in either direction or both', () =>
      simulate(ids, isBusy, async (world) => {
        for (const [from, to, oneWay] of [
          ['b', 'a', true],
          ['a', 'c', true],
          ['a', 'b', false],
        ] as const) {
          world.network.cut(from, to, { oneWay })
          await world.run(5000, isBusy)
          world.network.heal()
          await world.run(500, isBusy)
        }
        expect(world.term).to.equal(1)
      }))
  })
