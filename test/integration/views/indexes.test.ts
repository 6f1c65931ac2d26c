/** Tests that indexes agree with the data: under every write, under concurrency, and while they are built or dropped. */
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { type QuorateError, type Store, UniqueIndexError, type View } from '../../../src/index.js'
import { ModelKV } from '../../../src/testing/index.js'
import { simulate } from '../../queue/support/simulation.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { bypassing, collect, failureOf, gate, keysOf, storedEntries, useStores } from './support.js'

interface User {
  readonly email?: string
  readonly city?: string
}

const withEmail = (kv: Store, prefix: string) => kv.view<User>(prefix).withUniqueIndex('email', ({ email }) => email)
const usersOf = (kv: Store, prefix: string) => withEmail(kv, prefix).withIndex('city', ({ city }) => city)
const codeOf = async (call: Promise<unknown>) => (await failureOf(call)).code

/** Checks that both indexes list exactly the data, and that the store has no other entries. */
async function checkIndexes(kv: Store, prefix: string): Promise<void> {
  const users = usersOf(kv, prefix)
  const entries = await collect(users.scan())
  let count = 0
  for (const name of ['email', 'city'] as const) {
    const listed = entries.filter(({ value }) => value[name] !== undefined)
    listed.sort((one, other) => Buffer.from(one.value[name]!).compare(Buffer.from(other.value[name]!)))
    expect(await collect(users.indexes[name].scan()), name).to.deep.equal(listed)
    count += listed.length
  }
  expect(await storedEntries(kv, prefix)).to.have.length(count)
}

