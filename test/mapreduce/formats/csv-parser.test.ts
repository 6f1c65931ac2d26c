/** Tests the CSV parser against an independent one, and against writers of each dialect. */
import { expect } from 'chai'
import { parse } from 'csv-parse/sync'
import { type CsvDialect, RowParser } from '../../../src/mapreduce/formats/csv-parser.js'
import { fc } from '../../support/fast-check.js'

/** Returns undefined if a row has a fault. */
function rowsOf(text: string, dialect: CsvDialect): string[][] | undefined {
  const bytes = Buffer.from(text)
  const parser = new RowParser(bytes, dialect)
  const rows: string[][] = []
  for (let start = 0; start < bytes.length; start = parser.end) {
    if (parser.parse(start).fault !== undefined) return undefined
    rows.push(parser.cells())
  }
  return rows
}

const textOf = (pieces: readonly string[], maxLength: number) =>
  fc.array(fc.constantFrom(...pieces), { maxLength }).map((chosen) => chosen.join(''))

describe('the CSV parser', () => {
  const standard: CsvDialect = { separator: ',', quote: '"', escape: '"' }

  it('takes \\r\\n for one line ending', () => {
    expect(rowsOf('a\r\nb\r', standard)).to.deep.equal([['a'], ['b']])
  })

  for (const [fault, cells] of Object.entries({ unclosed: ['a', '"é,b'], stray: ['"é,a"b', 'c'] }))
    it(`keeps a cell with ${fault} quotes as text`, () => {
      const row = new RowParser(Buffer.from(cells.join()), standard).parse(0)
      expect([row.fault, row.cells()]).to.deep.equal([fault, cells])
    })

  it('reads valid CSV as csv-parse does (random)', async () => {
    const pieces = [
      'a',
      'bc',
      ',',
      ',',
      ';',
      '"',
      '""',
      '\n',
      '\n',
      '\r\n',
      '\r',
      ' ',
      '\t',
      'é',
      'x\u00a0',
      '"x"',
      '"x,y",',
      '\\',
    ]
    const hasContent = (row: string[]) => row.some((cell) => cell !== '')
    let compared = 0
    await fc.assert(
      fc.property(textOf(pieces, 16), fc.constantFrom(',', '\t', ' '), (text, separator) => {
        const rows = rowsOf(text, { separator, quote: '"', escape: '"' })
        if (rows === undefined) return
        const options = { delimiter: separator, record_delimiter: ['\r\n', '\n', '\r'], trim: true }
        const expected = parse(text, { ...options, relax_column_count: true, relax_quotes: true })
        expect(rows.filter(hasContent)).to.deep.equal(
          expected.filter(hasContent).map((row) => row.map((cell) => cell.replace(/\r\n?/g, '\n'))),
        )
        compared++
      }),
      { numRuns: 5000 },
    )
    expect(compared).to.be.greaterThan(2000)
  })

  const cell = textOf(['a', 'n', 't', 'N', 'é', ',', '\t', '\n', '"', "'", '\\', '$&'], 6).map((text) => `<${text}>`)
  const table = fc.array(fc.array(cell, { minLength: 1, maxLength: 20 }), { minLength: 1, maxLength: 4 })
  const writers: [string, CsvDialect, (cell: string) => string][] = [
    ['the standard', { separator: ',', quote: '"', escape: '"' }, (text) => `"${text.replaceAll('"', '""')}"`],
    ['single quotes', { separator: ',', quote: "'", escape: '"' }, (text) => `'${text.replaceAll("'", "''")}'`],
    [
      'Spark',
      { separator: ',', quote: '"', escape: '\\' },
      (text) => (/[",\n]/.test(text) ? `"${text.replace(/["\\]/g, '\\$&')}"` : text),
    ],
    ['MySQL', { separator: '\t', quote: '', escape: 'mysql' }, (text) => text.replace(/[\t\n\\]/g, '\\$&')],
    [
      'MySQL with quotes',
      { separator: ',', quote: '"', escape: 'mysql' },
      (text) => `"${text.replace(/["\n\\]/g, '\\$&')}"`,
    ],
    [
      'PostgreSQL',
      { separator: '\t', quote: '', escape: 'mysql' },
      (text) => text.replaceAll('\\', '\\\\').replaceAll('\t', '\\t').replaceAll('\n', '\\n'),
    ],
  ]
  for (const [name, dialect, write] of writers) {
    it(`reads back what a writer of ${name} wrote (random)`, async () => {
      await fc.assert(
        fc.property(table, (rows) => {
          const text = rows.map((row) => row.map(write).join(dialect.separator)).join('\n')
          expect(rowsOf(text, dialect)).to.deep.equal(rows)
        }),
      )
    })
  }
})
