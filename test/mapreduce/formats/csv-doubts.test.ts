/** Tests that CSV which contradicts a guess is read rightly or gives a warning, and that ordinary CSV gives none. */
import { expect } from 'chai'
import { errorsOf, type Reading, readBothWays } from '../support/read-file.js'

describe('CSV that contradicts a guess', () => {
  const none = /^$/
  const fromR = '"group"\t"price"\n"1"\t"a"\t10\n"2"\t"b"\t20\n'
  const cases: [name: string, text: string, records: number, warning: RegExp, reading?: Reading][] = [
    ['quoted nulls', 'email\na\n""\n""\nb\n', 4, none],
    ['a row of empty cells', 'a,b\n1,2\n,\n3,4\n', 2, /^file:3: .*all empty are skipped/],
    ['a blank line in one column', 'a\n1\n\n2\n', 2, /all empty are skipped/],
    ['a blank line in two columns', 'a,b\n1,2\n\n3,4\n\n', 2, none],
    ['no header above integers', 'Ann,30,40\nBob,4,50\n', 1, /looks like data.*`columns`/],
    ['no header above years', 'Ann,1990\nBob,2001\n', 1, /looks like data/],
    ['no header above addresses', 'a@example.org\nb.c@example.org\n', 1, /looks like data/],
    ['no header above repeated words', 'Ann,Rome\nBob,Oslo\nCy,Rome\n', 2, /looks like data/],
    ['years as names', 'land,2024,2025\nFR,1500,2500\n', 1, none],
    ['a header that the job confirms', 'land,1,2\nFR,3,4\n', 1, none, { job: { fields: ['land'] } }],
    ['a header that the caller confirms', 'land,1,2\nFR,3,4\n', 1, none, { headerLine: 1 }],
    ['a header after a byte order mark', '\ufeff"a","b"\n1,2\n'.repeat(2), 2, /header is repeated/],
    ['a renamed header twice', 'a,b\n1,2\n'.repeat(2), 2, /header is repeated/, { columns: ['x', 'y'], headerLine: 1 }],
    ['a header in another order and case', 'in,out\n1,2\nOut,In\n3,4\n', 3, /^file:3: .*another header/],
    ['the header of one column twice', 'n\n1\nn\n2\n', 3, /another header/],
    ['two separators', '1,a;b\n2,c;d\n', 2, /also fit the separator ","/, { columns: ['id', 'tags'] }],
    ['a rare separator', 'name^city\nAnn^Rome\n', 1, /also fit the separator "\^"/],
    ['a separator that the caller confirms', 'a;b, kg\nx;1,5\n', 1, none, { separator: ';' }],
    ['row names and kept cells', fromR, 2, /one more cell.*`columns`/, { extraCells: 'keep' }],
    ['row names and ignored cells', fromR, 2, /one more cell.*`columns`/, { extraCells: 'ignore' }],
    ['row names and the advised options', fromR, 2, none, { columns: ['row', 'group', 'price'], headerLine: 1 }],
  ]
  for (const [name, text, records, warning, reading] of cases)
    it(`is read ${warning === none ? 'without' : 'with'} a warning if it has ${name}`, async () => {
      for (const { values, warnings } of await readBothWays(text, 'csv', reading)) {
        expect(values).to.have.length(records)
        expect(warnings.join('\n')).to.match(warning)
      }
    })

  it('fails with the advice to name the columns if it has row names', async () => {
    for (const error of await errorsOf(fromR, 'csv')) expect(error).to.match(/from R.*`columns`.*`headerLine: 1`/)
  })
})
