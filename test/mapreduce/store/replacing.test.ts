/** Tests that a job which replaces a view either has the result that its author means, or leaves the view alone. */
import { expect } from 'chai'
import { fromKv, type JobOutput, toArray, toKv } from '../../../src/index.js'
import { defineJob } from '../../../src/mapreduce/index.js'
import { collect } from '../../integration/views/support.js'
import { failureOf } from '../../support/conditions.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

const map = 'map: ({ value }, { emit }) => emit(value.customer, value.total)'
const jobs = {
  length: `${map}, reduce: (key, values) => values.length`,
  'no-return': `${map}, reduce(key, values) { values.length }`,
  'returned-pair': `map: ({ value }) => [value.customer, 1], reduce: (key, values) => values.length`,
  validation: `${map}, reduce(key, values) { if (values.length > 5) throw new Error(key) }`,
  'json-key': `map: ({ value }, { emit }) => emit(JSON.stringify([value.customer]), 1), reduce: () => 1`,
  daily: `writes: (kv) => kv.view('x/').withKeyParts().withUniqueIndex('code', (code) => code), ${map},
    reduce: (key, values, { emit, params }) => emit([params.day, key], params.code)`,
}

describe('a job over orders', () => {
  let own: OwnJobs
  before(async () => {
    own = await openWithJobs(jobs)
    for (const total of [10, 20, 30]) {
      const order = {
        customer: 'ada',
        total,
        day: total < 30 ? 1 : null,
        at: `2026-03-01T08:${total}:00Z`,
      }
      await own.store.kv.view('orders/').put(`${total}`, order)
    }
  })
  after(() => own.close())
  const run = (job: string, output: JobOutput, params?: unknown) =>
    own.store
      .mapReduce({ job, params, input: fromKv(own.store.kv.view('orders/')), output, reducers: 1, maxAttempts: 1 })
      .result()
  const replace = { mode: 'replace' } as const

  for (const job of ['no-return', 'returned-pair'])
    it(`leaves the view unchanged if the slip "${job}" makes its result empty`, async () => {
      const view = own.store.kv.view(`${job}/`)
      await view.put('ada', 'good')
      expect(await failureOf(run(job, toKv(view, replace)))).to.match(/has no output.*allowEmpty/)
      expect((await view.get('ada'))?.value).to.equal('good')
    })

  it('runs a reduce without a result for its effects, if it replaces nothing', async () => {
    const { stats } = await run('no-return', toKv(own.store.kv.view('effects/'), { mode: 'merge' }))
    expect(stats).to.include({ inputRecords: 3, outputPairs: 0 })
  })

  it('runs a reduce that only validates, also with replace', async () => {
    const { stats } = await run('validation', toKv(own.store.kv.view('valid/'), replace))
    expect(stats).to.include({ inputRecords: 3, outputPairs: 0 })
  })

  it('refuses a definition whose functions are inherited', () => {
    const instance = Object.assign(Object.create({ map() {}, reduce() {} }), { name: 'inherited' })
    expect(() => defineJob(instance)).to.throw('plain object')
  })

  it('writes the columns of aggregate as the parts of a key', async () => {
    const view = own.store.kv.view('parts/').withKeyParts()
    await run('aggregate', toKv(view, replace), { by: ['customer', 'day'], sum: 'total' })
    expect(await collect(view.keys())).to.deep.equal([
      ['ada', ''],
      ['ada', 1],
    ])
    expect(await failureOf(run('json-key', toKv(view, replace)))).to.match(/looks like JSON.*JSON.parse/)
  })

  it('replaces one range, and keeps the rest and the indexes', async () => {
    const view = own.store.kv
      .view<string>('daily/')
      .withKeyParts()
      .withUniqueIndex('code', (code) => code)
    for (const day of [1, 2, 3]) await view.put([day, 'bob'], `code ${day}`)
    const write = (day: number, code: string) => run('daily', toKv(view, { ...replace, prefix: [2] }), { day, code })
    for (const day of [1, 3]) expect(await failureOf(write(day, 'new'))).to.match(/outside the range.*is unchanged/)
    expect(await failureOf(write(2, 'code 3'))).to.match(/unique index.*is unchanged/)
    expect((await write(2, 'code 2')).warnings).to.deep.equal([])
    for (const source of [view, view.indexes.code])
      expect((await collect(source.scan())).map(({ key }) => key.join())).to.deep.equal(['1,bob', '2,ada', '3,bob'])
    expect(() => toKv(view, { ...replace, prefix: undefined as never })).to.throw('is undefined')
    expect(() => toKv(view, { ...replace, gte: [2], lt: [1] })).to.throw('empty')
    expect(() => toKv(view, { ...replace, gte: [2], lt: undefined as never })).to.throw('is undefined')
    expect(() => Reflect.apply(toKv, null, [view, replace, { prefix: [2] }])).to.throw('in argument 3')
    expect(() => toKv(view, { mode: 'merge', prefix: [2] })).to.throw('replace')
  })

  it('refuses an output that would bypass the indexes of an enclosing or an enclosed view, before it writes', async () => {
    const { kv } = own.store
    const indexed = (prefix: string) => kv.view<number>(prefix).withIndex('count', (count) => count)
    await indexed('all/days/').put('1/old', 1)
    await indexed('some/a').put('old', 1)
    await kv.view('some/').put('old', 1)
    for (const [output, view] of [
      ['all/days/1/', 'all/days/'],
      ['some/', 'some/a'],
    ] as const) {
      expect(String(await failureOf(run('length', toKv(kv.view(output), replace))))).to.include(
        `index "count" of the view "${view}"`,
      )
      expect(await kv.view(output).get('old')).to.include({ value: 1 })
    }
    const raw = await failureOf(run('length', toKv({ prefix: 'all/days/raw/' })))
    expect(String(raw)).to.include('index "count" of the view "all/days/"')
    expect((await run('length', toKv(kv.view('all/'), { mode: 'merge' }))).warnings).to.deep.equal([])
  })

  it('deletes nothing from a view whose unique index is not built', async () => {
    const plain = own.store.kv.view<string>('unbuilt/').withKeyParts()
    await plain.put([1, 'bob'], 'old')
    const view = plain.withUniqueIndex('code', (code) => code)
    expect(await failureOf(run('daily', toKv(view, replace), { day: 2, code: 'new' }))).to.match(/has not been built/)
    expect(await collect(plain.values())).to.deep.equal(['old'])
  })

  it('refuses a condition that may mean something else', async () => {
    const outcomeOf = async (where: string) => `${await failureOf(run('aggregate', toArray(), { where }))}`
    for (const where of ["at>='2026-03-01 12:00:00'", "at<='2026-03-01'", 'total>"5"'])
      expect(await outcomeOf(where), where).to.include('remove the quotes')
    for (const where of ['customer=ada,bob', 'customer!=bob|ada', "customer=('ada', 'bob')", 'customer=a%'])
      expect(await outcomeOf(where), where).to.include('list')
    for (const where of ["at>='2026-03-01'", 'customer="ada,bob"', 'total>"15"'])
      expect(await outcomeOf(where), where).to.equal('undefined')
  })
})

