/** Tests how RecordReader divides a split into records. */
import { expect } from 'chai'
import { CorruptionError } from '../../../src/base/errors.js'
import { entryHeader, RecordReader } from '../../../src/mapreduce/formats/entries.js'
import type { InputRecord } from '../../../src/mapreduce/index.js'
import { fc } from '../../support/fast-check.js'
import { toRecords } from '../support/sequential.js'

interface Entry {
  readonly key: string
  readonly offset: number
  readonly content: Uint8Array
}

function makeSplit(entries: readonly Entry[]): Uint8Array {
  return Buffer.concat(
    entries.flatMap(({ key, offset, content }) => [entryHeader(Buffer.from(key), offset, content.length), content]),
  )
}

async function read(split: Uint8Array, records: 'lines' | 'whole'): Promise<InputRecord[]> {
  const all: InputRecord[] = []
  await new RecordReader(split, records).each((record) => {
    all.push(record)
  })
  return all
}

const plain = ({ key, text, offset, bytes }: InputRecord): unknown => ({
  key,
  text,
  offset,
  bytes: Buffer.from(bytes).toString('latin1'),
})

describe('the record reader of a split', () => {
  for (const text of [
    '',
    'a',
    'a\n',
    '\n',
    '\n\n',
    'a\r\n\r\nb\r\n',
    'é\nß',
    'a\n\ufeffb\ufffd',
    '😀\r\n😀',
    'a\nb\nc',
    `${'x'.repeat(300_000)}\n${'é'.repeat(200_000)}\nlast`,
    `${'line\n'.repeat(200_000)}`,
  ]) {
    it(`splits ${JSON.stringify(text.slice(0, 20))} (${text.length} characters) into lines`, async () => {
      const split = makeSplit([
        { key: 'one', offset: 0, content: Buffer.from(text) },
        { key: 'two', offset: 7, content: Buffer.from('end') },
      ])
      const expected = [
        ...toRecords([{ key: 'one', text }], 'lines'),
        ...toRecords([{ key: 'two', text: 'end' }], 'lines').map((record) => ({ ...record, offset: 7 })),
      ]
      expect((await read(split, 'lines')).map(plain)).to.deep.equal(expected.map(plain))
    })
  }

  it('returns whole entries with their keys', async () => {
    const split = makeSplit([
      { key: 'ключ', offset: 0, content: Buffer.from('a\nb') },
      { key: '', offset: 0, content: Buffer.from('') },
    ])
    expect((await read(split, 'whole')).map(({ key, text }) => [key, text])).to.deep.equal([
      ['ключ', 'a\nb'],
      ['', ''],
    ])
  })

  it('keeps the bytes of invalid UTF-8, and refuses them as text', async () => {
    const [first, second] = await read(
      makeSplit([{ key: 'k', offset: 0, content: Buffer.from([0x61, 0xff, 0x0a, 0xc3]) }]),
      'lines',
    )
    const [whole] = await read(makeSplit([{ key: 'k', offset: 0, content: Buffer.from([0x61, 0xff]) }]), 'whole')
    for (const record of [first, second, whole]) expect(() => record?.text).to.throw(/not UTF-8.*`encoding/)
    expect([...(first?.bytes ?? [])]).to.deep.equal([0x61, 0xff])
    expect(second?.offset).to.equal(3)
  })

  it('awaits an asynchronous map for each record in turn', async () => {
    let running = 0
    const split = makeSplit([{ key: 'k', offset: 0, content: Buffer.from('a\nb\nc\n') }])
    await new RecordReader(split, 'lines').each(async () => {
      expect(++running).to.equal(1)
      await new Promise((resolve) => setImmediate(resolve))
      running--
    })
  })

  it('splits any text as the reference implementation does (random)', async () => {
    const text = fc
      .array(fc.constantFrom('\n', '\r\n', 'a', 'bc', 'é', '😀', ' ', '\u2028'), { maxLength: 60 })
      .map((parts) => parts.join(''))
    await fc.assert(
      fc.property(text, async (content) => {
        const split = makeSplit([{ key: 'k', offset: 0, content: Buffer.from(content) }])
        expect((await read(split, 'lines')).map(plain)).to.deep.equal(
          toRecords([{ key: 'k', text: content }], 'lines').map(plain),
        )
      }),
      { numRuns: 500 },
    )
  })

  it('hazard E1.34: refuses splits that are truncated or declare wrong lengths', async () => {
    const split = makeSplit([{ key: 'key', offset: 5, content: Buffer.from('content') }])
    for (let length = 1; length < split.length; length++) {
      const error = await read(split.subarray(0, length), 'whole').catch((thrown) => thrown)
      expect(error, `${length} bytes`).to.be.instanceOf(CorruptionError)
    }
  })
})
