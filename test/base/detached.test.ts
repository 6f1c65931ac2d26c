/** Tests which code runs in the `AsyncLocalStorage` context of a caller, and that background work keeps none alive. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { withTempDirectory } from '../support/directories.js'
import { burst } from '../support/store-operations.js'

describe('the context of a caller', () => {
  const storage = new AsyncLocalStorage<unknown>()
  after(() => storage.disable())

  it('is not kept alive by nodes, leases, locks, watches or workers', () =>
    withTempDirectory(async (directory) => {
      const program = fileURLToPath(new URL('./support/context-process.js', import.meta.url))
      const { stdout } = await promisify(execFile)(process.execPath, [program, directory], { timeout: 100_000 })
      expect(JSON.parse(stdout)).to.deep.equal([])
    })).timeout(120_000)

  it("reaches no queue job, and neither does an earlier job's", async () => {
    await using store = await openMemory()
    const queue = new Queue(store.kv, 'queue')
    const seen: unknown[] = []
    await storage.run('request', async () => {
      await burst(5, (index) => queue.add(index))
      await using _ = queue.work(({ id }) => {
        seen.push(storage.getStore())
        storage.enterWith(id)
      })
      await store.advance(1000)
    })
    expect(seen).to.deep.equal(Array(5).fill(undefined))
  })

  it('reaches the events of its own lock call, but not the loss of a lock or lease', async () => {
    await using store = await openMemory()
    const seen: Record<string, unknown> = {}
    const record = (name: string) => () => Object.assign(seen, { [name]: storage.getStore() })
    for (const event of ['acquired', 'suspended', 'lost'] as const) store.locks.on(event, record(event))
    await storage.run('request', async () => {
      const lease = store.kv.lease({ ttlMs: 1000 })
      lease.signal.onabort = record('lease')
      await store.kv.put('key', 'value', { lease })
      await store.locks.acquire('a')
      await store.locks.acquire('b', { ttlMs: 600_000 })
      store.disconnect()
      await store.advance(20_000)
      store.reconnect()
      await store.locks.close()
    })
    expect(seen).to.deep.equal({ acquired: 'request', suspended: undefined, lost: undefined, lease: undefined })
  })

  it('reaches the functions that it passes and awaits, also under contention', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const { kv } = store
      const call = async (index: number) => {
        const check = () => String(expect(storage.getStore()).to.equal(index) && index)
        await kv.getOrPut('once', check)
        await kv.update('key', check)
        await kv.transaction((tx) => tx.increment('count', Number(check())))
        await store.lock('a').run(check)
      }
      await burst(20, (index) => storage.run(index, call, index))
    }))
})
