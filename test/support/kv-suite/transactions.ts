/** The KV suite's tests of transactions, batches and fences, which act atomically on several keys of one shard. */
import assert from 'node:assert/strict'
import { ConditionFailedError, InvalidArgumentError } from '../../../src/base/errors.js'
import type {
  BatchOperation,
  Compare,
  DeleteResult,
  KeyValue,
  KV,
  TxnOperation,
  WriteResult,
} from '../../../src/kv/kv.js'
import { assertEntry, assertInvalid, bytes, failure, hex, type KvManifest, type Registrar, text } from './context.js'

/** A key's value as a string, or undefined if the key is absent. */
async function textOf(kv: KV, key: Uint8Array): Promise<string | undefined> {
  const entry = await kv.get(key)
  return entry && text(entry.value)
}

async function assertFenced(promise: Promise<unknown>, version: number, revision: number): Promise<void> {
  const error = await failure(promise)
  assert(error instanceof ConditionFailedError, `Expected ConditionFailedError, got ${error}`)
  assert.deepEqual([error.code, error.actualVersion, error.actualRevision], ['FENCED', version, revision])
}

/** Values that have caused bugs in the codecs of other stores. */
const oddValues: readonly (string | Uint8Array)[] = [
  '',
  '\0',
  new Uint8Array([0xff, 0xff, 0xff]),
  new Uint8Array([0x80, 0]),
  '__proto__',
  '{}',
  '{a',
  'a}',
  '{a}',
]

