/** Tests JSON in every layout, whole and in pieces, its long integers, and the detection of a file's format. */
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { fc } from '../../support/fast-check.js'
import { errorsOf, readBothWays, readFile } from '../support/read-file.js'

const pretty = (value: unknown) => JSON.stringify(value, null, 2)

describe('JSON input', () => {
  const text = fc
    .array(fc.constantFrom('a', 'é', '"', '\\', ',', ']', '}', '[', '{', ':', '\n'), { maxLength: 4 })
    .map((all) => all.join(''))
  const leaf = fc.oneof(text, fc.integer(), fc.constant(null))
  const object = fc.record(
    { a: leaf, b: fc.array(fc.record({ c: leaf }), { maxLength: 2 }) },
    { noNullPrototype: true, requiredKeys: [] },
  )
  const layouts: Record<string, (values: unknown[]) => string> = {
    'one value a line': (values) => values.map((value) => JSON.stringify(value)).join('\n'),
    'indented values, as jq prints them': (values) => values.map((value) => `${pretty(value)}\n`).join(''),
    'values over several lines without indentation': (values) =>
      values.map(pretty).join('\r\n\r\n').replace(/^ +/gm, ''),
    'values with nothing between them': (values) => values.map((value) => JSON.stringify(value)).join(''),
    'a JSON text sequence': (values) => values.map((value) => `\x1e${pretty(value)}\n`).join(''),
    'an array on one line': (values) => JSON.stringify(values),
    'an indented array': (values) => `\ufeff\n${pretty(values)}\n`,
    'an array with leading commas': (values) => `[${values.map((value) => JSON.stringify(value)).join('\n,')}\n]`,
  }
  for (const [name, write] of Object.entries(layouts)) {
    it(`reads ${name} (random)`, async () => {
      await fc.assert(
        fc.property(fc.array(object, { maxLength: 5 }), async (generated) => {
          const values = JSON.parse(JSON.stringify(generated))
          for (const found of await readBothWays(write(values), 'json-file')) {
            expect(found.values).to.deep.equal(values)
            expect(found.texts).to.deep.equal(values.map((value: unknown) => JSON.stringify(value)))
          }
        }),
        { numRuns: 15 },
      )
    })
  }

  it('divides a large array and indented values into pieces of the requested size', async () => {
    const values = Array.from({ length: 3000 }, (_, id) => ({ id, text: `${'\\'.repeat(id % 400)}"],` }))
    for (const content of [JSON.stringify(values), values.map(pretty).join('\n')]) {
      const found = await readFile(content, 'json-file', { splitBytes: 100_000 })
      expect(found.splits).to.be.within(10, 15)
      expect(found.values).to.deep.equal(values)
    }
  })

  it('treats several arrays as records, and a single array too on request', async () => {
    for (const { values } of await readBothWays(`${pretty([1, 2])}\n${pretty([3])}`, 'json-file'))
      expect(values).to.deep.equal([[1, 2], [3]])
    for (const { values } of await readBothWays('[1,2]\n', 'json-file', { inputFormat: 'jsonl' }))
      expect(values).to.deep.equal([[1, 2]])
  })

  it('refuses pages of objects, unless the caller says that each array is a record', async () => {
    for (const between of ['', '\n']) {
      const pages = `[{"a":1},{"a":2}]${between}[{"a":3}]`
      for (const message of await errorsOf(pages, 'json-file', { skips: true }))
        expect(message).to.match(/^file:1: .*an array of objects.*`inputFormat: 'jsonl'`/)
      for (const { values } of await readBothWays(pages, 'json-file', { inputFormat: 'jsonl' }))
        expect(values).to.deep.equal([[{ a: 1 }, { a: 2 }], [{ a: 3 }]])
    }
  })

  for (const [name, content, line] of [
    ['a line that was cut off', '{"a":1}\n{"a":2,"b":\n{"a":3}\n', 2],
    ['a line that was cut off in a string', '{"a":1}\n{"a":"x\n{"a":3}\n', 2],
    ['a line of plain text', '{"a":1}\nError:\n{"a":3}\n', 2],
    ['an indented value', '{\n  "a": 1\n}\n{\n  "b": [\n    5\n  ],\n  "c": oops\n}\n{\n  "a": 3\n}\n', 4],
    ['an item of an array', '[\n{"a":1},\n{"a":oops},\n{"a":3}\n]', 3],
  ] as const) {
    it(`names the line of ${name}, and skips nothing else`, async () => {
      for (const message of await errorsOf(content, 'json-file'))
        expect(message).to.match(new RegExp(`^file:${line}: .*is not valid JSON`))
      for (const { values, skipped } of await readBothWays(content, 'json-file', { skips: true })) {
        expect(values).to.deep.equal([{ a: 1 }, { a: 3 }])
        expect(skipped).to.have.length(1)
      }
    })
  }

  it('fails for a truncated array, even if bad records may be skipped', async () => {
    for (const content of ['[{"a":1},{"a":2},', '[\n{"a":1},\n{"a":', '[{"a":1},{"a":2}'])
      for (const message of await errorsOf(content, 'json-file', { skips: true }))
        expect(message).to.include('array is not closed')
  })

  describe('integers beyond 2^53', () => {
    const line =
      '{"id":1311870245190434817,"list":[-9007199254740993, 9007199254740991],"text":" 1311870245190434817","x":0.12345678901234567}'
    const exact = {
      id: 1311870245190434817n,
      list: [-9007199254740993n, 9007199254740991],
      text: ' 1311870245190434817',
      x: Number('0.12345678901234567'),
    }

    it('are bigints, and keep their digits in the text', async () => {
      for (const content of [`${line}\n${line}`, `[${line},${line}]`])
        for (const { values, texts } of await readBothWays(content, 'json-file')) {
          expect(values).to.deep.equal([exact, exact])
          expect(texts[1]).to.include('"id":1311870245190434817,').and.include('" 1311870245190434817"')
        }
    })
  })
})