describe('a join that replaces a view', () => {
  const sides = (key: string) =>
    `left: ({ value }) => value.total ? value.customer : undefined, right: ({ key, value }) => value.name ? ${key} : undefined`
  const joins = {
    right: [`${sides('key')}, join(order) { return order.total }`, /^undefined$/, 10],
    id: [`${sides('value._id')}, join: (order) => order.total`, /has no output/, 'good'],
    'no-return': [`${sides('key')}, join(order, customer) { order.name = customer.name }`, /has no output/, 'good'],
  } as const
  let own: OwnJobs
  before(async () => {
    own = await openWithJobs(
      Object.fromEntries(Object.entries(joins).map(([name, [text]]) => [name, text])),
      'defineJoin',
    )
    await own.store.kv.view('shop/').put('1', { customer: 'ada', total: 10 })
    await own.store.kv.view('shop/').put('ada', { name: 'Ada' })
  })
  after(() => own.close())

  for (const [job, [, failure, value]] of Object.entries(joins))
    it(`leaves the value ${value} with the definition "${job}"`, async () => {
      const view = own.store.kv.view(`${job}/`)
      await view.put('ada', 'good')
      const input = fromKv(own.store.kv.view('shop/'))
      const run = own.store.mapReduce({ job, input, output: toKv(view, { mode: 'replace' }) })
      expect(`${await failureOf(run.result())}`).to.match(failure)
      expect((await view.get('ada'))?.value).to.equal(value)
    })
})
