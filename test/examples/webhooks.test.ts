/** Tests examples/webhooks as a process that delivers to receivers on loopback, and its schedule on a manual clock. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { Queue } from 'quorate/queue'
import { openMemory } from 'quorate/testing'
import { startDeliveries } from '../../examples/webhooks/deliveries.js'
import { parseEndpoints, retryAfterMs } from '../../examples/webhooks/endpoints.js'
import { type Delivery, viewsOf } from '../../examples/webhooks/records.js'
import { killChild, spawnChild, watchOutput } from '../support/child.js'
import { until } from '../support/conditions.js'
import { freePorts } from '../support/directories.js'

const program = fileURLToPath(new URL('../../examples/webhooks/server.js', import.meta.url))
const sources = new URL('../../../examples/webhooks/', import.meta.url)
const dayMs = 86_400_000

type Reply = (response: ServerResponse) => unknown
const reply =
  (status: number, headers = {}): Reply =>
  (response) =>
    response.writeHead(status, headers).end()

/** The endpoints of all tenants. Each gives its `replies`, and then the status 204. */
async function openReceiver() {
  const requests: { tenant: string; id: string; body: string }[] = []
  const replies: Record<string, Reply[]> = {}
  const server = createServer(async (request, response) => {
    const tenant = request.url!.slice(1)
    requests.push({ tenant, id: `${request.headers['webhook-id']}`, body: await text(request) })
    const next = replies[tenant]?.shift() ?? reply(204)
    next(response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const urlOf = (tenant: string) => `http://127.0.0.1:${(server.address() as AddressInfo).port}/${tenant}`
  return {
    requests,
    replies,
    urlOf,
    endpoints: (...tenants: string[]) => tenants.map((tenant) => `${tenant}=${urlOf(tenant)}`).join(' '),
    idsOf: (tenant: string) => requests.filter((each) => each.tenant === tenant).map(({ id }) => id),
    close: () => server.close().closeAllConnections(),
  }
}

describe('the example webhook service', () => {
  let receiver: Awaited<ReturnType<typeof openReceiver>>
  beforeEach(async () => {
    receiver = await openReceiver()
  })
  afterEach(() => receiver.close())

  it('has all its queue code in at most 30 lines', async () => {
    const read = (file: string) => readFile(new URL(file, sources), 'utf8')
    expect((await read('deliveries.ts')).trimEnd().split('\n')).to.have.length.at.most(30)
    for (const file of await readdir(sources))
      expect((await read(file)).includes("'quorate/queue'"), file).to.equal(file === 'deliveries.ts')
  })

  it('reads Retry-After as seconds or a date, and refuses invalid endpoints', () => {
    const nowMs = Date.parse('2030-01-01T00:00:00Z')
    const dates = ['Tue, 01 Jan 2030 00:01:00 GMT', 'Mon, 01 Jan 2029 00:00:00 GMT']
    const delays = ['7', ...dates, '9'.repeat(400), null, '', '1.5', '-1', 'soon GMT'].map((each) =>
      retryAfterMs(each, nowMs),
    )
    expect(delays).to.deep.equal([7000, 60_000, 0, dayMs, 2000, 2000, 2000, 2000, 2000])
    for (const list of ['', 'a', 'a=file:///x', '{a}=http://127.0.0.1', 'a=http://127.0.0.1 a=http://127.0.0.1'])
      expect(() => parseEndpoints(list), list).to.throw('ENDPOINTS')
  })

  describe('as a process', () => {
    let directory: string
    let port: number
    let child: ChildProcess
    async function start() {
      const env = { QUORATE_DATA: join(directory, 'data'), PORT: `${port}`, ENDPOINTS: receiver.endpoints(...'abcdef') }
      child = spawnChild(process.execPath, [program], { env, stdio: ['ignore', 'pipe', 'ignore'] })
      await watchOutput(child.stdout!)(/serves on/)
    }
    beforeEach(async () => {
      directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
      port = (await freePorts(1))[0]!
      await start()
    })
    afterEach(async () => {
      await killChild(child)
      await rm(directory, { recursive: true, force: true })
    })

    const urlOf = (tenant: string, kind: string) => `http://127.0.0.1:${port}/tenants/${tenant}/${kind}`
    async function send(tenant: string, event: unknown): Promise<number> {
      const body = typeof event === 'string' ? event : JSON.stringify(event)
      const response = await fetch(urlOf(tenant, 'events'), { method: 'POST', body })
      await response.text()
      return response.status
    }
    /** Waits for the delivery of the event `last`, and resolves to all of the tenant as `ID:ATTEMPTS`. */
    async function recordsUpTo(tenant: string, last: string): Promise<string> {
      let deliveries: Delivery[] = []
      const hasLast = async () => {
        deliveries = ((await (await fetch(urlOf(tenant, 'deliveries'))).json()) as { deliveries: Delivery[] })
          .deliveries
        return deliveries.some(({ id }) => id === last)
      }
      await until(hasLast, () => receiver.requests, undefined, 50)
      return deliveries.map(({ id, attempts }) => `${id}:${attempts}`).join(' ')
    }

    it('delivers in order through refusals, failures and a kill, and records each delivery once', async () => {
      Object.assign(receiver.replies, {
        a: [reply(429, { 'retry-after': '1' }), reply(429, { 'retry-after': new Date().toUTCString() })],
        b: [reply(429)],
        c: [reply(204), reply(410)],
        d: [reply(500)],
        e: [reply(307, { location: receiver.urlOf('elsewhere') })],
        f: [reply(204), () => {}],
      })
      for (const id of 'zyx')
        for (const tenant of 'abcdef') expect(await send(tenant, { id, payload: [id] })).to.equal(202)
      const expected = { a: 'z:3 y:1 x:1', b: 'z:2 y:1 x:1', c: 'z:1 x:1', d: 'z:2 y:1 x:1', e: 'z:2 y:1 x:1' }
      for (const [tenant, records] of Object.entries(expected)) expect(await recordsUpTo(tenant, 'x')).to.equal(records)

      await until(() => receiver.idsOf('f').length === 2, 'the request that gets no response')
      await killChild(child)
      await start()
      expect(await recordsUpTo('f', 'x')).to.equal('z:1 y:2 x:1')
      const received = [...'abcdef', 'elsewhere'].map((tenant) => receiver.idsOf(tenant).join(''))
      expect(received).to.deep.equal(['zzzyx', 'zzyx', 'zyx', 'zzyx', 'zzyx', 'zyyx', ''])
      for (const { id, body } of receiver.requests) expect(body).to.equal(`["${id}"]`)
      expect(await killChild(child, 'SIGTERM')).to.equal(0)
    })

    it('accepts an event once, and refuses invalid events, URLs and unknown tenants', async () => {
      const event = { id: 'first', payload: null }
      expect(await Promise.all([send('a', event), send('a', event)])).to.deep.equal([202, 202])
      expect(await send('a', { ...event, payload: 1 })).to.equal(409)
      const withUrl = { id: 'url', payload: 1, url: receiver.urlOf('elsewhere') }
      for (const invalid of ['{', 'null', { id: 'empty' }, { id: '{a}', payload: 1 }, withUrl])
        expect(await send('a', invalid), JSON.stringify(invalid)).to.equal(400)
      for (const tenant of ['constructor', encodeURIComponent(withUrl.url)])
        expect(await send(tenant, event)).to.equal(404)
      expect(await send('a', { id: 'large', payload: 'x'.repeat(100_000) })).to.equal(413)
      await send('a', { id: 'last', payload: 1 })
      expect(await recordsUpTo('a', 'last')).to.equal('first:1 last:1')
      expect(receiver.requests).to.have.length(2)
    })
  })

  it('waits as Retry-After says, limits the rate, and writes a report each day', async () => {
    await using store = await openMemory()
    const { kv } = store
    const accept = await startDeliveries(kv, parseEndpoints(receiver.endpoints('a')))
    const queue = new Queue(kv, 'deliveries')
    expect((await queue.configuration()).perGroup?.rate).to.deep.equal({ max: 10, perMs: 1000 })
    receiver.replies['a'] = [reply(429, { 'retry-after': '120' })]
    await accept({ tenant: 'a', id: 'first', payload: 1 })
    await until(async () => (await queue.counts()).delayed === 1, 'the deferral')
    const { dueMs } = (await queue.page()).jobs[0]!
    expect(dueMs).to.equal(store.now() + 120_000)
    await store.advance(120_000)
    await until(async () => (await queue.count()) === 0, 'the delivery')

    const reports = viewsOf(kv, 'a').reports
    const before = await reports.count()
    for (const days of [1, 2]) {
      await store.advance(dayMs)
      await until(async () => (await reports.count()) === before + days, 'a report')
    }
    expect((await Array.fromAsync(reports.values())).at(-1)).to.include({ delivered: 1 })
  })
})
