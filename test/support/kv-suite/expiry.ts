/**
 * The KV suite's tests of TTLs and leases. They never sleep for a fixed time, but use a watch to learn when a key has
 * expired.
 */
import assert from 'node:assert/strict'
import { InvalidArgumentError, LeaseLostError } from '../../../src/base/errors.js'
import type { KV, WatchEvent } from '../../../src/kv/kv.js'
import {
  assertConditionFailed,
  assertEntry,
  assertInvalid,
  failure,
  type KvManifest,
  type Registrar,
  type TestContext,
  text,
} from './context.js'

/** Long enough that nothing expires during a test. */
const longMs = 3_600_000

/**
 * Runs `action`, and collects the next `count` deletes under a prefix: each key without the prefix, and its revision.
 */
async function deletesOf(
  kv: KV,
  prefix: Uint8Array,
  count: number,
  action: () => Promise<unknown>,
): Promise<{ name: string; revision: number }[]> {
  await using watch = kv.watch({ prefix })
  await watch.ready
  await action()
  const deletes: { name: string; revision: number }[] = []
  for await (const event of watch as AsyncIterable<WatchEvent>) {
    if (event.type === 'delete')
      deletes.push({ name: text(event.key.subarray(prefix.length)), revision: event.revision })
    if (deletes.length === count) break
  }
  return deletes
}

