/** Compares joins of random tables that have missing keys with those of DuckDB, which must be on the PATH. */
import { execFileSync } from 'node:child_process'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromFiles, fromKv, type JobInput, toArray } from '../../../src/index.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { failureOf } from '../../support/conditions.js'
import { sized } from '../../support/thorough.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

const kinds = ['inner', 'left', 'full']
const joinBy = (key: string, keep: string) => `input: 'auto', keep: '${keep}',
  left: ({ value }) => (value.id[0] === 'l' ? ${key} : undefined),
  right: ({ value }) => (value.id[0] === 'r' ? ${key} : undefined),
  join: (left, right) => (left?.id ?? '-') + (right?.id ?? '-')`

describe('a join with missing keys', () => {
  let own: OwnJobs
  before(async () => {
    const keys = {
      bare: 'value.k',
      flag: 'false',
      cross: "''",
      constant: "'all'",
      text: 'String(value.k)',
      number: 'Number(value.k)',
    }
    const others = Object.entries(keys).map(([name, key]) => [name, joinBy(key, 'left')])
    others.push(['null-side', joinBy('value.k', 'left').replaceAll('undefined', 'null')])
    others.push(['self', `${joinBy('value.k', 'left')}, left: ({ value }) => value.k, right: ({ value }) => value.id`])
    own = await openWithJobs(
      Object.fromEntries([...kinds.map((keep) => [keep, joinBy('value.k ?? null', keep)]), ...others]),
      'defineJoin',
    )
  })
  after(() => own.close())
  const run = async (job: string, input: JobInput) => {
    const { output, warnings } = await own.store.mapReduce({ job, input, output: toArray(), reducers: 2 }).result()
    return { rows: output.pairs.map(([, row]) => row).sort(), keys: output.pairs.map(([key]) => key), warnings }
  }
  const file = async (name: string, text?: string) => {
    if (text !== undefined) await writeFile(join(own.directory, name), text)
    return fromFiles(join(own.directory, name))
  }
  const duckdb = (sql: string) =>
    execFileSync('duckdb', ['-csv', '-noheader', '-c', sql], { cwd: own.directory, encoding: 'utf8' })

  for (const seed of sized([1], [1, 2, 3]))
    it(`equals that of DuckDB, for the tables of seed ${seed}`, async () => {
      const random = new SeededRandom(seed)
      const keys = [null, undefined, 'a', ...'abcdefghij']
      const rows = Array.from({ length: 50 }, (_, at) => ({
        id: `${'lr'[at % 2]}${at}`,
        k: keys[at < 6 ? at >> 1 : random.integer(0, keys.length - 1)],
      }))
      const view = own.store.kv.view(`${seed}/`)
      await Promise.all(rows.map((row) => view.put(row.id, row)))
      const json = await file('t.jsonl', rows.map((row) => JSON.stringify(row)).join('\n'))
      duckdb(
        "copy (from 't.jsonl') to 't.parquet'; copy (from 't.jsonl') to 't.csv'; copy (from 't.csv') to 'mysql.csv' (nullstr '\\N')",
      )
      const inputs = {
        't.jsonl': [json, fromKv(view), await file('t.parquet')],
        't.csv': [await file('t.csv'), await file('mysql.csv')],
      }
      for (const [table, forms] of Object.entries(inputs))
        for (const keep of kinds) {
          const side = (name: string) => `(from '${table}' where id like '${name}%') ${name}`
          const expected = duckdb(
            `select ifnull(l.id, '-') || ifnull(r.id, '-') from ${side('l')} ${keep} join ${side('r')} on l.k = r.k`,
          )
          for (const [form, input] of forms.entries())
            expect((await run(keep, input)).rows, `${table} ${keep} ${form}`).to.deep.equal(
              expected.trim().split(/\s+/).sort(),
            )
        }
    })

  const messageOf = async (job: string, input: JobInput) => ((await failureOf(run(job, input))) as Error).message

  it('keeps a record whose key is null or NaN, and refuses to lose one whose key is undefined', async () => {
    const input = await file('absent.jsonl', '{"id":"l"}\n{"id":"r"}')
    for (const job of ['left', 'number'])
      expect(await run(job, input)).to.deep.equal({ rows: ['l-'], keys: [''], warnings: [] })
    expect(await messageOf('bare', input)).to.match(/absent\.jsonl:1: .*would lose this record.*\?\? null/)
  })

  it('names the results that a side may have', async () => {
    expect(await messageOf('flag', await file('flag.csv', 'id,k\nl,1\n'))).to.match(
      /flag\.csv:2: .*must return a string.*got false/,
    )
  })

  it('refuses to match records by the text of a missing value', async () => {
    const absent = await file('text.jsonl', '{"id":"l"}\n{"id":"r"}')
    expect(await messageOf('text', absent)).to.match(/^key "undefined": .*looks like a missing value/)
    const empty = await file('empty.jsonl', '{"id":"l","k":""}\n{"id":"r","k":""}')
    expect(await messageOf('left', empty)).to.match(/^key "": .*looks like a missing value/)
    const unmatched = await file('unmatched.jsonl', '{"id":"l","k":"null"}\n{"id":"r","k":"a"}')
    expect((await run('left', unmatched)).rows).to.deep.equal(['l-'])
  })

  it('refuses a side that returns null for the records of the other, unless it joins a table with itself', async () => {
    expect(await messageOf('null-side', await file('sides.csv', 'id,k\nl,1\nr,1\n'))).to.match(
      /sides\.csv" on both sides/,
    )
    expect((await run('self', await file('self.csv', 'id,k\nl,\nr,l\n'))).rows).to.deep.equal(['l-', 'rl'])
  })

  it('does not mistake the constant key of a cross join for an empty cell', async () => {
    const input = await file('cross.csv', 'id,k\nl,\nr,1\n')
    expect((await run('constant', input)).rows).to.deep.equal(['lr'])
    expect(await messageOf('cross', input)).to.match(/^key "": .*looks like a missing value/)
  })

  it('passes on a record that has NaN in another field', async () => {
    const view = own.store.kv.view('nan/', 'msgpack')
    for (const id of ['l', 'r']) await view.put(id, { id, k: 'a', ratio: Number.NaN })
    expect((await run('inner', fromKv(view))).rows).to.deep.equal(['lr'])
  })
})
