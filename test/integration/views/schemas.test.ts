/** Schemas with real libraries, the MessagePack codec, unreadable values, and the kinds of index keys. */
import { inspect } from 'node:util'
import { encode } from '@msgpack/msgpack'
import { type } from 'arktype'
import { expect } from 'chai'
import * as v from 'valibot'
import { z } from 'zod'
import type { KeyPart, StandardSchema, View } from '../../../src/index.js'
import { encodeParts } from '../../../src/view/key-parts.js'
import { withWarnings } from '../../support/warnings.js'
import { collect, failureOf, keysOf, outcomeOf, storedEntries, useStores } from './support.js'

describe('typed views', () => {
  const stores = useStores()
  const base = (codec?: 'msgpack') => stores.local.view(stores.prefix, codec)

  describe('with a schema', () => {
    const libraries: Record<string, () => View<{ age: number; plan: string }, string, unknown, { age: number }>> = {
      zod: () => base().withSchema(z.object({ age: z.number(), plan: z.string().default('free') })),
      Valibot: () => base().withSchema(v.object({ age: v.number(), plan: v.optional(v.string(), 'free') })),
      ArkType: () => base().withSchema(type({ age: 'number', plan: "string = 'free'" })),
    }
    for (const [name, viewOf] of Object.entries(libraries))
      it(`of ${name} store its defaults, and validate every write and read`, async () => {
        const view = viewOf()
        await view.put('a', { age: 1 })
        const bad = { age: 'one' } as never
        for (const write of [
          () => view.put('a', bad),
          () => view.getOrPut('b', () => bad),
          () => view.update('a', () => bad),
          () => view.updateMany(['a'], () => [bad]),
          () => view.batch([{ put: 'a', value: bad }]),
          () => view.transaction((within) => within.put('a', bad)),
        ]) {
          const error = await failureOf(write())
          expect(error).to.nested.include({ code: 'INVALID_VALUE', 'cause.issues.length': 1 })
          expect(error.message).to.include('age: ')
        }
        expect(await outcomeOf(view.increment('b'))).to.equal('INVALID_ARGUMENT')
        expect(await outcomeOf(view.transaction((within) => within.increment('b')))).to.equal('INVALID_ARGUMENT')
        expect(await collect(base().values())).to.deep.equal([{ age: 1, plan: 'free' }])
        await base().put('a', bad)
        expect(await outcomeOf(view.get('a'))).to.equal('UNREADABLE_VALUE')
      })

    it('name the field of a refusal, and show its value only to code that asks for the issues', async () => {
      await base().put('a', { login: { pin: 'hunter2' } })
      const schemas: StandardSchema[] = [
        z.object({ login: z.object({ pin: z.number({ error: ({ input }) => `${input} is no PIN` }) }) }),
        v.object({ login: v.object({ pin: v.number() }) }),
        v.object({ login: v.object({ pin: v.pipe(v.string(), v.email()) }) }),
        type({ login: { pin: 'number' } }),
      ]
      for (const schema of schemas) {
        const view = base().withSchema(schema)
        const converting = base().withSchema(z.unknown()).withInput(schema)
        const writes = [view, converting].map((each) => each.put('b', { login: { pin: 'hunter2' } }))
        const errors = await Promise.all([...writes, view.get('a')].map(failureOf))
        for (const error of errors) {
          expect(error.message).to.match(/\(login\.pin: (expected (a )?number|invalid)\)/)
          expect(inspect(error, { depth: null }) + JSON.stringify(error.cause)).to.not.include('hunter2')
        }
        expect(inspect((errors[0]!.cause as { issues: unknown }).issues)).to.include('hunter2')
      }
    })

    it('name an unknown field of a strict object, and the rule that a value breaks', async () => {
      const view = base().withSchema(z.strictObject({ name: z.string().min(2) }))
      const { message } = await failureOf(view.put('a', { name: 'x', pin: 'hunter2' } as { name: string }))
      expect(message).to.include('(name: too_small; unrecognized_keys pin)')
    })

    it('have the types of the input and the output, and are replaced by a later schema', async () => {
      const counts = base()
        .withSchema(z.string())
        .withSchema(z.union([z.string(), z.number()]).transform(Number))
      await counts.put('a', '3')
      expect((await counts.get('a'))!.value.toFixed()).to.equal('3')
      // @ts-expect-error: the input is a string or a number
      await failureOf(counts.put('a', true))
      await base()
        .withSchema(z.object({ note: z.string().optional() }))
        .put('a', { note: undefined })
    })

    it('refuse a value that they would not read back, and an asynchronous schema', async () => {
      expect((await failureOf(base().withSchema(z.date()).put('a', new Date()))).message).to.include('msgpack')
      const doubled = base().withSchema(z.number(), { upgrade: (stored) => 2 * stored })
      expect(await outcomeOf(doubled.put('a', 1))).to.equal('INVALID_VALUE')
      const slow = base().withSchema(
        v.pipeAsync(
          v.number(),
          v.checkAsync(() => Promise.reject(new Error('late'))),
        ),
      )
      expect((await failureOf(slow.put('a', 1))).message).to.include('asynchronous')
      expect(await base().count()).to.equal(0)
      expect(() => base().withSchema({} as never)).to.throw('Standard Schema')
    })

    it('upgrade old records for reads and indexes, and keep the unique key of one that they cannot read', async () => {
      const first = base()
        .withSchema(z.object({ mail: z.string() }))
        .withUniqueIndex('email', ({ mail }) => mail)
      await first.put('ada', { mail: 'a' })
      const [strict, upgraded] = [undefined, ({ mail, email = mail }: Record<string, string>) => ({ email })].map(
        (upgrade) =>
          base()
            .withSchema(z.object({ email: z.string() }), { upgrade })
            .withUniqueIndex('email', ({ email }) => email),
      )
      for (const view of [strict!, upgraded!])
        expect(await outcomeOf(view.put('eve', { email: 'a' }))).to.equal('NOT_UNIQUE')
      expect(await outcomeOf(strict!.indexes.email.get('a'))).to.equal('UNREADABLE_VALUE')
      expect((await upgraded!.indexes.email.get('a'))!.value).to.deep.equal({ email: 'a' })
      await upgraded!.update('ada', (entry) => entry?.value)
      expect(await strict!.indexes.email.get('a')).to.include({ key: 'ada' })
    })
  })

  it('report and skip unreadable values in every kind of scan', async () => {
    const loose = base().withIndex('key', (_value, key) => key)
    for (const key of 'abcd') await loose.put(key, key === 'b' ? 'text' : 1)
    const view = loose.withSchema(z.number())
    const reports: string[] = []
    const onUnreadable = ({ code }: { code: string }, { key, value }: { key: string; value: Uint8Array }) =>
      reports.push(`${code} ${key} ${Buffer.from(value)}`)
    await using snapshot = await stores.local.snapshot()
    await view.transaction(async (within) => {
      for (const source of [view, within, view.at(snapshot)].flatMap((each) => [each, each.indexes.key])) {
        expect(await outcomeOf(collect(source.scan()))).to.equal('UNREADABLE_VALUE')
        expect(await keysOf(source.scan({ limit: 2, onUnreadable }))).to.deep.equal([...'ac'])
        expect((await source.page({ onUnreadable })).entries).to.have.length(3)
        expect(reports.splice(0)).to.deep.equal(Array(2).fill('UNREADABLE_VALUE b "text"'))
      }
    })
    expect(await outcomeOf(collect(view.values({ onUnreadable: () => Promise.reject({ code: 'own' }) })))).to.equal(
      'own',
    )
  })

  it('keep dates, bytes and bigints with MessagePack, and refuse what it would lose', async () => {
    const value = { at: new Date(-1), bytes: Uint8Array.of(0, 255), big: [1n, -(2n ** 80n)], number: 2 ** 40 }
    const schema = z.object({
      at: z.date(),
      bytes: z.instanceof(Uint8Array),
      big: z.bigint().array(),
      number: z.number(),
    })
    const view = base('msgpack')
      .withSchema(schema)
      .withUniqueIndex('at', ({ at }) => at)
    await view.put('a', { ...value, bytes: Buffer.of(0, 255) })
    expect((await view.indexes.at.get(value.at))!.value).to.deep.equal(value)
    expect(Buffer.from(base('msgpack').encode([new Date(1000), 7n])).toString('hex')).to.equal(
      '92d6ff00000001c9000000010137',
    )
    expect(await outcomeOf(base('msgpack').put('b', { map: new Map() }))).to.equal('INVALID_VALUE')
    expect(await outcomeOf(base('msgpack').increment('b'))).to.equal('INVALID_ARGUMENT')
    await view.dropIndex('at')
    await base().put('b', {})
    expect(await outcomeOf(base('msgpack').get('b'))).to.equal('UNREADABLE_VALUE')
  })

  it("refuse to round another program's 64-bit integer in MessagePack", async () => {
    const read = async (id: bigint) => {
      await stores.local.put(`${stores.prefix}a`, encode({ ids: [id] }, { useBigInt64: true }))
      return (await base('msgpack').get('a'))!.value
    }
    for (const sign of [1n, -1n]) {
      for (const id of [7n, 2n ** 53n, 10n ** 18n])
        expect(await read(sign * id)).to.deep.equal({ ids: [Number(sign * id)] })
      // A number holds 2^60, but prints it as the last of these, which it does not hold.
      for (const id of [2n ** 53n + 1n, 2n ** 63n - 1n, 2n ** 60n, 1_152_921_504_606_847_000n]) {
        const { code, message } = await failureOf(read(sign * id))
        expect(`${code} ${message}`).to.match(/^UNREADABLE_VALUE .*beyond 2\^53/)
      }
    }
    await base('msgpack').put('a', 2 ** 60)
    expect((await base('msgpack').get('a'))!.value).to.equal(2 ** 60)
  })

  it('list a value under several index keys, which may use its key', async () => {
    const { kv, prefix } = stores
    const plain = kv.view<{ guests: string[]; seats?: number[] }>(prefix).withKeyParts<[day: number, id: string]>()
    const view = plain
      .withMultiIndex('guest', ({ guests }) => guests)
      .withUniqueMultiIndex('seat', ({ seats }, [day]) => seats?.map((seat) => [day, seat]))
    await plain.put([1, 'a'], { guests: ['ada', 'bob', 'ada'], seats: [1, 2, 2] })
    await view.buildIndexes()
    expect(await failureOf(view.put([1, 'b'], { guests: [], seats: [3, 2] }))).to.deep.include({ value: [1, 2] })
    const seen = await view.transaction((within) => {
      within.put([1, 'b'], { guests: ['cy', 'ada'], seats: [2] })
      within.put([1, 'a'], { guests: ['bob'], seats: [1] })
      return keysOf(within.indexes.guest.scan())
    })
    expect(seen.map(([, id]) => id)).to.deep.equal([...'bab'])
    expect(await keysOf(view.indexes.guest.scan())).to.deep.equal(seen)
    expect((await view.indexes.seat.get([1, 2]))!.key).to.deep.equal([1, 'b'])
    expect(await storedEntries(kv, prefix)).to.have.length(5)
    expect(await outcomeOf(view.put([2, 'a'], { guests: 'ada' as never }))).to.equal('INVALID_ARGUMENT')
    expect(await outcomeOf(plain.withIndex('guest', () => 'ada').indexes.guest.count())).to.equal('INDEX_MISMATCH')
  })

  describe('notice a bound', () => {
    const viewOf = () =>
      stores.kv
        .view<[KeyPart, KeyPart]>(stores.prefix, 'msgpack')
        .withUniqueIndex('unique', (parts) => parts)
        .withIndex('secondary', (parts) => parts)

    it('of each type that no stored key has, and refuse it where the result is certainly wrong', () =>
      withWarnings('QUORATE_INDEX', async (warnings) => {
        const parts = ['{a', '2030-01-01', 1, -1n, true, new Date(0), Uint8Array.of(1)]
        const quantities = [1, 2, 3, 5].map((at) => parts[at])
        for (const [at, stored] of parts.entries()) {
          const view = stores.kv.view<KeyPart>(stores.prefix + at, 'msgpack').withIndex('part', (part) => [1, part])
          const index = view.indexes.part
          expect(await index.count({ gte: [1] })).to.equal(0)
          await view.put('{key|', stored)
          for (const part of parts.filter((each) => each.constructor !== stored.constructor)) {
            const isDateAsText = part instanceof Date && typeof stored === 'string'
            const coversStored = encodeParts(stored) < encodeParts(part)
            const isMisordered =
              isDateAsText || coversStored || (quantities.includes(part) && quantities.includes(stored))
            const calls = [index.count({ prefix: [1, part] }), index.page({ lt: [1, part] })]
            expect(await Promise.all(calls.map(outcomeOf))).to.deep.equal(
              [isDateAsText, isMisordered].map((isRefused) => (isRefused ? 'INDEX_KEY_TYPE' : 'ok')),
            )
          }
          expect(await index.count({ prefix: [1, stored] })).to.equal(1)
          const own = warnings.filter((text) => text.includes(view.prefix))
          expect(own).to.have.length(typeof stored === 'string' ? 4 : 5)
        }
      }))

    it('only among the keys with the same earlier parts, including those of the transaction', () =>
      withWarnings('QUORATE_INDEX', async (warnings) => {
        const view = viewOf()
        const date = new Date(0)
        await view.transaction(async (within) => {
          within.put('a', ['mail', 'ada'])
          expect(await outcomeOf(within.indexes.unique.get(['mail', date]))).to.equal('INDEX_KEY_TYPE')
        })
        expect(await outcomeOf(view.indexes.unique.get(['mail', date]))).to.equal('INDEX_KEY_TYPE')
        for (const id of [42, date]) expect(await view.indexes.unique.get(['forge', id])).to.equal(undefined)
        await view.transaction(async (within) => {
          within.put('b', ['mail', new Date(1)])
          expect(await within.indexes.unique.get(['mail', date])).to.equal(undefined)
        })
        expect(await view.indexes.secondary.count({ gte: ['mail', date] })).to.equal(1)
        expect(warnings).to.deep.equal([])
      }))
  })
})
