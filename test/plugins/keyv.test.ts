/** Tests the Keyv adapter with the real Keyv 5 and 6, and compares it with their in-memory stores. */
import { expect } from 'chai'
import Keyv6 from 'keyv'
import Keyv5, { type KeyvStoreAdapter } from 'keyv-5'
import { KeyvStore } from '../../src/plugins/keyv.js'
import { failureOf } from '../support/conditions.js'
import { useLocalStore } from './support/local-store.js'

const centuryMs = 100 * 365 * 86_400_000

type Cache = Pick<Keyv5, 'get' | 'set' | 'getMany' | 'setMany' | 'has' | 'hasMany' | 'delete' | 'clear' | 'iterator'>
type Open = (store: KeyvStore | Map<string, unknown>, namespace: string | undefined) => Cache

const keyv5: Open = (store, namespace) => new Keyv5({ store, namespace: namespace!, throwOnErrors: true })
const unprefixed: Open = (store, namespace) =>
  new Keyv5({ store, namespace: namespace!, throwOnErrors: true, useKeyPrefix: false })
const keyv6: Open = (store, namespace) => new Keyv6({ store, namespace: namespace! }) as unknown as Cache

/** `storedAs` is the key under which earlier releases stored a key of the namespace `pages`. */
const variants = [
  { name: 'Keyv 5', open: keyv5, storedAs: (key: string) => `keyv/pages:${key}` },
  { name: 'Keyv 5 with useKeyPrefix: false', open: unprefixed, storedAs: (key: string) => `keyv/${key}` },
  { name: 'Keyv 6', open: keyv6, storedAs: (key: string) => `keyv/pages::${key}` },
]

async function entriesOf(cache: Cache): Promise<unknown[]> {
  const entries = []
  for await (const entry of cache.iterator!(undefined)) entries.push(entry)
  return entries.sort()
}

