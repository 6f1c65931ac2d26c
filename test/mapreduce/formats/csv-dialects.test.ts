/** Tests that the CSV of other programs is read as it was meant, whole and in pieces, and that guesses can be overridden. */
import { expect } from 'chai'
import { csvChoices, fromFiles } from '../../../src/mapreduce/api/input.js'
import { failureOf } from '../../support/conditions.js'
import { fc } from '../../support/fast-check.js'
import { errorsOf, type Reading, readBothWays, readFile } from '../support/read-file.js'

const objectsOf = ([names, ...rows]: readonly (readonly string[])[]) =>
  rows.map((row) => Object.fromEntries(row.map((cell, index) => [names![index], cell])))

describe('CSV as other programs write it', () => {
  const wide = 'sell,20,web\nsell,21,web\nsell,22,shop\nsell,23,web\n'
  const wideRows = [
    ['sell', '20', 'web'],
    ['sell', '21', 'web'],
    ['sell', '22', 'shop'],
    ['sell', '23', 'web'],
  ]
  const cases: [string, string, string[][], Reading?][] = [
    [
      'TSV in which one cell begins with a quote and a later one ends with one',
      'kind\ttitle\tyear\nfilm\t"Untitled\t1999\nshort\t"Heroes"\t2001\nrecord\tRemix 12"\t1987\n',
      [
        ['kind', 'title', 'year'],
        ['film', '"Untitled', '1999'],
        ['short', '"Heroes"', '2001'],
        ['record', 'Remix 12"', '1987'],
      ],
    ],
    [
      'TSV in which the two quotes would make a row of the right width',
      'a\tb\nx\t"one\ny\ttwo"\nz\tthree\n',
      [
        ['a', 'b'],
        ['x', '"one'],
        ['y', 'two"'],
        ['z', 'three'],
      ],
      { quote: '' },
    ],
    [
      'TSV with a quote that is never closed',
      'a\tb\nx\t"one\ny\ttwo\n',
      [
        ['a', 'b'],
        ['x', '"one'],
        ['y', 'two'],
      ],
    ],
    [
      'TSV with two quotes in one row',
      'a\tb\tc\n"x\t12"\t1\ny\tz\t2\n',
      [
        ['a', 'b', 'c'],
        ['"x', '12"', '1'],
        ['y', 'z', '2'],
      ],
    ],
    [
      'TSV with text after a quoted word',
      'a\tb\n"Weird Al" Y.\t1\n',
      [
        ['a', 'b'],
        ['"Weird Al" Y.', '1'],
      ],
    ],
    [
      'TSV of a spreadsheet, with line breaks and tabs in quoted cells',
      'a\tb\nx\t"one\ntwo"\ny\t"if:\n\tpass"\n"z\t"\t"5"""\n',
      [
        ['a', 'b'],
        ['x', 'one\ntwo'],
        ['y', 'if:\n\tpass'],
        ['z\t', '5"'],
      ],
    ],
    [
      'commas and a quoted cell whose lines look like rows',
      'a,b,c\n1,"x,2\n3,y",4\n',
      [
        ['a', 'b', 'c'],
        ['1', 'x,2\n3,y', '4'],
      ],
      { quote: '"' },
    ],
    [
      'the same, with no quoting',
      'a,b,c\n1,"x,2\n3,y",4\n',
      [
        ['a', 'b', 'c'],
        ['1', '"x', '2'],
        ['3', 'y"', '4'],
      ],
      { quote: '' },
    ],
    [
      'TSV whose quoting the caller confirms',
      'a\tb\nx\t"one\ny\ttwo"\n',
      [
        ['a', 'b'],
        ['x', 'one\ny\ttwo'],
      ],
      { quote: '"' },
    ],
    [
      'single quotes',
      "a,b\n'x, ''y''',2\n",
      [
        ['a', 'b'],
        ["x, 'y'", '2'],
      ],
      { quote: "'" },
    ],
    [
      'the backslashes of Spark',
      'id,item\n1,"pipe 3\\" wide"\n2,"say \\"hi\\""\n3,C:\\new\n4,"a\\\\b,\nc"\n',
      [
        ['id', 'item'],
        ['1', 'pipe 3" wide'],
        ['2', 'say "hi"'],
        ['3', 'C:\\new'],
        ['4', 'a\\b,\nc'],
      ],
    ],
    [
      'standard quotes around paths that end with a backslash',
      'path,n\n"C:\\temp\\",1\n"\\\\nas\\",2\nD:\\,3\n',
      [
        ['path', 'n'],
        ['C:\\temp\\', '1'],
        ['\\\\nas\\', '2'],
        ['D:\\', '3'],
      ],
    ],
    [
      'the output file of MySQL',
      '1\ta\\\tb\t\\N\n2\tone\\\ntwo\tC:\\\\x\n',
      [
        ['id', 'x', 'y'],
        ['1', 'a\tb', '\\N'],
        ['2', 'one\ntwo', 'C:\\x'],
      ],
      { columns: ['id', 'x', 'y'], escape: 'mysql' },
    ],
    [
      'the same, with commas and quotes',
      'id,x\n"1","say \\"hi\\"\\\nnow"\n"2",\\N\n',
      [
        ['id', 'x'],
        ['1', 'say "hi"\nnow'],
        ['2', '\\N'],
      ],
      { escape: 'mysql' },
    ],
    [
      'the text format of PostgreSQL',
      'id\tx\n1\ta\\tb\\nc\n2\t\\N\n',
      [
        ['id', 'x'],
        ['1', 'a\tb\nc'],
        ['2', '\\N'],
      ],
      { escape: 'mysql' },
    ],
    [
      'TSV whose backslashes may be text',
      'id\tx\n1\tC:\\temp\n',
      [
        ['id', 'x'],
        ['1', 'C:\\temp'],
      ],
      { escape: '"' },
    ],
    [
      'comments that the caller declares',
      '% x,y\na,b\n%3,"4\n1,2\n',
      [
        ['a', 'b'],
        ['1', '2'],
      ],
      { comment: '%' },
    ],
    [
      'no comments',
      'a,b\n#x\n',
      [
        ['a', 'b'],
        ['#x', ''],
      ],
      { comment: '', keepRows: ['short'] },
    ],
    [
      'a comment as wide as a row',
      'a,b\n1,2\n# x, y\n',
      [
        ['a', 'b'],
        ['1', '2'],
        ['# x', 'y'],
      ],
      { comment: '' },
    ],
    [
      'a comment above the header that is as wide',
      '# by Ann, Bob\nname,age\nCy,4\n',
      [
        ['name', 'age'],
        ['Cy', '4'],
      ],
    ],
    [
      '200 comments above the header',
      `${'# key, value, more\n'.repeat(200)}name,city\nCy,Rome\n`,
      [
        ['name', 'city'],
        ['Cy', 'Rome'],
      ],
    ],
    [
      'a header that is a comment',
      '# x,y\n1,2\n3,4\n',
      [
        ['# x', 'y'],
        ['1', '2'],
        ['3', '4'],
      ],
    ],
    [
      'a column that is named #',
      '#,name\n1,Cy\n',
      [
        ['#', 'name'],
        ['1', 'Cy'],
      ],
    ],
    [
      'a last cell that ends with an escaped line break',
      'a\tb\nx\ty\\\n\n',
      [
        ['a', 'b'],
        ['x', 'y\n'],
      ],
      { escape: 'mysql' },
    ],
    [
      'TSV with a backslash that no database writes',
      'a\tb\nC:\\temp\tC:\\Users\n',
      [
        ['a', 'b'],
        ['C:\\temp', 'C:\\Users'],
      ],
    ],
    [
      'a dump whose only backslashes are nulls',
      'a\tb\nx\t\\N\n',
      [
        ['a', 'b'],
        ['x', '\\N'],
      ],
    ],
    [
      'a quoted cell whose lines look like rows, if another cell needs its quotes',
      'a,b\n1,"x\n2,y"\n3,"z, w"\n',
      [
        ['a', 'b'],
        ['1', 'x\n2,y'],
        ['3', 'z, w'],
      ],
    ],
    [
      'rows that start with # or a minus sign',
      'a,b\n#3,4\n-,-\n-5,--\n',
      [
        ['a', 'b'],
        ['#3', '4'],
        ['-', '-'],
        ['-5', '--'],
      ],
    ],
    ['one column of hashtags', 'tag\n#a\n# b\n', [['tag'], ['#a'], ['# b']]],
    [
      'rows that grow wider',
      `side,price\nbuy,10\n${wide}`,
      [['side', 'price', 'column_3'], ['buy', '10'], ...wideRows],
      { extraCells: 'keep' },
    ],
    [
      'wider rows that the caller keeps',
      `side,price\n${wide}`,
      [['side', 'price', 'column_3'], ...wideRows],
      { extraCells: 'keep' },
    ],
    [
      'wider rows that the caller cuts',
      'a,b\n1,2,3\n4,5\n',
      [
        ['a', 'b'],
        ['1', '2'],
        ['4', '5'],
      ],
      { extraCells: 'ignore' },
    ],
    [
      'a title of two cells above a pivot table',
      'Sales,EUR\nland,2024,2025\nFR,1,2\nDE,1,2\n',
      [
        ['land', '2024', '2025'],
        ['FR', '1', '2'],
        ['DE', '1', '2'],
      ],
      { headerLine: 2 },
    ],
  ]
  for (const [name, text, table, reading] of cases) {
    it(`reads ${name}`, async () => {
      for (const { values } of await readBothWays(text, 'csv', reading)) expect(values).to.deep.equal(objectsOf(table))
    })
  }

  const failures: [string, string, RegExp, Reading?][] = [
    [
      'rows that are all too wide',
      `side,price\n${wide}`,
      /^file:2: .*3 cells, but the header has 2.*`extraCells: 'keep'`/,
    ],
    ['rows that grow wider', `side,price\nbuy,10\n${wide}`, /^file:3: .*3 cells.*`extraCells: 'keep'`/],
    ['the row names of R', '"group"\t"price"\n"1"\t"a"\t10\n"2"\t"b"\t20\n', /^file:2: .*lacks a name.*`columns`/],
    ['quotes that may swallow a row', 'a\tb\nx\t"one\ny\ttwo"\n', /^file:2: .*lines that look like rows.*`quote: ''`/],
    ['the escapes of PostgreSQL', 'id\tx\n1\t\\N\n2\ta\\tb\n', /^file:3: .*`escape: 'mysql'`/],
    ['the escapes of MySQL among commas', 'id,x\n1,\\N\n2,C:\\\\x\n', /^file:3: .*`escape: 'mysql'`/],
    ['the quotes of MySQL around a line break', 'id,x\n1,"say \\"hi\\"\\\nnow"\n', /^file:2: .*`escape: /],
    ['a comment between the rows', 'a,b\n1,2\n#done\n', /^file:3: .*`comment: '#'`/],
    ['a comment as wide as a row', 'a,b\n1,2\n# x, y\n', /^file:3: .*`comment: '#'`/],
    ['a comment with a quote', 'a,b\n1,2\n# x, "y\n', /^file:3: .*`comment: '#'`/],
    ['a stray quote among commas', 'a,b\n1,"x\n2,y\n3,"z"\n', /^file:2: .*not closed.*`quote: ''`/],
    [
      'a backslash that the caller has ruled out',
      'a,b\n1,"3\\" wide"\n',
      /^file:2: .*has a backslash before it/,
      { escape: '"' },
    ],
  ]
  for (const [name, text, error, reading] of failures) {
    it(`fails for ${name}`, async () => {
      for (const message of await errorsOf(text, 'csv', reading)) expect(message).to.match(error)
    })
  }

  it('skips only the line that has a stray quote', async () => {
    for (const { values, skipped } of await readBothWays('a,b\n1,"x\n2,y\n3,"z"\n', 'csv', { skips: true })) {
      expect(values).to.deep.equal(
        objectsOf([
          ['a', 'b'],
          ['2', 'y'],
          ['3', 'z'],
        ]),
      )
      expect(skipped).to.have.length(1)
    }
  })

  const filler = (separator: string) => `${'x'.repeat(500)}${separator}y\n`.repeat(1200)
  for (const [name, separator, irregular, error] of [
    ['a stray quote', '\t', '1\t"open\n2\tx\n', /file:1202: .*`quote: ''`/],
    ['a quote after a backslash', ',', '1,"say \\"hi\\""\n', /file:1202: .*`escape: '\\\\'`/],
    ['an escaped tab', '\t', '1\ta\\tb\n', /file:1202: .*`escape: 'mysql'`/],
  ] as const) {
    it(`fails for ${name} beyond the sample`, async () => {
      const text = `a${separator}b\n${filler(separator)}${irregular}`
      for (const splitBytes of [8_000_000, 100_000])
        expect(String(await failureOf(readFile(text, 'csv', { splitBytes })))).to.match(error)
    })
  }

  it('does not divide a cell at a line break that follows an escaped quote', async () => {
    for (const { values } of await readBothWays('a,b\n1,"3\\" wide\npipe"\n2,x\n', 'csv'))
      expect(values).to.deep.equal([
        { a: '1', b: '3" wide\npipe' },
        { a: '2', b: 'x' },
      ])
  })

  it('does not divide a cell that is larger than what the planner reads at a time', async () => {
    const long = 'line\n'.repeat(300_000)
    const { values, splits } = await readFile(`a,b\n1,"${long}"\n2,x\n`, 'csv', { splitBytes: 1000 })
    expect(splits).to.equal(2)
    expect(values).to.deep.equal(
      objectsOf([
        ['a', 'b'],
        ['1', long],
        ['2', 'x'],
      ]),
    )
  })

  it('decodes only the fields of the job, unless one of them is missing', async () => {
    const valuesOf = async (fields: string[]) => (await readFile('a,b,c\n1,2,3\n', 'csv', { job: { fields } })).values
    expect(await valuesOf(['c'])).to.deep.equal([{ c: '3' }])
    expect(await valuesOf(['c', 'd'])).to.deep.equal([{ a: '1', b: '2', c: '3' }])
  })

  it('gives a column the letter case of the field, if only that column can be meant', async () => {
    const valuesOf = async (header: string, fields: string[]) =>
      (await readFile(`${header}\n1,2\n`, 'csv', { job: { fields } })).values
    expect(await valuesOf('Land,ÄRA', ['land', 'ära'])).to.deep.equal([{ land: '1', ära: '2' }])
    expect(await valuesOf('Land,land', ['land'])).to.deep.equal([{ land: '2' }])
    expect(await valuesOf('Land,LAND', ['land'])).to.deep.equal([{ Land: '1', LAND: '2' }])
    expect(await valuesOf('Land,n', ['land', 'Land'])).to.deep.equal([{ Land: '1', n: '2' }])
  })

  it('finds the same records in pieces as in the whole file, whatever its quotes are (random)', async () => {
    const cell = fc.constantFrom('a', 'b', 'c', '"a"', '"a', 'a"', '"a""b"', '"a\\"b"', '"a\nb"', '# a', '', 'a\\')
    const rows = fc.array(fc.array(cell, { minLength: 3, maxLength: 3 }), { maxLength: 6 })
    await fc.assert(
      fc.property(
        rows,
        fc.constantFrom(',', '\t'),
        fc.constantFrom(...csvChoices.escape),
        async (table, separator, style) => {
          const text = [['x', 'y', 'z'], ...table].map((row) => `${row.join(separator)}\n`).join('')
          const reading = { skips: true, separator, headerLine: 1, quote: '"', escape: style } as const
          const [whole, divided] = await readBothWays(text, 'csv', reading)
          expect(divided.values).to.deep.equal(whole.values)
          expect(divided.skipped.length).to.equal(whole.skipped.length)
        },
      ),
      { numRuns: 150 },
    )
  })

  it('refuses options that are invalid or contradict each other', () => {
    for (const [options, message] of [
      [{ quote: '`' }, '`quote`'],
      [{ escape: '/' }, '`escape`'],
      [{ comment: '//' }, '`comment`'],
      [{ extraCells: 'drop' }, '`extraCells`'],
      [{ keepRows: ['long'] }, '`keepRows`'],
      [{ inputFormat: 'xml' }, '`inputFormat`'],
      [{ separator: ';', comment: ';' }, 'must differ'],
      [{ separator: ';', inputFormat: 'json' }, 'cannot be combined'],
    ] as const)
      expect(() => fromFiles('a.csv', options as never)).to.throw(message)
  })
})
