/** Tests the varint encoding at the values where its length changes, and against the Reader that decodes it. */
import { expect } from 'chai'
import { Reader } from '../../src/base/codec.js'
import { maxVarintBytes, varintBytes, writeVarint } from '../../src/base/varint.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { newSeed } from '../support/seed.js'

function encode(value: number): Buffer {
  const buffer = Buffer.alloc(maxVarintBytes)
  return buffer.subarray(0, writeVarint(buffer, 0, value))
}

describe('varint', () => {
  it('writes seven bits per byte, low bits first', () => {
    const cases: [number, string][] = [
      [0, '00'],
      [127, '7f'],
      [128, '8001'],
      [300, 'ac02'],
      [2 ** 32, '8080808010'],
      [Number.MAX_SAFE_INTEGER, 'ffffffffffffff0f'],
    ]
    for (const [value, hex] of cases) expect(encode(value).toString('hex'), `${value}`).to.equal(hex)
  })

  it('needs one more byte at each power of 128, up to maxVarintBytes', () => {
    for (let bytes = 1; bytes < maxVarintBytes; bytes++) {
      expect(varintBytes(128 ** bytes - 1)).to.equal(bytes)
      expect(varintBytes(128 ** bytes)).to.equal(bytes + 1)
    }
    expect(varintBytes(0)).to.equal(1)
    expect(varintBytes(Number.MAX_SAFE_INTEGER)).to.equal(maxVarintBytes)
  })

  it('round-trips values of every bit length, in as many bytes as varintBytes predicts', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    for (let bits = 1; bits <= 53; bits++) {
      const [low, high] = [2 ** (bits - 1), 2 ** bits - 1]
      for (const value of [low, random.integer(low, high), high]) {
        const bytes = encode(value)
        expect(new Reader(bytes).varint(), `seed ${seed}`).to.equal(value)
        expect(bytes.length, `seed ${seed}, value ${value}`).to.equal(varintBytes(value))
      }
    }
  })

  it('writes only at the offset, and returns the offset after the value', () => {
    const buffer = Buffer.alloc(6, 0xee)
    expect(writeVarint(buffer, 2, 300)).to.equal(4)
    expect(buffer.toString('hex')).to.equal('eeeeac02eeee')
  })
})
