/**
 * Tests that opening a local store releases all earlier locks: its directory has one owner, so their holders are gone.
 */
import { expect } from 'chai'
import { openLocal } from '../../../src/index.js'
import { withTempDirectory } from '../../support/directories.js'

it('opening a local store frees all locks, however long their leases were, and keeps other leases', () =>
  withTempDirectory(async (location) => {
    const before = await openLocal({ location })
    const lease = before.kv.lease({ ttlMs: 3_600_000 })
    await before.locks.lock('report').run(async () => {
      for await (const key of before.kv.keys({ prefix: 'quorate/lock/' }))
        await before.kv.put('with a lease', key, { lease })
    })
    // As a process leaves it that dies while it has the lock.
    const { value } = (await before.kv.get('with a lease'))!
    await before.kv.put(value, '{}', { lease })
    await before.close()
    const store = await openLocal({ location })
    await (await store.locks.acquire('report', { timeoutMs: 0 })).release()
    expect(await store.kv.ttlMs('with a lease')).to.be.above(3_000_000)
    await store.close()
  }))
