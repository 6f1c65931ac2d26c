/** Tests the lists of queue jobs behind the status page, and the gauges of running and paused queues. */
import { mkdtempSync, rmSync } from 'node:fs'
import { hostname, tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type LocalStore, openLocal } from '../../src/index.js'
import { Queue, type QueueWorker, UnrecoverableError } from '../../src/queue/index.js'
import { statusFetchHandler, statusHandler } from '../../src/status/index.js'
import type { ShownJobs } from '../../src/status/queue-jobs.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { textOf, withServer } from './support/http.js'
import { httpOf } from './support/views.js'

const authorize = () => true

describe('the jobs of a queue on the status page', () => {
  let location: string
  let store: LocalStore
  let worker: QueueWorker
  let startMs: number

  async function get(path: string, options: object = { authorize }) {
    const response = await statusFetchHandler(store, options)(new Request(`http://localhost${path}`))
    return { code: response.status, text: await response.text(), headers: response.headers }
  }
  const jobsOf = async (query: string): Promise<ShownJobs> => JSON.parse((await get(`/json?${query}`)).text)
  const idsOf = async (query: string) => (await jobsOf(query)).jobs.map(({ id }) => id)

  before(async () => {
    location = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    store = await openLocal({ location })
    startMs = Date.now()
    const bulk = new Queue(store.kv, 'bulk')
    await bulk.configure({ paused: true })
    await Promise.all(Array.from({ length: 120 }, (_, index) => bulk.add(index)))
    const mail = new Queue<string>(store.kv, 'mail')
    worker = mail.work(({ id }) => {
      if (id === 'dead') throw Object.assign(new UnrecoverableError('no such mailbox'), { detail: 'secret detail' })
      return id === 'done' ? 'secret result' : new Promise(() => {})
    })
    for (const id of ['dead', 'done']) await mail.result(await mail.add('secret data', { id })).catch(() => {})
    await mail.add('secret data', { id: 'hung', group: 'acme' })
    await until(async () => (await mail.counts()).running === 1)
    await mail.add('secret data', { id: 'next', group: 'acme' })
    await mail.add('secret data', { id: 'other', group: 'globex' })
    await mail.add('secret data', { id: 'later', delayMs: 3_600_000 })
  })
  after(async () => {
    await worker?.close({ timeoutMs: 0 })
    await store?.close()
    rmSync(location, { recursive: true })
  })

  it('are listed by state and by job group', async () => {
    expect(await idsOf('queue=mail&state=waiting')).to.have.members(['acme{}next', 'globex{}other'])
    expect(await idsOf('queue=mail&state=delayed&group=')).to.deep.equal(['later'])
    expect(await idsOf('queue=mail&state=waiting&group=acme')).to.deep.equal(['acme{}next'])
    expect(await idsOf('queue=mail&group=acme&token=1')).to.have.members(['acme{}hung', 'acme{}next'])
    expect(await jobsOf('queue=absent')).to.deep.equal({ jobs: [], next: null })
  })

  it('have the start time and the worker of a running job, and the error of a dead letter', async () => {
    const [running] = (await jobsOf('queue=mail&state=running')).jobs
    const worker = `local on ${hostname()}, pid ${process.pid}`
    expect(running).to.include({ id: 'acme{}hung', group: 'acme', state: 'running', attempts: 1, worker })
    expect(running!.startedMs).to.be.within(startMs, Date.now())
    const [failed] = (await jobsOf('queue=mail&state=failed')).jobs
    expect(failed).to.include({ id: 'dead', state: 'failed', error: 'no such mailbox' })
  })

  it('come in pages of 50', async () => {
    const pages = [await jobsOf('queue=bulk&state=waiting')]
    for (let cursor = pages[0]!.next; cursor !== null; cursor = pages.at(-1)!.next)
      pages.push(await jobsOf(`queue=bulk&state=waiting&limit=1000&${new URLSearchParams({ cursor })}`))
    expect(pages.map(({ jobs }) => jobs.length)).to.deep.equal([50, 50, 20])
    expect(new Set(pages.flatMap(({ jobs }) => jobs.map(({ id }) => id))).size).to.equal(120)
  })

  it('never show data, results or the details of errors', async () => {
    for (const path of ['/', '/json']) {
      const { text } = await get(`${path}?queue=mail`)
      for (const id of ['dead', 'done', 'hung', 'next', 'other', 'later']) expect(text).to.include(id)
      expect(text).to.not.include('secret')
    }
  })

  it('are hidden by default, and are in no open response', async () => {
    for (const [path, expected] of Object.entries({ '/': 403, '/json': 403, '/metrics': 200, '/ready': 200 })) {
      const { code, text } = await get(`${path}?queue=mail`, {})
      expect(code, path).to.equal(expected)
      expect(text).to.not.match(/acme|mailbox|secret/)
    }
    expect((await get('/?queue=mail&state=bad', {})).code).to.equal(403)
  })

  it('are refused with the cause if a parameter is invalid', async () => {
    for (const [query, cause] of [
      ['queue=', 'queue name'],
      ['queue=a/b', 'queue name'],
      ['queue=mail&queue=bulk', '`queue`'],
      ['queue=mail&state=<b>', '`state`'],
      ['queue=mail&group={a}', '`group`'],
      ['queue=mail&cursor=%ff', '`cursor`'],
    ] as const)
      for (const path of ['/', '/json']) {
        const { code, text, headers } = await get(`${path}?${query}`)
        expect([code, headers.get('content-type')], query).to.deep.equal([400, 'text/plain; charset=utf-8'])
        expect(text).to.include(cause)
      }
  })

  it('are served under a path, only for reading, and with the policy of the overview', async () => {
    await withServer(statusHandler(store, { path: '/q', authorize }), async (url) => {
      const [overview, list] = await Promise.all([fetch(`${url}/q`), fetch(`${url}/q?queue=mail&state=failed`)])
      expect(await overview.text()).to.include('href="?queue=mail&#38;state=failed"')
      expect(await list.text()).to.include('href="/q/json?queue=mail&#38;state=failed"')
      const policyOf = ({ headers }: Response) => headers.get('content-security-policy')
      expect(policyOf(list)).to.equal(policyOf(overview))
      expect((await textOf(`${url}/q?queue=mail`, { method: 'POST' })).code).to.equal(405)
    })
  })

  it('do not put a paused queue first, however long they have waited', async () => {
    const { queues } = JSON.parse((await get('/json')).text)
    expect(queues.map(({ name }: { name: string }) => name)).to.deep.equal(['mail', 'bulk'])
    expect((await get('/')).text).to.match(/bulk[^\n]*?\(paused\)/)
  })

  it('have gauges for the oldest running job and for a pause', async () => {
    const { text } = await get('/metrics', {})
    const gauge = (series: string) => Number(text.split(`\nquorate_queue_${series} `)[1]?.split('\n', 1)[0])
    expect([gauge('paused{queue="bulk"}'), gauge('paused{queue="mail"}')]).to.deep.equal([1, 0])
    expect(gauge('oldest_running_seconds{queue="bulk"}')).to.equal(0)
    expect(gauge('oldest_running_seconds{queue="mail"}')).to.be.within(0.001, (Date.now() - startMs) / 1000)
  })
})

describe('the jobs of a queue in a cluster that is down', () => {
  it('give status 503 by a deadline of their own', async () => {
    const cluster = await TestCluster.open(1)
    await using client = await cluster
      .openClient({ requestTimeoutMs: 3_600_000 })
      .finally(() => cluster.nodes.get('n1')!.close())
    await using _cluster = { [Symbol.asyncDispose]: () => cluster.close() }
    const response = await httpOf(client, '/?queue=mail')
    expect(response).to.deep.equal({ code: 503, text: 'The jobs could not be read within 5000 ms\n' })
  })
})
