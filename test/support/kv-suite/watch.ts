/** The KV suite's tests of watches: ordering, exactly-once delivery, resuming, bookmarks and compaction. */
import assert from 'node:assert/strict'
import { CompactedError, ConditionFailedError, InvalidArgumentError } from '../../../src/base/errors.js'
import type { KV, Watch, WatchDelete, WatchEvent, WatchPut } from '../../../src/kv/kv.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { bytes, failure, hex, type KvManifest, type Registrar, type TestContext, text } from './context.js'

/** Returns the next `count` write events, skipping bookmarks. The watch stays open. */
export async function take(watch: Watch, count: number): Promise<(WatchPut | WatchDelete)[]> {
  const iterator = watch[Symbol.asyncIterator]()
  const events: (WatchPut | WatchDelete)[] = []
  while (events.length < count) {
    const { value, done } = await iterator.next()
    if (done === true) assert.fail(`The watch ended after ${events.length} of ${count} events`)
    if (value.type !== 'bookmark') events.push(value)
  }
  return events
}

/** Formats an event as `a=1` for a put or `-a` for a delete. */
function formatEvent({ key }: TestContext, event: WatchEvent): string {
  if (event.type === 'bookmark') return 'bookmark'
  const name = text(event.key.subarray(key('').length))
  return event.type === 'put' ? `${name}=${text(event.value)}` : `-${name}`
}

async function takeFormatted(context: TestContext, watch: Watch, count: number): Promise<string[]> {
  return (await take(watch, count)).map((event) => formatEvent(context, event))
}

/** Waits for the next event, which must be a bookmark, and returns its cursor. */
async function takeBookmark(watch: Watch): Promise<string> {
  for await (const event of { [Symbol.asyncIterator]: () => ({ next: watch[Symbol.asyncIterator]().next }) }) {
    if (event.type === 'bookmark') return event.cursor
    assert.fail(`Expected a bookmark, got a ${event.type} event`)
  }
  return assert.fail('The watch ended before a bookmark arrived')
}

/**
 * Resumes from the oldest cursor. If the store has compacted more in the meantime, it retries with the new oldest
 * cursor.
 */
async function resumeFromOldest(kv: KV, key: Uint8Array, { oldest }: CompactedError): Promise<Watch> {
  const watch = kv.watch({ key, cursor: oldest, bookmarks: true })
  try {
    await takeBookmark(watch)
    return watch
  } catch (error) {
    if (error instanceof CompactedError) return resumeFromOldest(kv, key, error)
    throw error
  }
}

