/** Tests records that are too large for a heap or a split. The commands run with a small heap, to keep the files small. */
import { appendFile, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import type { Ending } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'
import { shell } from './support.js'

const fixtures = fileURLToPath(new URL('../../../test/fixtures/input', import.meta.url))
const manyObjects = `[${'{},'.repeat(1_000_000)}{}]`
const nested = (depth: number): string => '['.repeat(depth) + ']'.repeat(depth)
const good = '{"k":"a"}'
const entry = (key: string): string => `{"key":"${key}","value":"1"}`

/** Runs a script on the file `in`. Between the two strings of a pair, the file has a hole of 512 MiB. */
function run(content: string | readonly [string, string], script: string): Promise<Ending> {
  return withTempDirectory(async (directory) => {
    const path = join(directory, 'in')
    await writeFile(path, typeof content === 'string' ? content : content[0])
    if (typeof content !== 'string') await truncate(path, 512 * 2 ** 20).then(() => appendFile(path, content[1]))
    return shell(directory, `ulimit -c 0; export NODE_OPTIONS=--max-old-space-size=40; ${script}`)
  })
}

function expectSkipped({ code, out, error }: Ending, result: string, ...warnings: RegExp[]): void {
  expect({ code, out }, error).to.deep.equal({ code: 0, out: result })
  for (const warning of warnings) expect(error).to.match(warning)
}

function expectRefused({ code, error }: Ending, message: RegExp): void {
  expect(code, error).to.be.oneOf([1, 2])
  expect(error).to.match(message).and.have.length.below(2000)
}

describe('a record that is too large for the heap', function () {
  this.timeout(120_000)

  for (const [layout, text] of Object.entries({
    'a line': `${good}\n{"k":${manyObjects}}\n${good}\n`,
    'a deeply nested line': `${good}\n${nested(1_000_000)}\n${good}\n`,
    'an item of an array': `[${good},\n${manyObjects},${good}]`,
    'an indented value': `${good}\n{\n  "k": ${manyObjects}\n}\n${good}\n`,
    'one of several values in a line': `${good}\n${manyObjects}${good}`,
  }))
    it(`is named and skipped if it is ${layout}`, async () => {
      const ending = await run(text, 'quorate map count-by k in --skip-bad-records 1')
      expectSkipped(
        ending,
        'a\t2\n',
        /Skipped in:2: .*nested \d+ deep\) is too large for a heap of 40 MiB.*NODE_OPTIONS/,
      )
    })

  it('fails a job with a remedy that works, unless it is skipped', async () => {
    const text = `${good}\n{"k":"a","v":${manyObjects}}\n`
    const job = (flags: string) => run(text, `mv in in.jsonl; quorate run count-by k in.jsonl ${flags}`)
    expectRefused(await job(''), /in.jsonl:2: .*too large.*raise `taskHeapBytes`.* \[command line: --task-heap\]/)
    expectSkipped(await job('--task-heap 256M'), 'a\t2\n')
    expectSkipped(await job('--task-heap 32M --skip-bad-records 1'), 'a\t1\n', /in.jsonl:2: .*heap of 32 MiB/)
  })

  it('is not confused with long or deep input that fits', async () => {
    const lines = [
      `{"k":"a","v":"${'[{'.repeat(3_000_000)}"}`,
      `{"k":"a","id":12345678901234567891,"v":${nested(50_000)}}`,
      `{"k":"a","v":[${'{},'.repeat(99)}{}]}`.repeat(10_000),
      `{\n "v":${nested(50_000)}\n}`,
    ]
    expectSkipped(await run(lines.join('\n'), 'quorate map count-by k in'), 'a\t10002\nnull\t1\n')
  })

  it('is skipped in CSV, whether it has many cells or many escapes', async () => {
    const text = `k,v\na,1\n${'b,'.repeat(600_000)}\n"${'b""'.repeat(1_000_000)}",1\na,1\n`
    const ending = await run(text, 'quorate map count-by k in --header-line 1 --extra-cells keep --skip-bad-records 2')
    expectSkipped(ending, 'a\t2\n', /in:3: .*600001 cells\) is too large/, /in:4: .*2 cells\) is too large/)
  })

  it('is skipped in Parquet, where a page that is too large is named', async () => {
    const ending = await run('', `quorate map count-by k "${fixtures}/long-list.parquet" --skip-bad-records 1`)
    expectSkipped(ending, '[1]\t2\n', /\(row 2\).*too large/)
    expectRefused(
      await run('', `quorate map count-by k "${fixtures}/large-page.parquet"`),
      /\(row 1\).*page of 1000000 values/,
    )
  })

  it('is skipped among lines of text, where the number of words does not matter', async () => {
    const text = `${'Abc '.repeat(2_000_000)}\n€${'x'.repeat(20_000_000)}\nabc\n`
    const ending = await run(text, 'cat in | quorate map word-count --skip-bad-records 1')
    expectSkipped(ending, 'abc\t2000001\n', /"€x+…": the text of 20000003 bytes is too large/)
  })

  it('is named and skipped by reduce, like any line that is not a pair', async () => {
    const text = `a\t1\nb\t${manyObjects}\nc\t{\nd\ne\t1\n`
    expectRefused(await run(text, 'quorate reduce word-count <in'), /standard input:2: .*too large/)
    expectRefused(
      await run(text, 'quorate reduce word-count --skip-bad-records 2 <in'),
      /standard input:4: "d": Expected a tab.*\n$/,
    )
    const ending = await run(text, 'quorate reduce word-count --skip-bad-records 3 <in')
    expectSkipped(ending, 'a\t1\ne\t1\n', /Skipped standard input:3:/, /skipped records,3/)
  })

  it('is named and skipped by import, like any line that is not an entry', async () => {
    const bad = [
      manyObjects,
      `{"value":${manyObjects}}`,
      entry('x'.repeat(9_000_000)),
      `{"key":"c","value":"","ttlMs":${nested(50_000)}}`,
    ]
    const text = [entry('a'), ...bad, entry('b')].join('\n')
    const load = (flags: string) => run(text, `quorate import in --local data ${flags}`)
    expectRefused(await load(''), /in:2: .*got an array of 3000004 bytes: .*jq -c/)
    expectRefused(await load('--skip-bad-records 3'), /in:5: .*"ttlMs".*allows only 3/)
    const warnings = [/in:3: .*nested 3 deep/, /in:4: .*--max-value-bytes/, /skipped 4 bad records/]
    expectSkipped(await load('--skip-bad-records 4'), 'in: 2 keys imported\n', ...warnings)
  })

  it('does not hide a duplicate key from an import of CSV', async () => {
    const text = `k,v\na,1\nc,1\nb,${'x'.repeat(3_000_000)}\nd,1,2\na,2\n`
    const ending = await run(text, 'quorate import in --key k --local data --skip-bad-records 9')
    expectRefused(ending, /^.*skipped in:4: .*has over.*\n.*skipped in:5: .*\n.*in:6: .*already in in:2/)
  })
})

describe('a line that is too long for a split', function () {
  this.timeout(120_000)
  const named = /(?:in|input):3: .*the line exceeds the limit/

  it('fails a job with its position', async () => {
    expectRefused(await run(['a\na\nb', '\na\n'], 'quorate run word-count in'), /in:3: .*RECORD_TOO_LARGE/)
  })

  for (const [command, before, after, result] of [
    ['run word-count in', 'a\na\nb', '\na\n', 'a\t3\n'],
    ['map word-count <in', 'a\na\nb', '\na\n', 'a\t3\n'],
    ['map count-by k in', `${good}\n${good}\n{"k":"`, `"}\n${good}\n`, 'a\t3\n'],
    ['import in --key k --local data', 'k,v\na,1\nb,', '\nc,1\n', 'in: 2 keys imported\n'],
  ] as const)
    it(`is skipped by quorate ${command}`, async () => {
      expectSkipped(await run([before, after], `quorate ${command} --skip-bad-records 1`), result, named)
    })

  it('is not skipped if it holds other records too', async () => {
    const ending = await run([`${good}\n${good}{"k":"`, '"}\n'], 'quorate map count-by k in --skip-bad-records 9')
    expectRefused(ending, /in:2: .*does not end within/)
  })
})
