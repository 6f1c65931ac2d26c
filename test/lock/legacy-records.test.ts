/** Tests that the lock records of the first 0.1.0 builds expire after their TTL, once any lock has been requested. */
import { encode } from '@msgpack/msgpack'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import type { KV } from '../../src/kv/kv.js'
import { withTempDirectory } from '../support/directories.js'
import { rejection, World } from './support/world.js'

const ttlMs = 3000

/** Writes a legacy record with a dead holder and a waiter, and its guard key. */
async function writeLegacyRecord(kv: KV, name: string): Promise<void> {
  const holder = [new Uint8Array(16).fill(1), 1, ttlMs, 5, 'dead']
  await kv.put(`quorate/lock/${name}`, encode(['quorate/lock', 1, holder, [[new Uint8Array(16).fill(2), 'too']]]))
  await kv.put(`quorate/guard/quorate/lock/${name}`, '')
}

describe('legacy lock records', () => {
  it('hold their lock for one lease and then expire, even if each caller tries only briefly', async () => {
    const world = new World(1)
    const { kv } = world.client('before')
    for (const name of ['l', '{l}', 'another']) await world.runtime.settle(writeLegacyRecord(kv, name))
    const attempt = (name: string) => world.runtime.settle(world.client('fresh').locks.tryAcquire(name))
    expect(await attempt('l')).to.equal(null)
    await world.runtime.advance(ttlMs / 2)
    expect(await attempt('{l}')).to.equal(null)
    const waiting = world.client('waiting').locks.acquire('l')
    await world.runtime.advance(ttlMs / 2 + 100)
    const handle = await attempt('{l}')
    expect(handle?.held).to.equal(true)
    const waited = await world.runtime.settle(waiting)
    await world.runtime.settle(Promise.all([handle!.release(), waited.release()]))
    expect(world.keys).to.equal(0)
  })

  it('hold their lock while an older process renews them', async () => {
    const world = new World(2)
    const { kv } = world.client('before')
    for (let round = 0; round < 6; round++) {
      await world.runtime.settle(writeLegacyRecord(kv, 'l'))
      expect(await world.runtime.settle(world.client('fresh').locks.tryAcquire('l')), `round ${round}`).to.equal(null)
      await world.runtime.advance(ttlMs / 2)
    }
    const { locks } = world.client('waiting')
    expect(await world.runtime.settle(rejection(locks.acquire('l', { timeoutMs: 100 })))).to.include({
      code: 'LOCK_TIMEOUT',
    })
  })

  it('are discarded in a local store, where their holder must be dead', () =>
    withTempDirectory(async (location) => {
      const before = await openLocal({ location })
      await writeLegacyRecord(before.kv, 'l')
      await before.close()
      const store = await openLocal({ location })
      const handle = await store.locks.tryAcquire('l')
      expect(handle?.held).to.equal(true)
      await handle!.release()
      expect(await store.kv.count()).to.equal(0)
      await store.close()
    }))
})
