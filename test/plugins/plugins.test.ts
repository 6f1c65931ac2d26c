/**
 * Tests the plug-ins for Keyv, express-session and node-cron on three real processes, one of which is killed midway.
 */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect } from 'chai'
import session from 'express-session'
import Keyv from 'keyv'
import { createTask, type TaskContext } from 'node-cron'
import type { Node } from '../../src/index.js'
import { cronCoordinator } from '../../src/plugins/cron.js'
import { KeyvStore } from '../../src/plugins/keyv.js'
import { sessionStore } from '../../src/plugins/session.js'
import { ProcessCluster } from '../processes/support/process-cluster.js'
import { failureOf, until } from '../support/conditions.js'

interface Visit extends session.SessionData {
  visits?: number
}

/** A small application with sessions. The path of each request selects the action. */
function application(node: Node) {
  const middleware = session({
    store: sessionStore(session, node.kv),
    secret: 'of the test',
    resave: false,
    saveUninitialized: false,
    cookie: { maxAge: 60_000 },
  })
  const answer = (request: IncomingMessage & { session: session.Session & Visit }, response: ServerResponse) => {
    const end = (error?: unknown) =>
      response.end(error === undefined || error === null ? `${request.session?.visits}` : `${error}`)
    if (request.url === '/leave') request.session.destroy(end)
    else if (request.url === '/login') request.session.regenerate(end)
    else {
      if (request.url === '/visit') request.session.visits = (request.session.visits ?? 0) + 1
      end()
    }
  }
  return createServer((request, response) =>
    middleware(request as never, response as never, (error?: unknown) =>
      error === undefined ? answer(request as never, response) : response.writeHead(500).end(`${error}`),
    ),
  )
}

describe('plugins', () => {
  let cluster: ProcessCluster
  let [one, other]: Node[] = []

  before(async () => {
    cluster = await ProcessCluster.open({ size: 3, groups: 2, seed: 1, proxied: false })
    ;[one, other] = [await cluster.client(), await cluster.client()]
  })
  after(() => cluster?.close())

  it('Keyv stores values by namespace and with a TTL', async () => {
    const [cache, same] = [one!, other!].map(
      (node) => new Keyv({ store: new KeyvStore(node.kv), namespace: 'pages' }),
    ) as [Keyv, Keyv]
    const beside = new Keyv({ store: new KeyvStore(one!.kv), namespace: 'pages 2' })
    const value = { text: 'é', list: [1, null], bytes: Buffer.from('b') }
    expect(await cache.set('a', value)).to.equal(true)
    expect(await same.get('a')).to.deep.equal(value)
    expect(await same.get('nothing')).to.equal(undefined)
    await cache.set('brief', 1, 1)
    await cache.setMany([
      { key: 'b', value: 2 },
      { key: 'c', value: 3, ttl: 60_000 },
    ])
    await beside.set('a', 'beside')
    expect(await same.get(['b', 'nothing', 'c'])).to.deep.equal([2, undefined, 3])
    await until(async () => !(await same.has('brief')))
    expect(await one!.kv.ttlMs('keyv/pages::c')).to.be.within(1, 60_000)
    const entries = []
    for await (const entry of cache.iterator()) entries.push(entry)
    expect(entries).to.deep.equal([
      ['a', value],
      ['b', 2],
      ['c', 3],
    ])
    expect([await cache.delete('a'), await cache.delete('a'), await cache.delete(['b', 'a'])]).to.deep.equal([
      true,
      false,
      [true, false],
    ])
    await cache.clear()
    expect([await same.get('c'), await beside.get('a')]).to.deep.equal([undefined, 'beside'])
    expect(await failureOf(cache.set('k'.repeat(5000), 1))).to.include({ code: 'KEY_TOO_LARGE' })
  })

  it('sessions are visible in every process, and survive a killed node', async () => {
    const servers = [one!, other!].map(application)
    await Promise.all(servers.map((server) => new Promise<void>((done) => server.listen(0, '127.0.0.1', done))))
    let cookie = ''
    const ask = async (at: number, path: string) => {
      const { port } = servers[at]!.address() as AddressInfo
      const response = await fetch(`http://127.0.0.1:${port}${path}`, { headers: { cookie } })
      cookie = response.headers.get('set-cookie')?.split(';')[0] ?? cookie
      return response.text()
    }
    try {
      expect(await ask(0, '/visit')).to.equal('1')
      const first = cookie
      expect(await ask(1, '/visit')).to.equal('2')
      const store = sessionStore(session, one!.kv)
      const id = Object.keys(await new Promise<object>((done) => store.all!((_, all) => done(all!))))[0]!
      // A request that changes nothing extends the session and keeps its data.
      const { revision } = (await one!.kv.get(`sessions/${id}`))!
      expect(await ask(0, '/look')).to.equal('2')
      expect((await one!.kv.get(`sessions/${id}`))!.revision).to.be.greaterThan(revision)
      expect(await one!.kv.ttlMs(`sessions/${id}`)).to.be.within(50_000, 60_000)

      await cluster.nodes[0]!.kill()
      expect(await ask(1, '/visit')).to.equal('3')
      await ask(0, '/login')
      expect(cookie).not.to.equal(first)
      expect(await ask(1, '/visit')).to.equal('1')
      await ask(0, '/leave')
      expect(await ask(1, '/look')).to.equal('undefined')
      expect(await new Promise((done) => store.length!((_, length) => done(length)))).to.equal(0)
    } finally {
      for (const server of servers) server.closeAllConnections()
      await Promise.all(servers.map((server) => new Promise((done) => server.close(done))))
    }
  })

  it('each occurrence of a schedule runs in one process', async () => {
    const ran: string[] = []
    const skipped: string[] = []
    const tasks = [one!, other!].map((node) => {
      const task = createTask('* * * * * *', () => {}, {
        name: 'report',
        distributed: true,
        runCoordinator: cronCoordinator(node.kv),
      })
      const note = (list: string[]) => (context: TaskContext) => void list.push(context.date.toISOString())
      task.on('execution:finished', note(ran))
      task.on('execution:skipped', note(skipped))
      return task
    })
    for (const task of tasks) await task.start()
    // Count the occurrences that both processes saw, because a slow process may miss one.
    await until(() => ran.filter((time) => skipped.includes(time)).length >= 2)
    for (const task of tasks) await task.destroy()
    expect(new Set(ran).size).to.equal(ran.length)
  })
})