describe('the format of a file', () => {
  const auto = { job: { input: 'auto' }, skips: true } as const
  const expected = [{ a: 'x' }, { a: 'y' }]
  for (const [name, content] of Object.entries({
    'app.log': '{"a":"x"}\n{"a":"y"}\n',
    'with-banner.log': 'Starting, please wait\n{"a":"x"}\n{"a":"y"}\n',
    'export.csv': pretty(expected),
    'values.txt': expected.map(pretty).join('\n'),
    'app.log.gz': gzipSync('{"a":"x"}\n{"a":"y"}\n'),
    'table.dat': 'a\nx\ny\n',
  })) {
    it(`is detected from the content of ${name}`, async () => {
      for (const { values } of await readBothWays(content, 'csv', { ...auto, name }))
        expect(values).to.deep.equal(expected)
    })
  }

  it('is CSV although the header has brackets or the cells are JSON', async () => {
    expect((await readFile('[id],[name]\n1,x\n', 'csv', auto)).values).to.deep.equal([{ '[id]': '1', '[name]': 'x' }])
    for (const { values } of await readBothWays('payload\n{"a":1}\n{"a":2}\n', 'csv'))
      expect(values).to.deep.equal([{ payload: '{"a":1}' }, { payload: '{"a":2}' }])
  })

  it('does not matter for the columns in directory names that the job asks for', async () => {
    const reading = { name: 'year=2024/a=dir/town=Rome/part-0', job: { input: 'auto', fields: ['year', 'a'] } } as const
    for (const content of ['a\nx\n', '{"a":"x"}\n'])
      for (const { values } of await readBothWays(content, 'csv', reading))
        expect(values).to.deep.equal([{ a: 'x', year: '2024' }])
  })

  it('must be one that the job reads, and can be overridden', async () => {
    const content = '{"a":1}\n{"a":2}\n'
    expect((await errorsOf(content, 'csv'))[0]).to.match(/the file is JSON, and not CSV$/)
    for (const message of await errorsOf(content, 'csv', { job: { input: 'csv' } }))
      expect(message).to.match(/the file is JSON, but the job reads CSV/)
    expect(
      (await readFile(content, 'csv', { inputFormat: 'csv', separator: ',', headerLine: 1 })).values,
    ).to.deep.equal([{ '{"a":1}': '{"a":2}' }])
    expect((await readFile('5\n6\n', 'csv', { ...auto, inputFormat: 'json' })).values).to.deep.equal([5, 6])
    expect((await errorsOf(content, 'lines', { inputFormat: 'json' }))[0]).to.include('`inputFormat` applies only')
  })
})
