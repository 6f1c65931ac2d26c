/** Tests tracing with the real OpenTelemetry SDK, on a real cluster, a local store and the store in memory. */
import { join } from 'node:path'
import { context, propagation, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api'
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node'
import { expect } from 'chai'
import { fromKv, type Node, openLocal, toArray } from '../../src/index.js'
import { enableTracing } from '../../src/opentelemetry/index.js'
import { cronCoordinator } from '../../src/plugins/cron.js'
import { KeyvStore } from '../../src/plugins/keyv.js'
import { Queue } from '../../src/queue/index.js'
import { maxJobBytes } from '../../src/queue/records.js'
import { openMemory } from '../../src/testing/index.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf, until } from '../support/conditions.js'

const exporter = new InMemorySpanExporter()
const spans = () => exporter.getFinishedSpans()
const named = (name: string) => spans().filter((span) => span.name === name)
const ended = (name: string, count = 1) => until(() => named(name).length >= count, `${count} spans "${name}"`)

function inSpan<Result>(name: string, work: () => Promise<Result>): Promise<Result> {
  return trace.getTracer('application').startActiveSpan(name, (span) => work().finally(() => span.end()))
}

/** Formats the finished spans as `parent(child, child)`, in the order in which they ended. */
function tree(parent?: string): string {
  const children = spans().filter((span) => span.parentSpanContext?.spanId === parent)
  return children.map((span) => `${span.name}(${tree(span.spanContext().spanId)})`.replace('()', '')).join(', ')
}

describe('tracing', () => {
  let cluster: TestCluster
  let node: Node
  let client: Node
  let disable: () => void

  before(async () => {
    new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register()
    disable = enableTracing()
    cluster = await TestCluster.open(1, { node: { thread: true, workers: 1 } })
    node = cluster.nodes.get('n1')!
    client = await cluster.openClient()
  })
  beforeEach(() => {
    exporter.reset()
    disable = enableTracing()
  })
  after(async () => {
    disable()
    await client.close()
    await cluster.close()
    for (const api of [trace, context, propagation]) api.disable()
  })

  for (const kind of ['member', 'client', 'local store', 'store in memory'])
    it(`gives each call of a ${kind} one span under that of the application`, async () => {
      await using own =
        kind === 'local store' ? await openLocal({ location: join(cluster.directory, 'local') }) : await openMemory()
      const { kv } = { member: node, client }[kind] ?? own
      const users = kv.view<{ mail: string }>(`${kind}/`).withUniqueIndex('mail', ({ mail }) => mail)
      await users.put('bob', { mail: 'b' })
      await inSpan('request', async () => {
        await users.put('ada', { mail: 'a' })
        await users.getMany(['ada', 'bob'])
        await users.indexes.mail.get('a')
        await kv.update('plain', async () => `${await users.count()}`)
        for await (const _ of users.values()) await kv.get('plain')
        for await (const _ of kv.scan()) break
        await new KeyvStore(kv).get('cached')
      })
      expect(tree()).to.equal('request(put, getMany, index get, update(count), get, get, values, scan, get)')
      expect(named('getMany')[0]).to.deep.include({
        kind: SpanKind.CLIENT,
        attributes: { 'db.system.name': 'quorate', 'db.operation.name': 'getMany', 'db.operation.batch.size': 2 },
      })
      expect(named('index get')[0]!.attributes).to.include({ 'quorate.index': 'mail' })
      expect(named('values')[0]!.attributes).to.include({ 'db.response.returned_rows': 2 })
    })

  it('shows the attempts of a transaction, and the key of its conflict', async () => {
    disable = enableTracing({ includeKeys: true })
    let runs = 0
    await inSpan('request', () =>
      client.kv.view('seats/').transaction(async (seats) => {
        await seats.get('7')
        if (runs++ === 0) await node.kv.put('seats/7', '1')
        seats.put('7', 2)
      }),
    )
    expect(tree()).to.equal('request(transaction(transaction attempt(get, put), transaction attempt(get)))')
    expect(named('transaction')[0]!.attributes).to.include({ 'quorate.attempts': 2, 'db.collection.name': 'seats/' })
    expect(named('transaction attempt').map(({ attributes }) => attributes)).to.deep.equal([
      { 'quorate.attempt': 1, 'quorate.conflict': true, 'quorate.key': 'seats/7' },
      { 'quorate.attempt': 2 },
    ])
  })

  it('keeps concurrent transactions on one key in their own traces', async () => {
    const increment = (name: string) =>
      inSpan(name, async () => {
        const { traceId } = trace.getActiveSpan()!.spanContext()
        await client.kv.transaction(async (tx) => {
          expect(trace.getActiveSpan()!.spanContext().traceId).to.equal(traceId)
          await tx.increment('hot')
        })
      })
    await Promise.all([...'abcdefgh'].map(increment))
    expect(named('transaction')).to.have.length(8)
  })

  it('shows the wait for a lock apart from the work that holds it', async () => {
    const held = await node.locks.acquire('report')
    await inSpan('request', async () => {
      await client.lock('report').tryAcquire()
      const running = client.lock('report').run(() => client.kv.get('report'))
      await held.release()
      await running
    })
    expect(tree().replace(/, lock release(?=, )/, '')).to.equal(
      'request(lock acquire, lock acquire, get, lock release)',
    )
    expect(named('lock acquire').map(({ attributes }) => attributes['quorate.lock.acquired'])).to.eql([false, true])
  })

  it('keeps the renewals and polls that a request has started out of its trace', async () => {
    await using store = await openMemory()
    const worker = await inSpan('request', async () => {
      await store.locks.acquire('long')
      return new Queue(store.kv, 'idle').work(() => {})
    })
    await store.advance(120_000)
    await worker.close()
    await inSpan('start', () =>
      openLocal({ location: join(cluster.directory, 'other') }).then((local) => local.close()),
    )
    expect(tree()).to.equal('request(lock acquire), start')
  })

  it("continues the producer's trace and baggage in each attempt of a queue job", async () => {
    const mails = new Queue(client.kv, 'mails')
    const baggage = propagation.createBaggage({ tenant: { value: 'acme' } })
    const id = await context.with(propagation.setBaggage(context.active(), baggage), () =>
      inSpan('request', () => client.kv.transaction((transaction) => mails.add('hello', { transaction }))),
    )
    const tenants: unknown[] = []
    await using _ = new Queue(node.kv, 'mails', { maxAttempts: 2, retryAfterMs: 1 }).work(async () => {
      if (tenants.push(propagation.getActiveBaggage()?.getEntry('tenant')?.value) < 3) throw new RangeError('down')
      await node.kv.put('sent', '1')
    })
    await until(() => mails.retry(id))
    await ended('process mails', 3)
    expect(tenants).to.deep.equal(['acme', 'acme', 'acme'])
    expect(tree()).to.equal(
      'request(transaction(transaction attempt(send mails(process mails, process mails, process mails(put)))))',
    )
    const [send, second] = [named('send mails')[0]!, named('process mails')[1]!]
    expect([send.kind, second.kind]).to.deep.equal([SpanKind.PRODUCER, SpanKind.CONSUMER])
    expect(second.links[0]!.context.spanId).to.equal(send.spanContext().spanId)
    expect(second.attributes).to.deep.equal({
      'messaging.system': 'quorate',
      'messaging.operation.name': 'process',
      'messaging.operation.type': 'process',
      'messaging.destination.name': 'mails',
      'quorate.attempt': 2,
      'error.type': 'RangeError',
    })
  })

  it('ends the span of a job that never returns, and accepts a job of the largest size', async () => {
    await using store = await openMemory()
    const queue = new Queue(store.kv, 'stuck', { jobTimeoutMs: 1000, maxAttempts: 1 })
    await queue.add('x'.repeat(maxJobBytes - '{"data":"","attempts":0}'.length))
    await using _ = queue.work(() => new Promise(() => {}))
    await store.advance(5000)
    expect(tree()).to.equal('send stuck(process stuck)')
    expect(named('process stuck')[0]!.attributes).to.include({ 'error.type': 'QUEUE_JOB_TIMEOUT' })
  })

  it('shows a MapReduce job with its tasks, and its failure', async () => {
    await node.kv.put('texts/1', 'a b a')
    const start = () => node.mapReduce({ job: 'word-count', input: fromKv({ prefix: 'texts/' }), output: toArray() })
    await inSpan('request', () => start().result())
    await ended('mapReduce word-count')
    expect(tree()).to.match(/^request\(mapReduce word-count\(mapReduce task(, mapReduce task)+\)\)$/)
    expect(named('mapReduce task')[0]!.attributes).to.include({ 'quorate.node': 'n1' })
    await start().cancel()
    await ended('mapReduce word-count', 2)
    expect(named('mapReduce word-count')[1]!.attributes).to.include({ 'error.type': 'JOB_CANCELLED' })
  })

  for (const includeKeys of [undefined, true])
    it(`records keys ${includeKeys ? 'with' : 'only with'} includeKeys, and never values`, async () => {
      disable = enableTracing({ includeKeys })
      const { kv, locks } = client
      await inSpan('request', async () => {
        await failureOf(kv.put('secret', 'content', { ifVersion: 9 }))
        await kv.view('secret/').count()
        await kv.count({ prefix: 'secret' })
        await kv.batch([{ put: Buffer.from('secret'), value: 'content' }])
        await locks.lock('secret').run(() => {})
        await new Queue(kv, 'private').add('content', { near: '{secret}' })
      })
      const texts = spans().map(({ name, attributes, status, events }) =>
        JSON.stringify([name, attributes, status, events]),
      )
      expect(texts.filter((text) => text.includes('secret'))).to.have.length(includeKeys ? 7 : 0)
      expect(texts.join()).not.to.include('content')
      expect(spans()[0]!.status.code).to.equal(SpanStatusCode.ERROR)
      expect(spans()[0]!.attributes).to.include({ 'error.type': 'CONDITION_FAILED' })
    })

  it('adds nothing to the trace in which a loop without an end was started', async () => {
    await using store = await openLocal({ location: join(cluster.directory, 'loops') })
    const { kv, locks } = store
    const view = kv.view<number>('loops/')
    const queue = new Queue<number>(kv, 'loops')
    const seen = new Set<string>()
    const stop = new AbortController()
    const { signal } = stop
    const consume = async <Item>(name: string, items: AsyncIterable<Item>, isAwaited: (item: Item) => unknown) => {
      for await (const item of items) if (isAwaited(item)) return void seen.add(name)
    }
    const { loops, mirror, claim, traceId } = await inSpan('start-up', async () => {
      const loops = [
        consume('observe', locks.election('leader').observe(), (leader) => leader),
        consume('locks.watch', locks.watch('leader'), ({ holder }) => holder),
        consume('follow', view.follow(), ({ type }) => type === 'put'),
      ]
      queue.work(() => void seen.add('worker'), { signal })
      const coordinator = cronCoordinator(kv)
      // node-cron's timers keep this context.
      const claim = context.bind(context.active(), () => coordinator.shouldRun('report', 1000))
      return { loops, mirror: await view.mirror(), claim, traceId: trace.getActiveSpan()!.spanContext().traceId }
    })
    await locks.lock('leader').run(async () => {
      await Promise.all([view.put('key', 1), queue.add(1), claim()])
      await Promise.all([...loops, mirror.sync()])
    })
    await until(() => seen.has('worker'))
    stop.abort()
    await mirror.close()
    const joined = spans().filter((span) => span.spanContext().traceId === traceId)
    expect(joined.map(({ name }) => name)).to.deep.equal(['start-up'])
  })

  it('leaves the errors for invalid arguments as they are', async () => {
    disable = enableTracing({ includeKeys: true })
    const { kv } = client
    await inSpan('request', async () => {
      for (const name of ['get', 'getMany', 'batch', 'update', 'transaction', 'count'])
        for (const argument of [7, [null], Symbol()])
          expect(await failureOf(kv[name as 'get'](argument as never)), name).to.include({ code: 'INVALID_ARGUMENT' })
    })
  })

  it('uses the given provider, and records nothing once it is turned off', async () => {
    const own = new InMemorySpanExporter()
    disable = enableTracing({
      tracerProvider: new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(own)] }),
    })
    await inSpan('on', () => node.kv.get('key'))
    disable()
    await inSpan('off', () => node.kv.get('key'))
    expect([tree(), own.getFinishedSpans().length]).to.deep.equal(['on, off', 1])
  })
})
