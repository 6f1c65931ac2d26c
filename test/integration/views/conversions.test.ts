/** Schemas that convert, strip and generate values: properties with zod, Valibot and ArkType, and their edge cases. */
import { type } from 'arktype'
import { expect } from 'chai'
import * as v from 'valibot'
import { z } from 'zod'
import type { StandardSchema, Store, View } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { collect, failureOf, outcomeOf } from './support.js'

// biome-ignore lint/suspicious/noExplicitAny: the schemas are generated
type Any = any

/** How each library builds a schema. Its objects strip unknown fields. */
const libraries: Record<string, Record<'object' | 'array' | 'convert' | 'generate', (argument: Any) => Any>> = {
  zod: {
    object: (fields) => z.object(fields),
    array: (item) => z.array(item),
    convert: (run) => z.custom((value) => value !== undefined).transform(run),
    generate: (run) => z.number().default(run),
  },
  Valibot: {
    object: (fields) => v.object(fields),
    array: (item) => v.array(item),
    convert: (run) => v.pipe(v.unknown(), v.transform(run)),
    generate: (run) => v.optional(v.number(), run),
  },
  ArkType: {
    object: (fields) => type.raw({ ...fields, '+': 'delete' }),
    array: (item) => item.array(),
    convert: (run) => type('number | string | object').pipe(run),
    generate: (run) => type('number').default(run),
  },
}

const stock = fc.dictionary(fc.constantFrom('tea', 'coffee'), fc.nat(), { minKeys: 1, noNullPrototype: true })
/** A conversion is stable if it reads its own output back. Others do so only for some values, or with one codec. */
const conversions: Record<string, { input: fc.Arbitrary<unknown>; run(value: Any): unknown; isStable?: true }> = {
  same: { input: fc.nat(), run: (value) => value, isStable: true },
  trimmed: { input: fc.constantFrom(' a', 'b'), run: (text) => text.trim(), isStable: true },
  date: { input: fc.nat(), run: (time) => new Date(time), isStable: true },
  bigint: { input: fc.nat(), run: (number) => BigInt(number) },
  cents: { input: fc.constantFrom(0, 1, 100, 7), run: (euros) => euros * 100 },
  hash: { input: fc.constantFrom('a', 'b'), run: (text) => `#${text}` },
  unescaped: { input: fc.constantFrom('%2541', '%41'), run: (text) => decodeURIComponent(text) },
  map: { input: stock, run: (fields) => new Map(Object.entries(fields)) },
  set: { input: stock, run: (fields) => new Set(Object.keys(fields)) },
  infinite: { input: fc.constant(0), run: (number) => 1 / number },
}

const records = fc.subarray(Object.keys(conversions), { minLength: 1, maxLength: 3 }).chain((names) => {
  const item = fc.record(Object.fromEntries(names.map((name) => [name, conversions[name]!.input])))
  return fc.record({
    names: fc.constant(names),
    items: fc.array(item, { minLength: 1, maxLength: 3 }),
    codec: fc.constantFrom('json' as const, 'msgpack' as const),
  })
})

const renamed = ({ value }: Any) => ({ ...value, name: 'new' })
const updates: ((view: View<Any>) => Promise<unknown>)[] = [
  (view) => view.update('a', renamed),
  (view) => view.update('a', (entry) => Object.assign(entry!.value, { name: 'new' })),
  (view) => view.updateMany(['a'], (entries) => entries.map(renamed)),
  (view) => view.transaction(async (within) => within.put('a', renamed(await within.get('a')))),
]

