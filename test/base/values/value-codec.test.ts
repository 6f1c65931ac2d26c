/** Tests the encoding of pair values: it matches the MessagePack library, and round-trips. */
import { encode } from '@msgpack/msgpack'
import { expect } from 'chai'
import { ByteBuilder } from '../../../src/base/values/byte-builder.js'
import { bytesToValue, valueToBytes, writeValue } from '../../../src/base/values/value-codec.js'
import { fc } from '../../support/fast-check.js'

/** Encodes a value, checks its length prefix, and returns the bytes after the prefix. */
function written(value: unknown): Buffer {
  const builder = new ByteBuilder(1)
  writeValue(builder, value)
  const bytes = Buffer.from(builder.take())
  let at = 0
  let length = 0
  for (let scale = 1; ; scale *= 128) {
    const byte = bytes[at++] as number
    length += (byte & 0x7f) * scale
    if (byte < 0x80) break
  }
  expect(bytes.length - at).to.equal(length)
  return bytes.subarray(at)
}

const edges = [
  0,
  1,
  127,
  128,
  255,
  256,
  65_535,
  65_536,
  2 ** 31,
  2 ** 32 - 1,
  2 ** 32,
  Number.MAX_SAFE_INTEGER,
  -1,
  -32,
  -33,
  -129,
  -(2 ** 31),
  0.5,
  -0.1,
]

describe('the value codec', () => {
  for (const value of [
    ...edges,
    Number.NaN,
    Number.POSITIVE_INFINITY,
    1e300,
    '',
    'a',
    'é'.repeat(15),
    'é'.repeat(16),
    'x'.repeat(31),
    'x'.repeat(32),
    'x'.repeat(300),
    null,
    true,
  ]) {
    it(`writes ${JSON.stringify(value)} as the library does, and reads it back`, () => {
      expect(written(value)).to.deep.equal(Buffer.from(encode(value)))
      expect(bytesToValue(written(value))).to.deep.equal(value)
    })
  }

  it('round-trips any MessagePack value (random)', async () => {
    const value = fc
      .jsonValue({ maxDepth: 4 })
      .filter((generated) => !JSON.stringify(generated).includes('"__proto__":'))
    await fc.assert(
      fc.property(value, (original) => {
        expect(bytesToValue(written(original))).to.deep.equal(original)
        expect(bytesToValue(valueToBytes(original))).to.deep.equal(original)
      }),
      // The generator rarely produces -0, which the library would turn into 0.
      { numRuns: 500, examples: [[-0], [{ nested: [-0] }]] },
    )
  })

  it('preserves bytes, and encodes undefined as null', () => {
    expect(bytesToValue(written(new Uint8Array([1, 2, 3])))).to.deep.equal(new Uint8Array([1, 2, 3]))
    expect(bytesToValue(written(undefined))).to.equal(null)
  })

  it('preserves a leading U+FEFF, even in long or nested strings', () => {
    for (const text of ['\ufeffa', `\ufeff${'a'.repeat(300)}`])
      expect(bytesToValue(written([text, { text }, text]))).to.deep.equal([text, { text }, text])
    expect(bytesToValue(written(`\ufeff${'a'.repeat(300)}`))).to.have.length(301)
  })

  it('preserves dates and the fields of class instances', () => {
    expect(bytesToValue(written([new Date(1.7e12)]))).to.deep.equal([new Date(1.7e12)])
    expect(
      bytesToValue(
        written(
          new (class {
            a = 1
          })(),
        ),
      ),
    ).to.deep.equal({ a: 1 })
  })

  it('writes the same bytes as the library, which earlier releases used (random)', async () => {
    const sized = [15, 16, 127, 128, 255, 256, 65_535, 65_536].flatMap((length) => [
      'é'.repeat(length),
      'x'.repeat(length),
      new Uint8Array(length),
      new Array(length).fill(1),
      Object.fromEntries(Array.from({ length }, (_, at) => [at, at])),
    ])
    const limits = [7, 8, 15, 16, 31, 32, 53].flatMap((bits) => [-1, 0, 1].map((step) => 2 ** bits + step))
    const dates = [0, -1, 1000, 1.7e12 + 1, 8.64e15].map((time) => new Date(time))
    for (const value of [...sized, ...limits, ...limits.map((limit) => -limit), ...dates])
      expect(written(value).equals(encode(value))).to.equal(true)
    const value = fc.oneof(fc.jsonValue(), fc.maxSafeInteger(), fc.string({ unit: 'binary' }))
    await fc.assert(
      fc.property(value, (original) => {
        const withoutNegativeZero = JSON.parse(JSON.stringify(original))
        expect(written(withoutNegativeZero)).to.deep.equal(Buffer.from(encode(withoutNegativeZero)))
      }),
    )
  })

  it('keeps what the library would change or refuse', () => {
    for (const value of [-0, 0n, -1n, 2n ** 64n, -(7n ** 500n), 'a\ud83d', `${'x'.repeat(99)}\udc00`])
      for (const outer of [value, [value], { [String(value)]: value }])
        expect(bytesToValue(written(outer))).to.deep.equal(outer)
  })
})
