/** Tests how the reset of indexes by an import affects a build that is running. */
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { resetIndexes } from '../../src/view/indexes/stored-indexes.js'
import { withTempDirectory } from '../support/directories.js'

describe('the reset of indexes by an import', () => {
  it('fails a build that may have passed the imported keys', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      await Promise.all(Array.from({ length: 1000 }, (_, at) => store.kv.put(`n/${at}`, `${at}`)))
      let reset: Promise<void> | undefined
      const view = store.kv.view<number>('n/').withIndex('value', (value) => {
        reset ??= resetIndexes(store.kv, 'n/', {})
        return value
      })
      expect(await view.buildIndexes().catch(({ code }) => code)).to.equal('INDEX_NOT_READY')
      await reset
      await view.buildIndexes()
      expect(await view.indexes.value.count()).to.equal(1000)
    }))
})