export function declareExpiry({ describe, test }: Registrar, manifest: KvManifest): void {
  describe('time to live', () => {
    test('deletes a key when it expires, and keeps other keys', async ({ kv, colocated, key }) => {
      const { revision } = await kv.put(colocated('x'), 'before')
      const [deleted] = await deletesOf(kv, colocated(''), 1, () =>
        Promise.all([
          kv.put(colocated('a'), 'short', { ttlMs: 50 }),
          kv.put(colocated('b'), 'long', { ttlMs: longMs }),
          kv.put(key('c'), 'for ever'),
        ]),
      )
      assert.equal(deleted!.name, 'a')
      assert(deleted!.revision > revision)
      assert.equal(await kv.get(colocated('a')), undefined)
      assertEntry(await kv.get(colocated('b')), 'long', 1)
      assert.equal((await kv.put(colocated('a'), 'again')).version, 1)
    })

    test('a put replaces the TTL of a key, and an increment keeps it', async ({ kv, colocated }) => {
      const deleted = await deletesOf(kv, colocated(''), 2, async () => {
        await kv.put(colocated('kept'), '1', { ttlMs: 300 })
        await kv.put(colocated('kept'), '2')
        await kv.put(colocated('counter'), '1', { ttlMs: 300 })
        assert.equal((await kv.increment(colocated('counter'))).value, 2n)
        await kv.put(colocated('later'), '1')
        await kv.put(colocated('later'), '2', { ttlMs: 400 })
      })
      assert.deepEqual(deleted.map(({ name }) => name).sort(), ['counter', 'later'])
      assertEntry(await kv.get(colocated('kept')), '2', 2)
    })

    test('an increment sets a TTL or lease only on a key that it creates', async ({ kv, colocated }) => {
      const lease = kv.lease({ ttlMs: longMs })
      await kv.increment(colocated('a'), 1, { ttlMs: longMs })
      await kv.increment(colocated('b'), 1, { lease })
      await kv.put(colocated('c'), '1')
      for (const name of ['a', 'b', 'c']) await kv.increment(colocated(name), 1, { ttlMs: 2 * longMs })
      const left = await Promise.all(['a', 'b', 'c'].map((name) => kv.ttlMs(colocated(name))))
      assert.ok(left[0]! <= longMs + 1000 && left[1]! <= longMs + 1000, `The remaining TTLs are ${left} ms`)
      assert.equal(left[2], Number.POSITIVE_INFINITY)
      await lease.revoke()
      assert.equal(await kv.get(colocated('b')), undefined)
      assertEntry(await kv.get(colocated('a')), '2', 2)
    })

    test('ttlMs returns the remaining TTL of a key', async ({ kv, colocated }) => {
      assert.equal(await kv.ttlMs(colocated('absent')), undefined)
      await kv.put(colocated('a'), '1')
      assert.equal(await kv.ttlMs(colocated('a')), Number.POSITIVE_INFINITY)
      await kv.put(colocated('a'), '2', { ttlMs: longMs })
      const leftMs = (await kv.ttlMs(colocated('a')))!
      assert(leftMs > longMs - 60_000 && leftMs <= longMs, `The remaining TTL is ${leftMs} ms`)
      await kv.increment(colocated('a'))
      assert((await kv.ttlMs(colocated('a')))! <= leftMs)
      const lease = kv.lease({ ttlMs: longMs / 2 })
      await kv.put(colocated('a'), '3', { lease })
      const heldMs = (await kv.ttlMs(colocated('a')))!
      assert(heldMs > longMs / 2 - 60_000 && heldMs <= longMs / 2, `The remaining TTL is ${heldMs} ms`)
      await lease.revoke()
      assert.equal(await kv.ttlMs(colocated('a')), undefined)
    })

    test('txn, batch, getOrPut and update set a TTL on the keys that they write', async ({ kv, colocated }) => {
      const deleted = await deletesOf(kv, colocated(''), 4, async () => {
        const { succeeded } = await kv.txn({
          if: [{ key: colocated('t'), absent: true }],
          then: [{ put: colocated('t'), value: '', ttlMs: 50 }],
        })
        assert(succeeded)
        await kv.batch([
          { put: colocated('b'), value: '', ttlMs: 50 },
          { put: colocated('stays'), value: '' },
        ])
        assert((await kv.getOrPut(colocated('g'), 'new', { ttlMs: 50 })).created)
        await kv.update(colocated('u'), () => 'made', { ttlMs: 50 })
      })
      assert.deepEqual(deleted.map(({ name }) => name).sort(), ['b', 'g', 't', 'u'])
      assertEntry(await kv.get(colocated('stays')), '', 1)
    })

    test('accepts a TTL that is fractional, zero or infinite', async ({ kv, colocated }) => {
      await kv.put(colocated('whole'), '', { ttlMs: longMs / 7 })
      assert((await kv.ttlMs(colocated('whole')))! <= Math.ceil(longMs / 7))
      await kv.put(colocated('for ever'), '', { ttlMs: Number.POSITIVE_INFINITY })
      assert.equal(await kv.ttlMs(colocated('for ever')), Number.POSITIVE_INFINITY)
      const deleted = await deletesOf(kv, colocated('now'), 2, async () => {
        await kv.put(colocated('now 0'), '', { ttlMs: 0 })
        await kv.put(colocated('now 1'), '', { ttlMs: 0.4 })
      })
      assert.deepEqual(deleted.map(({ name }) => name).sort(), [' 0', ' 1'])
    })

    test('rejects an invalid TTL, and a TTL together with a lease', async ({ kv, key }) => {
      for (const ttlMs of [-1, Number.NaN, Number.NEGATIVE_INFINITY, 2 ** 53, '5' as unknown as number])
        await assertInvalid(kv.put(key('x'), '', { ttlMs }))
      await assertInvalid(kv.put(key('x'), '', { ttlMs: 5, lease: kv.lease({ ttlMs: longMs }) }))
      await assertInvalid(kv.txn({ then: [{ delete: key('x'), ttlMs: 5 } as never] }))
      assert.equal(await kv.get(key('x')), undefined)
    })
  })

  describe('lease', () => {
    test('keeps its keys while it is renewed, and deletes them atomically per shard when revoked', async (context) => {
      const { kv, key, colocated } = context
      const lease = kv.lease({ ttlMs: 1000 })
      const others = ['p', 'q', 'r'].map((name) => key(name))
      await Promise.all([...others, colocated('a'), colocated('b')].map((each) => kv.put(each, 'held', { lease })))
      // Let more than the lease's TTL pass, by waiting for other keys to expire.
      for (let round = 0; round < 3; round++)
        await deletesOf(kv, colocated('clock'), 1, () => kv.put(colocated('clock'), '', { ttlMs: 400 }))
      assert.equal(
        (await kv.getMany([...others, colocated('a'), colocated('b')])).filter((entry) => entry !== undefined).length,
        5,
      )
      assert(!lease.signal.aborted)
      const deleted = await deletesOf(kv, colocated(''), 2, () => lease.revoke())
      assert.deepEqual(deleted.map(({ name }) => name).sort(), ['a', 'b'])
      assert.equal(deleted[0]!.revision, deleted[1]!.revision)
      assert.deepEqual(await kv.getMany(others), [undefined, undefined, undefined])
      assert(!lease.signal.aborted)
      await lease.revoke()
    })

    test('detaches a key that is rewritten without the lease', async ({ kv, colocated }) => {
      const lease = kv.lease({ ttlMs: longMs })
      await kv.batch([
        { put: colocated('a'), value: '1', lease },
        { put: colocated('b'), value: '1', lease },
        { put: colocated('c'), value: '1', lease },
      ])
      await kv.put(colocated('a'), '2')
      await kv.delete(colocated('b'))
      await kv.put(colocated('b'), '2')
      await lease.revoke()
      assertEntry(await kv.get(colocated('a')), '2', 2)
      assertEntry(await kv.get(colocated('b')), '2', 1)
      assert.equal(await kv.get(colocated('c')), undefined)
    })

    test('accepts no keys once it is revoked, and leaves none behind after a failed condition', async ({
      kv,
      colocated,
    }) => {
      const lease = kv.lease({ ttlMs: longMs })
      const { revision } = await kv.put(colocated('a'), '1', { lease })
      await assertConditionFailed(kv.put(colocated('a'), '2', { lease, ifVersion: 7 }), 1, revision)
      await lease.revoke()
      assert((await failure(kv.put(colocated('a'), '2', { lease }))) instanceof LeaseLostError)
      assert.equal(await kv.get(colocated('a')), undefined)
    })

    test('rejects an invalid TTL, and an object that is not a lease', async ({ kv, key }) => {
      for (const ttlMs of [0, 99, 1.5, Number.NaN, 2 ** 53])
        assert.throws(() => kv.lease({ ttlMs }), InvalidArgumentError)
      assert.throws(() => kv.lease(undefined as never), InvalidArgumentError)
      await assertInvalid(kv.put(key('x'), '', { lease: {} as never }))
    })

    if (manifest.manyClients) {
      test('cannot be used by another client', async ({ kv, key, another }) => {
        await assertInvalid((await another()).put(key('x'), '', { lease: kv.lease({ ttlMs: longMs }) }))
      })
    }

    if (manifest.cut) {
      test('a failed revocation can be retried', async ({ kv, colocated, cutOff, reconnect }) => {
        const lease = kv.lease({ ttlMs: longMs })
        await kv.put(colocated('a'), 'x', { lease })
        await assertInvalid(lease.revoke({ timeoutMs: -1 }))
        cutOff()
        await failure(lease.revoke({ timeoutMs: 200 }))
        reconnect()
        await lease.revoke()
        assert.equal(await kv.get(colocated('a')), undefined)
        await lease.revoke()
      })
    }

    if (manifest.manyClients && manifest.cut) {
      test('expires if its holder is partitioned, and has aborted its signal by then', async (context: TestContext) => {
        const { kv, colocated, cutOff, reconnect } = context
        const other = await context.another()
        const lease = kv.lease({ ttlMs: 1000 })
        await kv.put(colocated('a'), 'here', { lease })
        const deleted = await deletesOf(other, colocated(''), 1, async () => cutOff())
        assert.equal(deleted[0]!.name, 'a')
        assert(lease.signal.aborted, 'The key has expired, but the signal of its lease is not aborted')
        assert(lease.signal.reason instanceof LeaseLostError)
        reconnect()
        assert((await failure(kv.put(colocated('a'), 'late', { lease }))) instanceof LeaseLostError)
        assert.equal(await other.get(colocated('a')), undefined)
      })
    }
  })
}
