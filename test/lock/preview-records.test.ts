/** Tests that the lock records which 0.1.0-preview left in a store do not affect today's locks. */
import { encode } from '@msgpack/msgpack'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import type { KV } from '../../src/kv/kv.js'
import { withTempDirectory } from '../support/directories.js'

/** Writes the record of a lock that was granted many times and is still held. Resolves to the holder's token. */
async function writePreviewRecord(kv: KV, name: string): Promise<number> {
  const holder = [new Uint8Array(16).fill(1), 0, 3_600_000, 5, 'dead']
  const record = encode(['quorate/lock', 1, holder, [[new Uint8Array(16).fill(2), 'waiter']]])
  await kv.put(`quorate/guard/quorate/lock/${name}`, '')
  const grants = await Promise.all(Array.from({ length: 50 }, () => kv.put(`quorate/lock/${name}`, record)))
  return Math.max(...grants.map(({ revision }) => revision))
}

describe('a lock record of 0.1.0-preview', () => {
  for (const name of ['report', '{order 7}'])
    it(`neither blocks the lock "${name}" nor is listed, and its token is lower than the next one`, () =>
      withTempDirectory(async (location) => {
        const before = await openLocal({ location })
        const lastToken = await writePreviewRecord(before.kv, name).finally(() => before.close())
        await using store = await openLocal({ location })
        const { locks } = store
        expect(await locks.list()).to.deep.equal([])
        expect(await locks.inspect(name)).to.deep.equal({ name, holder: null, waiters: [] })
        expect(await locks.forceRelease(name, BigInt(lastToken))).to.equal(false)

        await using handle = await locks.tryAcquire(name)
        expect(Number(handle?.token)).to.be.above(lastToken)
        const listed = (await locks.list()).map((lock) => [lock.name, lock.holder?.token, lock.waiters])
        expect(listed).to.deep.equal([[name, handle!.token, []]])
      }))
})
