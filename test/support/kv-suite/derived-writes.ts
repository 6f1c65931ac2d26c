/** The KV suite's tests of the rule that a write which depends on a key's state never drops its expiry in silence. */

import assert from 'node:assert/strict'
import type { KeyValue, PutExpiryOptions } from '../../../src/kv/kv.js'
import type { Transaction } from '../../../src/kv/transaction.js'
import type { Store } from '../../../src/view/store.js'
import {
  assertConditionFailed,
  assertEntry,
  assertInvalid,
  collect,
  type KvManifest,
  type Registrar,
  type TestContext,
  text,
} from './context.js'

const longMs = 3_600_000
const forever = Number.POSITIVE_INFINITY

/** Writes the value "new" to a key that may be absent, in a way that depends on the key's state. */
type DerivedWrite = (kv: Store, key: string, options?: PutExpiryOptions) => Promise<unknown>

const revisionOf = async (kv: Store, key: string) => (await kv.get(key))?.revision ?? 0
const versionOf = async (kv: Store, key: string) => (await kv.get(key))?.version ?? 0

/** The view has the key's directory as its prefix, and the key is its "a". */
const viewOf = (kv: Store, key: string) => kv.view(key.slice(0, -1), 'text')
const indexedViewOf = (kv: Store, key: string) => viewOf(kv, key).withUniqueIndex('text', (value) => value)

function afterRead(read: (tx: Transaction, key: string, kv: Store) => Promise<unknown>): DerivedWrite {
  return (kv, key, options) =>
    kv.transaction(async (tx) => {
      await read(tx, key, kv)
      tx.put(key, 'new', options)
    })
}

const derivedWrites: Record<string, DerivedWrite> = {
  update: (kv, key, options) => kv.update(key, () => 'new', options),
  updateMany: (kv, key, options) => kv.updateMany([key], () => ['new'], options),
  'a put with ifRevision': async (kv, key, options) =>
    kv.put(key, 'new', { ...options, ifRevision: await revisionOf(kv, key) }),
  'a put with ifVersion': async (kv, key, options) =>
    viewOf(kv, key).put('a', 'new', { ...options, ifVersion: await versionOf(kv, key) }),
  'a txn that compares the revision': async (kv, key, options) =>
    kv.txn({ if: [{ key, revision: await revisionOf(kv, key) }], then: [{ put: key, value: 'new', ...options }] }),
  'the else of a txn that compares the value': (kv, key, options) =>
    kv.txn({ if: [{ key, value: 'other' }], else: [{ put: key, value: 'new', ...options }] }),
  'a put after tx.get': afterRead((tx, key) => tx.get(key)),
  'a put after tx.getMany': afterRead((tx, key) => tx.getMany([`${key}x`, key])),
  'a put after tx.scan': afterRead((tx, key) => collect(tx.scan({ prefix: key }))),
  'a put after the page of a view': afterRead((tx, key, kv) => tx.view(viewOf(kv, key)).page()),
}

type Lookups = ReturnType<ReturnType<typeof indexedViewOf>['within']>['indexes']['text']

function afterLookup(read: (index: Lookups) => Promise<unknown>): DerivedWrite {
  return (kv, key, options) =>
    indexedViewOf(kv, key).transaction(async (view) => {
      await read(view.indexes.text)
      view.put('a', 'new', options)
    })
}

const indexedWrites: Record<string, DerivedWrite> = {
  'an indexed update': (kv, key, options) => indexedViewOf(kv, key).update('a', () => 'new', options),
  'an indexed put with ifRevision': async (kv, key, options) =>
    indexedViewOf(kv, key).put('a', 'new', { ...options, ifRevision: await revisionOf(kv, key) }),
  "a put after an index's get": afterLookup((index) => Promise.all([index.get('old'), index.get('new')])),
  "a put after an index's scan": afterLookup((index) => Array.fromAsync(index.scan())),
  "a put after an index's page": afterLookup((index) => index.page()),
}

/** Puts of the key "a" that depend on nothing that the caller knows of its value. The key "0" exists too. */
const blindWrites: Record<string, (kv: Store, key: string) => Promise<unknown>> = {
  put: (kv, key) => kv.put(key, 'new'),
  'a txn that compares another key': (kv, key) =>
    kv.txn({ if: [{ key: `${key}x`, version: 0 }], then: [{ put: key, value: 'new' }] }),
  'a txn that requires the key to exist': (kv, key) =>
    kv.txn({ if: [{ key, absent: false }], then: [{ put: key, value: 'new' }] }),
  'a txn that deletes the key first': (kv, key) =>
    kv.txn({ if: [{ key, version: 1 }], then: [{ delete: key }, { put: key, value: 'new' }] }),
  'a put after tx.keys and tx.count': afterRead(async (tx, prefix) => {
    await Array.fromAsync(tx.keys({ prefix }))
    await tx.count({ prefix, limit: 5 })
  }),
  'a put after a page that ends before the key': afterRead((tx, key, kv) =>
    tx.view(viewOf(kv, key)).page({ limit: 1 }),
  ),
  'a put after tx.get and tx.delete': afterRead((tx, key) => tx.get(key).then(() => tx.delete(key))),
  'a put before tx.get': (kv, key) =>
    kv.transaction(async (tx) => {
      tx.put(key, 'new')
      await tx.get(key)
    }),
  'a put in a transaction that the key fences': async (kv, key) =>
    kv.transaction((tx) => tx.put(key, 'new'), { fence: { key, revision: await revisionOf(kv, key) } }),
}

