/** Tests `crossShardBatch: 'atomic'`: a batch over several shards is written completely or not at all. */
import { expect } from 'chai'
import { InvalidArgumentError, type KV, openLocal } from '../../src/index.js'
import { type LevelError, QuorateLevel } from '../../src/level/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const options = { spread: true, crossShardBatch: 'atomic' } as const
const keys = [...'abcdefgh']
const puts = (value: string) => keys.map((key) => ({ type: 'put' as const, key, value }))

describe('an atomic batch of quorate/level over several shards', () => {
  it('applies its operations in order, with their conditions, fence and expiry', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const { kv } = store
      const db = new QuorateLevel(kv, options)
      await db.batch([...puts('1'), { type: 'del', key: 'a' }, { type: 'put', key: 'b', value: '2' }], {
        ttlMs: 60_000,
      })
      const written = ['2', '1', '1', '1', '1', '1', '1']
      expect(await db.values().all()).to.deep.equal(written)
      expect(await kv.ttlMs('level/h')).to.be.within(1, 60_000)

      const fence = { key: 'owner', revision: (await kv.put('owner', 'me')).revision }
      const withCondition = (ifVersion: number) => [...puts('3'), { type: 'del' as const, key: 'h', ifVersion }]
      const causeOf = async (batch: Promise<void>) => ((await failureOf(batch)) as LevelError).cause
      expect(await causeOf(db.batch(withCondition(2), { fence }))).to.include({
        code: 'CONDITION_FAILED',
        actualVersion: 1,
      })
      expect(await causeOf(db.batch(puts('3'), { fence: { ...fence, revision: 0 } }))).to.include({ code: 'FENCED' })
      expect(await db.values().all()).to.deep.equal(written)

      const changeH = [...puts('1').slice(1, -1), { type: 'put' as const, key: 'h', value: '1', ifVersion: 1 }]
      expect(await causeOf(db.batch(changeH))).to.include({ code: 'EXPIRY_REQUIRED' })
      await db.batch(changeH, { keepExpiry: true })
      expect(await kv.ttlMs('level/h')).to.be.within(1, 60_000)

      const lease = kv.lease({ ttlMs: 60_000 })
      await db.batch(withCondition(2), { fence, lease })
      expect(await db.values().all()).to.deep.equal(Array(7).fill('3'))
      await lease.revoke()
      expect(await db.keys().all()).to.deep.equal([])

      await Promise.all(keys.map((value) => db.batch(puts(value))))
      expect(new Set(await db.values().all())).to.have.length(1)
      await db.close()
    }))

  it('is refused by the constructor if the store has no transactions', () => {
    const kv = { get() {}, put() {}, scan() {} } as unknown as KV
    expect(() => new QuorateLevel(kv, options)).to.throw(InvalidArgumentError, 'such as `store.kv`')
  })
})
