/** The indexes that a real build of 0.4.0 has stored, which had no guards, and so let plain puts pass. */
import { expect } from 'chai'
import { openLocal, type Store } from '../../../src/index.js'
import { withTempDirectory } from '../../support/directories.js'
import { releaseCommits, releasedBuild } from '../../support/released-build.js'
import { outcomeOf } from './support.js'

const numbersOf = (kv: Store, prefix: string) => kv.view<number>(prefix).withUniqueIndex('value', (value) => value)

describe('the first build of an index that 0.4.0 has stored', () => {
  it('adds the values that have bypassed it, and refuses a duplicate among them', async function () {
    const old = await releasedBuild(this, releaseCommits['0.4.0'])
    await withTempDirectory(async (location) => {
      const written = await old.openLocal({ location })
      for (const [prefix, bypassing] of Object.entries({ 'distinct/': '2', 'duplicate/': '1' })) {
        await numbersOf(written.kv, prefix).buildIndexes()
        await numbersOf(written.kv, prefix).put('a', 1)
        await written.kv.put(`${prefix}b`, bypassing)
      }
      await written.close()

      await using store = await openLocal({ location })
      const distinct = numbersOf(store.kv, 'distinct/')
      expect(await distinct.indexes.value.get(2)).to.equal(undefined)
      await distinct.buildIndexes()
      expect(await distinct.indexes.value.get(2)).to.include({ key: 'b' })
      expect(await outcomeOf(numbersOf(store.kv, 'duplicate/').buildIndexes())).to.equal('NOT_UNIQUE')
    })
  })
})