const blindIndexedWrites: typeof blindWrites = {
  'an indexed put': (kv, key) => indexedViewOf(kv, key).put('a', 'new'),
  'an indexed batch': (kv, key) => indexedViewOf(kv, key).batch([{ put: 'a', value: 'new' }]),
  "a put after an index's count": afterLookup((index) => index.count()),
  "a put after an index's page that ends before the key": afterLookup((index) => index.page({ limit: 1 })),
}

export function declareDerivedWrites({ describe, test }: Registrar, manifest: KvManifest): void {
  if (manifest.store !== true) return
  const setUp = ({ kv, colocated }: TestContext, isIndexed = false) => {
    const key = text(colocated('/a'))
    const view = isIndexed ? indexedViewOf(kv as Store, key) : viewOf(kv as Store, key)
    return { kv: kv as Store, key, view }
  }
  const assertExpires = async (kv: Store, key: string, fromMs: number, toMs: number) => {
    const leftMs = (await kv.ttlMs(key))!
    assert(leftMs > fromMs && leftMs <= toMs, `The key has ${leftMs} ms left`)
  }

  describe('a write that depends on the state of an expiring key', () => {
    for (const [name, write] of Object.entries({ ...derivedWrites, ...indexedWrites })) {
      test(`by ${name} must say what becomes of the TTL`, async (context) => {
        const { kv, key, view } = setUp(context, name in indexedWrites)
        await view.put('a', 'old', { ttlMs: longMs })
        for (const options of [undefined, { ttlMs: undefined, keepExpiry: false }])
          await assertInvalid(write(kv, key, options), 'EXPIRY_REQUIRED')
        assertEntry(await kv.get(key), 'old', 1)
        await write(kv, key, { keepExpiry: true, ttlMs: 3 * longMs })
        assertEntry(await kv.get(key), 'new', 2)
        await assertExpires(kv, key, longMs / 2, longMs)
        await write(kv, key, { ttlMs: 3 * longMs })
        await assertExpires(kv, key, 2 * longMs, 3 * longMs)
        await write(kv, key, { ttlMs: forever })
        await write(kv, key)
        await write(kv, key, { keepExpiry: true, ttlMs: longMs })
        assertEntry(await kv.get(key), 'new', 6)
        assert.equal(await kv.ttlMs(key), forever)
        await view.delete('a')
        await write(kv, key, { keepExpiry: true, ttlMs: longMs })
        await assertExpires(kv, key, longMs / 2, longMs)
      })

      test(`by ${name} can keep the lease`, async (context) => {
        const { kv, key, view } = setUp(context, name in indexedWrites)
        const lease = kv.lease({ ttlMs: longMs })
        await using other = kv.lease({ ttlMs: longMs })
        await view.put('a', 'old', { lease })
        await assertInvalid(write(kv, key), 'EXPIRY_REQUIRED')
        await write(kv, key, { keepExpiry: true })
        await write(kv, key, { keepExpiry: true, lease: other })
        assertEntry(await kv.get(key), 'new', 3)
        await lease.revoke()
        assert.equal(await kv.get(key), undefined)
      })
    }

    test('reports a condition or a fence that does not hold before the expiry', async (context) => {
      const { kv, key } = setUp(context)
      const written = await kv.put(key, 'old', { ttlMs: longMs })
      await assertConditionFailed(kv.put(key, 'new', { ifVersion: 7 }), written.version, written.revision)
      for (const keepExpiry of [false, true])
        await assert.rejects(kv.put(key, 'new', { ifVersion: 1, keepExpiry, fence: { key, revision: 0 } }), {
          code: 'FENCED',
        })
      const request = { if: [{ key, version: 7 }], then: [{ put: key, value: 'new' }], else: [{ get: key }] }
      const { succeeded, results } = await kv.txn(request)
      assert.equal(succeeded, false)
      assertEntry(results[0] as KeyValue, 'old', 1)
    })

    test('has the results of any other txn', async (context) => {
      const { kv, key } = setUp(context)
      for (const ttlMs of [forever, longMs]) {
        await kv.delete(key)
        await kv.batch([key, `${key}x`].map((put) => ({ put, value: 'old', ttlMs })))
        const then = [{ get: key }, { put: key, value: 'new', keepExpiry: true }, { get: key }, { delete: `${key}x` }]
        const { succeeded, revision, results } = await kv.txn({ if: [{ key, version: 1 }], then })
        assert.deepEqual(
          [succeeded, results[1], results[3]],
          [true, { version: 2, revision }, { deleted: true, revision }],
        )
        assertEntry(results[0] as KeyValue, 'old', 1)
        for (const entry of [results[2], await kv.get(key)])
          assert.equal(assertEntry(entry as KeyValue, 'new', 2).revision, revision)
      }
    })

    test('is refused as a whole, with the name of the key', async (context) => {
      const { kv, key } = setUp(context)
      await kv.put(key, 'old', { ttlMs: longMs })
      const refusal = { code: 'EXPIRY_REQUIRED', message: /\/a" expires/ }
      const then = [`${key}x`, key].map((put) => ({ put, value: 'new' }))
      await assert.rejects(kv.txn({ if: [{ key, value: 'old' }], then }), refusal)
      const putBoth = async (tx: Transaction) => {
        await tx.get(key)
        for (const { put, value } of then) tx.put(put, value)
      }
      await assert.rejects(kv.transaction(putBoth), refusal)
      assert.equal(await kv.get(`${key}x`), undefined)
      await kv.txn({ if: [{ key, value: 'old' }], then }, { ttlMs: 3 * longMs })
      await assertExpires(kv, key, 2 * longMs, 3 * longMs)
    })

    test('includes a put after tx.increment, which returns the value', async (context) => {
      const { kv, key } = setUp(context)
      await kv.increment(key, 1, { ttlMs: longMs })
      const write = afterRead((tx) => tx.increment(key))
      await assertInvalid(write(kv, key), 'EXPIRY_REQUIRED')
      await write(kv, key, { keepExpiry: true })
      await assertExpires(kv, key, longMs / 2, longMs)
    })

    test('counts the earlier writes of its transaction', async (context) => {
      const { kv, key } = setUp(context)
      const inTransaction = (first: PutExpiryOptions, second: PutExpiryOptions) =>
        kv.transaction(async (tx) => {
          tx.put(key, 'first', first)
          await tx.get(key)
          tx.put(key, 'second', second)
        })
      const inTxn = (first: PutExpiryOptions, second: PutExpiryOptions) =>
        kv.txn({
          if: [{ key, value: 'other' }],
          else: [first, second].map((each) => ({ put: key, value: '', ...each })),
        })
      for (const write of [inTransaction, inTxn]) {
        await assertInvalid(write({ ttlMs: longMs }, {}), 'EXPIRY_REQUIRED')
        await write({ ttlMs: longMs }, { keepExpiry: true, ttlMs: 3 * longMs })
        await assertExpires(kv, key, longMs / 2, longMs)
        await assertInvalid(write({ keepExpiry: true }, {}), 'EXPIRY_REQUIRED')
        await write({ keepExpiry: true }, { keepExpiry: true })
        await assertExpires(kv, key, longMs / 2, longMs)
        await write({ ttlMs: forever }, {})
        assert.equal(await kv.ttlMs(key), forever)
      }
    })

    test('needs no option to delete the key or to leave it', async (context) => {
      const { kv, key } = setUp(context)
      await kv.put(key, 'old', { ttlMs: longMs })
      assertEntry(await kv.update(key, () => undefined), 'old', 1)
      assert.equal(await kv.update(key, () => null), undefined)
    })
  })

  describe('a write that does not depend on the state of an expiring key', () => {
    for (const [name, write] of Object.entries({ ...blindWrites, ...blindIndexedWrites }))
      test(`by ${name} makes the key permanent`, async (context) => {
        const { kv, key, view } = setUp(context, name in blindIndexedWrites)
        await view.put('0', 'first')
        await view.put('a', 'old', { ttlMs: longMs })
        await write(kv, key)
        assert.equal(text((await kv.get(key))!.value), 'new')
        assert.equal(await kv.ttlMs(key), forever)
      })

    for (const isIndexed of [false, true])
      test(`can keep the expiry ${isIndexed ? 'with' : 'without'} an index`, async (context) => {
        const { kv, key, view } = setUp(context, isIndexed)
        const keep = { keepExpiry: true }
        await view.put('a', 'old', { ...keep, ttlMs: longMs })
        await view.put('a', 'put', keep)
        await view.batch([{ put: 'a', value: 'batch', ...keep }], { ttlMs: 3 * longMs })
        await view.transaction((tx) => tx.put('a', 'new', keep))
        assertEntry(await kv.get(key), 'new', 4)
        await assertExpires(kv, key, longMs / 2, longMs)
      })

    test('takes `keepExpiry` only for a put', async (context) => {
      const { kv, key } = setUp(context)
      const keep = { keepExpiry: true } as object
      await assertInvalid(kv.batch([{ delete: key, ...keep }]))
      await assertInvalid(kv.increment(key, 1, keep))
    })
  })
}
