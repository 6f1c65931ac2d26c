/** The KV suite's part on what Store has above KV: views, updateMany, touch and clear. */
import assert from 'node:assert/strict'
import type { Store } from '../../engine/kv/store.js'
import { assertEntry, assertInvalid, type Bench, type Declare, failure, type KvManifest, text } from './context.js'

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

export function declareStore({ describe, test }: Declare, manifest: KvManifest): void {
  if (manifest.store !== true) return
  const storeOf = ({ kv }: Bench) => kv as Store

  describe('updateMany', () => {
    test('writes several keys of one shard, given what they hold', async (bench) => {
      const { near } = bench
      const kv = storeOf(bench)
      await kv.batch([
        { put: near('a'), value: '1' },
        { put: near('b'), value: '2' },
        { put: near('c'), value: '3' },
      ])
      const keys = ['a', 'b', 'c', 'd'].map((name) => near(name))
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

    test('sees all anew when one was written meanwhile, and loses nothing', async (bench) => {
      const kv = storeOf(bench)
      const keys = [bench.near('a'), bench.near('b')]
      await kv.batch(keys.map((key) => ({ put: key, value: '100' })))
      let calls = 0
      await Promise.all(
        Array.from({ length: 8 }, () =>
          kv.updateMany(keys, (entries) => {
            calls++
            const [from, to] = entries.map((entry) => Number(text(entry!.value))) as [number, number]
            assert.equal(from + to, 200, 'a moment that never was')
            return [`${from - 1}`, `${to + 1}`]
          }),
        ),
      )
      assert(calls >= 8)
      assertEntry(await kv.get(keys[0]!), '92', 9)
      assertEntry(await kv.get(keys[1]!), '108', 9)
    })

    test('refuses what it cannot do, and writes nothing', async (bench) => {
      const { key, near } = bench
      const kv = storeOf(bench)
      await assertInvalid(kv.updateMany([near('a'), near('b')], () => ['1']))
      await assertInvalid(kv.updateMany([near('a')], () => '1' as never))
      await assertInvalid(kv.updateMany(near('a') as never, () => ['1']))
      await assertInvalid(kv.updateMany([near('a')], undefined as never))
      if (manifest.crossShard !== true) {
        const keys = Array.from({ length: 40 }, (_, number) => key(`${number}`))
        await assertInvalid(
          kv.updateMany(keys, () => assert.fail('not called')),
          'CROSS_SHARD',
        )
      }
      assert.deepEqual(await kv.getMany([near('a'), near('b')]), [undefined, undefined])
    })
  })

  describe('touch', () => {
    test('gives a key a new time and leaves its value', async (bench) => {
      const { near } = bench
      const kv = storeOf(bench)
      assert.equal(await kv.touch(near('a'), { ttlMs: longMs }), false)
      assert.equal(await kv.get(near('a')), undefined)
      await kv.put(near('a'), 'kept', { ttlMs: longMs })
      assert.equal(await kv.touch(near('a'), { ttlMs: 3 * longMs }), true)
      assert((await kv.ttlMs(near('a')))! > 2 * longMs)
      assert.equal(await kv.touch(near('a')), true)
      assert.equal(await kv.ttlMs(near('a')), Number.POSITIVE_INFINITY)
      assertEntry(await kv.get(near('a')), 'kept', 3)
    })
  })

  describe('clear', () => {
    test('deletes a range and nothing beside it', async (bench) => {
      const { key, scan } = bench
      const kv = storeOf(bench)
      const names = Array.from({ length: 1100 }, (_, number) => `x${number}`)
      await Promise.all([...names, 'a', 'w', 'y'].map((name) => kv.put(key(name), '')))
      assert.equal(await kv.clear({ prefix: key('x') }), 1100)
      assert.deepEqual(await scan(), ['a', 'w', 'y'])
      assert.equal(await kv.clear({ prefix: key(''), gt: key('a'), lte: key('w') }), 1)
      assert.deepEqual(await scan(), ['a', 'y'])
    })

    test('deletes no more than its limit, from either end', async (bench) => {
      const kv = storeOf(bench)
      await Promise.all(['a', 'b', 'c', 'd'].map((name) => kv.put(bench.key(name), '')))
      assert.equal(await kv.clear({ prefix: bench.key(''), limit: 1 }), 1)
      assert.equal(await kv.clear({ prefix: bench.key(''), limit: 2, reverse: true }), 2)
      assert.deepEqual(await bench.scan(), ['b'])
    })

    test('deletes nothing without a bound, or with one that is undefined', async (bench) => {
      const kv = storeOf(bench)
      await kv.put(bench.key('a'), '')
      for (const options of [undefined, {}, { prefix: undefined }]) await assertInvalid(kv.clear(options as never))
      assert.deepEqual(await bench.scan(), ['a'])
    })
  })

  describe('view', () => {
    const viewOf = (bench: Bench) => storeOf(bench).view<User>(text(bench.key('')))

    test('has values as JSON, and keys without the prefix', async (bench) => {
      const users = viewOf(bench)
      const ada = { name: 'Ada «é» \u2028', visits: 1 }
      const { version, revision } = await users.put('ada', ada)
      assert.deepEqual(await users.get('ada'), { key: 'ada', value: ada, version, revision })
      assertEntry(await bench.kv.get(bench.key('ada')), JSON.stringify(ada), 1)
      assert.equal(await users.get('bob'), undefined)
      const error = await failure(users.put('ada', ada, { ifVersion: 0 }))
      assert.equal((error as { code?: string }).code, 'CONDITION_FAILED')
      const made = await users.getOrPut('bob', async () => ({ name: 'Bob', visits: 0 }), { ttlMs: longMs })
      assert.deepEqual([made.created, made.value.name, made.key], [true, 'Bob', 'bob'])
      assert((await users.ttlMs('bob'))! <= longMs)
      const raised = await users.update('bob', (user) => user && { ...user.value, visits: user.value.visits + 1 })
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

    test('has ranges of its own, and never goes beyond them', async (bench) => {
      const kv = storeOf(bench)
      const numbers = kv.view<number>(text(bench.key('n/')))
      await Promise.all([kv.put(bench.key('m'), 'not JSON'), kv.put(bench.key('n0'), 'not JSON')])
      for (const [at, name] of ['a', 'b/1', 'b/2', 'c'].entries()) await numbers.put(name, at)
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
      assert.deepEqual(await bench.scan(), ['m', 'n0'])
    })

    test('writes several keys at once, and deletes nothing for what is no range', async (bench) => {
      const numbers = storeOf(bench).view<number>(text(bench.near('n/')))
      await numbers.batch(['a', 'b', 'c', 'd'].map((put, value) => ({ put, value })))
      await numbers.batch([{ delete: 'd' }])
      const left = await numbers.updateMany(['a', 'b', 'c'], ([, b, c]) => [b!.value + c!.value, null, undefined])
      assert.deepEqual(
        left.map((entry) => entry?.value),
        [3, undefined, 2],
      )
      for (const wrong of [7, null, 'a', { key: 'a' }]) await assertInvalid(numbers.clear(wrong as never))
      assert.deepEqual(await all(numbers.values()), [3, 2])
    })

    test('takes part in transactions, and tells its writes', async (bench) => {
      const kv = storeOf(bench)
      const users = kv.view<User>(text(bench.near('u/')))
      const notes = kv.view(text(bench.near('n/')), 'text')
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

    test('says which value it cannot write or read, and takes a codec', async (bench) => {
      const kv = storeOf(bench)
      const prefix = text(bench.key(''))
      const json = kv.view(prefix)
      for (const value of [undefined, () => 1, 5n]) await assertInvalid(json.put('x', value))
      await assertInvalid(json.get(7 as never))
      await assertInvalid(kv.view(prefix, 'text').put('x', 7 as never))
      assert.deepEqual(await bench.scan(), [])
      await kv.put(bench.key('x'), '{')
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
