/** Tests how soon groups recover from links that drop everything, in simulated time and with the default timers. */
import { expect } from 'chai'
import { Writer } from '../../src/base/codec.js'
import { serveTransfers } from '../../src/cluster/leadership-transfer.js'
import type { Lock } from '../../src/engine/machine/transactions/key-locks.js'
import type { Replica } from '../../src/engine/replica.js'
import { Contention } from '../../src/engine/service/contention.js'
import { withTempDirectory } from '../support/directories.js'
import { thorough } from '../support/thorough.js'
import { putBatch } from './support/engine-fixture.js'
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
  describe(thorough(`${isBusy ? 'busy' : 'quiesced'} groups of ${size} replicas`, size === 5 && isBusy), () => {
    const ids = [...'abcde'.slice(0, size)]
    const others = ids.slice(1)

    for (const oneWay of [false, true])
      it(`replace a leader that ${oneWay ? 'receives nothing' : 'falls silent'} in one election, and take it back as a follower`, () =>
        simulate(ids, isBusy, async (world) => {
          const former = world.replicas(['a'])
          for (const id of others) world.network.cut(id, 'a', { oneWay })
          const isReplaced = () => world.isLedBy(others) && former.every(({ isLeader }) => !isLeader)
          expect(await world.timeUntil(isReplaced)).to.be.within(800, 1200)
          // The fault ends just after a quiesced heartbeat, which is sent at every multiple of 1,400 ms.
          await world.run(14_100 - (world.runtime.nowMs() % 7000), isBusy)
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

describe('a leader that is cut off', () => {
  it('ends everything that waits for it when it steps down', () =>
    simulate(['a', 'b', 'c'], true, async (world) => {
      const [leader, transferring] = world.replicas(['a']) as [Replica, Replica]
      const contention = new Contention(world.runtime)
      const ended: string[] = []
      world.network.isolate('a')
      await world.runtime.advance(900)
      leader.propose(putBatch(1000, 'key', 'value'), () => ended.push('write'))
      leader.awaitReadable(() => ended.push('read'))
      leader.machine.barriers.hold((isLost) => ended.push(isLost ? 'barrier' : 'revealed'))
      contention.awaitUnlocked(
        leader,
        () => ({ holder: {} }) as Lock,
        () => ended.push('lock'),
      )
      const access = { shards: [0], reads: [], writes: [{ name: 'key' }], ranges: [], version: 1, holdMs: 5000 }
      contention.reserve(leader, { ...access, ticket: { number: 1, owner: 'first' } }, 0, () => {})
      contention.reserve(leader, { ...access, ticket: { number: 2, owner: 'next' } }, 0, () =>
        ended.push('reservation'),
      )
      void transferring.transfer('b')
      transferring.propose(putBatch(1000, 'key', 'value'), () => ended.push('write during a transfer'))
      await world.runtime.advance(10)
      expect(ended).to.deep.equal([])
      await world.timeUntil(() => leader.core.role === 'pre-candidate')
      expect(ended).to.have.members(['write', 'read', 'barrier', 'lock', 'reservation', 'write during a transfer'])
      expect(leader.leaderWaits.size).to.equal(0)
    }))

  it('from one voter starts no transfer to that voter, which would hold back writes', () =>
    simulate(['a', 'b', 'c'], false, async (world) => {
      serveTransfers(world.nodes[0]!.messenger, world.engines.get('a')!.host)
      world.network.cut('a', 'c')
      await world.runtime.advance(1100)
      const request = new Writer().varint(1).text('c').finish()
      await world.runtime.settle(
        world.nodes[1]!.messenger.request('a', 'transfer-leadership', request, { timeoutMs: 100 }),
      )
      expect(world.replicas(['a'])[0]!.core).to.include({ role: 'leader', isTransferring: false })
    }))
})