describe('a schema', () => {
  let kv: Store
  const test = (title: string, run: () => Promise<unknown>) =>
    it(title, async () => {
      await using store = await openMemory()
      kv = store.kv
      await run()
    })
  const viewOf = (schema: StandardSchema, options = {}): View<Any> => kv.view('n/').withSchema(schema, options)
  const read = async (view: View<Any>) => (await view.get('a'))?.value
  const stored = () => read(kv.view('n/'))
  const cents = z.number().transform((euros) => euros * 100)

  for (const [library, { object, array, convert, generate }] of Object.entries(libraries)) {
    test(`of ${library} stores its output and keeps it through updates, or refuses the write`, () =>
      fc.assert(
        fc.property(records, async ({ names, items, codec }) => {
          let ids = 0
          const each = (run: (name: string) => unknown) => Object.fromEntries(names.map((name) => [name, run(name)]))
          const item = object(each((name) => convert(conversions[name]!.run)))
          const schema = object({ name: convert(String), id: generate(() => ++ids), items: array(item) })
          const view: View<Any> = kv.view('n/', codec).withSchema(schema)
          const input = { name: 'old', secret: 1, items: items.map((fields) => ({ ...fields, secret: { of: 2 } })) }
          const expected = { id: 1, items: items.map((fields) => each((name) => conversions[name]!.run(fields[name]))) }
          await kv.delete('n/a')
          const failure = await view.put('a', input).then(
            () => undefined,
            (error) => error,
          )
          if (failure !== undefined) {
            expect(names.filter((name) => !conversions[name]!.isStable)).to.not.be.empty
            expect(`${failure.code} ${failure.message}`).to.match(/^INVALID_VALUE .*`withInput`/)
            return void expect(await kv.count()).to.equal(0)
          }
          expect(await read(view)).to.deep.equal({ ...expected, name: 'old' })
          for (const update of updates) await update(view)
          expect(await read(view)).to.deep.equal({ ...expected, name: 'new' })
          const plain = kv.view('m/', codec)
          expect(await read(kv.view('n/', codec))).to.deep.equal(
            await plain.update('a', () => ({ ...expected, name: 'new' })).then((entry) => entry!.value),
          )
          await plain.delete('a')
        }),
        { numRuns: sized(20, 60) },
      ))

    test(`of ${library} converts once in withInput, even if it is random`, async () => {
      let salt = 0
      const users = viewOf(object({ name: convert(String), password: convert(String) })).withUniqueIndex(
        'password',
        (user) => user.password,
      )
      const form = users.withInput(object({ name: convert(String), password: convert(() => `hash ${++salt}`) }))
      await form.put('a', { name: 'old', password: 'clear', isAdmin: true })
      for (const update of updates) {
        expect((await failureOf(update(form))).message).to.match(/value\.password.*without `withInput`/)
        await update(users)
      }
      expect(await stored()).to.deep.equal({ name: 'new', password: 'hash 1' })
      expect(await form.indexes.password.get('hash 1')).to.include({ key: 'a' })
    })

    test(`of ${library} refuses every update that would drop a stored field, until an upgrade removes it`, async () => {
      const schema = object({ name: convert(String), items: array(object({ n: convert(Number) })) })
      const view = viewOf(schema)
      const unrecognized: typeof updates = [
        async (view) => view.put('a', renamed(await view.get('a')), { ifVersion: (await view.get('a'))!.version }),
        async (view) => view.put('a', renamed(await view.get('a')), { ifRevision: (await view.get('a'))!.revision }),
        (view) => view.update('a', () => ({ name: 'new', items: [{ n: 1 }] })),
      ]
      const passingOn: typeof updates = [
        ...updates,
        (view) => view.transaction(async (within) => within.put('a', renamed((await collect(within.scan()))[0]))),
        (view) =>
          view.transaction(async (within) => {
            const entry = await within.get('a')
            within.delete('a')
            within.put('a', renamed(entry))
          }),
      ]
      const [known, updated] = ['old', 'new'].map((name) => ({ name, items: [{ n: 1 }] }))
      for (const [path, value, refused] of [
        ['value.phone', { ...known, phone: null }, unrecognized],
        ['value.items[].unit', { ...known, items: [{ n: 1, unit: 'kg' }] }, [...passingOn, ...unrecognized]],
      ] as const)
        for (const update of refused) {
          await kv.view('n/').put('a', value)
          const { code, message } = await failureOf(update(view))
          expect([code, await stored()]).to.deep.equal(['INVALID_VALUE', value])
          expect(message).to.include(path).and.include('`looseObject`').and.include('`upgrade`')
          await update(
            viewOf(schema, {
              upgrade: ({ name, items }: Any) => ({
                name,
                phone: undefined,
                items: items.map(({ n }: Any) => ({ n })),
              }),
            }),
          )
          expect(await stored()).to.deep.equal(updated)
        }
      await view.update('a', (entry) => ({ ...entry!.value, isAdmin: true }))
      expect(await stored()).to.deep.equal(updated)
      for (const replace of [() => view.put('a', known), () => view.transaction((within) => within.put('a', known))]) {
        await kv.view('n/').put('a', { ...known, phone: 1 })
        await replace()
        expect(await stored()).to.deep.equal(known)
      }
    })

    test(`of ${library} is refused if each read would differ, but may have the time as a default`, async () => {
      let count = 0
      for (const run of [() => ++count, () => Date.now(), () => new Date()]) {
        const view = viewOf(object({ at: convert(run) }))
        for (let round = 0; round < 10; round++)
          expect(await outcomeOf(view.put('a', { at: 0 }))).to.equal('INVALID_VALUE')
      }
      const view = viewOf(object({ at: generate(() => Date.now()), price: convert(Number) }))
      for (let round = 0; round < 10; round++) {
        await view.put('a', { price: 1 })
        expect(await stored()).to.have.keys('at', 'price')
      }
    })
  }

  test('refuses an update that would drop a field through a fallback, but not a null that it reads as absent', async () => {
    const view = viewOf(z.object({ name: z.string(), role: z.literal('user').optional().catch(undefined) }))
    for (const [role, outcome] of [
      ['owner', 'INVALID_VALUE'],
      [null, 'ok'],
    ]) {
      await kv.view('n/').put('a', { name: 'old', role })
      expect(await outcomeOf(view.update('a', renamed))).to.equal(outcome)
    }
  })

  test('runs twice for a put, and only on that value', async () => {
    const seen: string[] = []
    const hashed = viewOf(z.object({ password: z.string().transform((text) => `#${seen.push(text)}`) }))
    expect((await failureOf(hashed.put('a', { password: 'clear' }))).message).to.match(/value\.password.*`withInput`/)
    expect([seen, await kv.count()]).to.deep.equal([['clear', '#1'], 0])
  })

  test('reads the input that an earlier release has stored, and does not convert it twice', async () => {
    await kv.view('n/').put('a', { price: 2 })
    const view = viewOf(z.object({ name: z.string().optional(), price: cents }))
    for (const update of updates) expect(await outcomeOf(update(view))).to.equal('INVALID_VALUE')
    expect(await read(view)).to.deep.equal({ price: 200 })
  })

  test('refuses an output whose content may be in private fields or closures, but not any other instance', async () => {
    class Shelf {
      readonly kind = 'shelf'
      readonly #count
      constructor(count = 0) {
        this.#count = count
      }
      count() {
        return this.#count
      }
    }
    class Open {
      constructor(readonly n = 0) {}
    }
    const put = (wrap: (count?: number) => unknown) =>
      outcomeOf(
        viewOf(z.object({ n: z.number().optional() }).transform(({ n }) => wrap(n))).put('a', { n: 3, secret: 1 }),
      )
    for (const wrap of [(count = 0) => new Shelf(count), (count = 0) => ({ count: () => count })])
      expect(await put(wrap)).to.equal('INVALID_VALUE')
    expect([await put((n) => new Open(n)), await stored()]).to.deep.equal(['ok', { n: 3 }])
  })

  test('refuses content that JSON changes in an unchecked field', async () => {
    const view = viewOf(z.looseObject({}))
    for (const lost of [
      new Map([[1, 2]]),
      new Set([1]),
      Number.NaN,
      Promise.resolve(1),
      /a/,
      new Error('a'),
      new Date(0),
    ])
      expect((await failureOf(view.put('a', { list: [lost] }))).message).to.match(/value\.list\[0?\] /)
    await view.put('a', { zero: -0, absent: undefined, bare: Object.create(null) })
  })

  test('refuses a field that withInput would convert again, also in a moved item, but no new input', async () => {
    const view = viewOf(z.object({ prices: z.array(z.number()) })).withInput(z.object({ prices: z.array(cents) }))
    await view.put('a', { prices: [1, 2] })
    const { value, revision, version } = (await view.get('a'))!
    for (const write of [
      () => view.put('a', value, { ifRevision: revision }),
      () => view.update('a', (entry) => ({ prices: entry!.value.prices.slice(1) })),
    ])
      expect(await outcomeOf(write())).to.equal('INVALID_VALUE')
    expect(await outcomeOf(view.put('a', value, { ifVersion: 9 }))).to.equal('CONDITION_FAILED')
    await view.put('a', { prices: [3] }, { ifVersion: version })
    await view.update('a', () => ({ prices: [4] }))
    await view.transaction((within) => within.put('a', { prices: [400] }))
    expect(await read(view)).to.deep.equal({ prices: [40_000] })
  })

  test('lets a computed field follow its sources', async () => {
    const view = viewOf(
      z.object({ price: z.number(), n: z.number() }).transform((row) => ({ ...row, total: row.price * row.n })),
    )
    await view.put('a', { price: 2, n: 1 })
    await view.update('a', (entry) => ({ ...entry!.value, n: 3 }))
    expect(await stored()).to.deep.equal({ price: 2, n: 3, total: 6 })
  })

  test('refuses an asynchronous upgrade or codec, and a wrong order of declarations', async () => {
    const schema = z.object({ name: z.string().optional() })
    await kv.view('n/').put('a', { name: 'Ada' })
    for (const late of [async () => ({}), () => Promise.reject(new Error('late'))]) {
      const decoding = kv.view<Any>('n/', { encode: JSON.stringify, decode: late }).withSchema(schema)
      for (const view of [viewOf(schema, { upgrade: late }), decoding])
        for (const call of [() => view.get('a'), () => view.put('a', {})])
          expect((await failureOf(call())).message).to.include('asynchronous')
      const encoding = kv.view<Any>('n/', { encode: late as never, decode: String })
      expect((await failureOf(encoding.put('a', {}))).message).to.include('asynchronous')
    }
    expect(() => kv.view('n/').withInput(schema)).to.throw('before `withInput`')
    expect(() => viewOf(schema).withInput(schema).withSchema(schema)).to.throw('before `withInput`')
  })

  test('is not needed to protect a batch from a codec that reuses its buffer', async () => {
    const buffer = Buffer.alloc(1)
    const plain = kv.view<number>('{n}', { encode: (value) => buffer.fill(value), decode: (bytes) => bytes[0]! })
    for (const view of [plain, plain.withSchema(z.number())]) {
      await view.batch([1, 2].map((value) => ({ put: `${value}`, value })))
      expect(await collect(view.values())).to.deep.equal([1, 2])
    }
  })
})
