/** Tests views and ranges as the input and the output of jobs, and jobs with an id, in a local store. */
import { existsSync } from 'node:fs'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { z } from 'zod'
import { fromItems, fromKv, type JobInput, type LocalStore, openLocal, toArray, toKv } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { inputViews, invoicesView } from '../../fixtures/jobs/invoices.js'
import { ledgerView } from '../../fixtures/jobs/ledger.js'
import { collect, failureOf, storedEntries } from '../../integration/views/support.js'
import { until } from '../../support/conditions.js'
import { jobs } from '../support/cluster.js'

describe('jobs over views', () => {
  let store: LocalStore
  let directory: string
  let tenant: string
  let tests = 0
  const open = async () => {
    store = await openLocal({ location: join(directory, 'data'), jobs, workers: 1, limits: { maxValueBytes: 8192 } })
  }
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    await open()
  })
  beforeEach(() => {
    tenant = `tést ${tests++}/`
  })
  after(() => store.close().then(() => rm(directory, { recursive: true })))

  const quick = { reducers: 2, maxAttempts: 1 }
  const read = async (input: JobInput, options = {}) => {
    const { output } = await store
      .mapReduce({ job: 'entries', input, output: toArray(), ...quick, ...options })
      .result()
    return Object.fromEntries(output.pairs)
  }

  it('refuse a range to read or to replace whose bound has the wrong type', async () => {
    const view = store.kv.view(tenant).withKeyParts()
    await view.put([new Date(1)], 1)
    const output = toKv(view, { mode: 'replace', lt: [0], allowEmpty: true })
    for (const run of [() => read(fromKv(view, { lt: [0] })), () => read(fromItems([]), { output })])
      expect((await failureOf(run())).message).to.include('have a Date as part 1, but `lt` has a number')
    expect(await view.count()).to.equal(1)
    expect(await read(fromKv(view, { lt: [new Date(0)] }))).to.deep.equal({})
  })

  for (const engine of ['threads', 'inline'] as const)
    it(`reads ranges of several views with their types (${engine})`, async () => {
      const events = store.kv.view(`${tenant}events/`, 'msgpack').withKeyParts<[Date, bigint]>()
      const notes = store.kv.view(`${tenant}notes/`, 'text')
      for (const day of [1, 2, 3, 4]) await events.put([new Date(day), 7n], [new Date(day), 2n ** 70n])
      await notes.put('ü', 'one\ntwo')
      for (const key of 'abc') await store.kv.put(`${tenant}raw/${key}`, key)
      const input = fromKv({
        raw: fromKv({ prefix: `${tenant}raw/`, gt: `${tenant}raw/b` }),
        notes,
        none: fromKv(notes, { gte: 'z', lt: 'a' }),
        events: fromKv(events, { gt: [new Date(1)], lte: [new Date(3)] }),
      })
      expect(await read(input, { engine })).to.deep.equal({
        raw: [[`${tenant}raw/c`, 'c']],
        notes: [['ü', 'one\ntwo']],
        events: [2, 3].map((day) => [
          [new Date(day), 7n],
          [new Date(day), 2n ** 70n],
        ]),
      })
    })

  it('gives aggregate one record for each stored value, and the decoded values of a view', async () => {
    const view = store.kv.view(tenant)
    for (const [at, value] of [[1, 2, 3], [], 'Ada', 5, null].entries()) await view.put(`${at}`, value)
    for (const input of [fromKv(view), fromKv({ prefix: tenant })])
      expect(Object.values(await read(input, { job: 'aggregate' }))).to.deep.equal([{ count: 5 }])
    const packed = store.kv.view(`packed ${tenant}`, 'msgpack').withKeyParts()
    for (const [at, value] of [{ total: 3 }, { total: '4.5' }, {}].entries()) await packed.put([at], value)
    const sums = await read(fromKv(packed), { job: 'aggregate', params: { sum: 'total' } })
    expect(Object.values(sums)).to.deep.equal([{ sum_total: 7.5 }])
  })

  it('names a value that the view cannot decode, or skips it', async () => {
    await store.kv.put(`${tenant}a`, '1')
    await store.kv.put(`${tenant}b`, '{')
    const input = fromKv(store.kv.view(tenant))
    expect((await failureOf(read(input))).message).to.match(/^"tést \d+\/b": .*cannot be decoded/)
    expect(await read(input, { skipBadRecords: 1 })).to.deep.equal({ all: [['a', 1]] })
  })

  it('refuses functions that the job does not declare, and views that differ from its declarations', async () => {
    const { orders, customers } = inputViews(store.kv, tenant)
    const plain = store.kv.view(`${tenant}plain/`)
    for (const [input, options, message] of [
      [fromKv(customers), {}, /custom codec.*`reads: \(kv\) => kv.view/],
      [fromKv({ orders }), { engine: 'inline' }, /schema.*`reads: \(kv\) => \(\{ orders/],
      [fromKv(plain), { output: toKv(ledgerView(store.kv), { mode: 'merge' }) }, /index "amount".*`writes:/],
      [fromKv({ orders, customers: plain }), { job: 'invoices' }, /as `customers`, but got a view \(json codec\)/],
      [
        fromKv(plain),
        { output: toKv(store.kv.view('out/').withSchema(z.int()).withInput(z.int()), { mode: 'merge' }) },
        /withInput/,
      ],
      [fromKv(orders), { job: 'sort' }, /would bypass the view/],
    ] as const) {
      const error = await failureOf(read(input, options))
      expect(error.message).to.match(message)
      expect(error.code).to.equal('INVALID_JOB')
    }
  })

  it('refuses inputs and outputs that cannot mean what they say', async () => {
    const view = store.kv.view(tenant)
    const start = (input: JobInput) => store.mapReduce({ job: 'entries', input, output: toKv(view, { mode: 'merge' }) })
    await using other = await openMemory()
    expect(() => toKv(view)).to.throw('`mode:')
    expect(() => toKv(store.kv.view(''), { mode: 'replace' })).to.throw('overlaps')
    expect(() => fromKv('v/' as never)).to.throw('a view, or a range such as `{ prefix }`, got "v/"')
    expect(() => fromKv({})).to.throw('a `prefix` or a bound')
    expect(() => fromKv({ one: view, two: fromKv(view, { gt: 'a' }) })).to.throw('`one` and `two` overlap')
    expect(() => fromKv({ one: fromKv(view, { snapshot: false }) })).to.throw('the outer fromKv')
    expect(() => start(fromKv(view, { gt: 'a' }))).to.throw('its own output')
    expect(() => start(fromKv(other.kv.view('a/')))).to.throw('another store')
  })

  describe('as the output', () => {
    /** Stores one order for each pair of an amount and an invoice number, and writes their invoices. */
    async function invoice(mode: 'merge' | 'replace', pairs: number[][], name = 'Ada') {
      const { orders, customers } = inputViews(store.kv, tenant)
      await orders.clear()
      await customers.put('7', name)
      await Promise.all(
        pairs.map(([cents, number], at) =>
          orders.put([new Date(at + 1), '7'], { cents: BigInt(cents!), number: number! }),
        ),
      )
      const output = toKv(invoicesView(store.kv, tenant), { mode, allowEmpty: true })
      return store.mapReduce({ job: 'invoices', input: fromKv({ orders, customers }), output, ...quick }).result()
    }
    const stored = async () =>
      (await collect(invoicesView(store.kv, tenant).indexes.number.scan())).map(
        ({ key, value }) => `${key} ${value.number}`,
      )
    afterEach(async () => expect(await store.kv.count({ prefix: 'quorate/job/view/' })).to.equal(0))

    it('merges a join into a view or replaces it, with its codec and indexes', async () => {
      expect(
        (
          await invoice('merge', [
            [10, 1],
            [20, 2],
          ])
        ).output,
      ).to.deep.equal({ kind: 'view', pairs: 2 })
      await invoice('merge', [
        [20, 3],
        [30, 2],
      ])
      expect(await stored()).to.deep.equal(['Ada,10 1', 'Ada,30 2', 'Ada,20 3'])
      await invoice('replace', [[30, 1]])
      const view = invoicesView(store.kv, tenant)
      expect(await collect(view.values())).to.deep.equal([{ number: 1, cents: 30n, currency: 'EUR', name: 'Ada' }])
      expect(await storedEntries(store.kv, view.prefix)).to.have.length(1)
      await invoice('replace', [])
      expect(await view.count()).to.equal(0)
    })

    it('lets keys in different transactions swap their unique index keys', async () => {
      const amounts = [...Array(600).keys()]
      await invoice(
        'replace',
        amounts.map((cents) => [cents, cents]),
      )
      await invoice(
        'replace',
        amounts.map((cents) => [cents, 599 - cents]),
      )
      expect(await stored()).to.deep.equal(amounts.map((number) => `Ada,${599 - number} ${number}`))
    })

    it('leaves the view unchanged if it cannot hold the output', async () => {
      await invoice('merge', [[10, 1]])
      const messageOf = async (job: Promise<unknown>) => (await failureOf(job)).message
      expect(
        await messageOf(
          invoice('replace', [
            [5, 2],
            [5, 3],
          ]),
        ),
      ).to.match(/more than once.*The view is unchanged/)
      expect(
        await messageOf(
          invoice('replace', [
            [5, 2],
            [6, 2],
          ]),
        ),
      ).to.match(/both have 2 .*unchanged/)
      expect(await messageOf(invoice('merge', [[5, 1]]))).to.match(/both have 1 .*unchanged/)
      expect(await messageOf(invoice('replace', [[5, 1]], 'A'.repeat(4090)))).to.match(/maxKeyBytes.*unchanged/)
      expect(await messageOf(invoice('replace', [[5, 1]], 'A'))).to.match(/does not match the schema/)
      const output = toKv(store.kv.view(`${tenant}invoices/`), { mode: 'replace' })
      expect((await failureOf(read(fromItems(['a']), { output }))).code).to.equal('INDEX_MISMATCH')
      expect(await stored()).to.deep.equal(['Ada,10 1'])
    })

    for (const interruption of ['cancel', 'close'])
      it(`finishes writing despite a ${interruption}, even without its input`, async () => {
        const words = [...Array(3000).keys()].map((at) => `${at}`.replace(/\d/g, (digit) => 'abcdefghij'[+digit]!))
        await store.kv.view(tenant).put('old', 1)
        await using changes = store.kv.watch({ key: `${tenant}old` })
        await changes.ready
        const output = toKv(store.kv.view(tenant), { mode: 'replace' })
        let job = store.mapReduce({ job: 'word-count', input: fromItems(words), output, ...quick })
        for await (const _ of changes) break
        if (interruption === 'cancel') await job.cancel()
        else {
          await store.close()
          expect((await failureOf(job.result())).code).to.equal('CLOSED')
          await open()
          job = store.job(job.jobId) as typeof job
        }
        expect((await job.result()).output.pairs).to.equal(3000)
        expect(await collect(store.kv.view(tenant).keys())).to.deep.equal(words.sort())
      })
  })

  describe('with an id', () => {
    const start = (options = {}) =>
      store.mapReduce({
        id: tenant,
        job: 'ledger',
        params: { folder: join(directory, tenant), gates: ['map-1'] },
        input: fromKv(store.kv.view(`${tenant}accounts/`)),
        output: toKv(ledgerView(store.kv, `${tenant}ledger/`), { mode: 'replace' }),
        splitBytes: 1,
        ...quick,
        ...options,
      })
    const deposit = (amount: number) =>
      Promise.all([...'abc'].map((key) => store.kv.put(`${tenant}accounts/${key}`, `${amount}`)))
    const blocked = () => until(() => existsSync(join(directory, tenant, 'started-map-1-1')))
    const unblock = () => writeFile(join(directory, tenant, 'gate-map-1'), '')
    const sum = async () => (await store.kv.view(`${tenant}ledger/`).get('sum'))?.value
    const listed = async () => (await store.jobs()).filter(({ jobId }) => jobId === tenant).map(({ state }) => state)
    beforeEach(() => deposit(1))

    it('attaches to the running job, refuses other work, and runs again afterwards', async () => {
      const handles = [start(), start(), store.job(tenant)]
      await blocked()
      await deposit(2)
      expect(await listed()).to.deep.equal(['running'])
      expect((await failureOf(start({ params: 1 }).result())).code).to.equal('JOB_ID_IN_USE')
      expect((await failureOf(start({ id: 'another' }).result())).code).to.equal('OUTPUT_EXISTS')
      await unblock()
      const [first, ...others] = await Promise.all(handles.map((job) => job.result()))
      expect(others).to.deep.equal([first, first])
      expect([first!.jobId, await sum()]).to.deep.equal([tenant, 3])
      await start().result()
      expect([await listed(), await sum()]).to.deep.equal([['succeeded'], 6])
    })

    it('sees later writes without a snapshot', async () => {
      const job = start({ input: fromKv(store.kv.view(`${tenant}accounts/`), { snapshot: false }) })
      await blocked()
      await deposit(2)
      await unblock()
      await job.result()
      expect(await sum()).to.equal(4)
    })

    it('starts over if a restart has lost its snapshot', async () => {
      start()
      await blocked()
      await deposit(2)
      await store.close()
      await unblock()
      await open()
      expect(await listed()).to.deep.equal(['waiting'])
      const { warnings, stats } = await start().result()
      expect(warnings.join()).to.match(/started over. The snapshot is lost/)
      expect([stats.inputRecords, await sum()]).to.deep.equal([3, 6])
    })

    it('is cancelled through any handle, and frees its id', async () => {
      const job = start()
      await blocked()
      await start().cancel()
      expect((await failureOf(job.result())).code).to.equal('JOB_CANCELLED')
      expect([await listed(), await sum()]).to.deep.equal([['cancelled'], undefined])
      expect((await failureOf(store.job('unknown').result())).code).to.equal('UNKNOWN_JOB')
    })
  })
})
