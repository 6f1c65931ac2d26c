/** What the check of a key's expiry costs, and whose reads count for it. The KV suite tests the rule itself. */

import { expect } from 'chai'
import type { Node, Transaction } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { withSimulatedCluster } from '../../cluster/check/support.js'
import { failureOf } from './support.js'

const ttlMs = 3_600_000

/** Resolves to the number of a call's requests for values and for times to live. */
async function readsOf({ monitor }: Node, call: () => Promise<unknown>): Promise<number> {
  const { get, ttl } = monitor.operations.kinds
  const total = () => [get, ttl].flatMap(({ durations }) => durations.read().counts).reduce((a, b) => a + b)
  const before = total()
  await call()
  return total() - before
}

const withClient = (run: (client: Node) => Promise<void>) =>
  withSimulatedCluster('abc', async (cluster) => {
    const client = await cluster.openClient()
    await client.kv.put('ready', '')
    await run(client)
  })

describe('the check of an expiry', () => {
  it('adds no read to a write of a permanent key, or to one that keeps the expiry', () =>
    withClient(async (client) => {
      const { kv } = client
      await Promise.all([kv.put('permanent', '1'), kv.put('expiring', '1', { ttlMs })])
      for (const [key, options] of [
        ['permanent', {}],
        ['expiring', { keepExpiry: true }],
      ] as const) {
        const afterScan = async (tx: Transaction) => {
          for await (const entry of tx.scan({ prefix: key })) tx.put(entry.key, '1', options)
        }
        const afterGet = async (tx: Transaction) => tx.put(key, (await tx.get(key))!.value, options)
        const calls = [
          () => kv.put(key, '1', { ifVersion: 1, ...options }),
          () => kv.txn({ if: [{ key, value: '1' }], then: [{ put: key, value: '1', ...options }] }),
          () => kv.updateMany([key], () => ['1'], options),
          () => kv.transaction(afterScan),
          () => kv.transaction(afterGet),
          () => kv.update(key, () => '1', options),
        ]
        const reads: number[] = []
        for (const call of calls) reads.push(await readsOf(client, call))
        expect(reads, key).to.deep.equal([0, 0, 0, 0, 1, 1])
      }
    }))

  it('does not count against the limits of a transaction that has scanned an expiring key too', () =>
    withClient(async ({ kv }) => {
      await kv.batch(Array.from({ length: 900 }, (_, at) => ({ put: `{k}${at}`, value: 'old' })))
      await kv.put('{k}0', 'expiring', { ttlMs })
      const rewrite = (skipped: string) =>
        kv.transaction(async (tx) => {
          for await (const { key, value } of tx.scan({ prefix: '{k}' })) if (`${value}` !== skipped) tx.put(key, 'new')
        })
      await rewrite('expiring')
      expect(await failureOf(rewrite(''))).to.include({ code: 'EXPIRY_REQUIRED' })
    }))

  it('keeps the expiry of a key whose transactions share commits, and refuses those that would drop it', () =>
    withClient(async ({ kv }) => {
      await kv.put('hot', '0', { ttlMs })
      const addOne = (keepExpiry: boolean) =>
        kv.transaction(async (tx) => tx.put('hot', `${Number((await tx.get('hot'))!.value) + 1}`, { keepExpiry }))
      const keeps = Array.from({ length: 40 }, (_, at) => at % 4 > 0)
      const outcomes = await Promise.all(keeps.map((keep) => addOne(keep).catch(({ code }) => code)))
      expect(outcomes).to.deep.equal(keeps.map((keep) => (keep ? undefined : 'EXPIRY_REQUIRED')))
      expect(Number((await kv.get('hot'))!.value)).to.equal(30)
      expect(await kv.ttlMs('hot')).to.be.at.most(ttlMs)
    }))

  it('does not concern the keys of indexes and queues, although the function has scanned them', async () => {
    await using store = await openMemory()
    const { kv } = store
    const users = kv.view('users/', 'text').withUniqueIndex('name', (name) => name)
    const queue = new Queue<string>(kv, 'mail')
    await users.put('1', 'ada', { ttlMs })
    await queue.add('first', { id: 'welcome', keepResultMs: ttlMs })
    {
      await using _worker = queue.work(() => 'sent')
      await queue.result('welcome')
    }
    await kv.transaction(async (tx) => {
      await Array.fromAsync(tx.scan())
      tx.view(users).put('1', 'ada', { ttlMs: Number.POSITIVE_INFINITY })
      await queue.add('second', { id: 'welcome', keepResultMs: ttlMs, transaction: tx })
    })
    await store.advance(3 * ttlMs)
    expect(await users.indexes.name.get('ada')).to.include({ key: '1' })
  })

  it('does not count the read of a schema for a put of a key that the function has not read', async () => {
    await using store = await openMemory()
    const schema = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value }) } } as const
    const codes = store.kv.view('codes/').withSchema(schema)
    await codes.put('a', { n: 1 }, { ttlMs })
    await codes.transaction(async (view) => {
      await Array.fromAsync(view.scan({ prefix: 'b' }))
      view.put('a', { n: 2 })
    })
    expect(await codes.ttlMs('a')).to.equal(Number.POSITIVE_INFINITY)
  })
})
