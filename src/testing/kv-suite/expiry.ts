/**
 * The KV suite's part on keys that end by themselves, and leases. Nothing here waits for a fixed time: a watch tells
 * when a key has gone.
 */
import assert from 'node:assert/strict'
import { InvalidArgumentError, LeaseLostError } from '../../base/errors.js'
import type { KV, WatchEvent } from '../../engine/kv/kv.js'
import {
  assertConditionFailed,
  assertEntry,
  assertInvalid,
  type Bench,
  type Declare,
  failure,
  type KvManifest,
  text,
} from './context.js'

/** Long enough that nothing ends within a test. */
const longMs = 3_600_000

/**
 * The deletes under a prefix from now on, as far as the test wants them: their keys' last letters and their revisions.
 */
async function deletesOf(
  kv: KV,
  prefix: Uint8Array,
  count: number,
  begin: () => Promise<unknown>,
): Promise<{ name: string; revision: number }[]> {
  await using watch = kv.watch({ prefix })
  await watch.ready
  await begin()
  const deletes: { name: string; revision: number }[] = []
  for await (const event of watch as AsyncIterable<WatchEvent>) {
    if (event.type === 'delete')
      deletes.push({ name: text(event.key.subarray(prefix.length)), revision: event.revision })
    if (deletes.length === count) break
  }
  return deletes
}

