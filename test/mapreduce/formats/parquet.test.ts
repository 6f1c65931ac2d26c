/** Tests Parquet input with files that pyarrow, DuckDB and Spark wrote (test/fixtures/input/generate.py). */
import { readdirSync, readFileSync } from 'node:fs'
import { mkdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { Readable } from 'node:stream'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { RecordReader } from '../../../src/mapreduce/formats/entries.js'
import { converterOf } from '../../../src/mapreduce/formats/parquet-values.js'
import { partitionColumns } from '../../../src/mapreduce/formats/partition-columns.js'
import { type FileOptions, planFiles } from '../../../src/mapreduce/plan/plan-files.js'
import type { HeldSplit } from '../../../src/mapreduce/plan/splits.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { errorsOf, readBothWays, readFile } from '../support/read-file.js'

const fixture = (name: string) =>
  readFileSync(new URL(`../../../../test/fixtures/input/${name}.parquet`, import.meta.url))
const job = { input: 'parquet' } as const
const codecs = ['none', 'snappy', 'gzip', 'zstd', 'brotli', 'lz4']
const pageRows = Array.from({ length: 60 }, (_, id) => ({
  id,
  list: [0, 1, 2].slice(0, id % 4),
  empty: null,
  ...Object.fromEntries(codecs.map((codec) => [codec, `${codec}-${id % 7}`])),
}))

/** Returns the rows of files or of a stream. */
async function rowsOf(paths: string[], fileOptions: FileOptions, fields?: string[]): Promise<unknown[]> {
  const options = { splitBytes: 1000, maxTasks: 100, records: 'csv', signal: new AbortController().signal } as const
  const rows: unknown[] = []
  for (const split of (await planFiles(paths, undefined, options, fileOptions)).splits as HeldSplit[]) {
    const reader = new RecordReader(await split.read(0, split.length), 'csv', { ...job, fields })
    await reader.each(({ value }) => void rows.push(value))
  }
  return rows
}

describe('Parquet files', () => {
  const bytes = Uint8Array.of(255, 0)
  const types = {
    id: [2 ** 53 - 1, 2n ** 53n + 1n],
    uint64: [1, 2n ** 64n - 1n],
    uint32: [1, 2 ** 32 - 1],
    price: [0.3, -1234567.89],
    wide: [0.1, '-0.123456789012345678'],
    double: [0.1, Number.NaN],
    flag: [true, false],
    text: ['Zürich 😀', ''],
    bytes: [bytes, bytes],
    uuid: ['01234567-89ab-cdef-0123-456789abcdef', '00000000-0000-0000-0000-000000000000'],
    date: ['2024-03-01', '1969-12-31'],
    time: ['12:34:56.000001', '00:00:00.000'],
    utc: ['2024-03-01T12:00:00.123456Z', '1969-12-31T23:59:59.999Z'],
    local: ['2024-03-01T12:00:00.123456789', '1970-01-01T00:00:00.000'],
    list: [[[1, null], [], null, [2]], []],
    map: [JSON.parse('{"__proto__":1,"b":null}'), {}],
    struct: [
      { a: 1, b: ['x'] },
      { a: null, b: null },
    ],
  }

  it('give every type without loss', async () => {
    const expected = [0, 1, 2].map((row) =>
      Object.fromEntries(Object.entries(types).map(([name, values]) => [name, values[row] ?? null])),
    )
    for (const { values, texts } of await readBothWays(fixture('types'), 'csv', { job })) {
      expect(values).to.deep.equal(expected)
      const [first, second] = values as { bytes: Uint8Array }[]
      expect(first?.bytes).not.to.equal(second?.bytes)
      expect(texts[0]).to.include('"map":{"__proto__":1,"b":null}')
      expect(texts[1]).to.match(/^\{"id":9007199254740993,.*"double":"NaN",.*"bytes":"\/wA=",/)
    }
  })

  it('give a time that its writer has moved into another day as a time of day', () => {
    const convert = converterOf({ name: 'opens', type: 'INT64', converted_type: 'TIME_MICROS' }, 'opens')
    const times = [-2.5, 0, 24, 25].map((hours) => convert(BigInt(hours * 3_600_000_000)))
    expect(times).to.deep.equal(['21:30:00.000', '00:00:00.000', '24:00:00.000', '01:00:00.000'])
  })

  it('refuse text that is not UTF-8, with its row and column', async () => {
    const file = fixture('types')
    for (let at = file.indexOf('ü'); at >= 0; at = file.indexOf('ü', at)) file[at] = 0xfc
    for (const error of await errorsOf(file, 'csv', { job }))
      expect(error).to.match(/^file \(row 1\): .*column "text" has the text "Z\\xfc.*not UTF-8/)
  })

  it('are read as DuckDB and Spark write them', async () => {
    expect((await readFile(fixture('duckdb'), 'csv', { job })).values).to.deep.equal([
      { pair: null, date: 'infinity', span: { months: 1, days: 2, milliseconds: 3000 }, price: 0.1 },
      { pair: [1, 2], date: '0001-01-01', span: null, price: -0.7 },
    ])
    const nested = { list: [1, 2], structs: [{ a: 1 }], lists: [[1], [2, 3]], map: { 7: 'x' } }
    expect((await readFile(fixture('spark-legacy'), 'csv', { job })).values).to.deep.equal([
      { at: '1969-12-31T23:59:59.123456Z', price: -0.3, ...nested },
    ])
  })

  for (const name of ['pages-v1', 'pages-v2'])
    it(`are read with every codec, and divided between row groups: ${name}`, async () => {
      for (const [splitBytes, splits] of [
        [1, 3],
        [3500, 2],
        [100_000, 1],
      ] as const) {
        const read = await readFile(fixture(name), 'csv', { job: { input: 'auto' }, splitBytes })
        expect(read.values).to.deep.equal(pageRows)
        expect(read.splits).to.equal(splits)
      }
    })

  it('are read from a stream, compressed, and whatever encoding is named', async () => {
    const file = fixture('pages-v1')
    await withTempDirectory(async (directory) => {
      expect(await rowsOf([], { directory, stream: Readable.from([file]) })).to.deep.equal(pageRows)
    })
    for (const { values } of await readBothWays(gzipSync(file), 'csv', { job })) expect(values).to.deep.equal(pageRows)
    expect((await readFile(file, 'csv', { job, encoding: 'windows-1252' })).values).to.deep.equal(pageRows)
  })

  it('keep their carriage returns if they have no line feed', async () => {
    const file = Buffer.from(fixture('no-rows').map((byte) => (byte === 10 ? 11 : byte)))
    const text = Buffer.concat([file.subarray(0, 5), Buffer.from('\r'), file.subarray(5)])
    await withTempDirectory(async (directory) => {
      await rowsOf([], { directory, stream: Readable.from([text]) })
      expect(readdirSync(directory).map((name) => readFileSync(join(directory, name)))).to.deep.equal([text])
    })
  })

  it('have the columns of their directories, unless they have a column of that name', async () => {
    await withTempDirectory(async (directory) => {
      const partition = join(directory, 'year=2024', 'price=1')
      await mkdir(partition, { recursive: true })
      await writeFile(join(partition, 'part=0'), fixture('duckdb'))
      expect(await rowsOf([directory], { directory }, ['price', 'year'])).to.deep.equal([
        { price: 0.1, year: '2024' },
        { price: -0.7, year: '2024' },
      ])
    })
    const path = 'x/a=1/a=2/city=a%2Fb%3A %C3%A9+/none=__HIVE_DEFAULT_PARTITION__/e=/=x/k%3D=5%=%FF/file'
    const columns = { a: '2', city: 'a/b: é+', none: null, e: '', 'k=': '5%=%FF' }
    expect(Object.fromEntries(partitionColumns(path))).to.deep.equal(columns)
  })

  const tables = { 'Delta Lake': '_delta_log/0.json', Hudi: '.hoodie/1.commit', Iceberg: 'metadata/v1.metadata.json' }
  for (const [format, marker] of Object.entries(tables))
    it(`are refused in a table of ${format}, unless each is named and the format is set`, () =>
      withTempDirectory(async (directory) => {
        const names = [
          't/data/k=1/a.parquet',
          't/data/k=1/b.parquet',
          `t/${marker}`,
          'data/c.parquet',
          'metadata/c.json',
        ]
        const paths = names.map((name) => join(directory, name))
        for (const path of paths) {
          await mkdir(dirname(path), { recursive: true })
          await writeFile(path, fixture('duckdb'))
        }
        for (const path of ['.', 't', 't/data/k=1', 't/**/*.parquet']) {
          const error = await failureOf(rowsOf([join(directory, path)], { directory, inputFormat: 'parquet' }))
          expect(error).to.include({ code: 'INPUT_UNREADABLE' })
          expect(String(error)).to.include(`the ${format} table`)
        }
        const allowed = [...paths.slice(0, 2), join(directory, 'data')]
        expect(String(await failureOf(rowsOf(allowed, { directory })))).to.include("`inputFormat: 'parquet'`")
        expect(await rowsOf(allowed, { directory, inputFormat: 'parquet' })).to.have.length(6)
        const whole = { splitBytes: 1e6, maxTasks: 1, records: 'whole', signal: new AbortController().signal } as const
        expect((await planFiles([directory], undefined, whole, { directory })).splits).to.have.length(1)
      }))

  it('are read from the metadata directory of a table', () =>
    withTempDirectory(async (directory) => {
      const log = join(directory, '_delta_log')
      await mkdir(log)
      await writeFile(join(log, '10.checkpoint.parquet'), fixture('duckdb'))
      expect(await rowsOf([log], { directory })).to.have.length(2)
    }))

  const path = 'data/k=a%20b/a.parquet'
  const delta = (...commits: object[]) => commits.map((commit, at) => [`_delta_log/${9 + at}.json`, commit] as const)
  const iceberg = (current: number, ...snapshots: object[]) =>
    [
      ['metadata/v9.metadata.json', {}],
      ['metadata/v10.metadata.json', { 'current-snapshot-id': current, snapshots }],
    ] as const
  const snapshot = (id: number, parent?: number, operation = 'append') => ({
    'snapshot-id': id,
    'sequence-number': id,
    'parent-snapshot-id': parent,
    summary: { operation },
  })
  for (const [history, outcome, metadata] of [
    ['Delta Lake has removed only other files', 'read', delta({ add: { path } }, { remove: { path: 'a.parquet' } })],
    ['Delta Lake has removed them', 'refused', delta({ add: { path } }, { remove: { path } })],
    ['Delta Lake has deleted some of their rows', 'refused', delta({ add: { path, deletionVector: {} } })],
    ['Delta Lake has not committed them', 'refused', delta({ add: { path: 'a.parquet' } })],
    ['Iceberg has only appended', 'read only with inputFormat', iceberg(2, snapshot(1), snapshot(2, 1))],
    ['Iceberg has overwritten rows', 'refused', iceberg(2, snapshot(1), snapshot(2, 1, 'overwrite'))],
    ['Iceberg has rolled back', 'refused', iceberg(1, snapshot(1), snapshot(2, 1))],
    ['Iceberg has replaced the table', 'refused', iceberg(2, snapshot(1), snapshot(2))],
    ['Iceberg has expired a snapshot', 'refused', iceberg(2, snapshot(2))],
  ] as const)
    it(`are ${outcome} if ${history}`, () =>
      withTempDirectory(async (directory) => {
        const texts = metadata.map(([name, content]) => [name, JSON.stringify(content)] as const)
        for (const [name, content] of [...texts, [decodeURI(path), fixture('duckdb')] as const]) {
          await mkdir(dirname(join(directory, name)), { recursive: true })
          await writeFile(join(directory, name), content)
        }
        for (const inputFormat of [undefined, 'parquet'] as const) {
          const rows = rowsOf([join(directory, 'data')], { directory, inputFormat })
          if (outcome === 'read' || (inputFormat && outcome !== 'refused')) expect(await rows).to.have.length(2)
          else expect(await failureOf(rows)).to.include({ code: 'INPUT_UNREADABLE' })
        }
      }))

  it('decode only the fields of the job, if they have all of them', async () => {
    const read = async (name: string, fields: string[]) =>
      (await readFile(fixture(name), 'csv', { job: { ...job, fields } })).values
    expect(await read('encrypted-column', ['open'])).to.deep.equal([{ open: 1 }])
    expect(await read('encrypted-column', ['Open'])).to.deep.equal([{ Open: 1 }])
    expect(await read('pages-v1', ['id', 'misspelled'])).to.deep.equal(pageRows)
  })

  it('have no rows if they are empty', async () => {
    for (const file of [fixture('no-rows'), ''])
      for (const { values } of await readBothWays(file, 'csv', { job })) expect(values).to.deep.equal([])
  })

  const corrupt = fixture('pages-v1')
  corrupt.write('N', corrupt.lastIndexOf('none-6'))
  for (const [what, file, message] of [
    ['truncated', fixture('types').subarray(0, -1), /file.*: the file is truncated or still being written/],
    ['corrupt', corrupt, /^file \(row 41\): .*column "none" cannot be read: the checksum of a page does not match/],
    ['encrypted', fixture('encrypted'), /file.*: the file is an encrypted Parquet file/],
    ['partly encrypted', fixture('encrypted-column'), /^file: .*column "secret" is encrypted/],
  ] as const)
    it(`are rejected when ${what}`, async () => {
      for (const error of await errorsOf(file, 'csv', { job })) expect(error).to.match(message)
    })

  it('are rejected by a job that reads lines', async () => {
    for (const error of await errorsOf(fixture('types'), 'lines')) expect(error).to.include("`input: 'parquet'`")
  })
})
