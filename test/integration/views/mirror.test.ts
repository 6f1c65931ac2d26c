/** Tests the calls of a mirror on a real cluster, a local store and the store in memory. Faults are in test/watch. */

import { inspect } from 'node:util'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { RefusedError, type Store } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { until } from '../../support/conditions.js'
import { withWarnings } from '../../support/warnings.js'
import { outcomeOf, useStores } from './support.js'

const codeOf = (read: () => unknown) => outcomeOf((async () => read())())

describe('a mirror', () => {
  const stores = useStores()
  const kinds: Record<string, () => Promise<[reader: Store, writer: Store]>> = {
    'a member': async () => [stores.kv, stores.other],
    'a local store': async () => [stores.local, stores.local],
    'the store in memory': () => openMemory().then((store) => [store.kv, store.connect().kv]),
  }

  for (const [kind, open] of Object.entries(kinds)) {
    it(`reads like a map, and has every acknowledged write after a sync, on ${kind}`, async () => {
      const [kv, other] = await open()
      const view = other.view<number>(stores.prefix)
      for (const key of ['a', 'b', 'é']) await view.put(key, 0)
      await using mirror = await kv.view<number>(stores.prefix).mirror({ gte: 'b' })
      expect(Object.fromEntries(mirror)).to.deep.equal({ b: 0, é: 0 })
      for (let value = 1; value <= 30; value++) {
        await Promise.all([view.put('é', value), view.put('a', value)])
        await mirror.sync()
        expect(mirror.get('é')).to.equal(value)
      }
      await view.delete('b')
      await mirror.sync()
      expect([mirror.size, mirror.has('b'), mirror.get('a'), ...mirror.keys(), ...mirror.values()]).to.deep.equal([
        ...[1, false, undefined, 'é', 30],
      ])
      const visited: unknown[] = []
      mirror.forEach((value, key, map) => void visited.push(value, key, map === mirror))
      expect(visited).to.deep.equal([30, 'é', true])
      await mirror.close()
      expect([await codeOf(() => mirror.get('é')), await outcomeOf(mirror.sync())]).to.deep.equal(['CLOSED', 'CLOSED'])
    })

    it(`shows a transaction in one shard at once, and reports its keys, on ${kind}`, async () => {
      const [kv, other] = await open()
      const prefix = `{${stores.prefix}}`
      await using mirror = await kv.view(prefix).mirror()
      const calls: string[] = []
      const stop = mirror.onChange((keys) => calls.push(`${keys} ${mirror.get('a')} ${mirror.get('b')}`))
      for (const value of [1, 2, 3]) {
        if (value === 3) stop()
        await other.view(prefix).batch(['a', 'b'].map((put) => ({ put, value })))
        await until(() => mirror.get('a') === value)
      }
      await mirror.sync()
      expect(calls).to.deep.equal(['a,b 1 1', 'a,b 2 2'])
    })
  }

  it('finds keys of several parts by their value, and refuses keys of the wrong type', async () => {
    const view = stores.local.view(stores.prefix).withKeyParts()
    await view.put(['ada', 7], 'found')
    await view.put(['bob', 7], 'outside')
    await using mirror = await view.mirror({ prefix: ['ada'] })
    expect([mirror.get(['ada', 7]), mirror.get(['ada', '7'])]).to.deep.equal(['found', undefined])
    expect([...mirror]).to.deep.equal([[['ada', 7], 'found']])
    expect(await codeOf(() => mirror.get('ada' as never))).to.equal('INVALID_ARGUMENT')
  })

  it('keeps keys apart that are not text', async () => {
    await using store = await openMemory()
    await using mirror = await store.kv.view('').mirror()
    for (const byte of [0xfe, 0xff]) await store.kv.put(Uint8Array.of(byte), `${byte}`)
    await store.kv.delete(Uint8Array.of(0xff))
    await mirror.sync()
    expect([...mirror]).to.deep.equal([['\ufffd', 0xfe]])
  })

  it('lets no caller change what another one reads', async () => {
    const view = stores.local.view<{ list?: number[]; at?: Date; bytes?: Uint8Array }>(stores.prefix, 'msgpack')
    await view.put('plain', { list: [1] })
    await view.put('rich', { at: new Date(5), bytes: Uint8Array.of(5) })
    await using mirror = await view.mirror()
    // @ts-expect-error The type is read-only too.
    expect(() => mirror.get('plain')!.list!.push(2)).to.throw(TypeError)
    expect(mirror.get('plain')).to.equal(mirror.get('plain'))
    mirror.get('rich')!.at!.setTime(6)
    mirror.get('rich')!.bytes![0] = 6
    expect([mirror.get('rich')!.at!.getTime(), mirror.get('rich')!.bytes![0]]).to.deep.equal([5, 5])
  })

  it('does not freeze an object that a codec shares with the application', async () => {
    const shared = { list: [] }
    const view = stores.local.view(stores.prefix, { encode: () => '', decode: () => shared })
    await view.put('key', shared)
    await using mirror = await view.mirror()
    expect([mirror.get('key')!.list, shared.list].map(Object.isFrozen)).to.deep.equal([true, false])
  })

  it('fails only the reads of an unreadable value, or leaves it out on request', async () => {
    const { local, prefix } = stores
    const view = local.view(prefix)
    await Promise.all([local.put(`${prefix}early`, '{'), view.put('good', 1), view.put('late', 1)])
    const skipped: string[] = []
    await using strict = await view.mirror()
    await using lenient = await view.mirror({ onUnreadable: ({ code }, { key }) => skipped.push(`${code} ${key}`) })
    await local.put(`${prefix}late`, '{')
    await Promise.all([strict.sync(), lenient.sync()])
    for (const read of [() => strict.get('early'), () => strict.get('late'), () => [...strict]])
      expect(await codeOf(read)).to.equal('UNREADABLE_VALUE')
    expect([strict.get('good'), ...lenient]).to.deep.equal([1, ['good', 1]])
    expect(skipped).to.deep.equal(['UNREADABLE_VALUE early', 'UNREADABLE_VALUE late'])
  })

  it('refuses a range beyond its limit, and recovers when the range fits again', async () => {
    await using store = await openMemory()
    const view = store.kv.view('v/', 'text')
    await view.put('a', 'small')
    await using mirror = await view.mirror({ maxBytes: 500, maxStaleMs: Infinity })
    expect(mirror.bytes).to.equal(108)
    await view.put('b', 'x'.repeat(500))
    for (const call of [() => mirror.sync(), () => mirror.get('a'), () => view.mirror({ maxBytes: 500 })])
      expect(await codeOf(call)).to.equal('MIRROR_TOO_LARGE')
    await store.advance(600_000)
    await view.delete('b')
    await store.advance(30_000)
    expect([mirror.bytes, ...mirror]).to.deep.equal([108, ['a', 'small']])
  })

  it('outlasts any refusal of a load, and loads again for a sync', async () => {
    await using store = await openMemory()
    const view = store.kv.view('v/', 'text')
    await using mirror = await view.mirror({ maxBytes: 500 })
    const seams = new Seams()
    seams.replace(KvStore, 'snapshot', () => () => Promise.reject(new RefusedError('NOT_ALLOWED', 'No permission')))
    await view.put('a', 'x'.repeat(500))
    await store.advance(600_000).finally(() => seams.remove())
    expect(await codeOf(() => mirror.size)).to.equal('NOT_ALLOWED')
    expect(inspect(mirror)).to.include('No permission')
    await view.put('a', 'small')
    await mirror.sync()
    expect(inspect(mirror)).to.include("'a' => 'small'")
  })

  it('ends with its store, also between two loads', async () => {
    const store = await openMemory()
    const mirror = await store.kv.view('').mirror({ maxBytes: 1 })
    await store.kv.put('a', '1')
    await store.advance(1000)
    await store.close()
    expect(await codeOf(() => mirror.size)).to.equal('CLOSED')
  })

  it('leaves the rejection of an asynchronous codec to the read', async () => {
    const decode = () => Promise.reject(new Error('refused'))
    await stores.local.put(`${stores.prefix}a`, '')
    const unhandled: unknown[] = []
    const record = (error: unknown) => unhandled.push(error)
    process.prependListener('unhandledRejection', record)
    await using mirror = await stores.local.view(stores.prefix, { encode: String, decode }).mirror()
    process.off('unhandledRejection', record)
    expect([await mirror.get('a')!.catch(String), ...unhandled]).to.deep.equal(['Error: refused'])
  })

  it('refuses every kind of read while it is stale, unless the application accepts any age', async () => {
    await using store = await openMemory()
    const view = store.kv.view('v/')
    await view.put('a', 1)
    const [mirror, patient] = [await view.mirror(), await view.mirror({ maxStaleMs: Infinity })]
    await store.advance(60_000)
    const open = [mirror.keys(), mirror.values()]
    expect(open.map((each) => each.next().value)).to.deep.equal(['a', 1])
    store.disconnect()
    await store.connect().kv.view('v/').put('a', 2)
    await store.advance(5001)
    const reads = [() => mirror.get('a'), () => mirror.has('b'), () => mirror.size, () => [...mirror]]
    for (const read of [...reads, ...open.map((each) => () => each.next())])
      expect(await codeOf(read)).to.equal('MIRROR_STALE')
    expect([patient.get('a'), patient.ageMs > 5000]).to.deep.equal([1, true])
    const sync = outcomeOf(mirror.sync({ timeoutMs: 100 }))
    await store.advance(100)
    expect(await sync).to.equal('TIMEOUT')
    const heard: unknown[] = []
    mirror.onChange(([key]) => heard.push(mirror.get(key!)))
    store.reconnect()
    await store.advance(3000)
    expect([mirror.get('a'), ...heard]).to.deep.equal([2, 2])
    await store.close()
    await store.advance(0)
    expect(await codeOf(() => patient.get('a'))).to.equal('CLOSED')
  })

  it('goes on after a listener has thrown, and after the signal of its opening has aborted', async () => {
    await withWarnings('QUORATE_BACKGROUND', async (warnings) => {
      const view = stores.local.view(stores.prefix)
      const opening = new AbortController()
      await using mirror = await view.mirror({ signal: opening.signal })
      opening.abort()
      mirror.onChange(() => JSON.parse('{'))
      for (const value of [1, 2]) await view.put('a', value).then(() => mirror.sync())
      await until(() => warnings.length === 2)
      expect(mirror.get('a')).to.equal(2)
    })
  })

  it('refuses limits that it could not keep', async () => {
    for (const options of [{ maxStaleMs: 5 }, { maxStaleMs: Number.NaN }, { maxBytes: 0 }, { timeoutMs: -1 }])
      expect(await outcomeOf(stores.local.view('v/').mirror(options))).to.equal('INVALID_ARGUMENT')
  })
})
