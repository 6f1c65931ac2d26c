/** Tests that the fast path for simple CSV returns exactly what the library returns. */
import { expect } from 'chai'
import { parseRows, readCleanRows, readRows } from '../../../src/mapreduce/formats/csv-rows.js'
import { fc } from '../../support/fast-check.js'

/** Returns the rows, or the error as a string. */
function outcomeOf(read: () => unknown): unknown {
  try {
    return read()
  } catch (error) {
    return String(error)
  }
}

describe('rows of CSV', () => {
  it('reads all of a clean file the short way, with line ends of Windows too', () => {
    for (const end of ['\n', '\r\n']) {
      const text = Buffer.from(['id,city', '1,Köln', '"2","a, b"', ',', '3,'].join(end))
      const rows: { cells: readonly string[] }[] = []
      readCleanRows(text.toString('latin1'), 0, ',', rows as never, 100)
      expect(rows.map(({ cells }) => cells)).to.deep.equal([
        ['id', 'city'],
        ['1', 'Köln'],
        ['2', 'a, b'],
        ['', ''],
        ['3', ''],
      ])
    }
  })

  it('gives what the library gives (random)', () => {
    const piece = fc.constantFrom(
      'a',
      'bc',
      ',',
      ',',
      ';',
      '"',
      '"',
      '""',
      '\n',
      '\n',
      '\r\n',
      '\r',
      ' ',
      '\t',
      'é',
      '\u00a0',
      '"x"',
      '"x,y",',
    )
    fc.assert(
      fc.property(fc.array(piece, { maxLength: 30 }), (pieces) => {
        const text = Buffer.from(pieces.join(''))
        for (const by of [',', '\t'])
          expect(outcomeOf(() => [...readRows(text, by)])).to.deep.equal(outcomeOf(() => parseRows(text, by)))
      }),
      { numRuns: 3000 },
    )
  })
})