export function declareLifetimes({ describe, test }: Declare, manifest: KvManifest): void {
  describe('time to live', () => {
    test('a key goes by itself, as if it was deleted; one beside it stays', async ({ kv, near, key }) => {
      const { revision } = await kv.put(near('x'), 'before')
      const [gone] = await deletesOf(kv, near(''), 1, () =>
        Promise.all([
          kv.put(near('a'), 'short', { ttlMs: 50 }),
          kv.put(near('b'), 'long', { ttlMs: longMs }),
          kv.put(key('c'), 'for ever'),
        ]),
      )
      assert.equal(gone!.name, 'a')
      assert(gone!.revision > revision)
      assert.equal(await kv.get(near('a')), undefined)
      assertEntry(await kv.get(near('b')), 'long', 1)
      assert.equal((await kv.put(near('a'), 'again')).version, 1)
    })

    test('each put decides anew how long a key lasts; an increment leaves it as it is', async ({ kv, near }) => {
      const gone = await deletesOf(kv, near(''), 2, async () => {
        await kv.put(near('kept'), '1', { ttlMs: 300 })
        await kv.put(near('kept'), '2')
        await kv.put(near('counter'), '1', { ttlMs: 300 })
        assert.equal((await kv.increment(near('counter'))).value, 2n)
        await kv.put(near('later'), '1')
        await kv.put(near('later'), '2', { ttlMs: 400 })
      })
      assert.deepEqual(gone.map(({ name }) => name).sort(), ['counter', 'later'])
      assertEntry(await kv.get(near('kept')), '2', 2)
    })

    test('an increment gives it to a key that it creates, and to no other', async ({ kv, near }) => {
      const lease = kv.lease({ ttlMs: longMs })
      await kv.increment(near('a'), 1, { ttlMs: longMs })
      await kv.increment(near('b'), 1, { lease })
      await kv.put(near('c'), '1')
      for (const name of ['a', 'b', 'c']) await kv.increment(near(name), 1, { ttlMs: 2 * longMs })
      const left = await Promise.all(['a', 'b', 'c'].map((name) => kv.ttlMs(near(name))))
      assert.ok(left[0]! <= longMs + 1000 && left[1]! <= longMs + 1000, `they last for ${left} ms`)
      assert.equal(left[2], Number.POSITIVE_INFINITY)
      await lease.revoke()
      assert.equal(await kv.get(near('b')), undefined)
      assertEntry(await kv.get(near('a')), '2', 2)
    })

    test('ttlMs tells how long a key still lasts', async ({ kv, near }) => {
      assert.equal(await kv.ttlMs(near('absent')), undefined)
      await kv.put(near('a'), '1')
      assert.equal(await kv.ttlMs(near('a')), Number.POSITIVE_INFINITY)
      await kv.put(near('a'), '2', { ttlMs: longMs })
      const leftMs = (await kv.ttlMs(near('a')))!
      assert(leftMs > longMs - 60_000 && leftMs <= longMs, `${leftMs} ms`)
      await kv.increment(near('a'))
      assert((await kv.ttlMs(near('a')))! <= leftMs)
      const lease = kv.lease({ ttlMs: longMs / 2 })
      await kv.put(near('a'), '3', { lease })
      const heldMs = (await kv.ttlMs(near('a')))!
      assert(heldMs > longMs / 2 - 60_000 && heldMs <= longMs / 2, `${heldMs} ms`)
      await lease.revoke()
      assert.equal(await kv.ttlMs(near('a')), undefined)
    })

    test('transactions, batches, getOrPut and update give it to what they write', async ({ kv, near }) => {
      const gone = await deletesOf(kv, near(''), 4, async () => {
        const { succeeded } = await kv.txn({
          if: [{ key: near('t'), absent: true }],
          then: [{ put: near('t'), value: '', ttlMs: 50 }],
        })
        assert(succeeded)
        await kv.batch([
          { put: near('b'), value: '', ttlMs: 50 },
          { put: near('stays'), value: '' },
        ])
        assert((await kv.getOrPut(near('g'), 'new', { ttlMs: 50 })).created)
        await kv.update(near('u'), () => 'made', { ttlMs: 50 })
      })
      assert.deepEqual(gone.map(({ name }) => name).sort(), ['b', 'g', 't', 'u'])
      assertEntry(await kv.get(near('stays')), '', 1)
    })

    test('takes what a timer takes, and what ttlMs tells', async ({ kv, near }) => {
      await kv.put(near('whole'), '', { ttlMs: longMs / 7 })
      assert((await kv.ttlMs(near('whole')))! <= Math.ceil(longMs / 7))
      await kv.put(near('for ever'), '', { ttlMs: Number.POSITIVE_INFINITY })
      assert.equal(await kv.ttlMs(near('for ever')), Number.POSITIVE_INFINITY)
      const gone = await deletesOf(kv, near('now'), 2, async () => {
        await kv.put(near('now 0'), '', { ttlMs: 0 })
        await kv.put(near('now 1'), '', { ttlMs: 0.4 })
      })
      assert.deepEqual(gone.map(({ name }) => name).sort(), [' 0', ' 1'])
    })

    test('refuses times that cannot be, and both at once', async ({ kv, key }) => {
      for (const ttlMs of [-1, Number.NaN, Number.NEGATIVE_INFINITY, 2 ** 53, '5' as unknown as number])
        await assertInvalid(kv.put(key('x'), '', { ttlMs }))
      await assertInvalid(kv.put(key('x'), '', { ttlMs: 5, lease: kv.lease({ ttlMs: longMs }) }))
      await assertInvalid(kv.txn({ then: [{ delete: key('x'), ttlMs: 5 } as never] }))
      assert.equal(await kv.get(key('x')), undefined)
    })
  })

  describe('lease', () => {
    test('holds keys anywhere for as long as it is renewed, and takes them along when it is revoked, those of a shard in one step', async (bench) => {
      const { kv, key, near } = bench
      const lease = kv.lease({ ttlMs: 1000 })
      const others = ['p', 'q', 'r'].map((name) => key(name))
      await Promise.all([...others, near('a'), near('b')].map((each) => kv.put(each, 'held', { lease })))
      // Time goes by: keys that were put after them have come and gone.
      for (let round = 0; round < 3; round++)
        await deletesOf(kv, near('clock'), 1, () => kv.put(near('clock'), '', { ttlMs: 400 }))
      assert.equal(
        (await kv.getMany([...others, near('a'), near('b')])).filter((entry) => entry !== undefined).length,
        5,
      )
      assert(!lease.signal.aborted)
      const gone = await deletesOf(kv, near(''), 2, () => lease.revoke())
      assert.deepEqual(gone.map(({ name }) => name).sort(), ['a', 'b'])
      assert.equal(gone[0]!.revision, gone[1]!.revision)
      assert.deepEqual(await kv.getMany(others), [undefined, undefined, undefined])
      assert(!lease.signal.aborted)
      await lease.revoke()
    })

    test('lets go of keys that are written without it', async ({ kv, near }) => {
      const lease = kv.lease({ ttlMs: longMs })
      await kv.batch([
        { put: near('a'), value: '1', lease },
        { put: near('b'), value: '1', lease },
        { put: near('c'), value: '1', lease },
      ])
      await kv.put(near('a'), '2')
      await kv.delete(near('b'))
      await kv.put(near('b'), '2')
      await lease.revoke()
      assertEntry(await kv.get(near('a')), '2', 2)
      assertEntry(await kv.get(near('b')), '2', 1)
      assert.equal(await kv.get(near('c')), undefined)
    })

    test('that was revoked takes no more keys, and a condition that fails leaves none', async ({ kv, near }) => {
      const lease = kv.lease({ ttlMs: longMs })
      const { revision } = await kv.put(near('a'), '1', { lease })
      await assertConditionFailed(kv.put(near('a'), '2', { lease, ifVersion: 7 }), 1, revision)
      await lease.revoke()
      assert((await failure(kv.put(near('a'), '2', { lease }))) instanceof LeaseLostError)
      assert.equal(await kv.get(near('a')), undefined)
    })

    test('refuses leases of others, and times that cannot be', async ({ kv, key }) => {
      for (const ttlMs of [0, 99, 1.5, Number.NaN, 2 ** 53])
        assert.throws(() => kv.lease({ ttlMs }), InvalidArgumentError)
      assert.throws(() => kv.lease(undefined as never), InvalidArgumentError)
      await assertInvalid(kv.put(key('x'), '', { lease: {} as never }))
    })

    if (manifest.manyClients) {
      test('is of the client that took it', async ({ kv, key, another }) => {
        await assertInvalid((await another()).put(key('x'), '', { lease: kv.lease({ ttlMs: longMs }) }))
      })
    }

    if (manifest.cut) {
      test('a revocation that failed can be repeated', async ({ kv, near, cutOff, reconnect }) => {
        const lease = kv.lease({ ttlMs: longMs })
        await kv.put(near('a'), 'x', { lease })
        await assertInvalid(lease.revoke({ timeoutMs: -1 }))
        cutOff()
        await failure(lease.revoke({ timeoutMs: 200 }))
        reconnect()
        await lease.revoke()
        assert.equal(await kv.get(near('a')), undefined)
        await lease.revoke()
      })
    }

    if (manifest.manyClients && manifest.cut) {
      test('ends when its holder is cut off, who is told no later', async (bench: Bench) => {
        const { kv, near, cutOff, reconnect } = bench
        const other = await bench.another()
        const lease = kv.lease({ ttlMs: 1000 })
        await kv.put(near('a'), 'here', { lease })
        const gone = await deletesOf(other, near(''), 1, async () => cutOff())
        assert.equal(gone[0]!.name, 'a')
        assert(lease.signal.aborted, 'the holder believes to hold what is gone')
        assert(lease.signal.reason instanceof LeaseLostError)
        reconnect()
        assert((await failure(kv.put(near('a'), 'late', { lease }))) instanceof LeaseLostError)
        assert.equal(await other.get(near('a')), undefined)
      })
    }
  })
}
