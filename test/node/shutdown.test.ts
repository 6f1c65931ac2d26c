import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { createLocks, type NamedLock, type Node, openLocal, openNode, type RunScope } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { failureOf, until } from '../support/conditions.js'
import { usualThreadMode } from '../support/thread-mode.js'

/** Starts a function under a lock. It ignores its signal, and runs `last` when it is told to finish. */
async function enter(lock: NamedLock, last: () => unknown = () => {}) {
  const [entered, gate] = [Promise.withResolvers<RunScope>(), Promise.withResolvers<void>()]
  const failure = failureOf(
    lock.run((scope) => {
      entered.resolve(scope)
      return gate.promise.then(last)
    }),
  )
  return { scope: await entered.promise, finish: gate.resolve, failure }
}

describe('stopping a store', () => {
  let directory: string
  let staying: Node
  let leaving: Node
  const isTaken = async (name: string) => (await staying.locks.inspect(name)).holder !== null
  const transport = tcp({ listen: '127.0.0.1:0' })
  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    staying = await openNode({ location: join(directory, 'a'), transport, bootstrap: true, ...usualThreadMode })
  })
  beforeEach(async () => {
    leaving = await openNode({ role: 'client', seeds: [transport.address], transport: tcp() })
  })
  afterEach(() => leaving.close())
  after(async () => {
    await staying.close()
    rmSync(directory, { recursive: true })
  })

  it('releases handles and waiters on close, but not the lock of a running function', async () => {
    await leaving.locks.acquire('handle')
    const { scope, finish, failure } = await enter(leaving.lock('running'))
    expect(scope.token).to.equal(scope.handle.token)
    const waiter = failureOf(leaving.locks.acquire('running'))
    await until(async () => (await staying.locks.inspect('running')).waiters.length === 1)
    await leaving.close()
    expect([await isTaken('handle'), await isTaken('running'), scope.signal.aborted]).to.deep.equal([false, true, true])
    expect((await staying.locks.inspect('running')).waiters).to.deep.equal([])
    expect(await waiter).to.include({ code: 'CLOSED' })
    finish()
    expect(await failure).to.include({ why: 'session-closed' })
  })

  it('closes from inside a function, and releases the lock of one that follows its signal', async () => {
    const { scope, finish } = await enter(leaving.lock('obedient'))
    scope.signal.addEventListener('abort', () => finish())
    await leaving.lock('inside').run(() => leaving.close(), { onLost: 'ignore' })
    expect([await isTaken('obedient'), await isTaken('inside')]).to.deep.equal([false, true])
  })

  it('lets the lock of an endless function expire, although the store stays open', async () => {
    await using store = await openMemory()
    const locks = createLocks(store.kv, { session: { lockDelayMs: 5000 } })
    await enter(locks.lock('endless'))
    await locks.close()
    await store.advance(19_000)
    expect(await store.locks.tryAcquire('endless')).to.equal(null)
    await store.advance(2000)
    expect(await store.locks.tryAcquire('endless')).to.not.equal(null)
  })

  it("keeps a running function's lock from the next owner of a local store, for its TTL", async () => {
    const location = join(directory, 'local')
    const first = await openLocal({ location, locks: { session: { ttlMs: 600_000 } } })
    await enter(first.lock('running'))
    await first.close()
    for (const laterMs of [0, 600_000]) {
      const runtime = { ...systemRuntime, wallClockMs: () => Date.now() + laterMs }
      await using next = await openLocal({ location, runtime })
      expect((await next.locks.tryAcquire('running')) === null).to.equal(laterMs === 0)
    }
  })

  it('finishes jobs, functions and their own locks, and takes no other work', async () => {
    const nested = () => leaving.lock('nested').run(() => leaving.kv.increment('done', 1))
    const queue = new Queue(leaving.kv, 'jobs')
    const [started, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    for (const data of [1, 2]) await queue.add(data)
    queue.work(async () => {
      started.resolve()
      await gate.promise.then(nested)
    })
    const { finish, failure } = await enter(leaving.lock('outer'), nested)
    const waiter = failureOf(leaving.lock('outer').run(nested))
    const watch = leaving.kv.watch({ prefix: 'quiet/' })
    const leaders = leaving.locks.election('quiet').observe()[Symbol.asyncIterator]()
    await Promise.all([started.promise, watch.ready, leaders.next()])
    const ends = Promise.all([watch[Symbol.asyncIterator]().next(), leaders.next()])
    const stopping = leaving.shutdown()
    expect(await failureOf(leaving.ready())).to.include({ code: 'CLOSED' })
    const late = queue.work(nested)
    gate.resolve()
    await until(async () => (await queue.count()) === 1)
    finish()
    expect(await stopping).to.deep.equal({ finished: true })
    await late.close()
    expect(await failure).to.equal(undefined)
    expect(await waiter).to.include({ code: 'CLOSED' })
    expect((await ends).map(({ done }) => done)).to.deep.equal([true, true])
    expect((await staying.kv.increment('done', 0)).value).to.equal(2n)
    expect(await isTaken('outer')).to.equal(false)
  })

  it('returns jobs and keeps locks if its signal aborts', async () => {
    const queue = new Queue(leaving.kv, 'slow')
    await queue.add(1, { id: 'first' })
    await new Promise((resolve) => queue.work(() => new Promise(resolve)))
    await enter(leaving.lock('slow'))
    expect(await leaving.shutdown({ timeoutMs: Infinity, signal: AbortSignal.abort() })).to.deep.equal({
      finished: false,
      waitingFor: ['the function of lock "slow"', 'job "first" of queue "slow"'],
    })
    expect(await isTaken('slow')).to.equal(true)
    expect(await new Queue(staying.kv, 'slow').counts()).to.include({ running: 0, waiting: 1 })
  })

  it('logs what it was still waiting for', async () => {
    const lines: string[] = []
    const logger = { info() {}, warn: (line: string) => void lines.push(line), error() {} }
    const client = await openNode({ role: 'client', seeds: [transport.address], transport: tcp(), logger })
    for (const store of [client, await openLocal({ location: join(directory, 'logged'), logger })]) {
      await enter(store.lock('logged'))
      await store.shutdown({ timeoutMs: 0 })
      expect(lines.splice(0).join()).to.include('the shutdown was still waiting for the function of lock "logged"')
    }
  })

  it('lets requests finish, also one that streams a watch', async () => {
    const server = createServer(async (_request, response) => {
      response.flushHeaders()
      for await (const _ of leaving.kv.watch({ prefix: 'quiet/' }));
      response.end(await leaving.lock('request').run(() => 'done'))
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const { port } = server.address() as AddressInfo
    // A browser connects in advance, and may never send a request.
    await once(connect(port, '127.0.0.1'), 'connect')
    const response = await fetch(`http://127.0.0.1:${port}`)
    expect(await leaving.shutdown({ server })).to.deep.equal({ finished: true })
    expect([await response.text(), server.listening]).to.deep.equal(['done', false])
  })

  it('waits for a slow request until the deadline', async () => {
    const server = createServer((_request, response) => response.flushHeaders())
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
    expect(await leaving.shutdown({ server, timeoutMs: 1500 })).to.deep.equal({
      finished: false,
      waitingFor: ['requests of the server'],
    })
    expect(await failureOf(response.text())).to.be.instanceOf(TypeError)
  })

  it('lets a follower handle its event, and fails its load, so that a partial copy is not taken for whole', async () => {
    const view = leaving.kv.view('followed/')
    await view.put('a', 1)
    const types: string[] = []
    const follow = async () => {
      for await (const { type } of view.follow()) {
        void leaving.shutdown()
        // Meanwhile, the leaving store has no pending call.
        await failureOf(
          staying.kv
            .watch({ key: 'quiet', signal: AbortSignal.timeout(100) })
            [Symbol.asyncIterator]()
            .next(),
        )
        await view.get('a')
        types.push(type)
      }
    }
    expect(await failureOf(follow())).to.include({ code: 'CLOSED' })
    expect(types).to.deep.equal(['reset'])
  })

  it('ends a follower without an error after its load', async () => {
    const types = []
    for await (const { type } of leaving.kv.view('empty/').follow()) {
      if (type === 'loaded') void leaving.shutdown()
      types.push(type)
    }
    expect(types).to.deep.equal(['reset', 'loaded'])
  })

  it("fails a mirror's load that the deadline cuts short", async () => {
    const loading = failureOf(leaving.kv.view('followed/').mirror())
    await leaving.shutdown({ signal: AbortSignal.abort() })
    expect(await loading).to.include({ code: 'CLOSED' })
  })

  it('waits for pending calls', async () => {
    const read = leaving.kv.transaction(async (tx) => {
      for (let at = 0; at < 15; at++) await tx.get(`key ${at}`)
    })
    const [failure] = await Promise.all([failureOf(read), leaving.shutdown()])
    expect(failure).to.equal(undefined)
  })
})