export function declareTransactions({ describe, test }: Registrar, manifest: KvManifest): void {
  describe('txn', () => {
    test('runs `then` if all conditions hold, with one revision for all writes', async ({ kv, colocated }) => {
      const { revision: before } = await kv.put(colocated('a'), '1')
      await kv.put(colocated('gone'), 'x')
      const { succeeded, revision, results } = await kv.txn({
        if: [
          { key: colocated('a'), value: '1' },
          { key: colocated('b'), absent: true },
        ],
        then: [
          { put: colocated('a'), value: '2' },
          { put: colocated('b'), value: '3' },
          { delete: colocated('gone') },
          { delete: colocated('none') },
          { get: colocated('a') },
        ],
        else: [{ put: colocated('a'), value: 'wrong' }],
      })
      assert.equal(succeeded, true)
      assert(revision > before)
      assert.deepEqual(results.slice(0, 4), [
        { version: 2, revision },
        { version: 1, revision },
        { deleted: true, revision },
        { deleted: false, revision },
      ])
      assert.equal(assertEntry(results[4] as KeyValue, '2', 2).revision, revision)
      for (const [name, value, version] of [
        ['a', '2', 2],
        ['b', '3', 1],
      ] as const) {
        assert.equal(assertEntry(await kv.get(colocated(name)), value, version).revision, revision)
      }
      assert.equal(await kv.get(colocated('gone')), undefined)
    })

    test('runs only `else` if a condition fails', async ({ kv, colocated }) => {
      await kv.put(colocated('a'), '1')
      const { succeeded, results } = await kv.txn({
        if: [
          { key: colocated('a'), value: '1' },
          { key: colocated('b'), absent: false },
        ],
        then: [{ put: colocated('a'), value: 'wrong' }, { delete: colocated('a') }],
        else: [{ get: colocated('a') }, { put: colocated('c'), value: 'else' }, { get: colocated('b') }],
      })
      assert.equal(succeeded, false)
      assertEntry(results[0] as KeyValue, '1', 1)
      assert.equal((results[1] as WriteResult).version, 1)
      assert.equal(results[2], undefined)
      assert.equal(results.length, 3)
      assertEntry(await kv.get(colocated('a')), '1', 1)
      assertEntry(await kv.get(colocated('c')), 'else', 1)
    })

    test('resolves without changes if it only reads, or if a condition fails without `else`', async ({
      kv,
      colocated,
    }) => {
      const { revision } = await kv.put(colocated('a'), '1')
      const failed = await kv.txn({
        if: [{ key: colocated('a'), absent: true }],
        then: [{ put: colocated('a'), value: 'wrong' }],
      })
      assert.deepEqual(failed, { succeeded: false, revision, results: [] })
      const read = await kv.txn({ then: [{ get: colocated('a') }, { get: colocated('none') }] })
      assert.deepEqual([read.succeeded, read.revision, read.results.length], [true, revision, 2])
      assert.equal(hex((read.results[0] as KeyValue).key), hex(colocated('a')))
      assert.deepEqual(await kv.txn({ then: [{ delete: colocated('none') }] }), {
        succeeded: true,
        revision,
        results: [{ deleted: false, revision }],
      })
      assert.equal((await kv.put(colocated('b'), '')).revision > revision, true)
      assertEntry(await kv.get(colocated('a')), '1', 1)
    })

    test('evaluates every kind of condition, both true and false', async ({ kv, colocated }) => {
      await kv.put(colocated('k'), 'old')
      const { version, revision } = await kv.put(colocated('k'), 'now')
      const k = colocated('k')
      const none = colocated('none')
      const empty = colocated('empty')
      await kv.put(empty, '')
      const holding: Compare[] = [
        { key: k, version },
        { key: k, revision },
        { key: k, value: 'now' },
        { key: k, absent: false },
        { key: k, version, revision, value: 'now', absent: false },
        { key: none, version: 0 },
        { key: none, revision: 0 },
        { key: none, absent: true },
        { key: empty, value: '' },
      ]
      const failing: Compare[] = [
        { key: k, version: version + 1 },
        { key: k, version: version - 1 },
        { key: k, version: 0 },
        { key: k, revision: revision + 1 },
        { key: k, revision: revision - 1 },
        { key: k, value: 'old' },
        { key: k, value: 'now\0' },
        { key: k, value: 'no' },
        { key: k, value: '' },
        { key: k, absent: true },
        { key: k, version, revision, value: 'other' },
        { key: k, version: version + 1, value: 'now' },
        { key: none, version: 1 },
        { key: none, absent: false },
        { key: none, value: '' },
        { key: empty, value: '\0' },
      ]
      for (const [expected, compares] of [
        [true, holding],
        [false, failing],
      ] as const) {
        for (const compare of compares) {
          const { succeeded } = await kv.txn({ if: [compare], else: [{ get: colocated('k') }] })
          assert.equal(succeeded, expected, JSON.stringify({ ...compare, key: text(compare.key as Uint8Array) }))
        }
      }
      assert.equal((await kv.txn({ if: holding })).succeeded, true)
      for (const compare of failing) assert.equal((await kv.txn({ if: [...holding, compare] })).succeeded, false)
    })

    test('runs operations in order, and each sees the effects of earlier ones', async ({ kv, colocated }) => {
      await kv.put(colocated('a'), 'old')
      const { results, revision } = await kv.txn({
        then: [
          { get: colocated('a') },
          { put: colocated('a'), value: 'one' },
          { put: colocated('a'), value: 'two' },
          { get: colocated('a') },
          { delete: colocated('a') },
          { get: colocated('a') },
          { delete: colocated('a') },
          { put: colocated('a'), value: 'recreated' },
          { get: colocated('a') },
        ],
      })
      assertEntry(results[0] as KeyValue, 'old', 1)
      assert.deepEqual([(results[1] as WriteResult).version, (results[2] as WriteResult).version], [2, 3])
      assertEntry(results[3] as KeyValue, 'two', 3)
      assert.equal((results[4] as DeleteResult).deleted, true)
      assert.equal(results[5], undefined)
      assert.equal((results[6] as DeleteResult).deleted, false)
      assert.equal((results[7] as WriteResult).version, 1)
      assertEntry(results[8] as KeyValue, 'recreated', 1)
      assert.equal(assertEntry(await kv.get(colocated('a')), 'recreated', 1).revision, revision)
    })

    test('accepts arbitrary bytes as keys and values', async ({ kv, colocated }) => {
      for (const [number, odd] of oddValues.entries()) {
        const key = colocated(new Uint8Array([number, ...bytes(odd)]))
        const { results } = await kv.txn({
          if: [{ key, absent: true }],
          then: [{ put: key, value: odd }, { get: key }],
        })
        assertEntry(results[1] as KeyValue, odd, 1)
        assert.equal((await kv.txn({ if: [{ key, value: odd }], then: [{ delete: key }] })).succeeded, true)
        assert.equal(await kv.get(key), undefined)
      }
    })

    test('shares no memory with its caller', async ({ kv, colocated }) => {
      const key = colocated('k')
      const other = colocated('other')
      const value = bytes('value')
      const compared = bytes('before')
      await kv.put(colocated('k'), 'before')
      const txn = kv.txn({ if: [{ key, value: compared }], then: [{ put: key, value }, { get: other }] })
      for (const each of [key, other, value, compared]) each.fill(0x39)
      assert.equal((await txn).succeeded, true)
      const entry = assertEntry((await kv.txn({ then: [{ get: colocated('k') }] })).results[0] as KeyValue, 'value', 2)
      entry.value.fill(0x39)
      assertEntry(await kv.get(colocated('k')), 'value', 2)
    })

    test('rejects a malformed transaction, and writes nothing', async ({ kv, colocated, key }) => {
      const invalid = [
        {},
        { then: [] },
        { if: [{ key: colocated('a') }] },
        { if: [{ key: colocated('a'), version: -1 }] },
        { if: [{ key: colocated('a'), revision: 1.5 }] },
        { if: [{ key: colocated('a'), absent: 'yes' }] },
        { if: [{ key: colocated('a'), value: 7 }] },
        { if: [null] },
        { if: { key: colocated('a'), absent: true } },
        { then: [{}] },
        { then: [undefined] },
        { then: 'x' },
        { then: [{ put: colocated('a') }] },
        { then: [{ put: colocated('a'), value: null }] },
        { then: [{ put: colocated('a'), get: colocated('a'), value: '' }] },
        { then: [{ get: colocated('a'), value: '' }] },
        { then: [{ get: 7 }] },
      ]
      for (const request of invalid as never[]) await assertInvalid(kv.txn(request))
      await assertInvalid(kv.txn({ then: [{ put: colocated('b'), value: '' }, { get: '' }] }), 'EMPTY_KEY')
      await assertInvalid(kv.txn({ else: [{ put: key('b'), value: '' }] }, { timeoutMs: Number.NaN }))
      assert.equal(await kv.get(colocated('b')), undefined)
    })

    test('rejects with the reason of an aborted signal, and writes nothing', async ({ kv, colocated }) => {
      const reason = new Error('no longer wanted')
      const signal = AbortSignal.abort(reason)
      assert.equal(await failure(kv.txn({ then: [{ put: colocated('k'), value: '' }] }, { signal })), reason)
      assert.equal(await failure(kv.batch([{ put: colocated('k'), value: '' }], { signal })), reason)
      assert.equal(await kv.get(colocated('k')), undefined)
    })

    test('concurrent transfers preserve the total, and no reader sees a partial transfer', async (context) => {
      const { kv, colocated } = context
      const other = manifest.manyClients ? await context.another() : kv
      const names = ['a', 'b', 'c']
      for (const name of names) await kv.put(colocated(name), '100')
      const sum = async (client: KV) => {
        const { results } = await client.txn({ then: names.map((name) => ({ get: colocated(name) })) })
        return results.reduce((total, entry) => total + Number(text((entry as KeyValue).value)), 0)
      }
      const transfer = async (client: KV, from: string, to: string) => {
        for (let done = 0, attempts = 0; done < 8; attempts++) {
          assert(attempts < 1000, 'The transactions made no progress in 1000 attempts')
          const [source, target] = await client.getMany([colocated(from), colocated(to)])
          const { succeeded } = await client.txn({
            if: [
              { key: colocated(from), revision: source!.revision },
              { key: colocated(to), version: target!.version },
            ],
            then: [
              { put: colocated(from), value: `${Number(text(source!.value)) - 1}` },
              { put: colocated(to), value: `${Number(text(target!.value)) + 1}` },
            ],
          })
          if (succeeded) done++
          assert.equal(await sum(client), 300)
        }
      }
      await Promise.all([
        transfer(kv, 'a', 'b'),
        transfer(other, 'b', 'c'),
        transfer(other, 'c', 'a'),
        transfer(kv, 'b', 'a'),
      ])
      assert.equal(await sum(other), 300)
      assert.deepEqual(
        [await textOf(kv, colocated('a')), await textOf(kv, colocated('b')), await textOf(kv, colocated('c'))],
        ['108', '92', '100'],
      )
    })
  })

  describe('batch', () => {
    test('applies all operations in order, with one revision', async ({ kv, colocated }) => {
      await kv.put(colocated('gone'), 'x')
      const { revision } = await kv.batch([
        { put: colocated('a'), value: '1' },
        { put: colocated('b'), value: '2' },
        { delete: colocated('gone') },
        { put: colocated('a'), value: '3' },
        { delete: colocated('none') },
      ])
      assert.equal(assertEntry(await kv.get(colocated('a')), '3', 2).revision, revision)
      assert.equal(assertEntry(await kv.get(colocated('b')), '2', 1).revision, revision)
      assert.equal(await kv.get(colocated('gone')), undefined)
      const after = await kv.batch([{ delete: colocated('none') }])
      assert.equal(after.revision, revision)
      assert.equal((await kv.put(colocated('c'), '')).revision > revision, true)
    })

    test('rejects the whole batch if one operation is invalid', async ({ kv, colocated, maxValueBytes }) => {
      const good: BatchOperation = { put: colocated('a'), value: '1' }
      await assertInvalid(
        kv.batch([good, { put: colocated('b'), value: new Uint8Array(maxValueBytes + 1) }]),
        'VALUE_TOO_LARGE',
      )
      await assertInvalid(kv.batch([good, { put: '', value: '' }]), 'EMPTY_KEY')
      await assertInvalid(kv.batch([good, { get: colocated('b') } as never]))
      await assertInvalid(kv.batch([good, null as never]))
      assert.deepEqual(await kv.batch([]), { revision: 0 })
      await assertInvalid(kv.batch(undefined as never))
      assert.equal(await kv.get(colocated('a')), undefined)
    })

    test('applies each of many concurrent batches atomically', async ({ kv, colocated }) => {
      const names = ['a', 'b', 'c', 'd']
      const writers = Array.from({ length: 20 }, (_, number) =>
        kv.batch(names.map((name) => ({ put: colocated(name), value: `${number}` }))),
      )
      const { results } = await kv.txn({ then: names.map((name) => ({ get: colocated(name) })) })
      assert.equal(new Set(results.map((entry) => entry && text((entry as KeyValue).value))).size, 1)
      await Promise.all(writers)
      const entries = await kv.getMany(names.map((name) => colocated(name)))
      assert.equal(
        new Set(entries.map((entry) => `${text(entry!.value)} ${entry!.version} ${entry!.revision}`)).size,
        1,
      )
      assert.equal(entries[0]!.version, 20)
    })
  })

  describe('transaction limits', () => {
    test('enforces the exact limit on the number of conditions and operations', async ({
      kv,
      colocated,
      maxBatchOperations,
    }) => {
      if (maxBatchOperations === undefined) return
      const puts = (count: number): BatchOperation[] =>
        Array.from({ length: count }, (_, index) => ({ put: colocated(`k${index}`), value: '' }))
      await kv.batch(puts(maxBatchOperations))
      assertEntry(await kv.get(colocated(`k${maxBatchOperations - 1}`)), '', 1)
      await assertInvalid(kv.batch(puts(maxBatchOperations + 1)), 'TOO_MANY_OPERATIONS')
      const part = Math.floor(maxBatchOperations / 3)
      const rest = maxBatchOperations - 2 * part
      const gets = (count: number): TxnOperation[] =>
        Array.from({ length: count }, (_, index) => ({ get: colocated(`k${index}`) }))
      const compares = Array.from({ length: part }, (_, index) => ({ key: colocated(`k${index}`), version: 1 }))
      const { succeeded, results } = await kv.txn({ if: compares, then: gets(part), else: gets(rest) })
      assert.deepEqual([succeeded, results.length], [true, part])
      await assertInvalid(kv.txn({ if: compares, then: gets(part), else: gets(rest + 1) }), 'TOO_MANY_OPERATIONS')
    })

    test('enforces the exact limit on the total size of keys and values', async ({
      kv,
      colocated,
      maxValueBytes,
      maxBatchBytes,
    }) => {
      if (maxBatchBytes === undefined) return
      const keyBytes = colocated('k0000').length
      const each = Math.min(maxValueBytes, maxBatchBytes - keyBytes)
      const full = Math.floor(maxBatchBytes / (each + keyBytes))
      const operations: BatchOperation[] = Array.from({ length: full }, (_, index) => ({
        put: colocated(`k${String(index).padStart(4, '0')}`),
        value: new Uint8Array(each).fill(index),
      }))
      const left = maxBatchBytes - full * (each + keyBytes) - colocated('last').length
      if (left >= 0) operations.push({ put: colocated('last'), value: new Uint8Array(left) })
      const { revision } = await kv.batch(operations)
      assert.equal((await kv.get(colocated('k0000')))?.revision, revision)
      await assertInvalid(kv.batch([...operations, { put: colocated('x'), value: '' }]), 'BATCH_TOO_LARGE')
      await assertInvalid(kv.txn({ if: [{ key: colocated('x'), absent: true }], else: operations }), 'BATCH_TOO_LARGE')
      assert.equal((await kv.get(colocated('k0000')))?.version, 1)
    })

    test('rejects a transaction whose results are too large, and applies none of its writes', async (context) => {
      const { kv, colocated, maxValueBytes, maxBatchOperations, maxResultBytes } = context
      if (maxResultBytes === undefined || maxBatchOperations === undefined) return
      const value = new Uint8Array(Math.min(maxValueBytes, Math.floor(maxResultBytes / 3)))
      await kv.put(colocated('large'), value)
      const gets = (count: number): TxnOperation[] => Array.from({ length: count }, () => ({ get: colocated('large') }))
      const maxGets = Math.floor(maxResultBytes / (value.length + 32))
      if (maxGets + 2 > maxBatchOperations) return
      const { results } = await kv.txn({ then: gets(maxGets) })
      assert.equal(results.length, maxGets)
      const error = await failure(kv.txn({ then: [{ put: colocated('small'), value: '' }, ...gets(maxGets + 1)] }))
      assert(error instanceof InvalidArgumentError && error.code === 'RESULT_TOO_LARGE', `${error}`)
      assert.equal(await kv.get(colocated('small')), undefined)
      // The results of the branch that is not taken do not count towards the limit.
      const other = await kv.txn({
        if: [{ key: colocated('small'), absent: true }],
        then: [{ put: colocated('small'), value: '' }],
        else: gets(maxGets + 1),
      })
      assert.equal(other.succeeded, true)
    })

    if (manifest.crossShard !== true) {
      test('rejects keys that span several shards', async ({ kv, key, colocated }) => {
        const keys = Array.from({ length: 40 }, (_, number) => key(`k${number}`))
        await assertInvalid(kv.batch(keys.map((each) => ({ put: each, value: '' }))), 'CROSS_SHARD')
        await assertInvalid(kv.txn({ if: keys.map((each) => ({ key: each, absent: true })) }), 'CROSS_SHARD')
        const results = await Promise.all(
          keys.map((each) =>
            kv.txn({ then: [{ get: colocated('a') }], else: [{ get: each }] }).catch((error) => error),
          ),
        )
        assert(results.some((error) => error instanceof InvalidArgumentError && error.code === 'CROSS_SHARD'))
        const fenced = await Promise.all(
          keys.map((each) => kv.put(each, '', { fence: { key: colocated('a'), revision: 0 } }).catch((error) => error)),
        )
        assert(fenced.some((error) => error instanceof InvalidArgumentError && error.code === 'CROSS_SHARD'))
      })
    }
  })

  describe('fences', () => {
    test('a write succeeds only while the fence key has the given revision', async ({ kv, colocated }) => {
      const { revision: first } = await kv.put(colocated('owner'), 'me')
      const mine = { fence: { key: colocated('owner'), revision: first } }
      await kv.put(colocated('k'), '1', mine)
      await kv.txn({ then: [{ put: colocated('k'), value: '2' }] }, mine)
      await kv.batch([{ put: colocated('k'), value: '3' }], mine)
      await kv.increment(colocated('k'), 1, mine)
      assert.equal((await kv.delete(colocated('none'), mine)).deleted, false)
      assertEntry(await kv.get(colocated('k')), '4', 4)
      const { revision: second } = await kv.put(colocated('owner'), 'somebody else')
      const stale: (() => Promise<unknown>)[] = [
        () => kv.put(colocated('k'), 'stale', mine),
        () => kv.delete(colocated('k'), mine),
        () => kv.txn({ then: [{ put: colocated('k'), value: 'stale' }] }, mine),
        () => kv.batch([{ delete: colocated('k') }], mine),
        () => kv.increment(colocated('k'), 1, mine),
        () => kv.update(colocated('k'), () => 'stale', mine),
        () => kv.getOrPut(colocated('new'), 'stale', mine),
      ]
      for (const write of stale) await assertFenced(write(), 2, second)
      await kv.delete(colocated('owner'))
      for (const write of stale) await assertFenced(write(), 0, 0)
      assertEntry(await kv.get(colocated('k')), '4', 4)
      assert.equal(await kv.get(colocated('new')), undefined)
      await kv.put(colocated('k'), 'free', { fence: { key: colocated('owner'), revision: 0 } })
    })

    test('a fence is checked before conditions, and may name the written key', async ({ kv, colocated }) => {
      const { revision } = await kv.put(colocated('k'), '1')
      await assertFenced(
        kv.put(colocated('k'), 'x', { fence: { key: colocated('k'), revision: revision + 1 }, ifVersion: 7 }),
        1,
        revision,
      )
      const fence = { key: colocated('k'), revision }
      const error = await failure(kv.put(colocated('k'), 'x', { fence, ifVersion: 7 }))
      assert(error instanceof ConditionFailedError && error.code === 'CONDITION_FAILED', `${error}`)
      assert.equal((await kv.put(colocated('k'), '2', { fence, ifVersion: 1 })).version, 2)
    })

    test('rejects a malformed fence', async ({ kv, colocated }) => {
      for (const fence of [
        {},
        { key: colocated('a') },
        { revision: 1 },
        { key: colocated('a'), revision: -1 },
        { key: 7, revision: 1 },
      ] as never[]) {
        await assertInvalid(kv.put(colocated('k'), '', { fence }))
        await assertInvalid(kv.batch([{ put: colocated('k'), value: '' }], { fence }))
      }
      assert.equal(await kv.get(colocated('k')), undefined)
    })
  })
}
