/** Tests `shutdown({ server })` with real servers and clients. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, get, type IncomingMessage, type RequestListener, type ServerResponse } from 'node:http'
import * as http2 from 'node:http2'
import * as https from 'node:https'
import { type AddressInfo, connect, createServer as createTcpServer, type Server, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { buffer, text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import * as tls from 'node:tls'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { type LocalStore, openLocal } from '../../src/index.js'
import { ServerDrain } from '../../src/node/close-server.js'
import { Queue } from '../../src/queue/index.js'
import { failureOf, until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'

const host = '127.0.0.1'
const post = 'POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n'
/** Longer than a shutdown leaves a connection without a request open. */
const slowMs = 1300

/** A shared key takes the place of a certificate. */
const psk = Buffer.alloc(32, 7)
const cipher = { ciphers: 'ECDHE-PSK-CHACHA20-POLY1305', maxVersion: 'TLSv1.2' } as const
const serverTls = { ...cipher, pskCallback: () => psk }
const clientTls = { ...cipher, pskCallback: () => ({ psk, identity: 'shop' }), checkServerIdentity: () => undefined }

async function listen(server: Server): Promise<number> {
  await once(server.listen(0, host), 'listening')
  return (server.address() as AddressInfo).port
}

const responsesIn = (received: string): number => received.split('HTTP/1.1 200').length - 1

