/**
 * Tests which shard a key belongs to, and which shards a range can touch. A shard that a scan skips must contain no key
 * of its range.
 */
import { expect } from 'chai'
import { commonPrefix, shardOf, shardOfRange, shardOfTag, tagOf } from '../../../src/protocol/keys/sharding.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'

const text = (bytes: Uint8Array | undefined) => bytes && Buffer.from(bytes).toString('latin1')

describe('sharding', () => {
  it('uses the first non-empty tag that has a closing brace', () => {
    for (const [key, tag] of [
      ['{a}b', 'a'],
      ['x{a}{b}', 'a'],
      ['{a', undefined],
      ['a}', undefined],
      ['{}{a}', undefined],
      ['{{a}', '{a'],
      ['', undefined],
    ] as const) {
      expect(text(tagOf(Buffer.from(key))), key).to.equal(tag)
    }
    expect(shardOf(Buffer.from('{a}b'), 64)).to.equal(shardOf(Buffer.from('z{a}'), 64))
    expect(shardOfTag(Buffer.from('{a'), 64)).to.equal(undefined)
  })

  it('computes the common prefix of the keys in a range', () => {
    for (const [gte, lt, beginning] of [
      ['{a}', '{a~', '{a}'],
      ['{a}k\0', '{a~', '{a}'],
      ['{a}b', '{a}d', '{a}'],
      ['{a}b', '{a}c', '{a}b'],
      ['{a}b', '{a}c\0', '{a}'],
      ['{a}', '{a}\0', '{a}'],
      ['{a}', '{b', '{a'],
      ['', '{a}', ''],
      ['{a}', null, ''],
    ] as const) {
      expect(text(commonPrefix(Buffer.from(gte), lt === null ? null : Buffer.from(lt))), `${gte} to ${lt}`).to.equal(
        beginning,
      )
    }
  })

  it('never omits the shard of a key in the range', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed, 'sharding')
    const some = () =>
      Array.from({ length: random.integer(0, 5) }, () => random.pick([0, 0x7a, 0x7b, 0x7c, 0x7d, 0x7e, 0xff]))
    const draw = () => Buffer.from(random.chance(0.8) ? [...Buffer.from('{z'), ...some()] : some())
    let narrowed = 0
    for (let at = 0; at < 100_000; at++) {
      const [gte, key, lt] = [draw(), draw(), draw()].sort(Buffer.compare) as [Buffer, Buffer, Buffer]
      if (Buffer.compare(key, lt) === 0) continue
      const shard = shardOfRange(gte, lt, 64)
      if (shard === undefined) continue
      narrowed++
      expect(
        shardOf(key, 64),
        `seed ${seed}: ${key.toString('hex')} in ${gte.toString('hex')} to ${lt.toString('hex')}`,
      ).to.equal(shard)
    }
    expect(narrowed).to.be.greaterThan(40)
  })
})
