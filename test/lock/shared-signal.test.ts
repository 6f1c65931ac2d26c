/** Tests that sharing one signal among many acquisitions does not trigger the listener leak warning of Node.js. */
import { getEventListeners } from 'node:events'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { withTempDirectory } from '../support/directories.js'

describe('one signal for many locks', () => {
  it('has one listener while they wait, and none afterwards', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location })
      const { signal } = new AbortController()
      const acquiring = Array.from({ length: 20 }, (_, each) => store.locks.acquire(`lock ${each}`, { signal }))
      expect(getEventListeners(signal, 'abort')).to.have.length(1)
      const held = await Promise.all(acquiring)
      expect(getEventListeners(signal, 'abort')).to.have.length(0)
      await Promise.all(held.map((lock) => lock.release()))
      await store.close()
    }))
})
