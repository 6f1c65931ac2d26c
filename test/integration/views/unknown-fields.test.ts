/** Updates through a schema that strips stored fields, with zod, Valibot and ArkType. */
import { inspect } from 'node:util'
import { ExtData, encode } from '@msgpack/msgpack'
import { type } from 'arktype'
import { expect } from 'chai'
import * as v from 'valibot'
import { z } from 'zod'
import type { StandardSchema, TransactionView, View } from '../../../src/index.js'
import { collect, failureOf, outcomeOf, useStores } from './support.js'

// biome-ignore lint/suspicious/noExplicitAny: the values have fields that their types lack
type Any = any
type Change = (value: Any) => unknown

const User = z.object({ name: z.string(), home: z.object({ city: z.string() }).optional() })
const schemas: Record<string, StandardSchema> = {
  zod: User,
  'zod with frozen results': z.object({ name: z.string(), home: z.object({ city: z.string() }).readonly() }).readonly(),
  Valibot: v.object({ name: v.string(), home: v.object({ city: v.string() }) }),
  ArkType: type({ name: 'string', home: { city: 'string' } }).onDeepUndeclaredKey('delete'),
}

const ada = { name: 'Ada', phone: '555 0100', tags: [{ of: null }], home: { city: 'London', door: 7 } }
const moved: Change = (value) => ({ ...value, name: 'Grace', home: { ...value.home, city: 'Paris' } })
const movedAda = moved(ada)

