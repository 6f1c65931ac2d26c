/** The KV suite's tests of scans. */
import assert from 'node:assert/strict'
import { assertEntry, collect, hex, type Registrar, type TestContext, text } from './context.js'

export function declareScans({ describe, test }: Registrar): void {
  describe('scan', () => {
    const letters = async ({ kv, key }: TestContext) => {
      for (const letter of ['d', 'b', 'a', 'e', 'c']) await kv.put(key(letter), letter.toUpperCase())
    }

    test('returns all entries in key order, with value, version and revision', async (context) => {
      await letters(context)
      const { revision } = await context.kv.put(context.key('c'), 'C2')
      assert.deepEqual(await context.scan(), ['a', 'b', 'c', 'd', 'e'])
      const [entry] = await collect(context.kv.scan({ gte: context.key('c'), lte: context.key('c') }))
      assert.equal(assertEntry(entry, 'C2', 2).revision, revision)
    })

    test('supports every kind of bound, at keys and between them', async (context) => {
      await letters(context)
      const { scan, key } = context
      assert.deepEqual(await scan({ gt: key('b') }), ['c', 'd', 'e'])
      assert.deepEqual(await scan({ gte: key('b') }), ['b', 'c', 'd', 'e'])
      assert.deepEqual(await scan({ lt: key('d') }), ['a', 'b', 'c'])
      assert.deepEqual(await scan({ lte: key('d') }), ['a', 'b', 'c', 'd'])
      assert.deepEqual(await scan({ gt: key('a'), lt: key('e') }), ['b', 'c', 'd'])
      assert.deepEqual(await scan({ gte: key('bb'), lte: key('dd') }), ['c', 'd'])
      assert.deepEqual(await scan({ gt: key('b'), gte: key('a') }), ['c', 'd', 'e'])
      assert.deepEqual(await scan({ lt: key('d'), lte: key('e') }), ['a', 'b', 'c'])
      assert.deepEqual(await scan({ gt: key('c'), lt: key('c') }), [])
      assert.deepEqual(await scan({ gte: key('d'), lt: key('b') }), [])
      assert.deepEqual(await scan({ prefix: key('c'), gte: key('a') }), ['c'])
      assert.deepEqual(await scan({ prefix: key('c'), gt: key('c') }), [])
    })

    test('scans in reverse, and stops at the limit', async (context) => {
      await letters(context)
      const { scan, key } = context
      assert.deepEqual(await scan({ reverse: true }), ['e', 'd', 'c', 'b', 'a'])
      assert.deepEqual(await scan({ reverse: true, gte: key('b'), lt: key('e') }), ['d', 'c', 'b'])
      assert.deepEqual(await scan({ limit: 2 }), ['a', 'b'])
      assert.deepEqual(await scan({ limit: 2, reverse: true }), ['e', 'd'])
      assert.deepEqual(await scan({ limit: 0 }), [])
      assert.deepEqual(await scan({ limit: 100 }), ['a', 'b', 'c', 'd', 'e'])
      assert.deepEqual(await scan({ limit: 1, gt: key('c') }), ['d'])
    })

    test('orders keys by their bytes, not by UTF-16 code units or by locale', async ({ kv, key, scan }) => {
      const names = ['', '\0', 'B', 'a', 'aa', 'b', 'ä', '\uff5e', '🦊'].map((each) => `x${each}`)
      for (const each of [...names].reverse()) await kv.put(key(each), '')
      assert.deepEqual(await scan(), names)
      const raw = [[0x00], [0x7f], [0x80], [0xff], [0xff, 0x00], [0xff, 0xff]].map(
        (each) => new Uint8Array([0x79, ...each]),
      )
      for (const each of [...raw].reverse()) await kv.put(key(each), '')
      const found = await collect(kv.scan({ prefix: key('y') }))
      assert.deepEqual(
        found.map((entry) => hex(entry.key)),
        raw.map((each) => hex(key(each))),
      )
    })

    test('stays within a prefix that ends in 0xff', async ({ kv, key }) => {
      const names = [[0xfe], [0xff], [0xff, 0], [0xff, 0xff], [0xff, 0xff, 1]].map((each) => new Uint8Array(each))
      for (const each of names) await kv.put(key(each), '')
      const found = await collect(kv.scan({ prefix: key(new Uint8Array([0xff, 0xff])) }))
      assert.deepEqual(
        found.map((entry) => hex(entry.key)),
        names.slice(3).map((each) => hex(key(each))),
      )
      assert.equal((await collect(kv.scan({ prefix: new Uint8Array([0xff, 0xff, 0xff, 0xff]) }))).length, 0)
    })

    test('returns each key once across many pages, in both directions', async ({ kv, key, scan }) => {
      const names = Array.from({ length: 2500 }, (_, number) => `k${String(number).padStart(5, '0')}`)
      await Promise.all(names.map((each) => kv.put(key(each), each)))
      assert.deepEqual(await scan(), names)
      assert.deepEqual(await scan({ reverse: true }), [...names].reverse())
      assert.deepEqual(await scan({ gte: key('k01000'), limit: 1200 }), names.slice(1000, 2200))
    })

    test('omits deleted keys', async (context) => {
      await letters(context)
      await context.kv.delete(context.key('b'))
      await context.kv.delete(context.key('d'))
      assert.deepEqual(await context.scan(), ['a', 'c', 'e'])
    })

    test('lets the caller stop iterating early', async (context) => {
      await letters(context)
      const seen: string[] = []
      for await (const entry of context.kv.scan({ prefix: context.key('') })) {
        seen.push(text(entry.value))
        if (seen.length === 2) break
      }
      assert.deepEqual(seen, ['A', 'B'])
      assert.deepEqual(await context.scan(), ['a', 'b', 'c', 'd', 'e'])
    })

    test('sees all earlier writes, and may or may not see a concurrent write', async (context) => {
      await letters(context)
      const seen: string[] = []
      for await (const entry of context.kv.scan({ prefix: context.key('') })) {
        seen.push(text(entry.key.subarray(context.key('').length)))
        if (seen.length === 1) await context.kv.put(context.key('z'), 'late')
      }
      assert.deepEqual(
        seen.filter((each) => each !== 'z'),
        ['a', 'b', 'c', 'd', 'e'],
      )
      assert.deepEqual(await context.scan({ gt: context.key('e') }), ['z'])
    })
  })
}