export function declareWatches({ describe, test }: Registrar, manifest: KvManifest): void {
  const openWatch = async (
    context: TestContext,
    options: Parameters<TestContext['kv']['watch']>[0] = { prefix: context.key('') },
  ): Promise<Watch> => {
    const watch = context.kv.watch(options)
    await watch.ready
    return watch
  }

  describe('watch', () => {
    test('emits puts, with value, version and revision, and deletes', async (context) => {
      const { kv, key } = context
      await kv.put(key('k'), 'before')
      const watch = await openWatch(context, { key: key('k') })
      const first = await kv.put(key('k'), 'one')
      const second = await kv.put(key('k'), '')
      const deletion = await kv.delete(key('k'))
      const again = await kv.put(key('k'), 'two')
      const events = await take(watch, 4)
      assert.deepEqual(
        events.map((event) => formatEvent(context, event)),
        ['k=one', 'k=', '-k', 'k=two'],
      )
      assert.deepEqual(
        events.map(({ revision }) => revision),
        [first, second, deletion, again].map(({ revision }) => revision),
      )
      assert.deepEqual(
        events.map((event) => (event.type === 'put' ? event.version : 0)),
        [2, 3, 0, 1],
      )
      assert(events.every(({ isLast, key: watched }) => isLast && hex(watched) === hex(key('k'))))
      await watch.close()
    })

    test('a watch of one key ignores other keys, even those that it is a prefix of', async (context) => {
      const { kv, key } = context
      const watch = await openWatch(context, { key: key('{s}k') })
      for (const other of ['{s}', '{s}j', '{s}k\0', '{s}kk', '{s}l']) await kv.put(key(other), other)
      await kv.put(key('{s}k'), 'mine')
      assert.deepEqual(await takeFormatted(context, watch, 1), ['{s}k=mine'])
      await watch.close()
    })

    test('emits every write in a range exactly once across shards, in order for each key', async (context) => {
      const { kv, key } = context
      const watch = await openWatch(context)
      const names = Array.from({ length: 60 }, (_, number) => `k${number}`)
      await Promise.all(
        names.map(async (name) => {
          for (const round of [1, 2, 3]) await kv.put(key(name), `${round}`)
          await kv.delete(key(name))
        }),
      )
      const events = await take(watch, names.length * 4)
      const byKey = new Map<string, string[]>()
      for (const event of events) {
        const name = text(event.key.subarray(key('').length))
        byKey.set(name, [...(byKey.get(name) ?? []), event.type === 'put' ? text(event.value) : 'deleted'])
      }
      for (const name of names) assert.deepEqual(byKey.get(name), ['1', '2', '3', 'deleted'], name)
      await watch.close()
    })

    test('supports every kind of bound', async (context) => {
      const { kv, key } = context
      const ranges = [
        [{ gte: key('b'), lt: key('d') }, ['b', 'c', 'cc']],
        [{ gt: key('b'), lte: key('d') }, ['c', 'cc', 'd']],
        [{ prefix: key('c') }, ['c', 'cc']],
        [{ prefix: key(''), gt: key('c') }, ['cc', 'd', 'e']],
      ] as const
      const watches = await Promise.all(ranges.map(([range]) => openWatch(context, range)))
      for (const name of ['a', 'b', 'c', 'cc', 'd', 'e']) await kv.put(key(name), name)
      for (const [index, [, names]] of ranges.entries()) {
        const seen = await takeFormatted(context, watches[index]!, names.length)
        assert.deepEqual(
          seen.sort(),
          names.map((name) => `${name}=${name}`),
        )
        await watches[index]!.close()
      }
    })

    test('preserves Unicode, zero bytes and binary data in keys and values', async ({ kv, key }) => {
      const names = ['ä', '🦊', 'a\0b', new Uint8Array([0]), new Uint8Array([0xff, 0xfe]), new Uint8Array([0xc3, 0x28])]
      const watch = kv.watch({ prefix: key('') })
      await watch.ready
      for (const name of names) await kv.put(key(name), name)
      const events = await take(watch, names.length)
      const seen = events.map((event) => `${hex(event.key)} ${event.type === 'put' ? hex(event.value) : ''}`)
      assert.deepEqual(seen.sort(), names.map((name) => `${hex(key(name))} ${hex(bytes(name))}`).sort())
      await watch.close()
    })

    test('emits no event for a delete of an absent key, or for a write whose condition fails', async (context) => {
      const { kv, key } = context
      await kv.put(key('{s}k'), 'v')
      const watch = await openWatch(context)
      await kv.delete(key('{s}absent'))
      const failed = [
        kv.put(key('{s}k'), 'w', { ifVersion: 7 }),
        kv.delete(key('{s}k'), { ifVersion: 7 }),
        kv.put(key('{s}k'), 'w', { ifRevision: 0 }),
      ]
      for (const error of await Promise.all(failed.map(failure))) assert(error instanceof ConditionFailedError)
      await kv.put(key('{s}k'), 'last')
      assert.deepEqual(await takeFormatted(context, watch, 1), ['{s}k=last'])
      await watch.close()
    })

    test('resumes from the cursor of any event, without gaps or duplicates', async (context) => {
      const { kv, key } = context
      const first = await openWatch(context)
      const start = first.cursor
      const names = ['{s}a', '{s}b', '{s}a', '{s}c', '{s}b']
      for (const [index, name] of names.entries()) await kv.put(key(name), `${index}`)
      const expected = names.map((name, index) => `${name}=${index}`)
      const cursors = [start]
      for (const each of expected) {
        assert.deepEqual(await takeFormatted(context, first, 1), [each])
        cursors.push(first.cursor)
      }
      await first.close()
      for (const [index, cursor] of cursors.entries()) {
        const resumed = context.kv.watch({ prefix: key(''), cursor })
        await resumed.ready
        assert.equal(resumed.cursor, cursor)
        await kv.put(key('{s}z'), `resumed ${index}`)
        const before = Array.from({ length: index }, (_, each) => `{s}z=resumed ${each}`)
        const rest = [...expected.slice(index), ...before, `{s}z=resumed ${index}`]
        assert.deepEqual(await takeFormatted(context, resumed, rest.length), rest)
        await resumed.close()
      }
    })

    test('accepts a cursor for any subrange of its original range', async (context) => {
      const { kv, key } = context
      const all = await openWatch(context)
      const { cursor } = all
      await all.close()
      for (const name of ['a', 'b', 'c']) await kv.put(key(name), name)
      const one = kv.watch({ key: key('b'), cursor })
      assert.deepEqual(await takeFormatted(context, one, 1), ['b=b'])
      const narrow = one.cursor
      await one.close()
      // The same range may be expressed in a different way.
      const rest = kv.watch({ gte: key('b'), lte: key('b'), cursor: narrow })
      await kv.put(key('b'), 'again')
      assert.deepEqual(await takeFormatted(context, rest, 1), ['b=again'])
      await rest.close()
    })

    test('bookmarks advance the cursor although nothing in the range is written', async (context) => {
      const { kv, key } = context
      const watch = kv.watch({ key: key('{s}k'), bookmarks: true })
      await watch.ready
      const start = watch.cursor
      for (let round = 0; round < 3; round++) await kv.put(key('{s}other'), `${round}`)
      let cursor = start
      // The first bookmarks may predate those writes.
      while (cursor === start) cursor = await takeBookmark(watch)
      assert.equal(watch.cursor, cursor)
      await watch.close()
      await kv.put(key('{s}k'), 'now')
      const resumed = kv.watch({ key: key('{s}k'), cursor })
      assert.deepEqual(await takeFormatted(context, resumed, 1), ['{s}k=now'])
      await resumed.close()
    })

    test('a copy built from a scan and a watch that started before it misses no write', async (context) => {
      const { kv, key } = context
      const random = new SeededRandom(7, 'copy')
      const copy = new Map<string, { value: string; revision: number }>()
      const writing = (async () => {
        for (let round = 0; round < 150; round++) {
          const name = key(`k${random.integer(0, 9)}`)
          if (random.chance(0.2)) await kv.delete(name)
          else await kv.put(name, `${round}`)
        }
        await kv.put(key('end'), 'end')
      })()
      const watch = await openWatch(context)
      for await (const { key: name, value, revision } of kv.scan({ prefix: key('') }))
        copy.set(hex(name), { value: text(value), revision })
      await writing
      // Write every key once more. Events of a shard are ordered, so once these writes have arrived, all earlier ones
      // have too.
      const names = [...Array.from({ length: 10 }, (_, number) => `k${number}`), 'end']
      for (const name of names) await kv.put(key(name), 'final')
      for (let left = names.length; left > 0;) {
        const [event] = (await take(watch, 1)) as [WatchPut | WatchDelete]
        if (event.type === 'put' && text(event.value) === 'final') left--
        if (event.revision <= (copy.get(hex(event.key))?.revision ?? 0)) continue
        if (event.type === 'put') copy.set(hex(event.key), { value: text(event.value), revision: event.revision })
        else copy.delete(hex(event.key))
      }
      await watch.close()
      const present = new Map<string, { value: string; revision: number }>()
      for await (const { key: name, value, revision } of kv.scan({ prefix: key('') }))
        present.set(hex(name), { value: text(value), revision })
      assert.deepEqual(new Map([...copy].sort()), new Map([...present].sort()))
    })

    test('delivers every large value to a slow consumer', async (context) => {
      const { kv, key, maxValueBytes } = context
      const watch = await openWatch(context)
      const size = Math.min(maxValueBytes, manifest.boundedHistory === true ? 2000 : 100_000)
      const count = 60
      await Promise.all(
        Array.from({ length: count }, (_, number) => kv.put(key(`k${number}`), new Uint8Array(size).fill(number))),
      )
      const seen = new Set<number>()
      for (const event of await take(watch, count)) {
        assert(
          event.type === 'put' && event.value.length === size && event.value.every((byte) => byte === event.value[0]),
        )
        seen.add(event.value[0]!)
      }
      assert.equal(seen.size, count)
      await watch.close()
    })

    test('watches are independent, and many may watch the same key', async (context) => {
      const { kv, key } = context
      const watches = await Promise.all(
        Array.from({ length: 20 }, (_, number) => openWatch(context, { key: key(number % 2 === 0 ? 'even' : 'odd') })),
      )
      await kv.put(key('even'), '0')
      await kv.put(key('odd'), '1')
      for (const [index, watch] of watches.entries())
        assert.deepEqual(await takeFormatted(context, watch, 1), [index % 2 === 0 ? 'even=0' : 'odd=1'])
      await watches[0]!.close()
      await kv.put(key('even'), '2')
      assert.deepEqual(await takeFormatted(context, watches[2]!, 1), ['even=2'])
      for (const watch of watches) await watch.close()
    })

    test('ends on `close` or `break`, and rejects with the reason when its signal aborts', async (context) => {
      const { kv, key } = context
      const closed = await openWatch(context)
      const waiting = closed[Symbol.asyncIterator]().next()
      await closed.close()
      assert.equal((await waiting).done, true)
      assert.equal((await closed[Symbol.asyncIterator]().next()).done, true)
      await closed.close()

      const left = await openWatch(context)
      await kv.put(key('k'), 'v')
      for await (const event of left) {
        assert.equal(formatEvent(context, event), 'k=v')
        break
      }
      assert.equal((await left[Symbol.asyncIterator]().next()).done, true)

      const reason = new Error('no longer wanted')
      const controller = new AbortController()
      const aborted = await openWatch(context, { prefix: key(''), signal: controller.signal })
      const next = failure(aborted[Symbol.asyncIterator]().next())
      controller.abort(reason)
      assert.equal(await next, reason)
      const late = kv.watch({ prefix: key(''), signal: controller.signal })
      assert.equal(await failure(late.ready), reason)
      assert.equal(await failure(late[Symbol.asyncIterator]().next()), reason)
    })

    test('throws synchronously for invalid options and cursors', async (context) => {
      const { kv, key, maxKeyBytes } = context
      const watch = await openWatch(context)
      const { cursor } = watch
      await watch.close()
      const corrupt = `${cursor.slice(0, 9)}${cursor[9] === 'A' ? 'B' : 'A'}${cursor.slice(10)}`
      const invalidCases = [
        [{ key: '' }, 'EMPTY_KEY'],
        [{ key: new Uint8Array(maxKeyBytes + 1) }, 'KEY_TOO_LARGE'],
        [{ key: 1 }, 'INVALID_ARGUMENT'],
        [{ prefix: 1 }, 'INVALID_ARGUMENT'],
        [{ key: 'k', prefix: 'k' }, 'INVALID_ARGUMENT'],
        [{ cursor: 1 }, 'INVALID_ARGUMENT'],
        [{ cursor: '' }, 'BAD_CURSOR'],
        [{ cursor: 'anything' }, 'BAD_CURSOR'],
        [{ cursor: corrupt }, 'BAD_CURSOR'],
        [{ cursor: cursor.slice(0, -1) }, 'BAD_CURSOR'],
        [{ cursor: `${cursor}A` }, 'BAD_CURSOR'],
        [{ cursor: `${cursor} ` }, 'BAD_CURSOR'],
      ] as [never, string][]
      for (const [options, code] of invalidCases) {
        assert.throws(
          () => kv.watch(options),
          (error) => error instanceof InvalidArgumentError && error.code === code,
          JSON.stringify(options),
        )
      }
      const good = kv.watch({ key: key('k'), cursor })
      await good.close()
    })

    test('resumes from a cursor only within the range of that cursor', async (context) => {
      const { kv, key } = context
      const first = kv.watch({ prefix: key('books/') })
      await first.ready
      const { cursor } = first
      await first.close()
      const isBadCursor = (error: unknown) => error instanceof InvalidArgumentError && error.code === 'BAD_CURSOR'
      for (const range of [
        {},
        { prefix: key('') },
        { prefix: key('games/') },
        { gte: key('books/') },
        { key: key('a') },
      ])
        assert.throws(() => kv.watch({ ...range, cursor }), isBadCursor, JSON.stringify(range))
      await kv.put(key('books/1'), 'Emma')
      const narrower = kv.watch({ prefix: key('books/1'), cursor })
      assert.deepEqual(await takeFormatted(context, narrower, 1), ['books/1=Emma'])
      assert.throws(() => kv.watch({ prefix: key('books/'), cursor: narrower.cursor }), isBadCursor)
      await narrower.close()
    })

    test('emits the events of a transaction together, with no cursor between them', async (context) => {
      const { kv, key } = context
      const watch = await openWatch(context)
      await kv.put(key('{s}c'), '0')
      const { revision } = await kv.batch([
        { put: key('{s}a'), value: '1' },
        { put: key('{s}b'), value: '2' },
        { delete: key('{s}c') },
      ])
      assert.deepEqual(await takeFormatted(context, watch, 1), ['{s}c=0'])
      const before = watch.cursor
      const [first] = await take(watch, 1)
      assert.equal(first?.isLast, false)
      assert.equal(watch.cursor, before)
      const rest = await take(watch, 2)
      assert.deepEqual(
        [first!, ...rest].map((event) => [formatEvent(context, event), event.revision, event.isLast]),
        [
          ['{s}a=1', revision, false],
          ['{s}b=2', revision, false],
          ['-{s}c', revision, true],
        ],
      )
      assert.notEqual(watch.cursor, before)
      await watch.close()
      const again = kv.watch({ prefix: key(''), cursor: before })
      assert.deepEqual(await takeFormatted(context, again, 3), ['{s}a=1', '{s}b=2', '-{s}c'])
      await again.close()
    })

    test('emits one event per key for the net change of a transaction', async (context) => {
      const { kv, key } = context
      await kv.put(key('{s}gone'), 'v')
      const watch = await openWatch(context)
      await kv.batch([
        { put: key('{s}a'), value: '1' },
        { put: key('{s}a'), value: '2' },
        { put: key('{s}b'), value: '1' },
        { delete: key('{s}b') },
        { delete: key('{s}gone') },
        { put: key('{s}gone'), value: 'back' },
      ])
      await kv.txn({
        if: [{ key: key('{s}a'), value: 'x' }],
        then: [{ delete: key('{s}a') }],
        else: [{ get: key('{s}a') }],
      })
      await kv.increment(key('{s}n'), 5)
      const events = await take(watch, 3)
      assert.deepEqual(
        events
          .slice(0, 2)
          .map((event) => formatEvent(context, event))
          .sort(),
        ['{s}a=2', '{s}gone=back'],
      )
      assert.deepEqual(
        events.slice(0, 2).map(({ revision }) => revision),
        [events[0]?.revision, events[0]?.revision],
      )
      assert.equal(formatEvent(context, events[2]!), '{s}n=5')
      await watch.close()
    })

    if (manifest.boundedHistory) {
      test('fails with COMPACTED and the oldest available cursor if its cursor is too old', async (context) => {
        const { kv, key, maxValueBytes } = context
        const watch = await openWatch(context, { key: key('{s}k') })
        const { cursor } = watch
        await watch.close()
        const value = new Uint8Array(Math.min(maxValueBytes, 16_384))
        let error: unknown
        for (let round = 0; error === undefined; round++) {
          assert(round < 500, 'The manifest sets `boundedHistory`, but the history was never compacted')
          await Promise.all(Array.from({ length: 20 }, () => kv.put(key('{s}other'), value)))
          const old = kv.watch({ key: key('{s}k'), cursor, bookmarks: true })
          // A bookmark means that the history is still complete.
          error = await old[Symbol.asyncIterator]()
            .next()
            .then(
              () => undefined,
              (thrown: unknown) => thrown,
            )
          await old.close()
        }
        assert(error instanceof CompactedError, `Expected CompactedError, got ${error}`)
        assert.equal(error.code, 'COMPACTED')
        assert.equal(error.retryable, false)
        const resumed = await resumeFromOldest(kv, key('{s}k'), error)
        await kv.put(key('{s}k'), 'after')
        assert.deepEqual(await takeFormatted(context, resumed, 1), ['{s}k=after'])
        await resumed.close()
      })
    }

    if (manifest.manyClients && manifest.cut) {
      test('emits the writes made during a partition after it reconnects', async (context) => {
        const { kv, key } = context
        const other = await context.another()
        const watch = await openWatch(context)
        await kv.put(key('{s}k'), 'before')
        assert.deepEqual(await takeFormatted(context, watch, 1), ['{s}k=before'])
        context.cutOff()
        for (const name of ['{s}a', '{s}b', '{s}a']) await other.put(key(name), 'meanwhile')
        context.reconnect()
        await other.put(key('{s}k'), 'after')
        assert.deepEqual(await takeFormatted(context, watch, 4), [
          '{s}a=meanwhile',
          '{s}b=meanwhile',
          '{s}a=meanwhile',
          '{s}k=after',
        ])
        await watch.close()
      })
    }
  })
}
