/** Tests that a loop of calls which need no I/O lets the event loop run. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, openLocal, openNode, type Transaction } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { collect } from '../integration/transactions/support.js'

/** Repeats a call, and fails if very many repetitions fall into one tick. */
async function expectToYield(call: () => Promise<unknown>): Promise<void> {
  // The first calls may wait for I/O that later ones do not need.
  for (let round = 0; round < 3; round++) {
    let hasTicked = false
    setImmediate(() => {
      hasTicked = true
    })
    for (let calls = 0; !hasTicked && calls < 5000; calls++) await call().catch(() => {})
    expect(hasTicked, String(call)).to.equal(true)
  }
}

const signal = AbortSignal.abort()
const openers: Record<string, (location: string) => Promise<Pick<Node, 'kv' | 'locks' | 'close'>>> = {
  'a node': (location) => openNode({ location, bootstrap: true, transport: tcp({ listen: '127.0.0.1:0' }) }),
  'a local store': (location) => openLocal({ location }),
  'a store in memory': () => openMemory(),
}

for (const [name, open] of Object.entries(openers))
  describe(`a loop of calls on ${name}`, () => {
    let location: string
    let store: Awaited<ReturnType<typeof open>>
    before(async () => {
      location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
      store = await open(location)
    })
    after(() => store.close().then(() => rm(location, { recursive: true })))

    it('yields if the calls have nothing to do', async () => {
      const { kv, locks } = store
      const handle = await locks.acquire('released')
      await expectToYield(() => kv.getMany([]))
      await expectToYield(() => kv.batch([]))
      await expectToYield(() => collect(kv.scan({ limit: 0 })))
      await expectToYield(() => kv.transaction(() => {}))
      await expectToYield(() => kv.lease({ ttlMs: 10_000 }).revoke())
      await expectToYield(() => locks.acquireAll([]))
      await expectToYield(() => locks.election('none').resign())
      await expectToYield(() => handle.release())
      if ('ready' in store) await expectToYield(() => (store as Node).ready())
    })

    it('yields if the calls are refused at once', async () => {
      const { kv, locks } = store
      const full = new Queue(kv, 'full', { maxJobs: 1 })
      await full.add('first')
      await expectToYield(() => full.add('second'))
      await expectToYield(() => kv.put('key', 'value', { signal }))
      await expectToYield(() => kv.view('view/').put('key', undefined))
      await expectToYield(() => collect(kv.watch({ signal })))
      await expectToYield(() => locks.lock('lock').tryAcquire({ signal }))
    })

    it('yields within a transaction, and after its end', async () => {
      const repeatCalls = async (tx: Transaction) => {
        await expectToYield(() => tx.get('counter'))
        await expectToYield(() => tx.getMany([]))
        await expectToYield(() => tx.increment('counter'))
        await expectToYield(() => tx.count({ limit: 0 }))
        await expectToYield(() => collect(tx.view(store.kv.view('')).keys({ limit: 0 })))
        return tx
      }
      await repeatCalls(await store.kv.transaction(repeatCalls, { timeoutMs: 60_000 }))
    })

    it('starts each of many calls of one tick at once, in order', async () => {
      const value = Buffer.alloc(2)
      const puts = Array.from({ length: 1500 }, (_, at) => {
        value.writeUInt16BE(at)
        return store.kv.put('reused', value)
      })
      value.fill(0)
      expect((await Promise.all(puts)).at(-1)!.version).to.equal(1500)
      expect(Buffer.from((await store.kv.get('reused'))!.value).readUInt16BE()).to.equal(1499)
    })

    it('yields if the store is closed', async () => {
      await store.close()
      await expectToYield(() => store.kv.get('key'))
      await expectToYield(() => collect(store.kv.keys()))
      await expectToYield(() => store.locks.lock('lock').run(() => {}))
    })
  })
