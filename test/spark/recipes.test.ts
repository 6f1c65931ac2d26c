/**
 * Runs the jobs of the manual on a real Spark, and compares the results with those of `quorate run`, byte for byte.
 * Each test starts a JVM, so most input formats and built-in jobs are left to the thorough run.
 */
import { readFileSync } from 'node:fs'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { expect } from 'chai'
import { thoroughIt } from '../support/thorough.js'
import { jobModule, lines, recipe, root, withProject } from './support.js'

/** In UTF-16, which Java compares, the emoji sorts before the full-width letters. In UTF-8 it sorts after them. */
const names = ['Oslo', 'Zürich', 'ＯＫ', '👍', '𠮷田', 'tab\there']
const pick = (index: number): string => names[(index * 7) % names.length]!
const fixture = (name: string) => readFileSync(join(root, 'test/fixtures/input', name))
const small = ['--split-bytes', '4000', '--reducers', '2']

describe('a job on Spark has the result of quorate run', () => {
  it('for CSV in parts, with line breaks in cells, fractions and skipped records', () => {
    const row = (index: number) =>
      `"${pick(index)}";"first line\n${index};x;1\nlast ""line""";${index % 900 === 1 ? 'N/A' : `${index},1`}`
    const files = {
      'sales.mjs': recipe('job-recipes.md', 'sales'),
      'exports/a.csv': `\ufeffSales of May\ncountry;note;amount\n${lines(2000, row)}`,
      'exports/b.csv': 'amount,country\r\n5,Oslo\r\n6,Oslo,too many',
      'exports/empty.csv': '',
    }
    return withProject(files, async (project) => {
      const result = await project.compare('sales.mjs', 'exports/*.csv', '--skip-bad-records', '4', ...small)
      expect(result.maps).to.be.above(20)
      expect(result.counters).to.deep.equal({ 'skipped records': 4 })
      expect(result.totals).to.include({ mapPairs: 1998, outputPairs: names.length })
    })
  })

  thoroughIt('for sorted values from JSON Lines, an array and indented values', () => {
    const visit = (index: number) => ({ visitor: pick(index), time: (index * 31) % 17, page: `/${index}` })
    const visits = Array.from({ length: 400 }, (_, index) => visit(index))
    const files = {
      'visits.mjs': recipe('job-recipes.md', 'visits'),
      'logs/array.json': JSON.stringify(visits, null, 1),
      'logs/indented.json': lines(400, (index) => JSON.stringify(visit(index + 400), null, 2)),
      'logs/lines.jsonl': lines(400, (index) => JSON.stringify(visit(index + 800))),
    }
    return withProject(files, async (project) => {
      const result = await project.compare('visits.mjs', 'logs', '--format', 'json', ...small)
      expect(result.totals).to.include({ inputRecords: 1200, outputPairs: names.length })
    })
  })

  thoroughIt('for a join, with options for files that have no header', () => {
    const files = {
      // The manual's jobs are JavaScript, so this one gets a type to show that TypeScript is bundled too.
      'join.ts': `${recipe('job-recipes.md', 'orders-with-names')}export type Amount = string`,
      'orders.csv': lines(900, (index) => `${index}:${index % 50}:-:${index}.5`),
      'customers.csv': lines(40, (index) => `${index}:-:${pick(index)}:-`),
    }
    return withProject(files, async (project) => {
      const layout = ['--separator', ':', '--columns', 'id,customer,name,amount']
      const result = await project.compare('join.ts', 'orders.csv', 'customers.csv', ...layout, ...small)
      expect(result.totals).to.include({ inputRecords: 940, outputPairs: 720 })
    })
  })

  thoroughIt('for Parquet that is divided between row groups, with columns from directories', () => {
    const files = {
      'years.mjs': recipe('job-input.md', 'orders-by-year'),
      'orders/year=2024/part-0.parquet': fixture('pages-v1.parquet'),
      'orders/year=2025/part-0.parquet': fixture('pages-v2.parquet'),
      'orders/year=2025/part-1.parquet': fixture('spark-legacy.parquet'),
      'orders/_SUCCESS': 'not data',
    }
    return withProject(files, async (project) => {
      const result = await project.compare('years.mjs', 'orders', '--split-bytes', '100', '--reducers', '1')
      expect(result.maps).to.be.above(3)
      expect(result.text).to.match(/^2024\t\d+\n2025\t\d+\n$/)
    })
  })

  thoroughIt('for files of several formats and encodings, compressed or not, with long ids', () => {
    const post = (index: number) => `{"author":131187024519043481${index % 10}}`
    const files = {
      'posts.mjs': recipe('job-input.md', 'posts-by-author'),
      'posts.csv': Buffer.from(`\ufeffauthor,text\n${lines(700, (index) => `${pick(index)},"a\nb"`)}`, 'utf16le'),
      'archive/1.jsonl.gz': gzipSync(lines(900, post)),
      'warehouse/author=Ann/0.parquet': fixture('duckdb.parquet'),
    }
    return withProject(files, async (project) => {
      const result = await project.compare('posts.mjs', 'posts.csv', 'archive/*.jsonl.gz', 'warehouse/', ...small)
      expect(result.text).to.include('1311870245190434817\t90\n').and.include('Ann\t')
    })
  })

  it('for sort, whose parts have ranges of keys, with lines that are not UTF-8', () => {
    const text = lines(3000, (index) => `${pick(index)} ${(index * 7919) % 3001}`)
    return withProject({ 'a.txt': text, 'b.txt': Buffer.from('M\xfcller\n', 'latin1') }, async (project) => {
      const { parts } = await project.compare('sort', 'a.txt', 'b.txt', '--split-bytes', '4000', '--reducers', '3')
      expect(parts.map((part) => part.length > 5000)).to.deep.equal([true, true, true])
    })
  })

  const builtIn = [
    [['grep', '👍",7\\d$'], 'a.csv:"👍",75\n'],
    [['count-by', 'name'], '𠮷田\t100\n'],
    [['index'], 'oslo\t["a.csv","b.csv"]\n'],
  ] as const
  for (const [words, line] of builtIn)
    thoroughIt(`for ${words[0]}`, () => {
      const table = `name,number\n${lines(300, (index) => `"${pick(index)}",${index}`)}`
      return withProject({ 'a.csv': table, 'b.csv': table }, async (project) => {
        const { text } = await project.compare(...words, '*.csv', '--split-bytes', '1000', '--reducers', '1')
        expect(text).to.include(line)
      })
    })

  thoroughIt('for a compressed file that is larger than a split may be', () => {
    const member = gzipSync(`${'x'.repeat(2 ** 20)}\nneedle\n`, { level: 0 })
    return withProject({ 'large.gz': Buffer.concat(Array(520).fill(member)) }, async (project) => {
      expect((await project.compare('grep', 'needle', 'large.gz')).totals.outputPairs).to.equal(520)
    })
  })

  thoroughIt('for aggregate, with the error that needs all of the input', () => {
    const sales = `country,amount\n${lines(1500, (index) => `${pick(index)},${1 + (index % 9)}.125`)}`
    return withProject({ 'sales.csv': sales }, async (project) => {
      const query = '--by country --sum amount --mean amount --top 3 --split-bytes 4000'.split(' ')
      const result = await project.compare('aggregate', 'sales.csv', ...query, '--decimal', '.')
      expect(result.totals.outputPairs).to.equal(3)
      const { code, error } = await project.run(['aggregate', 'sales.csv', ...query, ...project.flags()])
      expect(error).to.include('The column "amount" has the ambiguous number')
      expect(code).to.equal(1)
    })
  })

  it('for counters, parameters, the order of values, packages, and runs of several megabytes', () => {
    const job = jobModule(
      `keys: 'bytes',
      map({ text, key, offset }, { emit, counter, params }) {
        console.log('noise')
        counter('rows, all').add(1)
        counter('__proto__').add(0.5)
        emit(Uint8Array.of(255, text.length), { key, offset, at: new Date(offset), id: params.id, pad: pad(text) })
      },
      partition: (key, parts) => key[1] % parts,
      reduce(key, values, { counter, taskId }) {
        counter(taskId).add(1)
        return [...values].map(({ key, offset, at, id, pad }) => [key, offset, +at, id + 1n, pad.length]).join(' ')
      },
      format: (key, value) => Buffer.from(key).toString('hex') + ' ' + value + '\\n'`,
      "import pad from 'pad'",
    )
    const files = {
      'own.mjs': job,
      'node_modules/pad/package.json': '{ "main": "main.js", "module": "wrong.js" }',
      'node_modules/pad/main.js': `const { sep } = require('node:path')
        module.exports = (text) => (text + sep + typeof __dirname).repeat(4000)`,
      'node_modules/pad/wrong.js': "export default () => ''",
      'input.txt': lines(300, String),
      'more.gz': gzipSync(lines(300, String)),
    }
    return withProject(files, async (project) => {
      const words = ['--params', '{"id":1311870245190434817}', '--split-bytes', '500', '--reducers', '2']
      const result = await project.compare('own.mjs', 'input.txt', 'more.gz', ...words)
      expect(result.counters).to.include({ 'rows, all': 600, 'reduce-1': 2 })
      expect(result.text).to.include('input.txt,2,2,1311870245190434818,32000')
    })
  })

  it("for files and an output in one of Hadoop's file systems", () => {
    const text = lines(2000, (index) => `${pick(index)} word${'s'.repeat(index % 5)}`)
    const files = {
      'remote/logs/2024-01/a b.txt': text,
      'remote/logs/2024-02/deep/b.txt.gz': gzipSync(text),
      'remote/logs/2024-02/deep/other.log': 'unmatched',
      'remote/logs/2024-02/_temporary/c.txt': 'hidden',
      'remote/logs/2024-03/d.txt': 'unmatched',
      'near.txt': 'near',
    }
    return withProject(files, async (project) => {
      const inputs = (origin: string) => [`${origin}remote/logs/2024-{01..02}/**/*.txt*`, 'near.txt']
      const expected = await project.result('local', ['word-count', ...inputs(''), ...small])
      await mkdir(project.path('remote/counts'))
      const words = ['word-count', ...inputs('viewfs://test/'), ...small, ...project.flags()]
      const found = await project.result('viewfs://test/remote/counts', words, 'remote/counts')
      expect(found.same).to.deep.equal(expected.same)
      expect(found.same.totals.inputRecords).to.equal(4001)
      expect(await project.leftovers()).to.deep.equal([])
      const again = await project.run(['--out', 'viewfs://test/remote/counts', ...words])
      expect(again.error).to.include('viewfs://test/remote/counts exists').and.include('OUTPUT_EXISTS')
    })
  })
})
