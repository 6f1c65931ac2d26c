/** Tests that a file yields the same records however people, Windows and spreadsheets save it. */
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import * as zlib from 'node:zlib'
import { expect } from 'chai'
import type { RecordKind } from '../../../src/mapreduce/api/data-formats.js'
import { fromFiles } from '../../../src/mapreduce/api/input.js'
import { entryHeader, RecordReader } from '../../../src/mapreduce/formats/entries.js'
import { expandPattern } from '../../../src/mapreduce/plan/file-sources.js'
import { type FileOptions, planFiles } from '../../../src/mapreduce/plan/plan-files.js'

const { signal } = new AbortController()

/** Encodes text as big-endian UTF-16 with a byte order mark. */
function utf16be(text: string): Buffer {
  return Buffer.from(`\ufeff${text}`, 'utf16le').swap16()
}

/** The encodings, line endings and compressions in which every sample is saved. */
const savers: Readonly<Record<string, (text: string) => Uint8Array>> = {
  'as plain UTF-8': (text) => Buffer.from(text),
  'without a final line break': (text) => Buffer.from(text.replace(/\n$/, '')),
  'with a byte-order mark': (text) => Buffer.from(`\ufeff${text}`),
  'by Windows, with CRLF': (text) => Buffer.from(text.replaceAll('\n', '\r\n')),
  'with CR alone': (text) => Buffer.from(text.replaceAll('\n', '\r')),
  'as Windows "Unicode" (UTF-16)': (text) => Buffer.from(`\ufeff${text.replaceAll('\n', '\r\n')}`, 'utf16le'),
  'in big-endian UTF-16': utf16be,
  'by gzip': (text) => zlib.gzipSync(text),
  'by gzip, in UTF-16': (text) => zlib.gzipSync(utf16be(text)),
}
const { zstdCompressSync } = zlib as { zstdCompressSync?: (text: string) => Uint8Array }
if (zstdCompressSync !== undefined) (savers as Record<string, unknown>)['by zstd'] = zstdCompressSync

