import { expect } from 'chai'
import { type Side, type Turn, Turns } from '../../../../src/engine/storage/leveldb/read-write-lock.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

/** Lets promises that are settled call back. */
const settle = () => new Promise((resolve) => setImmediate(resolve))

describe('Turns', () => {
  it('never lets reads and writes overlap, and a write begins after all reads that were asked for before it', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const turns = new Turns()
    const taken: { side: Side; turn: Turn; hasEnded: boolean }[] = []
    for (let step = 0; step < 5000; step++) {
      const begun = taken.filter(({ turn }) => turn.hasBegun)
      if (random.chance(0.5)) {
        const side = random.pick(['read', 'write'] as const)
        taken.push({ side, turn: turns.take(side), hasEnded: false })
      } else if (begun.length > 0) {
        // Now and then one that has not begun is given up.
        const ended = random.pick(random.chance(0.9) ? begun : taken)
        ended.turn.end()
        taken.splice(taken.indexOf(ended), 1)
      }
      const active = taken.filter(({ turn }) => turn.hasBegun)
      expect(new Set(active.map(({ side }) => side)).size, `seed ${seed}, step ${step}`).to.be.at.most(1)
      if (taken.length > 0) expect(active.length, `seed ${seed}, step ${step}: nobody's turn`).to.be.greaterThan(0)
      const firstWaitingRead = taken.findIndex(({ side, turn }) => side === 'read' && !turn.hasBegun)
      const overtakes = taken.slice(firstWaitingRead).some(({ side, turn }) => side === 'write' && turn.hasBegun)
      if (firstWaitingRead >= 0)
        expect(overtakes, `seed ${seed}, step ${step}: a write overtook a read`).to.equal(false)
    }
  })

  it('keeps nobody out: neither reads that follow one another, nor writes', async () => {
    for (const [many, one] of [
      ['read', 'write'],
      ['write', 'read'],
    ] as const) {
      const turns = new Turns()
      let last = turns.take(many)
      const waiting = turns.take(one)
      for (let count = 0; count < 3 && !waiting.hasBegun; count++) {
        const next = turns.take(many)
        last.end()
        last = next
        await settle()
      }
      expect(waiting.hasBegun, one).to.equal(true)
    }
  })
})
