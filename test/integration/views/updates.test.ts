/** Tests that an update has no hidden effect, on each path that it can take. */
import { expect } from 'chai'
import type { Store, View } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { failureOf, outcomeOf, storedEntries, useStores } from './support.js'

interface Code {
  attempts: number
}

const hourMs = 3_600_000
const counted = (entry?: { value: Code }) => ({ attempts: (entry?.value.attempts ?? 0) + 1 })
const many = <Result>(count: number, call: (at: number) => Promise<Result>) =>
  Promise.all(Array.from({ length: count }, (_, at) => call(at)))

const kinds: Record<string, (kv: Store, prefix: string) => View<Code>> = {
  plain: (kv, prefix) => kv.view<Code>(prefix),
  indexed: (kv, prefix) => kv.view<Code>(prefix).withIndex('attempts', ({ attempts }) => attempts),
}

describe('an update', () => {
  const stores = useStores()

  for (const [kind, viewOf] of Object.entries(kinds))
    describe(`through a view that is ${kind}`, () => {
      it('never removes the TTL of a key on which many calls contend', async () => {
        const view = viewOf(stores.kv, stores.prefix)
        await view.put('a', { attempts: 0 }, { ttlMs: hourMs })
        const outcomes = await many(60, (at) => outcomeOf(view.update('a', counted, { keepExpiry: at % 2 === 0 })))
        expect(outcomes).to.deep.equal(outcomes.map((_, at) => (at % 2 === 0 ? 'ok' : 'EXPIRY_REQUIRED')))
        expect((await view.get('a'))?.value).to.deep.equal({ attempts: 30 })
        expect(await view.ttlMs('a')).to.be.within(1, hourMs)
      })

      it('never removes a TTL that another call of its burst has set', async () => {
        const view = viewOf(stores.kv, stores.prefix)
        await view.put('a', { attempts: 0 })
        const update = (at: number) => outcomeOf(view.update('a', counted, at === 20 ? { ttlMs: hourMs } : {}))
        const outcomes = await many(41, update)
        expect(outcomes[20]).to.equal('ok')
        const refused = outcomes.filter((outcome) => outcome === 'EXPIRY_REQUIRED').length
        expect((await view.get('a'))?.value).to.deep.equal({ attempts: 41 - refused })
        expect(await view.ttlMs('a')).to.be.within(1, hourMs)
      })

      it("keeps another process's lease", async () => {
        const [own, other] = [stores.kv, stores.other].map((kv) => viewOf(kv, stores.prefix)) as [
          View<Code>,
          View<Code>,
        ]
        const lease = stores.other.lease({ ttlMs: hourMs })
        await other.put('a', { attempts: 0 }, { lease })
        expect(await outcomeOf(own.updateMany(['a'], ([a]) => [counted(a)]))).to.equal('EXPIRY_REQUIRED')
        const [entry] = await own.updateMany(['a'], ([a]) => [counted(a)], { keepExpiry: true })
        expect(await other.get('a'))
          .to.deep.equal(entry)
          .and.to.include({ version: 2 })
        await lease.revoke()
        expect(await own.get('a')).to.equal(undefined)
      })

      it('is fenced while it keeps an expiry', async () => {
        const view = viewOf(stores.local, `{${stores.prefix}}`)
        await view.put('a', { attempts: 0 }, { ttlMs: hourMs })
        const fence = { key: view.keyOf('owner'), revision: 1 }
        expect(await outcomeOf(view.update('a', counted, { keepExpiry: true, fence }))).to.equal('FENCED')
        expect(await view.get('a')).to.include({ version: 1 })
      })

      it('is refused if its function changes the entry and does not return the value', async () => {
        const view = viewOf(stores.local, stores.prefix)
        await view.put('a', { attempts: 0 })
        for (const options of [{}, { keepExpiry: true }])
          for (const call of [
            () => view.update('a', (entry) => void entry!.value.attempts++, options),
            () => view.update('a', async (entry) => void Object.assign(entry!, { value: { attempts: 1 } }), options),
            () => view.update('a', (entry) => entry!.value.attempts++ as never, options),
            () => view.update('a', (entry) => entry as never, options),
            () => view.updateMany(['a'], ([entry]) => [void entry!.value.attempts++], options),
          ])
            expect((await failureOf(call())).message).to.include('return the new value')
        expect(await view.update('a', () => undefined)).to.deep.include({ value: { attempts: 0 }, version: 1 })
        const changed = await view.update('a', (entry) => Object.assign(entry!.value, { attempts: 7 }))
        expect(changed?.value).to.deep.equal({ attempts: 7 })
      })
    })

  it('is refused if its function changes the bytes of the entry and returns nothing', async () => {
    const { local: kv, prefix: key } = stores
    await kv.put(key, 'a')
    for (const call of [
      () => kv.update(key, (entry) => void entry!.value.fill(0)),
      () => kv.update(key, (entry) => void Object.assign(entry!, { value: 'b' })),
      () => kv.updateMany([key], ([entry]) => [void entry!.value.fill(0)]),
    ])
      expect((await failureOf(call())).message).to.include('return the new value')
    expect(await kv.get(key)).to.include({ version: 1 })
  })

  it('lets the entries of an index expire with a value whose TTL it keeps', async () => {
    await using store = await openMemory()
    const view = kinds.indexed!(store.kv, 'codes/')
    await view.put('a', { attempts: 0 }, { ttlMs: hourMs })
    await view.put('b', { attempts: 0 })
    for (const key of ['a', 'b']) await view.update(key, counted, { keepExpiry: true })
    for (const key of ['a', 'b']) await view.transaction((tx) => tx.put(key, { attempts: 2 }, { keepExpiry: true }))
    await store.advance(hourMs - 1000)
    expect(await storedEntries(store.kv, 'codes/')).to.have.length(2)
    await store.advance(hourMs)
    expect(await storedEntries(store.kv, 'codes/')).to.have.length(1)
  })
})