describe('a shutdown with a server', () => {
  let directory: string
  let store: LocalStore
  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    store = await openLocal({ location: join(directory, 'data') })
  })
  afterEach(async () => {
    await store.close()
    rmSync(directory, { recursive: true })
  })

  const write = () => store.kv.increment('orders', 1).then(() => 'stored', String)
  const storeOrder: RequestListener = async (_request, response) => void response.end(await write())

  /** Resolves to a connection that has had a response, and stays open. */
  async function idleConnection(port: number): Promise<Socket> {
    const socket = connect(port, host)
    socket.write(post)
    await once(socket, 'data')
    return socket.pause()
  }

  it('sends all of a response that was ended before, to a client that reads late', async () => {
    const size = 32_000_000
    const server = createServer((_request, response) => response.end(Buffer.alloc(size)))
    const [response] = await once(get({ host, port: await listen(server) }), 'response')
    const stopping = store.shutdown({ server })
    await sleep(slowMs)
    expect((await buffer(response)).length).to.equal(size)
    expect(await stopping).to.deep.equal({ finished: true })
  })

  it('responds to requests that have not been read yet, and tells their clients to disconnect', async () => {
    const server = createServer(async (request, response) => {
      if (isStopping) await until(() => !server.listening)
      storeOrder(request, response)
    })
    let isStopping = false
    const port = await listen(server)
    const sockets = await Promise.all(Array.from({ length: 5 }, () => idleConnection(port)))
    for (const socket of sockets) socket.write(post)
    isStopping = true
    expect(await store.shutdown({ server })).to.deep.equal({ finished: true })
    for (const socket of sockets) expect(await text(socket)).to.match(/Connection: close.*stored$/s)
  })

  it('responds to connections that have not been accepted yet', async () => {
    const server = createServer(storeOrder)
    const port = await listen(server)
    const sockets = Array.from({ length: 30 }, () => connect(port, host))
    for (const socket of sockets) socket.write(post)
    const received = Promise.all(sockets.map((socket) => text(socket)))
    expect(await store.shutdown({ server })).to.deep.equal({ finished: true })
    expect(responsesIn((await received).join())).to.equal(30)
  })

  it('responds to every pipelined request, also if the handler responds at once', async () => {
    const server = createServer((_request, response) => response.end())
    const socket = await idleConnection(await listen(server))
    const stopping = store.shutdown({ server, drainMs: 100 })
    socket.write(post.repeat(4))
    expect(responsesIn(await text(socket))).to.equal(4)
    expect(await stopping).to.deep.equal({ finished: true })
  })

  for (const isAnnounced of [false, true])
    it(`${isAnnounced ? 'reports' : 'serves'} a request behind a response that ${isAnnounced ? 'has announced' : 'was to announce'} the end of its connection`, async () => {
      const server = createServer()
      const socket = connect(await listen(server), host)
      const request = async (): Promise<ServerResponse> => {
        socket.write(post)
        return (await once(server, 'request'))[1]
      }
      const first = await request()
      const stopping = store.shutdown({ server })
      await until(() => first.hasHeader('connection'))
      if (isAnnounced) first.flushHeaders()
      const second = await request()
      for (const response of [second, first]) response.end()
      expect(responsesIn(await text(socket))).to.equal(isAnnounced ? 1 : 2)
      expect(await stopping).to.deep.equal(
        isAnnounced ? { finished: false, unconfirmedRequests: 1 } : { finished: true },
      )
    })

  it('does not wait for idle connections, even if they are older than the store', async () => {
    const server = createServer({ keepAliveTimeout: 600_000 }, (_request, response) => response.end())
    const port = await listen(server)
    const sockets = [await idleConnection(port), connect(port, host)]
    await once(server, 'connection')
    const later = await openLocal({ location: join(directory, 'later') })
    expect(await later.shutdown({ server })).to.deep.equal({ finished: true })
    await Promise.all(sockets.map((socket) => text(socket)))
  })

  it('neither awaits nor closes an upgraded connection', async () => {
    const server = createServer(storeOrder).on('upgrade', (_request, socket) => socket.pipe(socket))
    const socket = await idleConnection(await listen(server))
    socket.write('GET / HTTP/1.1\r\nHost: shop\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n')
    await once(server, 'upgrade')
    expect(await store.shutdown({ server })).to.deep.equal({ finished: true })
    expect(await text(socket.end('echo'))).to.equal('echo')
  })

  it('keeps workers running for requests that await jobs, and closes them afterwards', async () => {
    const queue = new Queue<null, string>(store.kv, 'thumbnails', { keepResultMs: 60_000 })
    const work = () => queue.work(() => 'done')
    const server = createServer(async (request, response) => {
      response.flushHeaders()
      await until(() => !server.listening)
      if (request.url === '/late') work()
      for (let count = 0; count < 10; count++)
        await queue.result(await queue.add(null)).catch(() => response.write('!'))
      response.end('done')
    })
    work()
    const port = await listen(server)
    const responses = await Promise.all(['/', '/late'].map((path) => fetch(`http://${host}:${port}${path}`)))
    expect(await store.shutdown({ server })).to.deep.equal({ finished: true })
    for (const response of responses) expect(await response.text()).to.equal('done')
  })

  it('ends the watch of a running request only after the jobs that were running, and then every later watch', async () => {
    const queue = new Queue(store.kv, 'waiting')
    const [started, event] = [Promise.withResolvers<void>(), Promise.withResolvers<unknown>()]
    await queue.add(null)
    queue.work(async () => {
      await using watch = store.kv.watch({ key: 'go' })
      await watch.ready.then(started.resolve)
      event.resolve((await watch[Symbol.asyncIterator]().next()).value)
    })
    const server = createServer(async (_request, response) => {
      response.flushHeaders()
      for (let count = 0; count < 3; count++) for await (const _ of store.kv.watch({ prefix: 'quiet/' }));
      response.end(await write())
    })
    const [response] = await Promise.all([fetch(`http://${host}:${await listen(server)}`), started.promise])
    const stopping = store.shutdown({ server })
    await until(() => !server.listening)
    await sleep(50)
    await store.kv.put('go', 'now')
    expect(await event.promise).to.include({ type: 'put' })
    expect([await response.text(), await stopping]).to.deep.equal(['stored', { finished: true }])
  })

  describe('whose client has left', () => {
    async function abandonedRequest() {
      const server = createServer()
      const request = get({ host, port: await listen(server) }).on('error', () => {})
      const [, response] = (await once(server, 'request')) as [IncomingMessage, ServerResponse]
      request.destroy()
      await once(response, 'close')
      return { server, response }
    }

    it('waits for the handler to end its response', async () => {
      const { server, response } = await abandonedRequest()
      const stopping = store.shutdown({ server })
      await sleep(slowMs)
      expect(await write()).to.equal('stored')
      response.end()
      expect(await stopping).to.deep.equal({ finished: true })
    })

    it('reports a handler that has not ended its response', async () => {
      const { server, response } = await abandonedRequest()
      expect(await store.shutdown({ server, timeoutMs: 300 })).to.deep.equal({
        finished: false,
        unconfirmedRequests: 1,
        waitingFor: ['requests of the server'],
      })
      response.end()
    })

    it('stops waiting ten seconds after the client has left', async () => {
      const { server, response } = await abandonedRequest()
      const runtime = { ...systemRuntime, nowMs: () => systemRuntime.nowMs() + 10_000 }
      expect(await new ServerDrain(server, runtime).close(new AbortController().signal)).to.equal(1)
      response.end()
    })

    it('reports a cancelled stream of HTTP/2, whose handler it cannot see', async () => {
      const server = http2.createServer()
      const client = http2.connect(`http://${host}:${await listen(server)}`)
      const request = client.request()
      const [stream] = await once(server, 'stream')
      request.close(http2.constants.NGHTTP2_CANCEL)
      await once(stream, 'close')
      expect(await store.shutdown({ server, timeoutMs: 300 })).to.deep.equal({
        finished: false,
        unconfirmedRequests: 1,
        waitingFor: ['requests of the server'],
      })
      expect(stream.aborted).to.equal(true)
    })
  })

  it('lets slow requests of HTTPS and HTTP/2 finish, and closes sessions without a request', async () => {
    const slow = async (_request: unknown, response: { end(body: string): unknown }) => {
      await sleep(slowMs)
      response.end(await write())
    }
    const overTls = (port: number) => {
      const socket = tls.connect({ host, port, ...clientTls })
      socket.write(post)
      return text(socket)
    }
    const overHttp2 = (scheme: string) => async (port: number) => {
      const [used, unused] = [0, 1].map(() => http2.connect(`${scheme}://${host}:${port}`, clientTls))
      const [body] = await Promise.all([text(used!.request()), once(used!, 'close'), once(unused!, 'close')])
      return body
    }
    const mixed = () => http2.createSecureServer({ ...serverTls, allowHTTP1: true }, slow)
    const trials = [
      [https.createServer(serverTls, slow), overTls],
      [mixed(), overTls],
      [mixed(), overHttp2('https')],
      [http2.createServer(slow), overHttp2('http')],
    ] as const
    // Each drain must outlast its own request, so no shared store may hide that one ends early.
    await Promise.all(
      trials.map(async ([server, send]) => {
        const body = send(await listen(server))
        const [, response] = await once(server, 'request')
        expect(await new ServerDrain(server, systemRuntime).close(new AbortController().signal)).to.equal(0)
        expect(response.writableEnded).to.equal(true)
        expect(await body).to.match(/stored$/)
      }),
    )
  })

  for (const resumes of [true, false])
    it(`${resumes ? 'awaits' : 'reports'} a client of HTTP/2 whose response is still in the operating system`, async () => {
      const server = http2.createServer()
      const socket = connect(await listen(server), host)
      const proxy = createTcpServer()
      const client = http2.connect(`http://${host}:${await listen(proxy)}`)
      const [received] = (await once(proxy, 'connection')) as [Socket]
      proxy.close()
      // The client's last frames may follow the server's end.
      received.pipe(socket).on('error', () => {})
      const body = text(client.request())
      const [stream] = await once(server, 'stream')
      stream.respond()
      await once(stream.end('receipt').resume(), 'close')
      const stopping = store.shutdown({ server, timeoutMs: resumes ? 20_000 : 300 })
      const early = await Promise.race([stopping, sleep(slowMs, 'waiting')])
      socket.pipe(received)
      expect(await body).to.equal('receipt')
      expect(early).to.deep.equal(resumes ? 'waiting' : { finished: false, unconfirmedRequests: 1 })
      expect((await stopping).finished).to.equal(resumes)
    })

  it('cuts a stream of HTTP/2 at the deadline', async () => {
    const server = http2.createServer(() => {})
    const client = http2.connect(`http://${host}:${await listen(server)}`)
    const closed = once(client.request().resume(), 'close')
    await once(server, 'request')
    expect(await store.shutdown({ server, timeoutMs: 100 })).to.deep.equal({
      finished: false,
      waitingFor: ['requests of the server'],
    })
    await closed
  })

  it('includes a server with the same port and handler, as Fastify creates for `localhost`', async function () {
    if (process.platform !== 'linux') notRun(this, 'it needs a second loopback address')
    const size = 32_000_000
    const handler: RequestListener = (_request, response) => response.end(Buffer.alloc(size))
    const [server, twin] = [createServer(handler), createServer(handler)]
    const port = await listen(server.on('close', () => twin.close()))
    await once(twin.listen(port, '127.0.0.2'), 'listening')
    const [response] = await once(get({ host: '127.0.0.2', port }), 'response')
    const stopping = store.shutdown({ server })
    await sleep(100)
    expect((await buffer(response)).length).to.equal(size)
    expect(await stopping).to.deep.equal({ finished: true })
  })

  it('waits for a connection that is older than the import of the package', async () => {
    const program = `
      import { once } from 'node:events'
      import { createServer, get } from 'node:http'
      const server = createServer()
      await once(server.listen(0, '${host}'), 'listening')
      get({ host: '${host}', port: server.address().port, agent: false }, (response) => response.pipe(process.stdout))
      const [, response] = await once(server, 'request')
      const { openLocal } = await import('quorate')
      const store = await openLocal({ location: process.argv[1] })
      setTimeout(() => store.kv.put('key', 'value').then(() => response.end('stored ')), ${slowMs})
      process.exitCode = (await store.shutdown({ server })).finished ? 0 : 1`
    expect(await outputOf(program)).to.equal('stored ')
  })

  it('records from the import on, in a program that imports only `open`', async () => {
    const program = `
      import { once } from 'node:events'
      import { createServer } from 'node:http'
      import { connect } from 'node:net'
      import { open } from 'quorate'
      const server = createServer()
      await once(server.listen(0, '${host}'), 'listening')
      connect(server.address().port, '${host}')
      await once(server, 'connection')
      const store = await open({ location: process.argv[1], env: {} })
      console.log((await store.shutdown({ server })).finished)`
    expect(await outputOf(program)).to.equal('true\n')
  })

  async function outputOf(program: string): Promise<string> {
    const args = ['--input-type=module', '-e', program, join(directory, 'child')]
    return (await promisify(execFile)(process.execPath, args, { cwd: import.meta.dirname })).stdout
  }

  it('refuses a server that does not speak HTTP, whose requests it could not see', async () => {
    expect(await failureOf(store.shutdown({ server: createTcpServer() as never }))).to.include({
      code: 'INVALID_ARGUMENT',
    })
  })
})
