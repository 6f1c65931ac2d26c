/** Schemas that convert, strip and generate values: properties with zod, Valibot and ArkType, and their edge cases. */
import { type } from 'arktype'
import { expect } from 'chai'
import * as v from 'valibot'
import { z } from 'zod'
import type { StandardSchema, Store, View } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { withWarnings } from '../../support/warnings.js'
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
/** A conversion is stable if it leaves its own output as it is. */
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
  let warnings: readonly string[]
  const test = (title: string, run: () => Promise<unknown>) =>
    it(title, () =>
      withWarnings('QUORATE_SCHEMA', async (collected) => {
        await using store = await openMemory()
        kv = store.kv
        warnings = collected
        await run()
      }),
    )
  const viewOf = (schema: StandardSchema, options = {}): View<Any> => kv.view('n/').withSchema(schema, options)
  const read = async (view: View<Any>) => (await view.get('a'))?.value
  const stored = () => read(kv.view('n/'))
  const warned = () => new Promise(setImmediate).then(() => warnings)
  const cents = z.number().transform((euros) => euros * 100)

  for (const [library, { object, array, convert, generate }] of Object.entries(libraries)) {
    test(`of ${library} reads what it validated, stores nothing stripped, and keeps untouched fields`, () =>
      fc.assert(
        fc.asyncProperty(records, async ({ names, items, codec }) => {
          let ids = 0
          const each = (run: (name: string) => unknown) => Object.fromEntries(names.map((name) => [name, run(name)]))
          const item = object(each((name) => convert(conversions[name]!.run)))
          const schema = object({ name: convert(String), id: generate(() => ++ids), items: array(item) })
          const view: View<Any> = kv.view('n/', codec).withSchema(schema)
          const input = { name: 'old', secret: 1, items: items.map((fields) => ({ ...fields, secret: { of: 2 } })) }
          for (const update of updates) {
            const id = ids + 1
            await view.put('a', input)
            const expected = { id, items: items.map((fields) => each((name) => conversions[name]!.run(fields[name]))) }
            expect(await read(view)).to.deep.equal({ ...expected, name: 'old' })
            expect(await read(kv.view('n/', 'text'))).to.not.include('secret')
            const outcome = await outcomeOf(update(view))
            expect(outcome).to.be.oneOf(
              names.every((name) => conversions[name]!.isStable) ? ['ok'] : ['ok', 'INVALID_VALUE'],
            )
            expect(await read(view)).to.deep.equal({ ...expected, name: outcome === 'ok' ? 'new' : 'old' })
            await view.update('a', (entry) => ({ ...input, id: entry!.value.id, name: 'from the input' }))
            expect(await read(view)).to.deep.equal({ ...expected, name: 'from the input' })
          }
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
      expect(await warned()).to.deep.equal([])
    })

    test(`of ${library} is refused if each read would differ, but may have the time as a default`, async () => {
      let count = 0
      for (const run of [() => ++count, () => Date.now(), () => new Date()]) {
        const view = viewOf(object({ at: convert(run) }))
        for (let round = 0; round < 10; round++)
          expect(await outcomeOf(view.put('a', { at: 0 }))).to.equal('INVALID_VALUE')
      }
      const view = viewOf(object({ at: generate(() => Date.now()), price: convert(conversions.cents!.run) }))
      for (let round = 0; round < 10; round++) {
        await view.put('a', { price: 1 })
        expect(await stored()).to.have.keys('at', 'price')
      }
    })
  }

  test('warns once that it stores its input, also if it is declared for each call', async () => {
    await viewOf(z.object({ name: z.string().trim() })).put('a', { name: ' a', other: 1 })
    expect(await warned()).to.deep.equal([])
    for (const price of [1, 2]) await viewOf(z.object({ price: cents })).put('a', { price })
    expect(await warned()).to.have.length(1)
    expect(warnings[0]).to.match(/"n\/".*input is stored.*withInput/)
  })

  test('keeps the fields that it renames or that equal a default, and not those that it drops or overwrites', async () => {
    const schema = z
      .looseObject({ euros: z.number().default(0), plan: z.string().default('free') })
      .transform(({ euros, token: _token, ...rest }) => ({ ...rest, cents: euros * 100, isAdmin: false }))
    await viewOf(schema).put('a', { euros: 2, plan: 'free', token: 'secret', isAdmin: true })
    expect(await stored())
      .to.include({ euros: 2, plan: 'free' })
      .and.not.have.any.keys('token', 'isAdmin')
    expect((await failureOf(viewOf(schema).update('a', renamed))).message).to.include('value.cents')
  })

  test('keeps a renamed field that equals its default, and the items that it filters out', async () => {
    const item = z.object({ title: z.string(), note: z.string().optional(), isHidden: z.boolean() })
    const schema = z
      .object({
        code: z.enum(['EUR', 'USD']).default('EUR'),
        on: z.boolean().default(true),
        euros: z.number().default(2),
        items: z.array(item),
        price: cents,
      })
      .transform(({ code, on, euros, items, price }) => ({
        currency: code,
        isOn: on,
        fee: euros * 100,
        price,
        items: items.filter(({ isHidden }) => !isHidden),
      }))
    const items = [
      { title: 'draft', isHidden: true },
      { title: 'public', note: 'new', isHidden: false },
    ]
    const input = { code: 'EUR', on: true, euros: 2, price: 1, items }
    await viewOf(schema).put('a', input)
    expect(await stored()).to.deep.equal(input)
  })

  test('needs no trial for each field that it renames', async () => {
    let calls = 0
    const input = Object.fromEntries(Array.from({ length: 30 }, (_, at) => [`field ${at}`, at]))
    const schema = z.record(z.string(), z.number()).transform((fields) => ++calls && Object.values(fields))
    await viewOf(schema).put('a', input)
    expect(calls).to.be.below(6)
  })

  test('warns if it inserts the time in seconds at each read', async () => {
    const seconds = Math.ceil(Date.now() / 1000) + 0.9
    const schema = z.object({ at: z.number().default(() => seconds) })
    await Promise.all(
      [viewOf(schema), kv.view('m/').withSchema(schema.transform(({ at }) => ({ time: at })))].map((view) =>
        view.put('a', {}),
      ),
    )
    expect(await warned()).to.have.length(1)
    expect(warnings[0]).to.include('"m/" seems to insert the current time')
  })

  test('strips a large value with a bounded number of validations', async () => {
    let calls = 0
    const schema = z.record(z.string(), z.object({ n: z.number() })).transform((all) => ++calls && Object.entries(all))
    const input = (extra: object) =>
      Object.fromEntries(Array.from({ length: 2000 }, (_, n) => [`k${n}`, { n, ...extra }]))
    await viewOf(schema).put('a', input({ secret: 1 }))
    expect(await stored()).to.deep.equal(input({}))
    expect(calls).to.be.below(100)
  })

  test('keeps the content of private fields and closures', async () => {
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
    for (const wrap of [(count = 0) => new Shelf(count), (count = 0) => ({ count: () => count })]) {
      const view = viewOf(z.object({ n: z.number().optional() }).transform(({ n }) => wrap(n)))
      await view.put('a', { n: 3, secret: 1 })
      expect([(await read(view)).count(), await stored()]).to.deep.equal([3, { n: 3 }])
    }
  })

  test('refuses content that JSON loses in an unchecked field, and warns of a change of type', async () => {
    const view = viewOf(z.looseObject({}))
    for (const lost of [new Map([[1, 2]]), new Set([1]), Number.NaN, Promise.resolve(1), /a/, new Error('a')])
      expect((await failureOf(view.put('a', { list: [lost] }))).message).to.include('value.list[0] is ')
    await view.put('a', { zero: -0, absent: undefined, bare: Object.create(null) })
    expect(await warned()).to.deep.equal([])
    await view.put('a', { at: new Date(0) })
    expect(await warned()).to.have.length(1)
  })

  test('refuses a copied field after a scan, under a condition and in a moved item, but no new input', async () => {
    const view = viewOf(z.object({ prices: z.array(cents) }))
    await view.put('a', { prices: [1, 2] })
    const { value, revision, version } = (await view.get('a'))!
    for (const write of [
      () => view.put('a', value, { ifRevision: revision }),
      () => view.put('a', value, { ifVersion: version }),
      () => view.transaction(async (within) => within.put('a', (await collect(within.scan()))[0]!.value)),
      () => view.update('a', (entry) => ({ prices: entry!.value.prices.slice(1) })),
    ])
      expect(await outcomeOf(write())).to.equal('INVALID_VALUE')
    expect(await outcomeOf(view.put('a', value, { ifVersion: 9 }))).to.equal('CONDITION_FAILED')
    await view.put('a', { prices: [3] }, { ifVersion: version })
    await view.put('a', await read(view))
    await view.update('a', () => ({ prices: [3e4] }))
    await view.transaction((within) => within.put('a', { prices: [3e6] }))
    expect(await read(view)).to.deep.equal({ prices: [3e8] })
  })

  test('lets a computed field follow its sources', async () => {
    for (const [price, factor] of [
      [z.number(), 1],
      [cents, 100],
    ] as const) {
      const view = viewOf(z.object({ price, n: z.number() }).transform((row) => ({ ...row, total: row.price * row.n })))
      await view.put('a', { price: 2, n: 1 })
      await view.update('a', (entry) => ({ ...entry!.value, price: entry!.value.price / factor, n: 3 }))
      expect((await read(view)).total).to.equal(6 * factor)
    }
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
