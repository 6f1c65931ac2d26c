/** Checks the mode of the cluster helpers, because the thorough run would also pass if its members had no threads. */
import { expect } from 'chai'
import { withCluster } from '../../support/cluster.js'
import { withSite } from '../../support/site.js'
import { sized } from '../../support/thorough.js'

const { THREAD } = process.env
const thread = THREAD ? THREAD === '1' : sized(false, true)

describe(`the cluster tests run with thread: ${thread}`, () => {
  it('in a TestCluster', () =>
    withCluster(1, async ({ nodes }) => {
      await nodes.get('n1')!.kv.put('key', 'value')
      expect(nodes.get('n1')!.status()).to.include({ thread })
    }))

  it('in a Site', () =>
    withSite(async (site) => {
      const [node] = await site.bootstrap('a')
      expect(node!.status()).to.include({ thread })
    }))
})