describe('KeyvStore', () => {
  const local = useLocalStore()
  const adapter = () => new KeyvStore(local.kv) satisfies KeyvStoreAdapter

  it('does not clear a cache with key prefixes for one without, although they share a namespace', async () => {
    const [prefixed, bare] = [keyv5(adapter(), 'pages'), unprefixed(adapter(), 'pages')]
    await Promise.all([prefixed.set('a', 1), bare.set('a', 2)])
    await bare.clear()
    expect([await prefixed.get('a'), await bare.get('a')]).to.deep.equal([1, undefined])
  })

  it('stores the strings of a serializer that does not write JSON', async () => {
    const serialize = ({ value }: { value?: unknown }) => `${value}n`
    const deserialize = (text: string) => ({ value: BigInt(text.slice(0, -1)) as never })
    const cache = new Keyv5({ store: adapter(), serialize, deserialize, throwOnErrors: true })
    await cache.set('a', 2n ** 70n)
    expect([await cache.has('a'), await cache.get('a')]).to.deep.equal([true, 2n ** 70n])
  })

  for (const { name, open, storedAs } of variants)
    describe(`with ${name}`, () => {
      it('returns what the in-memory store returns', async () => {
        const observe = async (cache: Cache) => [
          await cache.set('a', { text: 'é', bytes: Buffer.from('b') }),
          await cache.setMany(['b', '::1', 'user:7', 'b'].map((key, value) => ({ key, value }))),
          await cache.setMany([]),
          await cache.getMany(['a', 'missing', 'b', '::1']),
          await cache.getMany(['missing', 'absent']),
          await cache.hasMany(['a', 'missing']),
          await entriesOf(cache),
          [await cache.delete('a'), await cache.delete('a')],
          [await cache.delete(['b', 'missing']), await cache.delete(['::1']), await cache.delete(['missing'])],
          await cache.clear(),
          [await cache.has('user:7'), await entriesOf(cache)],
        ]
        expect(await observe(open(adapter(), 'pages'))).to.deep.equal(await observe(open(new Map(), 'pages')))
        expect(await local.kv.count({ prefix: '' })).to.equal(0)
      })

      it('returns values of every kind, under keys with quotes', async () => {
        const values = [false, null, undefined, 0, -1.5, '', `"'\\`, [1], Buffer.of(0, 255), { in: Buffer.of(1) }]
        const keys = values.map((_, index) => `'"${index}`)
        const cache = open(adapter(), 'pages')
        for (const [index, key] of keys.entries()) await cache.set(key, values[index])
        expect(await Promise.all(keys.map((key) => cache.get(key)))).to.deep.equal(values)
        expect(await cache.hasMany(keys)).to.deep.equal(keys.map(() => true))
      })

      for (const ttl of [60_000.5, centuryMs, Number.MAX_SAFE_INTEGER, Number.POSITIVE_INFINITY, Number.NaN, 0, -1])
        it(`treats a TTL of ${ttl} as the in-memory store does`, async () => {
          const observe = async (cache: Cache) => [
            await cache.set('a', 'old'),
            await cache.set('a', 'new', ttl),
            await cache.setMany([{ key: 'b', value: 'new', ttl }]),
            await cache.hasMany(['a', 'b']),
            await cache.getMany(['a', 'b']),
          ]
          expect(await observe(open(adapter(), 'pages'))).to.deep.equal(await observe(open(new Map(), 'pages')))
        })

      it('lets the store expire an entry', async () => {
        await open(adapter(), 'pages').set('a', 1, 60_000)
        const ttls = []
        for await (const key of local.kv.keys({ prefix: '' })) ttls.push(await local.kv.ttlMs(key))
        expect(ttls).to.have.length(1)
        expect(ttls[0]).to.be.within(30_000, 60_500)
      })

      it('does not have an expired entry that the store still holds', async () => {
        await local.kv.put(storedAs('a'), JSON.stringify({ value: 1, expires: Date.now() - 1 }))
        await local.kv.put(storedAs('b'), JSON.stringify({ value: { at: 0, expires: 1 } }))
        expect(await open(adapter(), 'pages').hasMany(['a', 'b'])).to.deep.equal([false, true])
      })

      for (const [call, read] of Object.entries({
        get: (cache: Cache) => cache.get('a').then((value) => [value].filter(Boolean)),
        getMany: (cache: Cache) => cache.getMany(['a']).then((values) => values.filter(Boolean)),
        iterator: entriesOf,
      }))
        it(`lets ${call} skip and delete an expired entry that the store still holds`, async () => {
          const cache = open(adapter(), 'pages')
          await cache.set('a', 1)
          for await (const key of local.kv.keys({ prefix: '' })) await local.kv.put(key, '{"value":1,"expires":1}')
          expect(await read(cache)).to.deep.equal([])
          expect(await local.kv.count({ prefix: '' })).to.equal(0)
        })

      it('keeps namespaces apart', async () => {
        const [pages, longer] = [open(adapter(), 'pages'), open(adapter(), 'pages2')]
        await pages.set('7', 'page')
        await longer.set('7', 'other')
        expect([await entriesOf(pages), await entriesOf(longer)]).to.deep.equal([[['7', 'page']], [['7', 'other']]])
        await pages.delete('7')
        expect([await pages.has('7'), await longer.has('7')]).to.deep.equal([false, true])
        await pages.set('7', 'page')
        await open(adapter(), 'pages').clear()
        expect([await pages.get('7'), await longer.get('7')]).to.deep.equal([undefined, 'other'])
        expect(await entriesOf(open(adapter(), undefined))).to.have.length(1)
      })

      it('clears everything under its prefix, and nothing else, without a namespace', async () => {
        await local.kv.put('other', '')
        await open(adapter(), 'pages').set('a', 1)
        const all = open(adapter(), undefined)
        await all.set('b', 2)
        await all.clear()
        expect(await local.kv.count({ prefix: '' })).to.equal(1)
      })

      it('reads, replaces, deletes and clears the entries of earlier releases', async () => {
        for (const key of ['read', 'replaced', 'deleted', 'user:7'])
          await local.kv.put(storedAs(key), '{"value":"old"}')
        const cache = open(adapter(), 'pages')
        expect([await cache.get('read'), await cache.has('user:7')]).to.deep.equal(['old', true])
        await cache.set('replaced', 'new')
        expect([await cache.delete('deleted'), await cache.delete('deleted')]).to.deep.equal([true, false])
        expect(await cache.getMany(['read', 'replaced', 'deleted'])).to.deep.equal(['old', 'new', undefined])
        for await (const { key, value } of local.kv.scan({ prefix: '' }))
          if (Buffer.from(key).includes('replaced')) expect(String(Buffer.from(value))).to.contain('new')
        await open(adapter(), 'pages').clear()
        expect(await cache.hasMany(['read', 'replaced', 'user:7'])).to.deep.equal([false, false, false])
      })

      it('takes lists of many keys', async () => {
        const keys = Array.from({ length: 2500 }, (_, index) => `${index}`)
        const cache = open(adapter(), 'pages')
        expect(await cache.setMany(keys.map((key) => ({ key, value: key })))).to.deep.equal(keys.map(() => true))
        expect(await cache.getMany(keys)).to.deep.equal(keys)
      })

      it('reports the errors of the store', async () => {
        const failure = await failureOf(open(adapter(), 'pages').set('k'.repeat(5000), 1))
        expect(failure).to.include({ code: 'KEY_TOO_LARGE' })
      })
    })

  describe('shared by instances with different namespaces', () => {
    async function fill(open: Open): Promise<[Cache, Cache]> {
      const store = adapter()
      const [pages, tokens] = [open(store, 'pages'), open(store, 'tokens')]
      await pages.set('7', 'page')
      await tokens.set('7', 'token')
      return [pages, tokens]
    }

    it('keeps them apart with Keyv 6', async () => {
      const [pages, tokens] = await fill(keyv6)
      expect(await entriesOf(pages)).to.deep.equal([['7', 'page']])
      await pages.clear()
      expect([await pages.get('7'), await tokens.get('7')]).to.deep.equal([undefined, 'token'])
    })

    it('refuses the calls of Keyv 5 that do not name their namespace', async () => {
      const [pages, tokens] = await fill(keyv5)
      for (const call of [() => pages.clear(), () => entriesOf(pages), () => fill(unprefixed)]) {
        const failure = await failureOf(call())
        expect(failure).to.include({ code: 'INVALID_ARGUMENT' })
        expect(String(failure)).to.match(/"pages" and "tokens".*one KeyvStore for each Keyv/)
      }
      expect([await pages.get('7'), await tokens.get('7')]).to.deep.equal(['page', 'token'])
      expect(await entriesOf(tokens)).to.deep.equal([['7', 'token']])
      expect(await keyv5(adapter(), 'pages').get('7')).to.equal('page')
    })
  })

  it('serves several instances of Keyv 5 with one namespace, and one that changes its namespace', async () => {
    const store = adapter().on('error', () => {})
    keyv5(store, 'pages')
    const cache = new Keyv5({ store, namespace: 'pages', throwOnErrors: true })
    await cache.set('7', 'page')
    cache.namespace = 'tokens'
    await cache.set('7', 'token')
    await cache.clear()
    expect([await cache.get('7'), await keyv5(adapter(), 'pages').get('7')]).to.deep.equal([undefined, 'page'])
    expect(await local.kv.count({ prefix: '' })).to.equal(1)
  })

  it('rejects invalid arguments', async () => {
    expect(() => new KeyvStore({} as never)).to.throw(/`kv`.*store\.kv/)
    for (const call of [unprefixed(adapter(), 'pages').set(7 as never, 1), adapter().getMany('a' as never)].map(
      failureOf,
    ))
      expect(await call).to.include({ code: 'INVALID_ARGUMENT' })
  })
})