describe('indexes', () => {
  const stores = useStores()

  it('find entries by index key and by range, also before the first write', async () => {
    const people = stores.kv
      .view<{ city: string | null; age: number }>(stores.prefix)
      .withIndex('place', ({ city, age }) => (city === null ? null : [city, age]))
      .withUniqueIndex('age', ({ age }) => age)
    const { place, age } = people.indexes
    expect([await age.get(1), await place.count()]).to.deep.equal([undefined, 0])
    const rows = { a: ['Rome', 10], b: ['Rome', 9], c: ['Romeo', 1], d: [null, 2], e: ['Oslo', 30] } as const
    await Promise.all(Object.entries(rows).map(([key, [city, age]]) => people.put(key, { city, age })))
    expect(await age.get(9)).to.deep.equal(await people.get('b'))
    expect(await age.get(8)).to.equal(undefined)
    expect(await keysOf(place.scan())).to.deep.equal([...'ebac'])
    expect(await keysOf(place.scan({ prefix: ['Rome'], reverse: true }))).to.deep.equal([...'ab'])
    expect(await keysOf(age.scan({ gt: 1, lte: 10, limit: 2 }))).to.deep.equal([...'db'])
    expect(await place.count({ prefix: ['Rome'], gte: ['Rome', 10] })).to.equal(1)
  })

  it('leave the results and errors of every write as they are without indexes', async () => {
    const key = fc.constantFrom('{1}a', '{1}b', '{2}c')
    const keys = fc.array(key, { maxLength: 3 })
    const value = fc.constantFrom<number | string>(1, 2, 3, 'text')
    const change = fc.oneof(value, fc.constantFrom(null, undefined))
    const some = <Options>(model: { [Name in keyof Options]: fc.Arbitrary<Options[Name]> }) =>
      fc.oneof(fc.constant({}), fc.record(model, { requiredKeys: [] }))
    const ttlMs = fc.constantFrom(600_000, 600_000, -1)
    const fence = fc.record({ key, isCurrent: fc.boolean() })
    const conditional = some({ ifVersion: fc.nat(2), ifRevision: fc.nat(0), ttlMs, fence })
    const plain = some({ ttlMs, fence })
    const operations = fc.uniqueArray(fc.oneof(fc.record({ put: key, value }), fc.record({ delete: key })), {
      selector: (operation) => ('put' in operation ? operation.put : operation.delete),
    })
    const call = fc.oneof(
      fc.tuple(fc.constant('put'), key, value, conditional),
      fc.tuple(fc.constant('delete'), key, conditional),
      fc.tuple(fc.constant('increment'), key, fc.constant(1), conditional),
      fc.tuple(fc.constant('getOrPut'), key, value, plain),
      fc.tuple(
        fc.constant('update'),
        key,
        change.map((result) => () => result),
        plain,
      ),
      fc.tuple(
        fc.constant('updateMany'),
        keys,
        fc.array(change, { minLength: 1, maxLength: 2 }).map((all) => () => all),
        plain,
      ),
      fc.tuple(fc.constant('batch'), operations, plain),
      fc.tuple(fc.constant('touch'), key, plain),
      fc.tuple(fc.constant('clear'), fc.record({ gte: key })),
    )
    /** The views differ in their revisions, so each is replaced with the keys that have it. */
    async function outcomeOf(view: View<unknown>, [name, ...values]: [string, ...unknown[]]) {
      const { fence, ...options } = values.pop() as { fence?: { key: string; isCurrent: boolean } }
      const revision = fence?.isCurrent ? ((await view.get(fence.key))?.revision ?? 0) : 1e9
      values.push({ ...options, ...(fence && { fence: { key: view.keyOf(fence.key), revision } }) })
      const result = await (Reflect.apply(Reflect.get(view, name), view, values) as Promise<unknown>).catch(
        (error: QuorateError & { key?: Buffer }) => ({
          ...error,
          key: error.key?.toString().replace(view.prefix, 'PREFIX'),
        }),
      )
      const entries = await collect(view.scan())
      const isExpiring = await Promise.all(entries.map(async ({ key }) => Number.isFinite(await view.ttlMs(key))))
      const outcome = JSON.stringify([result, entries, isExpiring], (field, found) => {
        if (!/revision$/i.test(field)) return typeof found === 'bigint' ? `${found}` : found
        // A delete of an absent key returns the revision of the shard's last write, which may be of another view.
        if (name === 'delete' || name === 'batch') return typeof found
        return entries.filter((entry) => entry.revision === found).map(({ key }) => key)
      })
      return JSON.parse(outcome)
    }
    let runs = 0
    const property = fc.property(fc.array(call, { minLength: 12, maxLength: 12 }), async (calls) => {
      const [without, base] = ['plain', 'indexed'].map((kind) => stores.local.view(`${stores.prefix}${kind} ${runs}/`))
      runs++
      const indexed = base!.withIndex('value', (found) => `${found}`)
      for (const each of calls) {
        expect(await outcomeOf(indexed, [...each])).to.deep.equal(await outcomeOf(without!, [...each]))
        const keys = await collect(indexed.keys())
        expect(await keysOf(indexed.indexes.value.scan())).to.have.members(keys)
        expect(await storedEntries(stores.local, indexed.prefix)).to.have.length(keys.length)
      }
    })
    // Keep the revisions of the two shards apart, so that none are equal by chance.
    await Promise.all(Array.from({ length: 3000 }, () => stores.local.put('{1}', '')))
    await fc.assert(property, { numRuns: sized(10, 20) })
  })

  it('return the revision of the written key, when the entries are in other groups', async () => {
    const users = usersOf(stores.kv, stores.prefix)
    for (const key of 'abcdef') {
      const written = await users.put(key, { email: key, city: key })
      expect(await users.get(key)).to.include(written)
      const { revision } = await users.batch([{ put: key, value: {} }], {
        fence: { key: users.keyOf(key), ...written },
      })
      expect(await users.get(key)).to.include({ revision })
      expect((await users.delete(key, { ifRevision: revision })).revision).to.be.above(revision)
    }
  })

  it('test the fence of a call that changes nothing as the store does', async () => {
    for (const view of [stores.local.view<User>(stores.prefix), usersOf(stores.local, stores.prefix)]) {
      const fence = { key: view.keyOf('a'), revision: 1 }
      expect(await view.update('a', () => undefined, { fence })).to.equal(undefined)
      expect(await codeOf(view.updateMany(['a'], () => [undefined], { fence }))).to.equal('FENCED')
    }
  })

  it('accept a batch whose keys share a shard without a tag, and compute the value of getOrPut once', async () => {
    const users = usersOf(new ModelKV({ runtime: systemRuntime, shards: 1 }), 'users/')
    await users.batch(['a', 'b'].map((key) => ({ put: key, value: { email: key } })))
    let calls = 0
    const entry = await users.getOrPut('c', async () => {
      await users.put('c', {})
      await users.delete('c')
      return { email: `call ${++calls}` }
    })
    expect(entry).to.deep.include({ created: true, value: { email: 'call 1' } })
  })

  it('refuse a second key with the same unique value, and name the index, the value and its holder', async () => {
    const users = usersOf(stores.local, stores.prefix)
    await users.put('ada', { email: 'x' })
    await users.put('ada', { email: 'x', city: 'Rome' })
    const error = await failureOf(users.put('bob', { email: 'x', city: 'Oslo' }))
    expect(error).to.be.instanceOf(UniqueIndexError)
    expect(error).to.include({ code: 'NOT_UNIQUE', index: 'email', value: 'x', holder: 'ada' })
    expect(error.message).to.match(/"email".*"x".*ada.*bob/)
    const both = users.transaction((view) => {
      for (const key of ['cy', 'dee']) view.put(key, { email: 'y' })
    })
    expect(await codeOf(both)).to.equal('NOT_UNIQUE')
    expect(await collect(users.keys())).to.deep.equal(['ada'])
    await checkIndexes(stores.local, stores.prefix)
  })

  it('let two keys swap unique values, also through two objects and with a lookup in between', async () => {
    const { kv, prefix } = stores
    const users = usersOf(kv, prefix)
    await Promise.all([users.put('a', { email: '1' }), users.put('b', { email: '2' })])
    for (const [second, a, b] of [
      [users, '2', '1'],
      [usersOf(kv, prefix), '1', '2'],
    ] as const) {
      await kv.transaction(async (tx) => {
        tx.view(users).put('a', { email: a })
        expect(await tx.view(second).indexes.email.get(b)).to.equal(undefined)
        tx.view(second).put('b', { email: b })
        expect(await tx.view(users).indexes.email.get(b)).to.include({ key: 'b' })
      })
      expect(await users.indexes.email.get(a)).to.include({ key: 'a' })
      await checkIndexes(kv, prefix)
    }
  })

  it('show a transaction its own writes, in order', async () => {
    const users = usersOf(stores.local, stores.prefix)
    const city = fc.constantFrom('a', 'a\0', 'b', 'c')
    const writes = fc.array(fc.tuple(fc.constantFrom(...'12345'), fc.option(city)), { maxLength: 4 })
    const range = fc.record({ gt: city, lte: city, reverse: fc.boolean(), limit: fc.nat(4) }, { requiredKeys: [] })
    const property = fc.property(writes, range, async (changes, options) => {
      const seen = await users.transaction((view) => {
        for (const [key, city] of changes) {
          if (city === null) view.delete(key)
          else view.put(key, { city })
        }
        return keysOf(view.indexes.city.scan(options))
      })
      expect(seen).to.deep.equal(await keysOf(users.indexes.city.scan(options)))
      await checkIndexes(stores.local, stores.prefix)
    })
    await fc.assert(property, { numRuns: sized(30, 80) })
  })

  it('make a transaction run again if another one adds an entry to what it has looked up', async () => {
    const [users, others] = [usersOf(stores.kv, stores.prefix), usersOf(stores.other, stores.prefix)]
    await users.buildIndexes()
    const counts: number[] = []
    await users.transaction(async (view) => {
      counts.push(await view.indexes.city.count({ prefix: 'Rome' }))
      if (counts.length === 1) await others.put('bob', { city: 'Rome' })
      view.put('ada', {})
    })
    expect(counts).to.deep.equal([0, 1])
  })

  it('give a unique value to one of many concurrent writers', async () => {
    const views = [stores.kv, stores.other].map((kv) => usersOf(kv, stores.prefix))
    const puts = Array.from({ length: 12 }, (_, at) =>
      views[at % 2]!.put(`${at}`, { email: `${at % 3}`, city: 'Rome' }),
    )
    const outcomes = await Promise.all(
      puts.map((put) =>
        put.then(
          () => 'written',
          ({ code }) => code,
        ),
      ),
    )
    expect(outcomes.sort()).to.deep.equal([...Array(9).fill('NOT_UNIQUE'), ...Array(3).fill('written')])
    await checkIndexes(stores.kv, stores.prefix)
  })

  it('do not make concurrent first writes conflict', async () => {
    let runs = 0
    const users = usersOf(stores.kv, `${stores.prefix}1/`)
    const others = usersOf(stores.kv, `${stores.prefix}2/`)
    const writes = [...'abcdef'].flatMap((key) => [
      users.update(key, () => ({ email: `${runs++}` })),
      others.transaction((view) => view.put(key, { email: `${runs++}` })),
    ])
    await Promise.all(writes)
    expect(runs).to.equal(12)
  })

  it('receive the value as it is read back', async () => {
    const view = stores.local.view<{ at: unknown }>(stores.prefix).withIndex('type', ({ at }) => typeof at)
    await view.put('a', { at: new Date(0) })
    expect(await keysOf(view.indexes.type.scan({ prefix: 'string' }))).to.deep.equal(['a'])
  })

  it('refuse a value that they cannot index, but let a stored one be replaced', async () => {
    const { local, prefix } = stores
    const users = usersOf(local, prefix)
    await users.buildIndexes()
    for (const [value, code] of [
      [null, 'INVALID_ARGUMENT'],
      [{ email: {} }, 'INVALID_ARGUMENT'],
      [{ email: [] }, 'INVALID_ARGUMENT'],
      [{ email: 'x'.repeat(5000) }, 'KEY_TOO_LARGE'],
    ] as const) {
      const error = await failureOf(users.put('a', value as User))
      expect([error.code, /"email"/.test(error.message)]).to.deep.equal([code, true])
      await bypassing(local, prefix, () => local.put(users.keyOf('a'), JSON.stringify(value)))
      await users.put('a', { email: 'x' })
      await users.delete('a')
    }
    await checkIndexes(local, prefix)
  })

  it('refuse invalid declarations and calls', async () => {
    const users = usersOf(stores.local, stores.prefix)
    for (const prefix of ['', 'quorate/', 'quorate/index/a', 'a\0'])
      expect(() => usersOf(stores.local, prefix)).to.throw('cannot have indexes')
    for (const name of ['', 'city']) expect(() => users.withIndex(name, () => 1)).to.throw('name')
    expect((await failureOf(stores.local.view('a').buildIndexes())).message).to.include('declares no index')
    expect((await failureOf((users.indexes.city as typeof users.indexes.email).get('a'))).message).to.include(
      'not unique',
    )
  })

  describe('of expiring values', () => {
    it('hide an expired value, free its unique value, and expire after it', () =>
      simulate(async ({ kv, runtime }) => {
        const users = usersOf(kv, 'users/')
        for (const key of 'abc') await users.put(key, { email: key, city: 'Rome' }, { ttlMs: 100_000 })
        await users.touch('c', { ttlMs: Number.POSITIVE_INFINITY })
        await runtime.sleep(99_000)
        expect(await users.indexes.city.count()).to.equal(3)
        await runtime.sleep(2000)
        expect(await storedEntries(kv, 'users/')).to.have.length(6)
        expect([await users.indexes.email.get('a'), await users.indexes.city.count()]).to.deep.equal([undefined, 1])
        await users.put('d', { email: 'a' })
        await runtime.sleep(85_000)
        await checkIndexes(kv, 'users/')
      }))

    it('end with the lease, and outlast the expiry that an increment keeps', async () => {
      const { kv, prefix } = stores
      const counters = kv.view<number>(prefix).withIndex('value', (value) => value)
      await using lease = kv.lease({ ttlMs: 60_000 })
      await counters.put('leased', 1, { lease })
      await counters.put('permanent', 1)
      await counters.increment('permanent', 1, { lease })
      await lease.revoke()
      expect(await keysOf(counters.indexes.value.scan())).to.deep.equal(['permanent'])
      expect(await storedEntries(kv, prefix)).to.have.length(1)
    })
  })

  describe('of existing data', () => {
    const fill = (view: View<User>, count: number) =>
      Promise.all(Array.from({ length: count }, (_, at) => view.put(`${at}`, { email: `${at}`, city: `${at % 7}` })))

    it('are built and dropped while writes continue', async () => {
      const { kv, other, prefix } = stores
      await fill(kv.view(prefix), 200)
      const [users, others] = [usersOf(kv, prefix), usersOf(other, prefix)]
      let writes = 0
      const whileWriting = async (run: () => Promise<unknown>) => {
        let isDone = false
        const write = async () => {
          while (!isDone) {
            const number = writes++
            const key = `${(number * 37) % 250}`
            if (number % 5 === 0) await others.delete(key)
            else await others.update(key, (user) => ({ ...user?.value, city: `${number}` }))
          }
        }
        await Promise.all([write(), write(), write(), run().finally(() => (isDone = true))])
      }
      await others.put('first', {})
      expect(await codeOf(users.indexes.email.get('1'))).to.equal('INDEX_NOT_READY')
      await whileWriting(() => Promise.all([users.buildIndexes(), others.buildIndexes()]))
      expect(writes).to.be.above(3)
      await checkIndexes(kv, prefix)
      await whileWriting(() => Promise.all([users.dropIndex('city'), users.dropIndex('email')]))
      expect(await storedEntries(kv, prefix)).to.deep.equal([])
      expect(await codeOf(users.indexes.city.count())).to.equal('INDEX_NOT_READY')
      expect(await users.dropIndex('city')).to.equal(false)
    })

    it('stay unready if the data violates them, until it is corrected', async () => {
      const { local, prefix } = stores
      const users = usersOf(local, prefix)
      // A step with this many keys exceeds the limit of the local store.
      await fill(local.view(prefix), 70)
      await local.view(prefix).put('copy', { email: '1' })
      expect(await failureOf(users.buildIndexes())).to.include({ code: 'NOT_UNIQUE', holder: '1' })
      expect(await codeOf(users.indexes.email.get('1'))).to.equal('INDEX_NOT_READY')
      await users.delete('copy')
      expect(await codeOf(users.put('another', { email: '1' }))).to.equal('INDEX_NOT_READY')
      await users.buildIndexes()
      await checkIndexes(local, prefix)
    })

    it('refuse the writes of an older declaration, even one in flight, until they are dropped', async () => {
      const { kv, other, prefix } = stores
      const [old, users] = [withEmail(other, prefix), usersOf(kv, prefix)]
      await old.put('ada', { email: 'a', city: 'Rome' })
      await users.put('bob', { email: 'b' })
      const [started, built] = [gate(), gate()]
      const inFlight = failureOf(
        old.update('cy', async () => {
          started.open()
          await built.opened
          return { city: 'Oslo' }
        }),
      )
      await started.opened
      await users.buildIndexes()
      built.open()
      expect(await inFlight).to.include({ code: 'INDEX_MISMATCH' })
      expect(await codeOf(old.buildIndexes())).to.equal('INDEX_MISMATCH')
      expect(await old.indexes.email.get('a')).to.include({ key: 'ada' })
      const notUnique = kv.view<User>(prefix).withIndex('email', ({ email }) => email)
      expect(await codeOf(notUnique.indexes.email.count())).to.equal('INDEX_MISMATCH')
      await checkIndexes(kv, prefix)
      expect(await kv.view(prefix).dropIndex('city')).to.equal(true)
      await old.put('cy', { city: 'Oslo' })
      await users.buildIndexes()
      await checkIndexes(kv, prefix)
    })

    it('end a scan with an error if they are dropped during it', async () => {
      const users = usersOf(new ModelKV({ runtime: systemRuntime }), 'users/')
      await users.transaction((view) => {
        for (let at = 0; at < 150; at++) view.put(`${at}`, { city: 'Rome' })
      })
      const scan = async () => {
        for await (const _ of users.indexes.city.scan({ pageEntries: 100 })) await users.dropIndex('city')
      }
      expect(await codeOf(scan())).to.equal('INDEX_NOT_READY')
    })

    it('end a build with an error, and keep no entry, if they are dropped during it', () =>
      simulate(async ({ kv }) => {
        await fill(kv.view('users/'), 300)
        let dropped: Promise<boolean> | undefined
        const users = kv.view<User>('users/').withIndex('city', ({ city }) => {
          dropped ??= kv.view('users/').dropIndex('city')
          return city
        })
        expect(await codeOf(users.buildIndexes())).to.equal('INDEX_NOT_READY')
        expect(await dropped).to.equal(true)
        expect(await storedEntries(kv, 'users/')).to.deep.equal([])
      }))

    it('never return a wrong entry after writes that bypass them, and can be repaired', async () => {
      const { local, prefix } = stores
      const users = usersOf(local, prefix)
      await fill(users, 3)
      await users.buildIndexes()
      await local.delete(users.keyOf('0'))
      await bypassing(local, prefix, () => local.view<User>(prefix).put('1', { email: 'new', city: 'new' }))
      expect(await users.indexes.email.get('1')).to.equal(undefined)
      expect(await keysOf(users.indexes.city.scan({ limit: 1 }))).to.deep.equal(['2'])
      await users.buildIndexes()
      expect(await users.indexes.email.get('new')).to.equal(undefined)
      await users.buildIndexes({ repair: true })
      await checkIndexes(local, prefix)
    })
  })
})
