/** Cuts generated CSV and JSON at line endings, and compares `quorate map` and `reduce` of the parts with `quorate run`. */
import { mkdtemp, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { expect } from 'chai'
import { runCommand } from '../../src/command/command.js'
import { commands } from '../../src/command/commands.js'
import { Filter } from '../../src/command/jobs/filter.js'
import type { Files } from '../../src/command/jobs/input-part.js'
import { mapInput } from '../../src/command/jobs/map-filter.js'
import { reduceLines } from '../../src/command/jobs/reduce-filter.js'
import { type FromFilesOptions, fromFiles } from '../../src/mapreduce/api/input.js'
import type { AnyJob } from '../../src/mapreduce/api/job.js'
import countBy from '../../src/mapreduce/jobs/count-by.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { makeJob } from '../mapreduce/support/runs.js'
import { withTempDirectory } from '../support/directories.js'
import { newSeed } from '../support/seed.js'

/** Runs a filter in this process. `said` has its warnings and its error. */
async function capture(params: unknown, task: (filter: Filter) => Promise<void>) {
  const result = { out: '', said: '', hasFailed: false }
  const write = (text: unknown): void => {
    result.out += text
  }
  const filter = new Filter(params, { write, flush() {}, isReaderGone: false }, (line) => (result.said += `${line}\n`))
  try {
    await filter.run(() => task(filter))
  } catch (error) {
    result.said += error
    result.hasFailed = true
  }
  return result
}

interface Mapping {
  readonly job?: AnyJob
  readonly column?: string
  readonly options?: FromFilesOptions
  readonly offset?: number | undefined
}

function mapPart(directory: string, text: string, { job = countBy as AnyJob, column, options, offset }: Mapping) {
  const input = fromFiles(
    Readable.from((text.match(/.{1,65536}/gs) ?? []).map((chunk) => Buffer.from(chunk))),
    options,
  ) as Files
  const part = { path: 'part', offset }
  return capture({ column }, (filter) => mapInput(input, { job, filter, part, skipBadRecords: 0 }, directory))
}

/** Runs `count-by` over the parts with the filters. */
async function filtered(directory: string, parts: readonly string[], mapping: Mapping, hasOffsets = false) {
  const offsetOf = (index: number) => (hasOffsets ? Buffer.byteLength(parts.slice(0, index).join('')) : undefined)
  const maps = await Promise.all(
    parts.map((part, at) => mapPart(directory, part, { ...mapping, offset: offsetOf(at) })),
  )
  const pairs = maps.flatMap(({ out }) => out.match(/[^\n]*\n/g) ?? []).sort()
  const { out } = await capture({}, (filter) =>
    reduceLines(countBy as AnyJob, filter, 'tsv', [Buffer.from(pairs.join(''))]),
  )
  return { out, said: maps.map(({ said }) => said).join(''), hasFailed: maps.some(({ hasFailed }) => hasFailed) }
}

async function run(directory: string, name: string, text: string, column: string): Promise<string> {
  const own = await mkdtemp(join(directory, 'run-'))
  await writeFile(join(own, name), text)
  const words = ['run', 'count-by', column, join(own, name), '--out', join(own, 'out'), '--reducers', '1']
  await runCommand(commands, words, { out() {}, error: (line) => expect.fail(`${line}: ${JSON.stringify(text)}`) })
  return readFile(join(own, 'out/part-00000'), 'utf8')
}

function generator() {
  const seed = newSeed()
  const random = new SeededRandom(seed, 'parts')
  const pick = <Item>(...items: readonly Item[]): Item => items[random.integer(0, items.length - 1)]!
  /** Joins the units into parts, some of which are empty. In a third of the calls, each unit is a part. */
  const cut = (units: readonly string[]): string[] => {
    const maxLength = pick(1, 2, 5)
    const parts: string[] = []
    for (let at = 0, length = 0; at < units.length; at += length) {
      length = random.integer(0, 9) === 0 ? 0 : random.integer(1, maxLength)
      parts.push(units.slice(at, at + length).join(''))
    }
    return parts
  }
  return { seed, random, pick, cut }
}

const linesOf = (text: string): string[] => text.split(/(?<=\n)/)

describe('quorate map of the parts of a file', () => {
  it('matches quorate run for CSV, or fails', () =>
    withTempDirectory(async (directory) => {
      const { seed, random, pick, cut } = generator()
      for (let round = 0; round < 40; round++) {
        const [separator, lineEnd] = [pick(',', ';', '\t', '|'), pick('\n', '\r\n')]
        const columns = ['id', 'town', 'note']
        const cell = () => pick('Oslo', 'Köln', '', '7', '#1', 'a,b', 'a;b;c', 'a|b', 'say "hi"', 'two\nlines', '"x"\n')
        const quoted = (text: string) =>
          text.includes(separator) || /["\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text
        const data = Array.from({ length: random.integer(1, 8) }, (_, id) => [
          `${pick('', '#', 'x')}${id}`,
          cell(),
          cell(),
        ])
        const rows = [columns, ...data].map((cells) => cells.map(quoted).join(separator) + lineEnd)
        rows[0] = pick('', '\ufeff') + rows[0]
        if (pick(true, false)) rows.push(rows.pop()!.slice(0, -lineEnd.length))
        const column = pick(...columns)
        const expected = await run(directory, 'whole.csv', rows.join(''), column)
        const check = async (units: string[], options: FromFilesOptions, isExact: boolean, hasOffsets = false) => {
          const parts = cut(units)
          const { out, said, hasFailed } = await filtered(directory, parts, { column, options }, hasOffsets)
          const what = `seed ${seed}: ${JSON.stringify({ parts, column, options })}`
          if (isExact) expect(said, what).to.equal('')
          if (!hasFailed) expect(out, what).to.equal(expected)
        }
        const dialect = { separator }
        await check(rows, { columns, ...dialect }, true)
        await check(rows, { columns, ...dialect, headerLine: 1 }, true, true)
        await check(
          linesOf(rows.join('')),
          pick({}, { columns }, { columns, separator }, { columns, separator, headerLine: 1 }),
          false,
        )
        const lines = linesOf(rows.join(''))
        const at = random.integer(1, lines.length)
        const halves = [lines.slice(0, at).join(''), lines.slice(at).join('')]
        const isInsideCell = halves[0]!.split('"').length % 2 === 0
        const { hasFailed } = await filtered(directory, halves, { column, options: { columns, ...dialect } })
        expect(hasFailed, `seed ${seed}: ${JSON.stringify(halves)}`).to.equal(isInsideCell)
      }
    }))

  it('matches quorate run for JSON, and fails for a truncated value', () =>
    withTempDirectory(async (directory) => {
      const { seed, random, pick, cut } = generator()
      for (let round = 0; round < 30; round++) {
        const isArrays = pick(true, false)
        const values = Array.from({ length: random.integer(2, 6) }, () => {
          const cell = pick<unknown>('a', 'ü\n', 1, ['b', 'c'], { d: 2 })
          return isArrays ? [cell, pick('x', 'y')] : { 0: cell, other: [1] }
        })
        const indent = pick(0, 2)
        const units = values.map((value) => JSON.stringify(value, null, indent) + pick('\n', '\r\n'))
        const array = JSON.stringify(values, null, indent)
        const expected = await run(directory, 'whole.json', units.join(''), '0')
        const what = `seed ${seed}: ${JSON.stringify(units)}`
        const exact = { out: expected, said: '', hasFailed: false }
        const as = (inputFormat: 'json' | 'jsonl') => ({ column: '0', options: { inputFormat } })
        expect(await filtered(directory, cut(units), as('jsonl')), what).to.deep.equal(exact)
        expect(await filtered(directory, [array], as('json')), what).to.deep.equal(exact)
        const parts = cut(linesOf(units.join('')))
        const { out, hasFailed } = await filtered(directory, parts, indent === 0 ? { column: '0' } : as('jsonl'))
        if (!hasFailed) expect(out, what).to.equal(expected)
        if (indent === 0) continue
        const lines = linesOf(pick(array, units[0]!))
        const at = random.integer(1, lines.length - 1)
        const halves = [lines.slice(0, at).join(''), lines.slice(at).join('')]
        expect(await filtered(directory, halves, as(pick('json', 'jsonl'))), what).to.include({ hasFailed: true })
      }
    }))

  const job = makeJob({ input: 'auto', map: ({ value }, { emit }) => emit(JSON.stringify(value), 1) })
  const options = { columns: ['a', 'b'], separator: ',' }
  const renaming = { options: { ...options, headerLine: 1 } }
  const single = { options: { ...options, columns: ['a'] } }
  /** `records` has the values of each record, joined by `+`. */
  const accepted: [what: string, part: string, mapping: Mapping, records: string][] = [
    ['a header with the names', '"A", b\nx,y\n', { options }, 'x+y'],
    ['a row that starts like the header', 'a,bc\nx,y\n', { options }, 'a+bc x+y'],
    ['a header below a title', 'Title\na,b\nx,y\n', { options: { ...options, headerLine: 2 }, offset: 0 }, 'x+y'],
    ['a renamed header at offset 0', '5,7\nx,y\n', { ...renaming, offset: 0 }, 'x+y'],
    ['a row at the header line of a later part', 'c,d\n', { ...renaming, offset: 9 }, 'c+d'],
    ['the header of a single column', 'a\nx\n', { ...single, offset: 0 }, 'x'],
    ['a whole file without flags for its layout', 'c;d\nx;y\n', { offset: 0 }, 'x+y'],
    ['JSON at a later offset', '{"a":1}\n', { offset: 9 }, '1'],
    ['lines that are arrays', '[[1],[2]]\n[[3],[4]]\n', {}, '1+2 3+4'],
    ['only an empty line', '\r\n', {}, ''],
    ['cells with another separator', '1,x;y;z\n', { options }, '1+x;y;z'],
    ['backslashes as text', '\\N,y\\t\n', { options }, '\\N+y\\t'],
    ['quotes between tabs', '"x"\ty\n', { options: { ...options, separator: '\t' } }, 'x+y'],
  ]
  for (const [what, part, mapping, records] of accepted)
    it(`reads ${what}`, () =>
      withTempDirectory(async (directory) => {
        const { out, said } = await mapPart(directory, part, { job, ...mapping })
        expect(said).to.equal('')
        const keys = (out.match(/^[^\t\n]+/gm) ?? []).map((key) => JSON.parse(key.replaceAll('\\\\', '\\')))
        expect(keys.map((value) => Object.values(value).join('+')).join(' ')).to.equal(records)
      }))

  const refused: [what: string, part: string, mapping: Mapping, remedy: string][] = [
    ['CSV without names', 'c,d\nx,y\n', {}, 'set --columns and --separator, or --file-offset 0'],
    ['CSV without names at a later offset', 'c,d\n', { offset: 9 }, 'set --columns'],
    ['CSV without a separator', '1,2\n', { options: { columns: ['a', 'b'] } }, 'set --separator'],
    ['a header line at an unknown offset', 'c,d\nx,y\n', renaming, 'set --file-offset, or omit --header-line'],
    ['the name of a single column at an unknown offset', 'a\nx\n', single, 'may be the header or a value'],
    ['rows that are wider than the columns', `1,2\n${'1,2,3\n'.repeat(5)}`, { options }, 'has 3 cells'],
    ['the start of a cell', '1,"x\n', { options }, 'cut it between rows'],
    ['one line with an array', '[[1],[2]]\n', {}, '--input-format jsonl'],
    ['one array over several lines', '[\n  [1],\n  [2]\n]\n', { offset: 0 }, '--input-format jsonl'],
  ]
  for (const [what, part, mapping, remedy] of refused)
    it(`refuses ${what}`, () =>
      withTempDirectory(async (directory) => {
        const { said, hasFailed } = await mapPart(directory, part, { job, ...mapping })
        expect(said).to.include(remedy)
        expect(hasFailed).to.equal(true)
      }))

  it('gives the only line of a part the text and the offset that it has in its file', () =>
    withTempDirectory(async (directory) => {
      const job = makeJob({ input: 'json', map: ({ text, offset }, { emit }) => emit(text, offset) })
      expect((await mapPart(directory, '\n{ "a": 1 }\n', { job, offset: 70 })).out).to.equal('{ "a": 1 }\t71\n')
    }))
})

describe('the order of the input of quorate reduce', () => {
  const reduce = (keys: readonly string[], job = countBy as AnyJob) =>
    capture({}, (filter) => reduceLines(job, filter, 'tsv', [Buffer.from(keys.map((key) => `${key}\t1\n`).join(''))]))
  const keys = ['a', 'a\u0001', '\uff2f', '\u{1f44d}']

  it('may be that of bytes or UTF-16, of keys or lines, and no other that has a key twice', async () => {
    const byBytes = (left: string, right: string) => Buffer.compare(Buffer.from(left), Buffer.from(right))
    for (const compare of [byBytes, undefined])
      for (const end of ['', '\t']) {
        const sorted = [...keys, ...keys].map((key) => key + end).sort(compare)
        const { out, said } = await reduce(sorted.map((line) => line.replace('\t', '')))
        expect(out.split('\n').sort(), said).to.deep.equal(['', ...keys.map((key) => `${key}\t2`)].sort())
      }
    for (const key of keys)
      for (const other of keys.filter((each) => each !== key))
        expect((await reduce([key, other, key])).said, key + other).to.include('not sorted')
  })

  it('does not change the order of the result of a sorted job', async () => {
    const { out, said } = await reduce(keys.toSorted(), { ...countBy, sorted: true } as AnyJob)
    expect({ out, said }).to.deep.equal({ out: keys.map((key) => `${key}\t1\n`).join(''), said: '' })
  })
})
