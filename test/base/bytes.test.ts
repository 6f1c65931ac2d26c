/** Tests `prefixEnd`, the exclusive upper bound of the keys that share a prefix. */
import { expect } from 'chai'
import { prefixEnd } from '../../src/base/bytes.js'

const endOf = (hex: string) => prefixEnd(Buffer.from(hex, 'hex'))?.toString('hex')

describe('prefixEnd', () => {
  it('increments the last byte', () => {
    expect(['00', '6162', 'fe', 'ff00'].map(endOf)).to.deep.equal(['01', '6163', 'ff', 'ff01'])
  })

  it('drops trailing 0xff bytes before it increments', () => {
    expect(['61ff', '61ffff', '00ff', 'ff61ff'].map(endOf)).to.deep.equal(['62', '62', '01', 'ff62'])
  })

  it('returns undefined for an empty prefix and for one that consists of 0xff bytes', () => {
    expect(['', 'ff', 'ffff'].map(endOf)).to.deep.equal([undefined, undefined, undefined])
  })

  it('leaves its argument unchanged, whether it is a Buffer or a view of a larger array', () => {
    for (const whole of [Buffer.of(1, 2, 3, 4), Uint8Array.of(1, 2, 3, 4)]) {
      expect([...prefixEnd(whole.subarray(1, 3))!]).to.deep.equal([2, 4])
      expect([...whole]).to.deep.equal([1, 2, 3, 4])
    }
  })
})
