/** A store in memory is a `Quorate`, so an application's start and shutdown run on it unchanged. */
import { execFileSync } from 'node:child_process'
import { expect } from 'chai'
import type { Quorate } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { statusFetchHandler } from '../../src/status/index.js'
import { openMemory } from '../../src/testing/index.js'
import { failureOf } from '../support/conditions.js'

const never = () => new Promise<void>(() => {})

describe('the lifecycle of a store in memory', () => {
  it('is ready and healthy until it shuts down, without any advance of its clock', async () => {
    const store: Quorate = await openMemory()
    await store.ready()
    expect(store.status()).to.deep.include({ id: 'memory', role: 'local', problems: [], failure: null, jobs: [] })
    const ending = store.kv.watch({ prefix: '' })[Symbol.asyncIterator]().next()
    const stopping = store.shutdown()
    expect(store.status().problems).to.deep.equal(['the store is shutting down'])
    expect(await failureOf(store.ready())).to.include({ code: 'CLOSED' })
    expect([await stopping, (await ending).done]).to.deep.equal([{ finished: true }, true])
    expect(store.status().isClosed).to.equal(true)
    expect(await failureOf(store.kv.get('a'))).to.include({ code: 'CLOSED' })
  })

  it('is not ready while it is cut off, and can shut down even then', async () => {
    const store = await openMemory()
    await store.locks.acquire('report')
    store.disconnect()
    expect(`${await failureOf(store.ready({ timeoutMs: 1 }))}`).to.include('the connection is cut off')
    expect(await store.shutdown()).to.deep.equal({ finished: true })
  })

  it('ends a shutdown in real time although it cannot return its running job', async () => {
    const store = await openMemory()
    const queue = new Queue(store.kv, 'mails')
    await queue.add(1, { id: 'first' })
    await new Promise((started) => queue.work(() => new Promise(started), { onError() {} }))
    store.disconnect()
    expect(await store.shutdown({ timeoutMs: 1 })).to.deep.equal({
      finished: false,
      waitingFor: ['job "first" of queue "mails"'],
    })
  })

  it('serves the status handler', async () => {
    await using store = await openMemory()
    await store.locks.acquire('report')
    const handler = statusFetchHandler(store, { authorize: () => true })
    const read = async (path: string) => (await handler(new Request(`http://localhost${path}`))).text()
    expect(await read('/')).to.include('report')
    expect(await read('/metrics')).to.include('quorate_node_ready 1')
  })

  it('says what a shutdown was still waiting for when its clock reaches the timeout', async () => {
    const store = await openMemory()
    const queue = new Queue(store.kv, 'mails')
    for (let id = 0; id < 21; id++) await queue.add(id, { id: `\u009b${id}` })
    queue.work(never, { concurrency: 21 })
    void store.lock('report').run(never)
    await store.advance(0)
    const stopping = store.shutdown({ timeoutMs: 30_000 })
    await store.advance(30_000)
    const { finished, waitingFor = [] } = await stopping
    expect([finished, waitingFor.length]).to.deep.equal([false, 21])
    expect([waitingFor[0], waitingFor.at(-1)]).to.deep.equal(['the function of lock "report"', '2 more'])
    expect(waitingFor[1]).to.match(/^job "[ -~]+" of queue "mails"$/)
  })

  it('keeps the process alive during a shutdown, whose timeout also passes in real time', () => {
    const program = `
      import { openMemory } from '${new URL('../../src/testing/index.js', import.meta.url)}'
      const store = await openMemory()
      await new Promise((started) => store.lock('report').run(() => new Promise(started)))
      console.log(JSON.stringify(await store.shutdown({ timeoutMs: 50 })))`
    const output = execFileSync(process.execPath, ['--input-type=module', '--eval', program], { encoding: 'utf8' })
    expect(JSON.parse(output)).to.deep.equal({ finished: false, waitingFor: ['the function of lock "report"'] })
  })
})
