/** Tests the comparison of stamps with a lineage, and which stamps a peer remembers. */
import { expect } from 'chai'
import { PeerStamps } from '../../src/engine/old-copies/peer-stamps.js'
import { emptyStamp, type Lineage, lacks, maxRuns, stampAt, withRun } from '../../src/engine/old-copies/stamps.js'
import type { Database } from '../../src/engine/storage/leveldb/database.js'

const first = withRun({ generation: 0, runs: [] }, { id: 1, start: 10 })

function restarted(count: number, writesPerRun: number): Lineage {
  let lineage = first
  for (let run = 0; run < count; run++) lineage = withRun(lineage, { id: 100 + run, start: 20 + run * writesPerRun })
  return lineage
}

describe('a lineage', () => {
  it('has its own stamps after any number of restarts', () => {
    for (const count of [0, 1, maxRuns, 2 * maxRuns])
      for (const position of [10, 11, 20])
        expect(lacks(restarted(count, 1), 20 + count, stampAt(first, 0, position))).to.equal(false)
    expect(restarted(2 * maxRuns, 1).runs).to.have.length(maxRuns)
  })

  it('lacks a later stamp of the original, even when the copy has restarted often and written beyond it', () => {
    for (const original of [first, withRun(first, { id: 2, start: 20 })])
      for (const copy of [restarted(50, 5), restarted(2 * maxRuns, 0)])
        expect(lacks(copy, 1000, stampAt(original, 0, 21))).to.equal(true)
  })

  it('lacks a position that its own run has not reached', () => {
    expect(lacks(first, 20, stampAt(first, 0, 21))).to.equal(true)
  })
})

describe('the stamps of peers', () => {
  it('are replaced by another run only after that run has compared them', () => {
    const log = { getSync: () => undefined } as Partial<Database> as Database
    const peers = new PeerStamps({ log, storeRecord: async () => {} })
    const positionAfter = (run: number, position: number, comparedPosition: number) => {
      const own = { ...emptyStamp(0), run, position }
      peers.record('b', { own, remembered: emptyStamp(0), comparedPosition, wantsReply: false })
      return peers.of('b').position
    }
    expect([positionAfter(1, 20, 0), positionAfter(1, 30, 0), positionAfter(1, 25, 30)]).to.deep.equal([20, 30, 30])
    expect([positionAfter(2, 99, 0), positionAfter(2, 99, 20), positionAfter(2, 99, 30)]).to.deep.equal([30, 30, 99])
  })
})
