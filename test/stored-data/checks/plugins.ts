/** Checks the entries of Keyv and the sessions of a rich fixture. */
import { promisify } from 'node:util'
import { expect } from 'chai'
import session from 'express-session'
import Keyv5 from 'keyv-5'
import { KeyvStore } from '../../../src/plugins/keyv.js'
import { sessionStore } from '../../../src/plugins/session.js'
import type { OpenFixture } from '../support.js'

export function checkPlugins(fixture: OpenFixture): void {
  const { plugins } = fixture.content
  if (plugins === undefined) return

  it('reads and clears the entries of Keyv', async () => {
    for (const { options, key, value } of plugins.cached) {
      const cache = new Keyv5({ store: new KeyvStore(fixture.store.kv), ...options })
      expect(await cache.get(key), key).to.deep.equal(value)
      await cache.clear()
      expect(await cache.get(key), key).to.equal(undefined)
    }
  })

  it('reads its sessions', async () => {
    const store = sessionStore(session, fixture.store.kv)
    for (const [id, record] of Object.entries(plugins.sessions))
      expect(await promisify(store.get.bind(store))(id)).to.deep.equal(record)
  })
}
