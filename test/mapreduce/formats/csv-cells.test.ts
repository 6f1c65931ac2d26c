/** Tests the fast path for regular rows of CSV against the general reader. */
import { expect } from 'chai'
import { CellMatcher } from '../../../src/mapreduce/formats/csv-cells.js'
import { type CsvRules, RowReader } from '../../../src/mapreduce/formats/csv-rows.js'
import { fc } from '../../support/fast-check.js'

const standard: CsvRules = { separator: ',', quote: '"', escape: '"' }

/** Compares every row that matches, and returns their number. */
function compare(text: string, rules: CsvRules, width: number): number {
  const bytes = Buffer.from(text)
  const [reader, matcher] = [new RowReader(bytes, rules), new CellMatcher(bytes, rules, width)]
  let matches = 0
  for (let start = 0; start < bytes.length; start = reader.end) {
    const kind = reader.read(start)
    if (!matcher.match(start)) continue
    matches++
    const cells = Array.from({ length: width }, (_, column) => matcher.cell(column))
    expect(['data', matcher.end, cells]).to.deep.equal([kind, reader.end, reader.row.cells()])
  }
  return matches
}

describe('CellMatcher', () => {
  it('agrees with RowReader on every row that it matches (random)', async () => {
    const pieces = [...'a-,,,;"\'#\n\n\n\r \t\0\\é¬¢\u00a0', '""', '" b,"', '"é "', "'c;'", '\r\n']
    const text = fc.array(fc.constantFrom(...pieces), { maxLength: 60, size: 'max' })
    const dialect = fc.record({
      separator: fc.constantFrom(...',,,;\t '),
      quote: fc.constantFrom('"', '"', "'", ''),
      comment: fc.constantFrom(undefined, '', '-'),
    })
    let matches = 0
    await fc.assert(
      fc.property(text, dialect, fc.integer({ min: 1, max: 3 }), (text, dialect, width) => {
        matches += compare(text.join(''), { ...standard, ...dialect }, width)
      }),
      { numRuns: 5000 },
    )
    expect(matches).to.be.above(1000)
  })

  it('matches every regular row, across windows and after rows that exceed one', () => {
    const rows = Array.from({ length: 3000 }, (_, id) => `${id},"street ${id}, Köln", x \r\n`).join('')
    const long = `1,${'y'.repeat(70_000)},2\n3,"${'z\n'.repeat(20_000)}",4\n`
    expect(compare(rows + long + rows, standard, 3)).to.equal(6000)
  })
})
