/** Tests the encoding of keys of several parts: its order, its round trip, its stored form and its ranges. */
import { expect } from 'chai'
import { InvalidArgumentError, type KeyPart } from '../../src/index.js'
import { decodeParts, encodeParts, rangeOfParts } from '../../src/view/key-parts.js'
import { fc } from '../support/fast-check.js'

const string = fc.string({
  unit: fc.constantFrom('\0', 'a', 'z', '{', '|', '}', '0', '1', 'ÿ', '\uffff', '😀'),
  maxLength: 3,
})
const bytes = fc.array(fc.constantFrom(0, 1, 0x30, 0x7b, 0x7c, 0xff), { maxLength: 3 }).map((all) => Buffer.from(all))
const number = fc.oneof(fc.double({ noNaN: true }), fc.integer({ min: -3, max: 3 })).map((value) => value + 0)
const bigint = fc.oneof(fc.bigInt(), fc.bigInt(-300n, 300n), fc.bigInt(-(2n ** 65n), 2n ** 65n))
const kinds: fc.Arbitrary<KeyPart>[] = [string, bytes, number, bigint, fc.boolean(), fc.date({ noInvalidDate: true })]

/** Keys of any length whose parts have the same types. They often share leading parts. */
const similarKeys = (count: number) =>
  fc.array(fc.constantFrom(...kinds), { minLength: 1, maxLength: 3 }).chain((types) =>
    fc.tuple(...types.map((type) => fc.tuple(type, type))).chain((choices) => {
      const key = fc.tuple(fc.tuple(...choices.map((two) => fc.constantFrom(...two))), fc.integer({ min: 1, max: 3 }))
      const cut = key.map(([parts, length]) => parts.slice(0, length))
      return fc.array(cut, { minLength: count, maxLength: count })
    }),
  )

function compare(one: readonly KeyPart[], other: readonly KeyPart[]): number {
  for (const [at, left] of one.slice(0, other.length).entries()) {
    const right = other[at]!
    const isText = typeof left === 'string' || left instanceof Uint8Array
    const order = isText ? Buffer.from(left).compare(Buffer.from(right as string)) : +(left > right) - +(left < right)
    if (order !== 0) return order
  }
  return Math.sign(one.length - other.length)
}

describe('composite keys', () => {
  it('sort by their parts, are read back unchanged, and never contain a tag', async () => {
    const property = fc.property(similarKeys(2), ([one, other]) => {
      const [left, right] = [encodeParts(one), encodeParts(other)]
      expect(+(left > right) - +(left < right)).to.equal(compare(one!, other!))
      expect(decodeParts(left)).to.deep.equal(one)
      expect(left).to.not.include('{')
    })
    await fc.assert(property, { numRuns: 2000 })
  })

  it('are compared with a bound by as many parts as the bound has', async () => {
    const property = fc.property(similarKeys(2), ([key, bound]) => {
      const order = compare(key!.slice(0, bound!.length), bound!)
      const expected = { prefix: order === 0, gt: order > 0, gte: order >= 0, lt: order < 0, lte: order <= 0 }
      for (const [name, isIncluded] of Object.entries(expected)) {
        const { gte, lt } = rangeOfParts({ [name]: bound })
        expect(encodeParts(key) >= gte && encodeParts(key) < lt, name).to.equal(isIncluded)
      }
    })
    await fc.assert(property, { numRuns: 2000 })
  })

  it('keep their stored form', () => {
    const encoded = encodeParts(['a{|', 1, -0, 1n, true, new Date(256), Uint8Array.of(0)])
    expect(Buffer.from(encoded, 'latin1').toString('hex')).to.equal(
      ['02617c307c3100', '21bff0000000000000', '218000000000000000', '1501', '27', '0516010000', '0100ff00'].join(''),
    )
  })

  it('refuse parts that have no order or no encoding', () => {
    for (const part of [Number.NaN, new Date(Number.NaN), '\ud800', null, undefined, {}, ['a'], 1n << 2040n, Symbol()])
      expect(() => encodeParts(['a', part])).to.throw(InvalidArgumentError, 'key part')
  })

  it('are not decoded from malformed bytes', () => {
    for (const other of ['', 'text', '\x02open', '\x00', '\x02{\x00', '\x05\x00', '\x21\x01'])
      expect(decodeParts(other), other).to.equal(undefined)
  })
})
