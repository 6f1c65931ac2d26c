/** Tests that CSV with two readings is refused with its line, and is read once the caller has chosen one. */
import { expect } from 'chai'
import { errorsOf, type Reading, readBothWays } from '../support/read-file.js'

async function expectRecords(text: string, records: number, reading?: Reading): Promise<void> {
  for (const { values } of await readBothWays(text, 'csv', reading)) expect(values).to.have.length(records)
}

describe('CSV with an unusual header or row', () => {
  const sales = 'country,product,amount\nDE,tea,30\nFR,tea,12\n'
  const settings = 'Seller,Example\nUntil,March\n'
  const byCountry = { job: { fields: ['country'] } }

  const certain: [name: string, text: string, records: number, reading?: Reading][] = [
    ['quoted nulls', 'email\na\n""\n""\nb\n', 4],
    ['a row of empty cells', 'a,b\n1,2\n,\n3,4\n', 2],
    ['blank lines after one column', 'a\n1\n2\n\n\r\n', 2],
    ['a blank line in two columns', 'a,b\n1,2\n\n3,4\n\n', 2],
    ['a row with one cell that is not empty', 'a,b\n1,2\n\n3,4\n5,\n', 3],
    ['a word in place of the first number', 'land,n\nFR,none\nDE,1\nNO,2\n', 3],
    ['two carriage returns in each line ending', 'a,b\r\r\n1,2\r\r\n3,\r\r\n', 2],
    ['years as names', 'land,2024,2025\nFR,1500,2500\n', 1],
    ['numbers as names, which the job confirms in another case', 'Country,5,2\nFR,3,4\n', 1, byCountry],
    ['settings above a header that the job confirms', settings + sales, 2, byCountry],
    ['a header after a byte order mark', '\ufeff"a","b"\n1,2\n'.repeat(2), 2],
    ['a renamed header twice', 'a,b\n1,2\n'.repeat(2), 2, { columns: ['x', 'y'], headerLine: 1 }],
  ]
  for (const [name, text, records, reading] of certain)
    it(`is read if it has ${name}`, () => expectRecords(text, records, reading))

  type Remedy = [reading: Reading, records: number]
  const keep = (kind: NonNullable<Reading['keepRows']>[number]): Reading => ({ keepRows: [kind] })
  const skip = { skips: true }
  const doubtful: [name: string, text: string, error: RegExp, ...Remedy[]][] = [
    [
      'no header above integers',
      'Ann,30,40\nBob,4,50\n',
      /^file:1: .*looks like data.*`columns`/,
      [{ columns: ['a', 'b', 'c'] }, 2],
      [{ headerLine: 1 }, 1],
    ],
    ['no header above years', 'Ann,1990\nBob,2001\n', /^file:1: .*looks like data/],
    ['no header above addresses', 'a@example.org\nb.c@example.org\n', /^file:1: .*looks like data/],
    ['no header above repeated words', 'Ann,Rome\nBob,Oslo\nCy,Rome\n', /^file:1: .*looks like data/],
    ['a comment in place of a header', '# x,y\nAnn,Rome\n', /^file:1: .*looks like a comment/, [{ headerLine: 1 }, 1]],
    ['settings above the header', settings + sales, /^file:3: .*`headerLine: 3`/, [{ headerLine: 3 }, 2]],
    [
      'more settings than rows',
      `${settings}From,May\n\nPage,One\n${sales}`,
      /^file:6: .*`headerLine`/,
      [{ headerLine: 6 }, 2],
    ],
    ['a header of two rows', `Details,,Values\n${sales}`, /^file:1: .*a part of this header/, [{ headerLine: 2 }, 2]],
    ['two separators', 'a;b, kg\nx;1,5\n', /^file:1: .*";" and ",".*`separator`/, [{ separator: ';' }, 1]],
    ['a rare separator', 'name^city\nAnn^Rome\n', /^file:1: .*also the separator "\^"/, [{ separator: '^' }, 1]],
    ['a total', `${sales}Total,,42\n`, /^file:4: .*a total.*`keepRows: \['totals'\]`/, [keep('totals'), 3], [skip, 2]],
    ['a subtotal', `${sales}DE Total,,42\nTotal Recall,film,1\n`, /^file:4: .*a total/, [keep('totals'), 4], [skip, 3]],
    ['a total with a longer label', `${sales}TOTAL (2 rows),,42\n`, /^file:4: .*a total/],
    ['a total in German', `${sales}Gesamtergebnis,,42\n`, /^file:4: .*a total/],
    ['a subtotal in two columns', 'country,amount\nDE,1\nDE Total,1\n', /^file:3: .*a total/],
    ['a total in the second column', `${sales},Sum:,42\n`, /^file:4: .*a total/],
    [
      'a footer',
      `${sales}\nExported today\n`,
      /^file:5: .*1 of the header's 3 cells.*\['short'\]/,
      [keep('short'), 3],
      [skip, 2],
    ],
    [
      'a footer that is padded',
      `${sales},,\nExported today,,\n`,
      /^file:5: .*looks like a note/,
      [keep('short'), 3],
      [skip, 2],
    ],
    [
      'a blank line in one column',
      'a\n1\n\n2\n',
      /^file:3: .*missing value.*\['empty'\]/,
      [keep('empty'), 3],
      [skip, 2],
    ],
    ['the header of one column twice', 'n\n1\nn\n2\n', /^file:3: .*another header/, [keep('headers'), 3], [skip, 2]],
    [
      'a header in another order',
      'in,out\n1,2\nOut,In\n3,4\n',
      /^file:3: .*a header with other columns/,
      [keep('headers'), 3],
    ],
  ]
  for (const [name, text, error, ...remedies] of doubtful)
    it(`is refused if it has ${name}`, async () => {
      for (const message of await errorsOf(text, 'csv')) expect(message).to.match(error)
      for (const [reading, records] of remedies) await expectRecords(text, records, reading)
    })

  const unskippable: [name: string, text: string, error: RegExp, reading?: Reading][] = [
    ['the columns change their order', `${sales}product,country,amount\ntea,DE,1\n`, /^file:4: .*other columns/],
    ['units follow the header', 'country,amount\n,EUR\nDE,1\nFR,2\n', /^file:1: .*a part of this header/],
    ['a wider table follows a first one', `country,product\nNO,tea\n${sales}`, /^file:3: .*rows above it may be data/],
    ['named columns fit two separators', '1,a;b\n2,c;d\n', /^file:1: .*`separator`/, { columns: ['country', 'tags'] }],
  ]
  for (const [name, text, error, reading] of unskippable)
    it(`is refused if ${name}, even by a job that names a column and skips bad records`, async () => {
      for (const message of await errorsOf(text, 'csv', { ...reading, ...byCountry, ...skip }))
        expect(message).to.match(error)
    })

  it('keeps only the kinds of rows that the caller names', async () => {
    for (const { values } of await readBothWays('a,b\nx\n,\n--,--\n', 'csv', { keepRows: ['short', 'empty'] }))
      expect(values).to.deep.equal([
        { a: 'x', b: '' },
        { a: '', b: '' },
        { a: '--', b: '--' },
      ])
    for (const message of await errorsOf(`${sales}Total,42\n`, 'csv', keep('short')))
      expect(message).to.include('a total')
  })
})