describe('reading files as common programs save them', () => {
  let directory: string
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-saved-'))
  })
  afterEach(() => rm(directory, { recursive: true }))

  /** Returns the value or text of every record in a file, with the records' positions. */
  async function read(
    content: Uint8Array,
    records: RecordKind,
    splitBytes = 1_000_000,
    more: Partial<FileOptions> = {},
  ): Promise<{ found: unknown[]; splits: number; positions: string[] }> {
    const path = join(directory, 'file')
    await writeFile(path, content)
    const options = { splitBytes, maxTasks: 100_000, records, signal }
    const temporary = await mkdtemp(join(directory, 'temporary-'))
    const plan = await planFiles(more.stream ? [] : [path], undefined, options, { directory: temporary, ...more })
    const found: unknown[] = []
    const positions: string[] = []
    for (const split of plan.splits) {
      if (split.kind !== 'held') throw new Error('not held')
      const reader = new RecordReader(await split.read(0, split.length), records)
      try {
        await reader.each((record) => {
          found.push(record.value ?? record.text)
          positions.push(reader.positionOf(record)?.replace(path, 'file') ?? '')
        })
      } catch (error) {
        throw new Error(`${reader.positionOf(undefined)?.replace(path, 'file')}: ${(error as Error).message}`)
      }
    }
    return { found, splits: plan.splits.length, positions }
  }

  const lines = Array.from({ length: 40 }, (_, number) => `${number} Müller, 5 €`)
  const csv = `id,name,note\n${Array.from({ length: 40 }, (_, id) => `${id},Zoë,"a ""b"",\nc"\n`).join('')}`
  const rows = Array.from({ length: 40 }, (_, id) => ({ id: String(id), name: 'Zoë', note: 'a "b",\nc' }))
  const values = Array.from({ length: 40 }, (_, id) => ({ id, name: 'Zoë', none: null }))
  const samples: readonly [RecordKind, string, unknown[]][] = [
    ['lines', `${lines.join('\n')}\n`, lines],
    ['csv', csv, rows],
    ['json-file', `${values.map((value) => JSON.stringify(value)).join('\n')}\n`, values],
  ]
  for (const [kind, text, expected] of samples) {
    for (const [way, save] of Object.entries(savers)) {
      it(`reads ${kind} saved ${way}, whole and in splits`, async () => {
        expect((await read(save(text), kind)).found).to.deep.equal(expected)
        const divided = await read(save(text), kind, 100)
        expect(divided.found).to.deep.equal(expected)
        expect(divided.splits).to.be.greaterThan(5)
      })
    }
  }

  const people = [
    { name: 'Ann', city: 'Rome' },
    { name: 'Bob', city: 'Oslo' },
    { name: 'Cy', city: 'Bonn' },
  ]
  for (const [way, text] of Object.entries({
    'semicolons, as Excel writes in many locales': 'name;city\nAnn;Rome\nBob;Oslo\nCy;Bonn\n',
    tabs: 'name\tcity\nAnn\tRome\nBob\tOslo\nCy\tBonn\n',
    'a first line that declares the separator for Excel': 'sep=^\nname^city\nAnn^Rome\nBob^Oslo\nCy^Bonn\n',
    'a title above the header': 'People\n\nname,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n',
    'a title that is padded with empty cells': 'People,\nname,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n',
    'empty rows': 'name,city\n,\nAnn,Rome\n\nBob,Oslo\nCy,Bonn\n,\n,\n',
    'spaces after the separators': 'name, city\nAnn, Rome\nBob, "Oslo"\nCy, Bonn\n',
    'a separator at the end of each row': 'name,city,\nAnn,Rome,\nBob,Oslo,\nCy,Bonn,\n',
    'a separator at the end of each row but the header': 'name,city\nAnn,Rome,\nBob,Oslo,\nCy,Bonn,\n',
    'a title with commas': 'People, towns, and more\n\nname,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n',
    'comments above the header': '# by Ann, Bob, Cy\nname,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n',
    'the headers of two files': 'name,city\nAnn,Rome\nname,city\nBob,Oslo\nCy,Bonn\n',
    'a second header in capitals': 'name,city\nAnn,Rome\nName,CITY\nBob,Oslo\nCy,Bonn\n',
    'dashes below the header': 'name,city\n----,----\nAnn,Rome\nBob,Oslo\nCy,Bonn\n',
    'a rule across the table': 'name,city\n=========\nAnn,Rome\nBob,Oslo\nCy,Bonn\n---------\n',
    'an end-of-file mark after the last cell': 'name,city\r\nAnn,Rome\r\nBob,Oslo\r\nCy,Bonn\x1a',
    'an end-of-file mark on its own line': 'name,city\r\nAnn,Rome\r\nBob,Oslo\r\nCy,Bonn\r\n\x1a',
    'zeros that fill the last block': `name,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n${'\0'.repeat(9000)}`,
    'mixed line endings': 'name,city\r\nAnn,Rome\nBob,Oslo\r\nCy,Bonn',
  })) {
    it(`reads CSV with ${way}`, async () => {
      expect((await read(Buffer.from(text), 'csv')).found).to.deep.equal(people)
      expect((await read(Buffer.from(text), 'csv', 5)).found).to.deep.equal(people)
    })
  }

  for (const [way, text, expected] of [
    [
      'the unnamed index of pandas',
      ',n\n0,5\n1,6\n',
      [
        { column_1: '0', n: '5' },
        { column_1: '1', n: '6' },
      ],
    ],
    ['one column, and a comma in it', 'a\nAnn\nDoe, Jo\nCy\n', [{ a: 'Ann' }, { a: 'Doe, Jo' }, { a: 'Cy' }]],
    [
      'tabs around empty cells',
      'a\tb\tc\n\t\t3\n"1"\t\t x\n',
      [
        { a: '', b: '', c: '3' },
        { a: '1', b: '', c: 'x' },
      ],
    ],
  ] as const) {
    it(`reads CSV with ${way}`, async () => {
      for (const splitBytes of [1000, 1])
        expect((await read(Buffer.from(text), 'csv', splitBytes)).found).to.deep.equal(expected)
    })
  }

  for (const [text, csv] of [
    ['name:city\nAnn:Rome\nBob:Oslo\nCy:Bonn\n', { separator: ':' }],
    ['made,today\nname,city\nAnn,Rome\nBob,Oslo\nCy,Bonn\n', { headerLine: 2 }],
    ['Ann;Rome\nBob;Oslo\nCy;Bonn\n', { columns: ['name', 'city'] }],
    ['Wer,Wo\nAnn,Rome\nBob,Oslo\nCy,Bonn\n', { columns: ['name', 'city'], headerLine: 1 }],
  ] as const) {
    it(`reads CSV with explicit ${Object.keys(csv).join(' and ')}`, async () => {
      for (const [way, save] of Object.entries(savers))
        for (const splitBytes of [1000, 1])
          expect((await read(save(text), 'csv', splitBytes, { csv })).found, way).to.deep.equal(people)
    })
  }

  it('refuses an invalid CSV layout', async () => {
    for (const options of [{ separator: '::' }, { separator: '"' }, { headerLine: 0 }, { columns: [] }])
      expect(() => fromFiles('a.csv', options)).to.throw(Object.keys(options)[0]!)
    const messageOf = (kind: RecordKind) =>
      read(Buffer.from('a,b\n'), kind, 1000, { csv: { headerLine: 3 } }).catch(String)
    expect(await messageOf('csv')).to.include('has no header in line 3')
    expect(await messageOf('lines')).to.include("`headerLine` applies only to jobs whose input is 'csv'")
  })

  it('skips a row that is too long if bad records may be skipped', async () => {
    const text = Buffer.from('a,b\n1,2,3\n4,5\n')
    const reader = new RecordReader(Buffer.concat([entryHeader(Buffer.from('file'), 0, text.length), text]), 'csv')
    const found: unknown[] = []
    reader.maySkip = () => found.push(reader.positionOf(undefined)) > 0
    await reader.each(({ value }) => void found.push(value))
    expect(found).to.deep.equal(['file:2: "1,2,3"', { a: '4', b: '5' }])
  })

  it('splits JSON Lines of arrays, but not a single object that spans many lines', async () => {
    const arrays = lines.map((line) => [line, 1])
    const divided = await read(Buffer.from(arrays.map((each) => JSON.stringify(each)).join('\n')), 'json-file', 1)
    expect(divided.found).to.deep.equal(arrays)
    expect(divided.splits).to.be.greaterThan(5)
    expect((await read(Buffer.from(JSON.stringify({ values }, null, 2)), 'json-file', 100)).found).to.deep.equal([
      { values },
    ])
  })

  it('expands a pattern in a directory of any name, and omits marker files unless they are requested', async () => {
    const odd = join(directory, '_work', 'Copy (2)')
    await mkdir(odd, { recursive: true })
    for (const name of ['_SUCCESS', 'part-0']) await writeFile(join(odd, name), 'x')
    expect(await expandPattern(`${odd}/*`)).to.deep.equal([join(odd, 'part-0')])
    expect(await expandPattern(`${odd}/_*`)).to.deep.equal([join(odd, '_SUCCESS')])
  })

  it('reads CSV with missing or duplicate column names', async () => {
    const { found } = await read(Buffer.from('a,a,,b\n1,2,3,4\n5,6,,8\n'), 'csv')
    expect(found).to.deep.equal([
      { a: '1', a_2: '2', column_3: '3', b: '4' },
      { a: '5', a_2: '6', b: '8' },
    ])
  })

  it('reads a JSON file that is one array, on one line or many', async () => {
    for (const text of [JSON.stringify(values), JSON.stringify(values, null, 2)])
      expect((await read(Buffer.from(text), 'json-file', 100)).found).to.deep.equal(values)
  })

  it('decodes a legacy code page if it is specified, and otherwise fails', async () => {
    const text = Buffer.from('name,city\nM\xfcller,5 \x80\nAnn,Rome\n', 'latin1')
    const named = await read(text, 'csv', 1000, { encoding: 'windows-1252' })
    expect(named.found).to.deep.equal([
      { name: 'Müller', city: '5 €' },
      { name: 'Ann', city: 'Rome' },
    ])
    for (const kind of ['csv', 'lines'] as const) {
      const error = await read(text, kind).catch((thrown: Error) => thrown)
      expect((error as Error).message).to.match(
        /^file:2: "M\ufffdller,5 \ufffd": the text is not UTF-8: specify its encoding/,
      )
    }
  })

  it('decodes UTF-16 without a byte order mark if it is specified', async () => {
    const { found } = await read(Buffer.from(csv, 'utf16le'), 'csv', 1000, { encoding: 'utf-16le' })
    expect(found).to.deep.equal(rows)
  })

  it('reads a stream with arbitrary chunk boundaries', async () => {
    const bytes = zlib.gzipSync(lines.join('\n'))
    const stream = Readable.from(Array.from(bytes, (byte) => Uint8Array.of(byte)))
    expect((await read(bytes, 'lines', 100, { stream })).found).to.deep.equal(lines)
  })

  it('returns whole files unchanged, with their text', async () => {
    const path = join(directory, 'packed')
    const compressed = zlib.gzipSync('a\nb')
    await writeFile(path, compressed)
    const options = { splitBytes: 1000, maxTasks: 10, records: 'whole', signal } as const
    const [split] = (await planFiles([path], undefined, options, { directory })).splits
    if (split?.kind !== 'held') throw new Error('not held')
    await new RecordReader(await split.read(0, split.length), 'whole').each(({ text, bytes }) => {
      expect(text).to.equal('a\nb')
      expect(Buffer.from(bytes)).to.deep.equal(compressed)
    })
  })

  for (const [what, kind, text, message] of [
    [
      'a row that is too long',
      'csv',
      'a,b\n1,2\n1,2,3\n4,5\n',
      /^file:3: "1,2,3": the row has 3 cells, but the header has 2/,
    ],
    ['an unterminated quote', 'csv', 'a,b\n1,2\n1,"2\n3,4\n', /^file:3: "1,\\"2": .*[Qq]uote/],
    ['a broken line of JSON', 'json-file', '{"a":1}\n{"a":\n', /^file:2: "\{\\"a\\":": the line is not valid JSON/],
    ['a workbook', 'csv', 'PK\x03\x04\x14\x00\xff', /^file:1: .*a workbook: extract it, or save it as CSV/],
    ['a broken gzip file', 'lines', '\x1f\x8b\x08garbage', /^file:1: .*cannot be decompressed/],
  ] as const) {
    it(`reports the line and the cause of ${what}`, async () => {
      const error = await read(Buffer.from(text, 'latin1'), kind).catch((thrown: Error) => thrown)
      expect((error as Error).message).to.match(message)
    })
  }

  it('tracks the line number of each record', async () => {
    const { positions } = await read(Buffer.from('\ufeffa,b\r\n1,"x\r\ny"\r\n3,4\r\n'), 'csv')
    expect(positions.map((position) => position.split(': ')[0])).to.deep.equal(['file:2', 'file:4'])
  })
})
