/** Tests the benchmark that counts the cost of operations, against what Raft needs at least and at most. */
import { expect } from 'chai'
import { countCosts } from '../../bench/cost.js'
import { valueBytes } from '../../bench/load.js'

describe('the count of costs', () => {
  it('finds that a put is synced by three replicas, a get by none, and that load shares syncs', async () => {
    const { operations, idle } = await countCosts(3, [
      { callsPerSecond: 100, calls: 20 },
      { callsPerSecond: 5000, calls: 40 },
    ])
    const costsOf = (name: string) => operations.filter(({ operation }) => operation === name)
    const [light, heavy] = costsOf('put')
    expect(light!.logSyncs).to.be.within(2, 3.1)
    expect(heavy!.logSyncs).to.be.within(0.01, light!.logSyncs / 2)
    expect(heavy!.bytes).to.be.within(2 * valueBytes, 10 * valueBytes)
    expect(costsOf('get').map(({ logSyncs }) => Math.round(logSyncs * 10))).to.deep.equal([0, 0])
    expect(idle.messages).to.be.within(1, 40)
  })
})
