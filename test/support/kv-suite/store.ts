/** The KV suite's tests of the methods that Store adds to KV: `view`, `updateMany`, `touch` and `clear`. */

import assert from 'node:assert/strict'
import type { Store } from '../../../src/view/store.js'
import {
  assertEntry,
  assertInvalid,
  failure,
  type KvManifest,
  type Registrar,
  type TestContext,
  text,
} from './context.js'

const longMs = 3_600_000

interface User {
  readonly name: string
  readonly visits: number
}

async function all<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const found: Item[] = []
  for await (const item of items) found.push(item)
  return found
}

export function declareStore({ describe, test }: Registrar, manifest: KvManifest): void {
  if (manifest.store !== true) return
  const storeOf = ({ kv }: TestContext) => kv as Store

  describe('updateMany', () => {
    test('updates several keys of one shard from their current values', async (context) => {
      const { colocated } = context
      const kv = storeOf(context)
      await kv.batch([
        { put: colocated('a'), value: '1' },
        { put: colocated('b'), value: '2' },
        { put: colocated('c'), value: '3' },
      ])
      const keys = ['a', 'b', 'c', 'd'].map((name) => colocated(name))
      const seen: (string | undefined)[] = []
      const left = await kv.updateMany(keys, async (current) => {
        seen.push(...current.map((entry) => entry && text(entry.value)))
        return ['10', null, undefined, '40']
      })
      assert.deepEqual(seen, ['1', '2', '3', undefined])
      assert.deepEqual(
        left.map((entry) => entry && [text(entry.value), entry.version]),
        [['10', 2], undefined, ['3', 1], ['40', 1]],
      )
      const found = await kv.getMany(keys)
      assert.deepEqual(
        found.map((entry) => entry?.revision),
        left.map((entry) => entry?.revision),
      )
      assert.equal(found[0]!.revision, found[3]!.revision)
    })

    test('gives each concurrent updater a consistent state, and loses no update', async (context) => {
      const kv = storeOf(context)
      const keys = [context.colocated('a'), context.colocated('b')]
      await kv.batch(keys.map((key) => ({ put: key, value: '100' })))
      let calls = 0
      await Promise.all(
        Array.from({ length: 8 }, () =>
          kv.updateMany(keys, (entries) => {
            calls++
            const [from, to] = entries.map((entry) => Number(text(entry!.value))) as [number, number]
            assert.equal(from + to, 200, 'The entries are not from a single point in time')
            return [`${from - 1}`, `${to + 1}`]
          }),
        ),
      )
      assert(calls >= 8)
      assertEntry(await kv.get(keys[0]!), '92', 9)
      assertEntry(await kv.get(keys[1]!), '108', 9)
    })

    test('rejects invalid arguments and updater results, and writes nothing', async (context) => {
      const { key, colocated } = context
      const kv = storeOf(context)
      await assertInvalid(kv.updateMany([colocated('a'), colocated('b')], () => ['1']))
      await assertInvalid(kv.updateMany([colocated('a')], () => '1' as never))
      await assertInvalid(kv.updateMany(colocated('a') as never, () => ['1']))
      await assertInvalid(kv.updateMany([colocated('a')], undefined as never))
      if (manifest.crossShard !== true) {
        const keys = Array.from({ length: 40 }, (_, number) => key(`${number}`))
        await assertInvalid(
          kv.updateMany(keys, () => assert.fail('The updater must not be called')),
          'CROSS_SHARD',
        )
      }
      assert.deepEqual(await kv.getMany([colocated('a'), colocated('b')]), [undefined, undefined])
    })
  })

  describe('touch', () => {
    test('replaces the TTL of a key and keeps its value', async (context) => {
      const { colocated } = context
      const kv = storeOf(context)
      assert.equal(await kv.touch(colocated('a'), { ttlMs: longMs }), false)
      assert.equal(await kv.get(colocated('a')), undefined)
      await kv.put(colocated('a'), 'kept', { ttlMs: longMs })
      assert.equal(await kv.touch(colocated('a'), { ttlMs: 3 * longMs }), true)
      assert((await kv.ttlMs(colocated('a')))! > 2 * longMs)
      await assertInvalid(kv.touch(colocated('a'), {}), 'EXPIRY_REQUIRED')
      assert.equal(await kv.touch(colocated('a'), { ttlMs: Number.POSITIVE_INFINITY }), true)
      assert.equal(await kv.ttlMs(colocated('a')), Number.POSITIVE_INFINITY)
      assertEntry(await kv.get(colocated('a')), 'kept', 3)
    })
  })

  describe('clear', () => {
    test('deletes only the keys in the range', async (context) => {
      const { key, scan } = context
      const kv = storeOf(context)
      const names = Array.from({ length: 1100 }, (_, number) => `x${number}`)
      await Promise.all([...names, 'a', 'w', 'y'].map((name) => kv.put(key(name), '')))
      assert.equal(await kv.clear({ prefix: key('x') }), 1100)
      assert.deepEqual(await scan(), ['a', 'w', 'y'])
      assert.equal(await kv.clear({ prefix: key(''), gt: key('a'), lte: key('w') }), 1)
      assert.deepEqual(await scan(), ['a', 'y'])
    })

    test('deletes no more than its limit, from either end', async (context) => {
      const kv = storeOf(context)
      await Promise.all(['a', 'b', 'c', 'd'].map((name) => kv.put(context.key(name), '')))
      assert.equal(await kv.clear({ prefix: context.key(''), limit: 1 }), 1)
      assert.equal(await kv.clear({ prefix: context.key(''), limit: 2, reverse: true }), 2)
      assert.deepEqual(await context.scan(), ['b'])
    })

    test('rejects a missing or undefined bound, and deletes nothing', async (context) => {
      const kv = storeOf(context)
      await kv.put(context.key('a'), '')
      for (const options of [undefined, {}, { prefix: undefined }]) await assertInvalid(kv.clear(options as never))
      assert.deepEqual(await context.scan(), ['a'])
    })
  })

  describe('view', () => {
    const viewOf = (context: TestContext) => storeOf(context).view<User>(text(context.key('')))

    test('stores values as JSON, and returns keys without the prefix', async (context) => {
      const users = viewOf(context)
      const ada = { name: 'Ada «é» \u2028', visits: 1 }
      const { version, revision } = await users.put('ada', ada)
      assert.deepEqual(await users.get('ada'), { key: 'ada', value: ada, version, revision })
      assertEntry(await context.kv.get(context.key('ada')), JSON.stringify(ada), 1)
      assert.equal(await users.get('bob'), undefined)
      const error = await failure(users.put('ada', ada, { ifVersion: 0 }))
      assert.equal((error as { code?: string }).code, 'CONDITION_FAILED')
      const made = await users.getOrPut('bob', async () => ({ name: 'Bob', visits: 0 }), { ttlMs: longMs })
      assert.deepEqual([made.created, made.value.name, made.key], [true, 'Bob', 'bob'])
      assert((await users.ttlMs('bob'))! <= longMs)
      const raised = await users.update('bob', (user) => user && { ...user.value, visits: user.value.visits + 1 }, {
        keepExpiry: true,
      })
      assert.deepEqual([raised?.value, raised?.version], [{ name: 'Bob', visits: 1 }, 2])
      assert.equal(await users.update('nobody', () => undefined), undefined)
      const both = await users.getMany(['bob', 'nobody', 'ada'])
      assert.deepEqual(
        both.map((user) => user?.value.name),
        ['Bob', undefined, ada.name],
      )
      assert.equal(await users.touch('bob', { ttlMs: longMs }), true)
      assert.equal((await users.delete('bob')).deleted, true)
      assert.deepEqual(await all(users.keys()), ['ada'])
    })

    test('confines scans, counts and clears to its prefix', async (context) => {
      const kv = storeOf(context)
      const numbers = kv.view<number>(text(context.key('n/')))
      await Promise.all([kv.put(context.key('m'), 'not JSON'), kv.put(context.key('n0'), 'not JSON')])
      for (const [index, name] of ['a', 'b/1', 'b/2', 'c'].entries()) await numbers.put(name, index)
      assert.deepEqual(await all(numbers.values()), [0, 1, 2, 3])
      assert.deepEqual(await all(numbers.keys({ prefix: 'b/', reverse: true })), ['b/2', 'b/1'])
      assert.deepEqual(await all(numbers.keys({ gt: 'a', lt: 'c' })), ['b/1', 'b/2'])
      assert.deepEqual(
        (await all(numbers.scan({ gte: 'b/2', limit: 5 }))).map(({ key, value }) => [key, value]),
        [
          ['b/2', 2],
          ['c', 3],
        ],
      )
      assert.equal(await numbers.count({ prefix: 'b/' }), 2)
      assert.equal((await numbers.increment('c', 4)).value, 7n)
      assert.equal((await numbers.get('c'))?.value, 7)
      assert.equal(await numbers.clear({ prefix: 'b/' }), 2)
      assert.equal(await numbers.clear(), 2)
      assert.deepEqual(await context.scan(), ['m', 'n0'])
    })

    test('supports batch and updateMany, and refuses to clear an invalid range', async (context) => {
      const numbers = storeOf(context).view<number>(text(context.colocated('n/')))
      await numbers.batch(['a', 'b', 'c', 'd'].map((put, value) => ({ put, value })))
      await numbers.batch([{ delete: 'd' }])
      const left = await numbers.updateMany(['a', 'b', 'c'], ([, b, c]) => [b!.value + c!.value, null, undefined])
      assert.deepEqual(
        left.map((entry) => entry?.value),
        [3, undefined, 2],
      )
      for (const invalid of [7, null, 'a', { key: 'a' }]) await assertInvalid(numbers.clear(invalid as never))
      assert.deepEqual(await all(numbers.values()), [3, 2])
    })

    test('encodes keys and values for a batch of the store, and decodes watch events', async (context) => {
      const kv = storeOf(context)
      const users = kv.view<User>(text(context.colocated('u/')))
      const notes = kv.view(text(context.colocated('n/')), 'text')
      await using watch = users.watch()
      await watch.ready
      const value = { name: 'Ada', visits: 1 }
      await kv.batch([
        { put: users.keyOf('1'), value: users.encode(value) },
        { put: notes.keyOf('1'), value: notes.encode('new') },
      ])
      await users.delete('1')
      const events: unknown[] = []
      for await (const event of watch) {
        events.push(event.type === 'bookmark' ? event : [event.type, event.key, 'value' in event && event.value])
        if (event.type === 'delete') break
      }
      assert.deepEqual(events, [
        ['put', '1', value],
        ['delete', '1', false],
      ])
      assert.equal((await notes.get('1'))?.value, 'new')
    })

    test('rejects values that it cannot encode or decode, and accepts a custom codec', async (context) => {
      const kv = storeOf(context)
      const prefix = text(context.key(''))
      const json = kv.view(prefix)
      for (const value of [undefined, 5n]) await assertInvalid(json.put('x', value))
      for (const value of [() => 1, new Set(), Number.NaN]) await assertInvalid(json.put('x', value), 'INVALID_VALUE')
      await assertInvalid(json.get(7 as never))
      await assertInvalid(kv.view(prefix, 'text').put('x', 7 as never))
      assert.deepEqual(await context.scan(), [])
      await kv.put(context.key('x'), '{')
      const error = await failure(json.get('x'))
      assert.equal((error as { code?: string }).code, 'UNREADABLE_VALUE')
      assert((error as Error).message.includes(JSON.stringify(`${prefix}x`)))
      const dates = kv.view<Date>(prefix, {
        encode: (date) => date.toISOString(),
        decode: (bytes) => new Date(text(bytes)),
      })
      await dates.put('x', new Date(5))
      assert.equal((await dates.get('x'))?.value.getTime(), 5)
      assert.throws(() => kv.view(prefix, 'yaml' as never), { code: 'INVALID_ARGUMENT' })
    })
  })
}
