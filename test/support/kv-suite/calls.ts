/** The KV suite's tests of argument validation, abort signals, timeouts and concurrent clients. */
import assert from 'node:assert/strict'
import {
  ConditionFailedError,
  InvalidArgumentError,
  OutcomeUnknownError,
  UnavailableError,
} from '../../../src/base/errors.js'
import type { KV } from '../../../src/kv/kv.js'
import { History, recordHistory } from '../../../src/testing/history.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import {
  assertEntry,
  assertInvalid,
  collect,
  failure,
  hex,
  join,
  type KvManifest,
  type Registrar,
  text,
} from './context.js'

export function declareCalls({ describe, test }: Registrar, manifest: KvManifest): void {
  describe('arguments', () => {
    test('get, getMany, put and delete reject an empty key', async ({ kv }) => {
      await assertInvalid(kv.get(''), 'EMPTY_KEY')
      await assertInvalid(kv.getMany(['a', new Uint8Array(0)]), 'EMPTY_KEY')
      await assertInvalid(kv.put('', 'v'), 'EMPTY_KEY')
      await assertInvalid(kv.delete(''), 'EMPTY_KEY')
    })

    test('accepts keys and values at the size limits, and rejects larger ones', async ({
      kv,
      key,
      maxKeyBytes,
      maxValueBytes,
    }) => {
      const fits = key(new Uint8Array(maxKeyBytes - key('').length).fill(0x6b))
      const tooLarge = join(fits, new Uint8Array(1))
      await kv.put(fits, 'v')
      assertEntry(await kv.get(fits), 'v', 1)
      await assertInvalid(kv.put(tooLarge, 'v'), 'KEY_TOO_LARGE')
      await assertInvalid(kv.get(tooLarge), 'KEY_TOO_LARGE')
      await assertInvalid(kv.delete(tooLarge), 'KEY_TOO_LARGE')
      const value = new Uint8Array(maxValueBytes).fill(0x76)
      await kv.put(key('k'), value)
      assertEntry(await kv.get(key('k')), value, 1)
      await assertInvalid(kv.put(key('k'), join(value, new Uint8Array(1))), 'VALUE_TOO_LARGE')
      assert.equal((await kv.get(key('k')))?.version, 1)
    })

    test('limits count bytes, not characters', async ({ kv, key, maxKeyBytes }) => {
      const capacity = Math.floor((maxKeyBytes - key('').length) / 2)
      await kv.put(text(key('é'.repeat(capacity))), 'v')
      await assertInvalid(kv.put(text(key('é'.repeat(capacity + 1))), 'v'), 'KEY_TOO_LARGE')
    })

    test('rejects keys and values that are neither strings nor bytes', async ({ kv, key }) => {
      for (const invalid of [undefined, null, 1, {}, [1, 2]] as never[]) {
        await assertInvalid(kv.get(invalid))
        await assertInvalid(kv.delete(invalid))
        await assertInvalid(kv.put(invalid, 'v'))
        await assertInvalid(kv.put(key('k'), invalid))
      }
      assert.equal(await kv.get(key('k')), undefined)
    })

    test('rejects unpaired surrogates, which would map two strings to one key', async ({ kv }) => {
      for (const half of ['\ud800', 'a\udfff', '\udfff\ud800']) {
        await assertInvalid(kv.get(half))
        await assertInvalid(kv.put(half, 'v'))
        await assertInvalid(kv.put('k', half))
        await assertInvalid(collect(kv.scan({ prefix: half })))
      }
    })

    test('the caller may reuse a buffer as soon as a call returns', async ({ kv, key, scan }) => {
      const own = Buffer.from(key('a'))
      const value = Buffer.from('before')
      const put = kv.put(own, value)
      own.fill(0)
      value.fill(0)
      await put
      assertEntry(await kv.get(key('a')), 'before', 1)
      for (const name of ['b', 'c', 'd']) await kv.put(key(name), name)
      const bound = Buffer.from(key('c'))
      const options = { prefix: key(''), lt: bound }
      const entries = kv.scan(options)
      const counted = kv.count(options)
      const watch = kv.watch({ prefix: key(''), gte: bound })
      bound.fill(0)
      options.lt = Buffer.from(key(''))
      assert.deepEqual(
        (await collect(entries)).map((entry) => hex(entry.key)),
        ['a', 'b'].map((name) => hex(key(name))),
      )
      assert.equal(await counted, 2)
      await watch.ready
      await kv.put(key('a'), 'not in the range')
      await kv.put(key('d'), 'in the range')
      for await (const event of watch) {
        assert(event.type === 'put')
        assert.equal(hex(event.key), hex(key('d')))
        break
      }
      assert.equal((await scan()).length, 4)
    })

    test('rejects invalid conditions, limits, timeouts and signals', async ({ kv, key }) => {
      for (const invalid of [-1, 1.5, Number.NaN, Number.POSITIVE_INFINITY, 2 ** 53]) {
        await assertInvalid(kv.put(key('k'), 'v', { ifVersion: invalid }))
        await assertInvalid(kv.put(key('k'), 'v', { ifRevision: invalid }))
        await assertInvalid(kv.delete(key('k'), { ifVersion: invalid }))
      }
      for (const invalid of [-1, Number.NaN, '5000' as never, null as never]) {
        await assertInvalid(kv.get(key('k'), { timeoutMs: invalid }))
        await assertInvalid(kv.put(key('k'), 'v', { timeoutMs: invalid }))
        await assertInvalid(collect(kv.scan({ limit: invalid })))
      }
      for (const invalid of [0, Number.NaN]) await assertInvalid(collect(kv.scan({ pageEntries: invalid })))
      await assertInvalid(collect(kv.scan({ pageEntries: 1e6 })), 'PAGE_TOO_LARGE')
      for (const invalid of [null, '5'] as never[]) await assertInvalid(collect(kv.scan({ limit: invalid })))
      await assertInvalid(kv.getMany('ab' as never))
      for (const signal of [{}, new AbortController()] as never[]) {
        await assertInvalid(kv.put(key('k'), 'v', { signal }))
        assert.throws(() => kv.watch({ signal }), InvalidArgumentError)
      }
      assert.equal(await kv.get(key('k')), undefined)
    })
  })

  describe('signals and deadlines', () => {
    test('a call with an aborted signal rejects with the reason and has no effect', async ({ kv, key }) => {
      const reason = new Error('no longer wanted')
      const signal = AbortSignal.abort(reason)
      assert.equal(await failure(kv.get(key('k'), { signal })), reason)
      assert.equal(await failure(kv.getMany([key('k')], { signal })), reason)
      assert.equal(await failure(kv.put(key('k'), 'v', { signal })), reason)
      assert.equal(await failure(kv.delete(key('k'), { signal })), reason)
      assert.equal(await failure(collect(kv.scan({ prefix: key(''), signal }))), reason)
      assert.equal(await kv.get(key('k')), undefined)
    })

    test('an abort ends a scan in the middle of a page', async ({ kv, key }) => {
      for (const name of ['a', 'b', 'c']) await kv.put(key(name), name)
      const controller = new AbortController()
      const reason = new Error('enough')
      let count = 0
      const reading = (async () => {
        for await (const _entry of kv.scan({ prefix: key(''), signal: controller.signal })) {
          count++
          controller.abort(reason)
        }
      })()
      assert.equal(await failure(reading), reason)
      assert.equal(count, 1)
    })

    test('leaves no listeners on a signal that is never aborted', async ({ kv, key }) => {
      let listeners = 0
      const { signal } = new AbortController()
      const add = signal.addEventListener.bind(signal)
      const remove = signal.removeEventListener.bind(signal)
      signal.addEventListener = ((...call: Parameters<typeof add>) => {
        listeners++
        add(...call)
      }) as typeof add
      signal.removeEventListener = ((...call: Parameters<typeof remove>) => {
        listeners--
        remove(...call)
      }) as typeof remove
      await kv.put(key('k'), 'v', { signal })
      await kv.get(key('k'), { signal })
      await collect(kv.scan({ prefix: key(''), signal }))
      assert.equal(listeners, 0)
    })

    if (manifest.cut) {
      test('hazard c6: in a partition, reads time out, and writes never report a wrong outcome', async (context) => {
        const { kv, key } = context
        await kv.put(key('k'), 'before')
        context.cutOff()
        const read = (await failure(kv.get(key('k'), { timeoutMs: 200 }))) as UnavailableError
        assert(read instanceof UnavailableError && read.code === 'TIMEOUT' && read.retryable, `${read}`)
        const write = await failure(kv.put(key('k'), 'doubtful', { timeoutMs: 200 }))
        assert(write instanceof UnavailableError || write instanceof OutcomeUnknownError, `${write}`)
        context.reconnect()
        const after = await kv.put(key('k'), 'after')
        assert(
          after.version === 2 || (after.version === 3 && write instanceof OutcomeUnknownError),
          `Unexpected version ${after.version}`,
        )
        assertEntry(await kv.get(key('k')), 'after', after.version)
      })

      test('in a partition, aborted calls reject with the reason, or writes with an unknown outcome', async (context) => {
        const { kv, key } = context
        await kv.put(key('k'), 'before')
        context.cutOff()
        const reason = new Error('no longer wanted')
        const controller = new AbortController()
        const read = failure(kv.get(key('k'), { signal: controller.signal }))
        const write = failure(kv.put(key('k'), 'doubtful', { signal: controller.signal }))
        const other = failure(kv.get(key('k'), { timeoutMs: 200 }))
        await other
        controller.abort(reason)
        assert.equal(await read, reason)
        const error = await write
        assert(error === reason || (error instanceof OutcomeUnknownError && error.cause === reason), `${error}`)
        context.reconnect()
      })

      test('hazard c1: writes that wait during a partition are applied exactly once after it heals', async (context) => {
        const { kv, key } = context
        context.cutOff()
        const writes = Array.from({ length: 10 }, (_, number) => kv.put(key(`k${number}`), 'v', { timeoutMs: 60_000 }))
        const other = failure(kv.get(key('k'), { timeoutMs: 300 }))
        await other
        context.reconnect()
        for (const { version } of await Promise.all(writes)) assert.equal(version, 1)
      })
    }
  })

  if (manifest.manyClients) {
    describe('several clients', () => {
      test('hazard R15: a read sees every acknowledged write of any client', async (context) => {
        const other = await context.another()
        for (let round = 1; round <= 50; round++) {
          const [writer, reader] = round % 2 === 0 ? [context.kv, other] : [other, context.kv]
          await writer.put(context.key('k'), `${round}`)
          assertEntry(await reader.get(context.key('k')), `${round}`, round)
        }
      })

      test('a counter built on conditional writes loses no increments', async (context) => {
        const other = await context.another()
        const count = async (kv: KV) => {
          for (let done = 0; done < 20;) {
            const seen = await kv.get(context.key('count'))
            const next = Number(seen === undefined ? '0' : text(seen.value)) + 1
            try {
              await kv.put(context.key('count'), `${next}`, { ifVersion: seen?.version ?? 0 })
              done++
            } catch (error) {
              assert(error instanceof ConditionFailedError, `${error}`)
            }
          }
        }
        await Promise.all([count(context.kv), count(other), count(context.kv)])
        assertEntry(await context.kv.get(context.key('count')), '60', 60)
      })

      test('hazard K1: the history of concurrent clients is linearizable', async (context) => {
        const other = await context.another()
        const history = new History()
        const seed = 20
        const work = async (name: string, kv: KV) => {
          const random = new SeededRandom(seed, name)
          const client = recordHistory(kv, history, name)
          for (let round = 0; round < 60; round++) {
            const key = context.key(`k${random.integer(0, 2)}`)
            const seen = await client.get(key)
            const condition = random.pick([{}, { ifVersion: seen?.version ?? 0 }, { ifRevision: seen?.revision ?? 0 }])
            const write = random.chance(0.2)
              ? client.delete(key, condition)
              : client.put(key, `${name} ${round}`, condition)
            await write.catch((error: unknown) => assert(error instanceof ConditionFailedError, `${error}`))
            if (random.chance(0.1)) for await (const entry of client.scan({ prefix: context.key('') })) void entry
          }
        }
        await Promise.all([work('a', context.kv), work('b', other), work('c', context.kv), work('d', other)])
        assertLinearizable(history.operations)
      })
    })
  }
}
