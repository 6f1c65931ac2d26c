/** Tests what the status handlers report about totals, and what that costs in a store that has many. */
import { expect } from 'chai'
import { fromLatin1 } from '../../src/base/bytes.js'
import { type LocalStore, openLocal } from '../../src/index.js'
import { statusFetchHandler } from '../../src/status/index.js'
import { totalsMetrics } from '../../src/status/metrics.js'
import { TotalsCounter } from '../../src/status/totals.js'
import { type MemoryStore, openMemory } from '../../src/testing/index.js'
import { parseTotalsRecord, type TotalsRecord, totalsRootOf } from '../../src/view/stored-totals.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

type AnyStore = Pick<LocalStore | MemoryStore, 'kv' | 'totals'>

const declare = (store: AnyStore, view: string) =>
  store.totals(store.kv.view<number>(view), 'sum', (n) => ['all', { n }])
const seriesOf = (scrape: string) => scrape.match(/^quorate_totals.*/gm)

async function stop(store: AnyStore, view: string): Promise<void> {
  await using totals = await declare(store, view)
  await store.kv.put(`${view}bad`, '0.5')
  expect(await failureOf(totals.get('all'))).to.include({ code: 'TOTALS_STOPPED' })
}

/** Creates totals that no process maintains, and changes their record. */
async function abandon(store: AnyStore, view: string, fields: Partial<TotalsRecord> = {}): Promise<void> {
  await (await declare(store, view)).close()
  const key = fromLatin1(totalsRootOf(view, 'sum'))
  await store.kv.put(key, JSON.stringify({ ...parseTotalsRecord(await store.kv.get(key)), ...fields }))
}

describe('the status of totals', () => {
  it('is on the page and in its JSON, while the metrics name no view', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      await abandon(store, 'acme/behind/')
      for (const key of 'abc') await store.kv.put(`acme/behind/${key}`, '1')
      await abandon(store, 'acme/building/', { served: null, phase: 'scanning' })
      await abandon(store, 'acme/foreign/', { cursor: 'of another store' })
      await stop(store, 'acme/stopped/')
      const handler = statusFetchHandler(store, { authorize: () => true })
      const get = async (path: string) => (await handler(new Request(`http://localhost${path}`))).text()
      await until(async () => (await get('/metrics')).includes('\nquorate_totals_readable 1'))

      const scrape = await get('/metrics')
      expect(scrape).to.not.include('acme')
      expect(seriesOf(scrape)).to.deep.equal([
        'quorate_totals_readable 1',
        'quorate_totals{state="building"} 1',
        'quorate_totals{state="ready"} 2',
        'quorate_totals{state="stopped"} 1',
        'quorate_totals_max_lag_writes 3',
        'quorate_totals_beyond_history 1',
      ])
      const { totals } = JSON.parse(await get('/json'))
      const common = { name: 'sum', values: 0, failedValues: 0 }
      expect(totals).to.deep.equal([
        { ...common, view: 'acme/stopped/', state: 'stopped', values: 1, failedValues: 1, lag: 0 },
        { ...common, view: 'acme/building/', state: 'building', lag: null },
        { ...common, view: 'acme/behind/', state: 'ready', lag: 3 },
        { ...common, view: 'acme/foreign/', state: 'ready', lag: null },
      ])
      expect(await get('/'))
        .to.include('<td class="bad">stopped</td>')
        .and.include('<td>beyond the history</td>')
    }))

  it('measures a limited number of lags at a time, yet finds every lag and every stop', async () => {
    await using store = await openMemory()
    for (let tenant = 100; tenant < 220; tenant++) await abandon(store, `${tenant}/`)
    await store.kv.put('218/a', '1')
    await stop(store, '219/')
    const counter = new TotalsCounter(store.kv)
    const watch = store.kv.watch.bind(store.kv)
    let [watches, isFailing] = [0, false]
    store.kv.watch = (options) => {
      watches++
      if (isFailing) throw new Error('No watch opens')
      return watch(options)
    }
    const next = async () => {
      await store.advance(120_000)
      watches = 0
      const [report] = await Promise.all([counter.read(), counter.read()])
      expect([watches, report.totals.length, report.moreTotals]).to.deep.equal([50, 20, 100])
      expect(report.totals[0]).to.include({ view: '219/', state: 'stopped' })
      return report.totalsSummary!.maxLag
    }
    expect([await next(), await next(), await next()]).to.deep.equal([0, 0, 1])
    await store.kv.put('218/b', '1')
    expect(await next(), 'a lag is measured again without waiting for its turn').to.equal(2)
    isFailing = true
    expect(await next()).to.equal(2)
  })

  it('says that it is unreadable instead of reporting no totals', async () => {
    await using store = await openMemory()
    await store.kv.put(fromLatin1(totalsRootOf('orders/', 'sum')), 'junk')
    const report = await new TotalsCounter(store.kv).read()
    expect(report.totalsFailure).to.include('reserved for the state of totals')
    expect(seriesOf(totalsMetrics(report))).to.deep.equal(['quorate_totals_readable 0'])
  })
})