describe('the stored fields that a schema does not know', () => {
  const stores = useStores()
  const plain = (codec?: 'msgpack') => stores.local.view<Any>(`{${stores.prefix}}`, codec)
  const viewOf = (schema: StandardSchema = User, options = {}): View<Any> => plain().withSchema(schema, options)
  const stored = async (key = 'a') => (await plain().get(key))?.value
  const update = (view: View<Any>, change: Change) => view.update('a', (entry) => change(entry!.value))
  const inTransaction =
    (read: (within: TransactionView<Any, string, Any>) => Promise<Any>): typeof update =>
    (view, change) =>
      view.transaction(async (within) => void within.put('a', change((await read(within)).value)))
  const updates = [
    update,
    (view: View<Any>, change: Change) => view.updateMany(['a'], ([entry]) => [change(entry!.value)]),
    inTransaction((within) => within.get('a')),
    inTransaction(async (within) => (await within.getMany(['a']))[0]),
    inTransaction(async (within) => (await collect(within.scan()))[0]),
    inTransaction(async (within) => (await within.page()).entries[0]),
  ]

  for (const [library, schema] of Object.entries(schemas))
    it(`stay through an update that passes on its value, with ${library}`, async () => {
      for (const base of [plain(), plain('msgpack')])
        for (const view of [base.withSchema(schema), base.withSchema(schema).withInput(schema)])
          for (const run of updates) {
            await base.put('a', ada)
            await run(view, moved)
            expect((await base.get('a'))!.value).to.deep.equal(movedAda)
            expect((await view.get('a'))!.value).to.deep.equal({ name: 'Grace', home: { city: 'Paris' } })
          }
    })

  it('stay in a view with indexes, also for a value from a lookup', async () => {
    const declare = (view: View<Any>): Any =>
      view.withUniqueIndex('city', ({ home }) => home.city).withMultiIndex('cities', ({ home }) => [home.city])
    const lookups = [
      inTransaction(({ indexes }: Any) => indexes.city.get('London')),
      inTransaction(async ({ indexes }: Any) => (await collect(indexes.cities.scan()))[0]),
      inTransaction(async ({ indexes }: Any) => (await indexes.city.page()).entries[0]),
    ]
    for (const run of [...updates, ...lookups]) {
      await declare(plain()).put('a', ada)
      await run(declare(viewOf()), moved)
      expect((await declare(plain()).indexes.city.get('Paris')).value).to.deep.equal(movedAda)
    }
  })

  it('stay through concurrent updates in a cluster, and through several writes of one transaction', async () => {
    const base = stores.kv.view(stores.prefix)
    await base.put('a', { count: 0, phone: 1 })
    const view = base.withSchema(z.object({ count: z.number() }))
    const add: Change = (value) => ({ ...value, count: value.count + 1 })
    const twice = () =>
      view.transaction(async (within) => {
        for (const _ of 'ab') within.put('a', add((await within.get('a'))!.value) as Any)
      })
    await Promise.all(Array.from({ length: 5 }, () => [update(view, add), twice()]).flat())
    expect((await base.get('a'))!.value).to.deep.equal({ count: 15, phone: 1 })
  })

  it('are neither lost nor kept by an update that builds, moves or removes their object, or names them', async () => {
    await plain().put('a', ada)
    const Two = User.extend({ work: User.shape.home })
    const changes: [path: string, change: Change][] = [
      ['value.phone', ({ home }) => ({ name: 'Anonymous', home })],
      ['value.phone', (value) => structuredClone(value)],
      ['value.phone', (value) => ({ ...value, phone: undefined })],
      ['value.phone', (value) => ({ ...value, phone: 'erased' })],
      ['value.home.door', (value) => ({ ...value, home: { city: 'Nowhere' } })],
      ['value.home.door', (value) => ({ ...value, home: undefined })],
      ['value.home.door', (value) => ({ ...value, work: value.home, home: { city: 'Paris' } })],
    ]
    for (const [path, change] of changes)
      for (const run of updates) {
        const { code, message } = await failureOf(run(viewOf(Two), change))
        expect(`${code} ${message}`).to.include(`INVALID_VALUE The update would drop the stored field ${path},`)
      }
    expect(await plain().get('a')).to.deep.include({ value: ada, version: 1 })
    await update(viewOf(Two), (value) => ({ work: value.home, ...value }))
    expect(await stored()).to.deep.equal({ ...ada, work: { city: 'London' } })
  })

  it('reach no other key, view or later write', async () => {
    await plain().put('a', ada)
    const known = { name: 'Ada', home: { city: 'London' } }
    const view = viewOf()
    const records = viewOf(z.object({ before: z.array(z.record(z.string(), z.unknown())) }))
    const kept = await view.transaction(async (within, tx) => {
      const { value } = (await within.get('a'))!
      within.put('copy', value)
      tx.view(plain()).put('plain', value)
      tx.view(plain('msgpack')).put('packed', value)
      tx.view(records).put('log', { before: [value] })
      return value
    })
    expect(await Promise.all(['copy', 'plain', 'log'].map(stored))).to.deep.equal([known, known, { before: [known] }])
    expect((await plain('msgpack').get('packed'))!.value).to.deep.equal(known)

    await plain().put('b', { name: 'Bob', phone: 'own' })
    expect(await outcomeOf(view.updateMany(['a', 'b'], ([a]) => [undefined, a!.value]))).to.equal('INVALID_VALUE')
    const overwrite = view.transaction(async (within) => within.put('b', (await within.getMany(['a', 'b']))[0]!.value))
    expect(await outcomeOf(overwrite)).to.equal('INVALID_VALUE')

    for (const write of [() => view.put('a', kept), () => view.transaction((within) => within.put('a', kept))]) {
      await write()
      expect(await stored()).to.deep.equal(known)
    }
  })

  it('are not shown by the value, which has a marker only where it can be written back', async () => {
    await plain().batch([
      { put: 'a', value: ada },
      { put: 'b', value: { name: 'Bob' } },
    ])
    const view = viewOf()
    await view.updateMany(['a', 'b'], ([a, b]) => {
      expect(JSON.stringify(a!.value)).to.equal('{"name":"Ada","home":{"city":"London"}}')
      expect(inspect(a, { depth: null, showHidden: true })).to.not.match(/555|door/)
      expect(Reflect.ownKeys(b!.value)).to.deep.equal(['name'])
      return [undefined, undefined]
    })
    const readOnly = view.transaction((within) => within.get('a'), { readOnly: true })
    for (const entry of [await readOnly, await view.get('a'), await update(view, moved)])
      expect(Reflect.ownKeys(entry!.value)).to.deep.equal(['name', 'home'])
  })

  it('go if `upgrade` leaves them out, and never undo an update', async () => {
    await plain().put('a', ada)
    await update(viewOf(User, { upgrade: ({ tags: _, ...others }: Any) => others }), (value) => value)
    expect(await stored()).to.have.keys('name', 'phone', 'home')
    await update(viewOf(User, { upgrade: (value: unknown) => User.parse(value) }), moved)
    expect(await stored()).to.deep.equal({ name: 'Grace', home: { city: 'Paris' } })

    await plain().put('a', { login: 'ada' })
    const renaming = viewOf(User, { upgrade: (value: Any) => ({ ...value, name: value.login ?? value.name }) })
    const { message } = await failureOf(update(renaming, (value) => ({ ...value, name: 'Grace' })))
    expect(message).to.include('(value.login): value.name would change')
  })

  it('may have any name, but must survive the codec', async () => {
    const text = '{"name":"Ada","__proto__":{"isAdmin":true},"constructor":1}'
    await stores.local.put(plain().keyOf('a'), text)
    await update(viewOf(), (value) => ({ ...value, name: value.isAdmin ?? 'Ada' }))
    expect((await stores.local.view(plain().prefix, 'text').get('a'))!.value).to.equal(text)

    await stores.local.put(plain().keyOf('a'), encode({ name: 'Ada', id: new ExtData(9, Uint8Array.of(1)) }))
    expect(await outcomeOf(update(plain('msgpack').withSchema(User), (value) => value))).to.equal('INVALID_VALUE')
  })
})
