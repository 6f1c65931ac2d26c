/** Tests the link between the two threads of a member. Both ends live in this thread, and the test moves the batches. */
import { MessageChannel } from 'node:worker_threads'
import { expect } from 'chai'
import { ClosedError, CorruptionError, OverloadedError, RefusedError } from '../../../src/base/errors.js'
import { cloneError, restoreError } from '../../../src/node/thread/cloned-errors.js'
import { type Batch, Link, linkMemoryBytes } from '../../../src/node/thread/link.js'
import { failureOf } from '../../support/conditions.js'

interface Functions {
  record(...values: unknown[]): void
  run(value: unknown, signal: AbortSignal): unknown
  answer(): number
}

const maxQueuedBytes = 100_000
const endOfTick = () => new Promise(setImmediate)

function connect(run: Functions['run'] = (value) => value) {
  const memory = new SharedArrayBuffer(linkMemoryBytes)
  const { port1, port2 } = new MessageChannel()
  const end = (side: 'application' | 'engine', answers: typeof port1) => {
    const sent: Batch[] = []
    const postMessage = (batch: Batch, transfer: ArrayBuffer[]) => sent.push(structuredClone(batch, { transfer }))
    return {
      sent,
      link: new Link<Functions, Functions>({ side, port: { postMessage }, answers, memory, maxQueuedBytes }),
    }
  }
  const [near, far] = [end('application', port1), end('engine', port2)]
  const recorded: unknown[][] = []
  far.link.serve({ record: (...values) => recorded.push(values), run, answer: () => 42 })
  const exchange = async () => {
    for (const [from, to] of [
      [near, far],
      [far, near],
    ] as const) {
      await endOfTick()
      from.link.flush()
      for (const batch of from.sent.splice(0)) to.link.receive(batch)
    }
  }
  return { link: near.link, sent: near.sent, recorded, exchange }
}

describe('the link between threads', () => {
  it('sends a tick in one message and in order, with the bytes as they were at each call', async () => {
    const { link, sent, recorded, exchange } = connect()
    const bytes = Buffer.from('one')
    link.notify('record', bytes, 3, { nested: true }, Buffer.alloc(0))
    bytes.write('two')
    link.offer('record', 'text', bytes, undefined)
    link.notify('record')
    await endOfTick()
    expect(sent).to.have.length(1)
    await exchange()
    expect(recorded).to.deep.equal([
      [Buffer.from('one'), 3, { nested: true }, Buffer.alloc(0)],
      ['text', Buffer.from('two'), undefined],
      [],
    ])
  })

  it('drops and refuses at its limit, and accepts again once the other side has caught up', async () => {
    const { link, recorded, exchange } = connect()
    let accepted = 0
    for (let count = 0; count < 100; count++) {
      if (link.offer('record', Buffer.alloc(10_000))) accepted++
      if (count % 3 === 0) link.flush()
    }
    expect(accepted).to.equal(10)
    expect(await failureOf(link.call('run', [1]))).to.be.instanceOf(OverloadedError)
    link.notify('record', 'essential')
    await exchange()
    expect(recorded).to.have.length(11)
    const call = link.call('run', [1])
    await exchange()
    expect(await call).to.equal(1)
  })

  it('counts messages without bytes towards the limit', () => {
    const { link } = connect()
    expect(Array.from({ length: 1000 }, () => link.offer('record')).filter(Boolean).length).to.be.within(100, 300)
  })

  it('rejects an aborted call with the reason itself, and aborts the function', async () => {
    let seen: AbortSignal | undefined
    const { link, exchange } = connect((_value, signal) => new Promise(() => (seen = signal)))
    const controller = new AbortController()
    const call = failureOf(link.call('run', [1], controller.signal))
    await exchange()
    expect(seen?.aborted).to.equal(false)
    const reason = { any: 'value' }
    controller.abort(reason)
    expect(await call).to.equal(reason)
    await exchange()
    expect(seen?.aborted).to.equal(true)
  })

  it('settles pending and later calls when it closes', async () => {
    const { link } = connect()
    const pending = failureOf(link.call('run', [1]))
    const reason = new ClosedError('closed')
    link.close(reason)
    expect([await pending, await failureOf(link.call('run', [1]))]).to.have.members([reason, reason])
  })

  it('waits only once for a side that does not respond to queries', async () => {
    const { link, sent, exchange } = connect()
    expect(link.query('answer', 1)).to.equal(undefined)
    expect(link.query('answer', Number.POSITIVE_INFINITY)).to.equal(undefined)
    expect(sent).to.have.length(1)
    await exchange()
    // The late answer is not taken for that of the next query.
    expect(link.query('answer', 1)).to.equal(undefined)
    expect(sent).to.have.length(1)
  })
})

describe('an error from another thread', () => {
  const across = (error: unknown) => restoreError(structuredClone(cloneError(error)))

  it('keeps its class, fields, stack and causes', () => {
    const system = Object.assign(new TypeError('inner'), { code: 'EIO', errno: -5 })
    const corrupt = new CorruptionError('middle', 'MALFORMED', { cause: system, key: Buffer.from('key') })
    const original = new RefusedError('WRONG_NODE', 'outer', { cause: corrupt })
    const copy = across(original) as RefusedError
    expect(Object.getPrototypeOf(copy)).to.equal(RefusedError.prototype)
    expect({ ...copy }).to.deep.equal({ ...original })
    expect(copy).to.include({ message: 'outer', stack: original.stack })
    expect(copy.cause).to.be.instanceOf(CorruptionError)
    const { key, cause } = copy.cause as CorruptionError
    expect(Buffer.isBuffer(key) && String(key)).to.equal('key')
    expect(cause).to.be.instanceOf(TypeError).and.include({ message: 'inner', code: 'EIO', errno: -5 })
  })

  it('survives an unknown class, a cycle, and what cannot be cloned', () => {
    class OwnError extends RangeError {
      override name = 'OwnError'
      retry = () => {}
    }
    const error = new OwnError('own')
    error.cause = error
    expect(across(error)).to.be.instanceOf(RangeError).and.include({ name: 'OwnError', message: 'own' })
    expect([null, 'text', Symbol('odd')].map(across)).to.deep.equal([null, 'text', 'Symbol(odd)'])
  })
})
